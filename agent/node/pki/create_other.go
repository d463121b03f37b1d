//go:build !linux

package pki

import "errors"

// CreateAsOwner returns errors.ErrUnsupported, because only Linux has a separate user ID for file access.
func CreateAsOwner(string) error { return errors.ErrUnsupported }
