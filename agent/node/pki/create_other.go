//go:build !linux

package pki

import "errors"

// CreateAsOwner is for systems that know an identity for files alone.
func CreateAsOwner(string) error { return errors.ErrUnsupported }
