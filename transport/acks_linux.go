package transport

import (
	"time"

	"golang.org/x/sys/unix"
)

func (s connSocket) Acks() (a Acks) {
	checkSocket(s.conn, func(fd int) bool {
		a = AcksOf(fd)
		return true
	})
	return a
}

func (s connSocket) SendKeepAlives() {
	checkSocket(s.conn, func(fd int) bool {
		SendKeepAlivesOn(fd)
		return true
	})
}

// AcksOf implements Socket.Acks for a descriptor.
func AcksOf(fd int) Acks {
	info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		return Acks{IsOpen: true}
	}

	// Probes counts keepalives, probes of a full window, and attempts to send data that a firewall or a missing route holds back.
	return Acks{
		IsOpen:    info.State != unix.BPF_TCP_CLOSE,
		IsKnown:   true,
		Age:       time.Duration(info.Last_ack_recv) * time.Millisecond,
		IsAwaited: info.Unacked > 0 || info.Probes > 0,
	}
}

// SendKeepAlivesOn implements Socket.SendKeepAlives for a descriptor. If it fails, the usual keepalives continue.
func SendKeepAlivesOn(fd int) {
	// The kernel's largest count comes first. It allows 256 seconds, and Go's default 150.
	if unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPCNT, 127) == nil {
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPINTVL, 2)
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPIDLE, 2)
	}
}
