//go:build unix

package upstream

import (
	"net"
	"syscall"

	"github.com/ushercluster/usher/transport/rawio"
)

// peeker checks an idle socket with a non-blocking read.
type peeker struct {
	raw   syscall.RawConn
	one   [1]byte
	empty bool             // there was nothing to read
	probe func(fd uintptr) // peeker.read, bound once to avoid allocations
}

// newPeeker returns nil for a connection that is not itself a socket. One that wraps
// a socket, as TLS does, may hold bytes that the kernel knows nothing of.
func newPeeker(nc net.Conn) Quiet {
	sc, ok := nc.(syscall.Conn)
	if !ok {
		return nil
	}
	raw, err := sc.SyscallConn()
	if err != nil {
		return nil
	}
	p := &peeker{raw: raw}
	p.probe = p.read
	return p
}

func (p *peeker) read(fd uintptr) {
	_, err := rawio.Read(fd, p.one[:])
	p.empty = rawio.WouldBlock(err)
}

// IsQuiet implements Quiet. Unexpected data makes a socket as unusable as a close. If IsQuiet returns false, it may have consumed a byte.
func (p *peeker) IsQuiet() bool {
	p.empty = false
	err := p.raw.Control(p.probe) // Control is used because raw.Read would fail on an expired deadline from the last exchange.
	return err == nil && p.empty
}
