//go:build !linux

package files

import "errors"

func makeSharedDir(string, int) error { return errors.ErrUnsupported }
