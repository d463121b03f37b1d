//go:build !linux

package sandbox

import (
	"errors"
	"os/exec"
)

// Version returns 0 and an error, because only Linux has Landlock.
func Version() (int, error) { return 0, errors.New("needs Linux") }

// Wrap must not be called on this system, because Version fails.
func Wrap(*exec.Cmd, Rules) { panic("sandbox: only Linux has Landlock") }
