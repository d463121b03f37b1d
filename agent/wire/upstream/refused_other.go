//go:build !windows

package upstream

import (
	"errors"
	"syscall"
)

// Refused reports whether err is "connection refused", which distinguishes a dead engine from a busy one.
func Refused(err error) bool { return errors.Is(err, syscall.ECONNREFUSED) }

// WasReset reports whether the other end has reset a connection.
func WasReset(err error) bool {
	return errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}
