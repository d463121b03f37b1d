//go:build !linux

package doclock

import "os"

// Supported is true if this system has the locks.
const Supported = false

func set(*os.File, int64, mode) bool { return true }

func isShared(*os.File, int64) bool { return false }
