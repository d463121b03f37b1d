//go:build !linux

package rawio

import "errors"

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
