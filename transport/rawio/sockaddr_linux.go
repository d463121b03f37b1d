package rawio

import (
	"encoding/binary"
	"net"
	"slices"
	"strconv"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// sockaddr is an address as the system writes it: sockaddr_in or sockaddr_in6, see ip(7) and ipv6(7).
type sockaddr [unix.SizeofSockaddrInet6]byte

// tcpAddr converts s to a net.TCPAddr. A zone is given by its number, which package net accepts instead of a name.
func (s *sockaddr) tcpAddr() net.TCPAddr {
	a := net.TCPAddr{Port: int(binary.BigEndian.Uint16(s[2:]))}
	if binary.NativeEndian.Uint16(s[:]) == unix.AF_INET {
		a.IP = slices.Clone(s[4:8])
		return a
	}
	a.IP = slices.Clone(s[8:24])
	if zone := binary.NativeEndian.Uint32(s[24:]); zone != 0 {
		a.Zone = strconv.FormatUint(uint64(zone), 10)
	}
	return a
}

// accept takes a connection from a listener that does not block.
func accept(listener uintptr, from *sockaddr) (fd int, err error) {
	return addressCall(unix.SYS_ACCEPT4, listener, from, unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC)
}

func localAddr(fd uintptr, to *sockaddr) error {
	_, err := addressCall(unix.SYS_GETSOCKNAME, fd, to, 0)
	return err
}

func addressCall(what, fd uintptr, to *sockaddr, flags uintptr) (int, error) {
	size := uint32(len(to))
	n, _, e := syscall.RawSyscall6(what, fd, uintptr(unsafe.Pointer(to)), uintptr(unsafe.Pointer(&size)), flags, 0, 0) //nolint:gosec // as syscall.Accept4 has it
	if e != 0 {
		return -1, e
	}
	return int(n), nil
}

// closeSocket closes a descriptor. It does not block unless SO_LINGER is set.
func closeSocket(fd int) error {
	if _, _, e := syscall.RawSyscall(unix.SYS_CLOSE, uintptr(fd), 0, 0); e != 0 {
		return e
	}
	return nil
}
