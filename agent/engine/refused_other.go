//go:build !windows

package engine

import (
	"errors"
	"syscall"
)

// Refused reports whether nothing listens at the address that was dialed.
func Refused(err error) bool { return errors.Is(err, syscall.ECONNREFUSED) }
