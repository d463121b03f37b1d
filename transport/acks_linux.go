package transport

import (
	"time"

	"golang.org/x/sys/unix"
)

// watchedKeepAlives is the count of unanswered keepalives that ends a watched connection. At two seconds each, it lasts the same 150 seconds
// as Go's default. A longer time would keep a download from a lost machine hanging.
const watchedKeepAlives = 75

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
	if count != watchedKeepAlives && unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPCNT, watchedKeepAlives) == nil {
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
