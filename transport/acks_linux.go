package transport

import (
	"time"

	"golang.org/x/sys/unix"
)

// mostKeepAlives is the kernel's largest count of unanswered keepalives. At two seconds each, it lasts longer than Go's default of 150.
const mostKeepAlives = 127

func (s connSocket) Watch() (a Acks) {
	checkSocket(s.conn, func(fd int) bool {
		a = WatchDescriptor(fd)
		return true
	})
	return a
}

// WatchDescriptor implements Socket.Watch for a descriptor.
func WatchDescriptor(fd int) Acks {
	// Setting the idle time again would send further keepalives, and use up the count sooner. After an error, the usual ones continue.
	count, _ := unix.GetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPCNT)
	if count != mostKeepAlives && unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPCNT, mostKeepAlives) == nil {
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPINTVL, 2)
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPIDLE, 2)
	}

	info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		return Acks{IsOpen: true}
	}

	// The data of a download acknowledges nothing new, and suppresses keepalives. Probes counts those, the probes of a full window, and
	// the attempts to send data that a firewall or a missing route holds back.
	return Acks{
		IsOpen:    info.State != unix.BPF_TCP_CLOSE,
		IsKnown:   true,
		Age:       time.Duration(min(info.Last_ack_recv, info.Last_data_recv)) * time.Millisecond,
		IsAwaited: info.Unacked > 0 || info.Probes > 0,
	}
}
