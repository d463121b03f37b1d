//go:build !linux

package doclock

import "os"

const supported = false

func set(*os.File, int64, mode) bool { return true }

func isShared(*os.File, int64) bool { return false }
