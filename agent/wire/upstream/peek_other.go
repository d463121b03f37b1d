//go:build !unix

package upstream

import "net"

// peeker is unavailable on this system, so a goroutine watches each idle connection instead.
type peeker struct{}

func newPeeker(net.Conn) *peeker { return nil }

func (p *peeker) quiet() bool { return false }
