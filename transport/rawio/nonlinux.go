//go:build !linux

package rawio

import (
	"errors"
	"net"
)

// NewListener returns the listener as it is.
func NewListener(l net.Listener) (net.Listener, error) { return l, nil }

func asLazy(net.Conn) (Socket, bool) { return nil, false }

// Pipe is a stub, because splicing is available only on Linux.
type Pipe struct{}

// GetPipe returns nil.
func GetPipe() *Pipe { return nil }

// PutPipe does nothing.
func PutPipe(*Pipe) {}

// ReadFrom is never called.
func (p *Pipe) ReadFrom(Socket, int64) (int, error) { return 0, errors.ErrUnsupported }

// WriteTo is never called.
func (p *Pipe) WriteTo(Socket) error { return errors.ErrUnsupported }
