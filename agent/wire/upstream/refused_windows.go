package upstream

import (
	"errors"
	"syscall"

	"golang.org/x/sys/windows"
)

// Refused reports whether err is "connection refused", which distinguishes a dead engine from a busy one.
func Refused(err error) bool {
	return errors.Is(err, windows.WSAECONNREFUSED) || errors.Is(err, syscall.ECONNREFUSED)
}

// WasReset reports whether the other end has reset a connection.
func WasReset(err error) bool {
	return errors.Is(err, windows.WSAECONNRESET) || errors.Is(err, windows.WSAECONNABORTED) || errors.Is(err, syscall.ECONNRESET)
}
