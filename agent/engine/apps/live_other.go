//go:build !linux

package apps

import "errors"

const canExchange = false

func exchange(_, _ string) error { return errors.ErrUnsupported }
