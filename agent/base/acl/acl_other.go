//go:build !windows

package acl

import "errors"

// Home returns "", because only Windows keeps all of usher's files in one directory.
func Home() string { return "" }

// Read is not supported.
func Read(string) (List, error) { return List{}, errors.ErrUnsupported }

// Protect is not supported.
func Protect(string, ...Entry) error { return errors.ErrUnsupported }

// MkdirAll is not supported.
func MkdirAll(string, ...Entry) error { return errors.ErrUnsupported }

// Grant is not supported.
func Grant(string, Entry) error { return errors.ErrUnsupported }

// Lookup is not supported.
func Lookup(string) (string, error) { return "", errors.ErrUnsupported }

// Name returns sid.
func Name(sid string) string { return sid }

func user() string { return "" }

func actingAs() string { return "" }
