//go:build !unix

package probe

import (
	"errors"
	"io/fs"

	"github.com/ushercluster/usher/agent/admin/doctor"
)

// loose never reports a file mode as too permissive, because these systems use access control lists inherited from the directory.
func loose(fs.FileMode) bool { return false }

func closed(fs.FileMode) bool { return false }

func impassable(fs.FileMode) bool { return false }

func sameVolume(fs.FileInfo, fs.FileInfo) bool { return false } // unknown

func ownerOf(fs.FileInfo) (uint32, bool) { return 0, false }

func userName(uint32) string { return "" }

func holder(string) int { return 0 } // a locked file cannot be read on these systems

// Files returns this process's file descriptor limit and usage.
func Files() *doctor.Files {
	return &doctor.Files{Err: errors.New("this system has no file descriptor limit")}
}
