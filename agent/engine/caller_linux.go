package engine

import (
	"encoding/binary"
	"fmt"
	"net/http"
	"net/netip"
	"syscall"

	"golang.org/x/sys/unix"
)

// FileOwner returns the ID of the user who owns a file, or UnknownUser.
func FileOwner(name string) int {
	var info unix.Stat_t
	if unix.Stat(name, &info) != nil {
		return UnknownUser
	}
	return int(info.Uid)
}

// isOtherUser reports whether a request comes from this machine, and from neither root nor the given user.
func isOtherUser(r *http.Request, user int) bool {
	// If parsing fails, findSocket simply finds no socket.
	local, _ := netip.ParseAddrPort(fmt.Sprint(r.Context().Value(http.LocalAddrContextKey)))
	remote, _ := netip.ParseAddrPort(r.RemoteAddr)
	// Trust the owner only of an established socket, because a closed one has no owner, and would seem to belong to root.
	if owner, state := findSocket(remote, local); state == unix.BPF_TCP_ESTABLISHED {
		return owner != user && owner != 0
	}
	// The caller's socket was not found. Reject a local caller, unless the kernel does not offer these queries at all: in that case
	// it finds neither this side of the connection nor its listener.
	_, state := findSocket(local, remote)
	return state != 0 && (remote.Addr().IsLoopback() || remote.Addr() == local.Addr())
}

// listenerOwner returns the ID of the user who listens on a TCP address of this machine, or UnknownUser.
func listenerOwner(addr netip.AddrPort) int {
	if owner, state := findSocket(addr, netip.AddrPort{}); state == unix.BPF_TCP_LISTEN {
		return owner
	}
	return UnknownUser
}

// findSocket returns the owner and state of a TCP socket on this machine. The state is 0 if it finds none. See sock_diag(7).
func findSocket(own, peer netip.AddrPort) (owner int, state byte) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return UnknownUser, 0
	}
	defer func() { _ = unix.Close(fd) }()
	const size = unix.NLMSG_HDRLEN + 56 // the netlink header, followed by struct inet_diag_req_v2
	query := make([]byte, size)
	binary.NativeEndian.PutUint32(query, size)
	binary.NativeEndian.PutUint16(query[4:], unix.SOCK_DIAG_BY_FAMILY)
	binary.NativeEndian.PutUint16(query[6:], unix.NLM_F_REQUEST)
	body := query[unix.NLMSG_HDRLEN:]
	if body[0], body[1] = unix.AF_INET6, unix.IPPROTO_TCP; own.Addr().Is4() {
		body[0] = unix.AF_INET
	}
	binary.BigEndian.PutUint16(body[8:], own.Port())
	binary.BigEndian.PutUint16(body[10:], peer.Port())
	copy(body[12:], own.Addr().AsSlice())
	copy(body[28:], peer.Addr().AsSlice())
	binary.NativeEndian.PutUint64(body[48:], 1<<64-1) // INET_DIAG_NOCOOKIE
	if _, err := unix.Write(fd, query); err != nil {
		return UnknownUser, 0
	}
	reply := make([]byte, 1024)
	n, _, _ := unix.Recvfrom(fd, reply, unix.MSG_DONTWAIT) // There is no need to wait, because the kernel replies during the write.
	all, _ := syscall.ParseNetlinkMessage(reply[:max(n, 0)])
	// 72 is the size of struct inet_diag_msg.
	if len(all) == 0 || all[0].Header.Type != unix.SOCK_DIAG_BY_FAMILY || len(all[0].Data) < 72 {
		return UnknownUser, 0
	}
	return int(binary.NativeEndian.Uint32(all[0].Data[64:])), all[0].Data[1]
}
