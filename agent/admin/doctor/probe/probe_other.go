//go:build !unix

package probe

import (
	"errors"
	"io/fs"

	"github.com/ushercluster/usher/agent/admin/doctor"
)

// Access is a matter of lists here, which the directory hands down.
func loose(fs.FileMode) bool { return false }

func closed(fs.FileMode) bool { return false }

func impassable(fs.FileMode) bool { return false }

func sameVolume(fs.FileInfo, fs.FileInfo) bool { return false } // not known

func ownerOf(fs.FileInfo) (uint32, bool) { return 0, false }

func userName(uint32) string { return "" }

func holder(string) int { return 0 } // a lock that is held cannot be read here

// Files are the descriptors of this process.
func Files() *doctor.Files {
	return &doctor.Files{Err: errors.New("this system has no limit of file descriptors")}
}
