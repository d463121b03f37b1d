package snapshot

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/ushercluster/usher/agent/base/durable"
)

// checkMounted fails if the directory was on a disk that is not mounted now. Backups would otherwise go to the disk below the mount
// point, where they could fill it and are hidden once the disk is back.
func (s *Saver) checkMounted() error {
	if s.MountFile == "" {
		return nil
	}
	// The file does not exist before the first check, in which case there is nothing to compare with.
	b, _ := os.ReadFile(s.MountFile)
	was, sameDir := strings.CutPrefix(string(b), s.dir+"\n")
	switch is := mountPoint(s.dir); {
	// If the directory's mount point is shorter than last time, its disk was unmounted, and the path now leads to the parent file
	// system.
	case sameDir && len(is) < len(was):
		return fmt.Errorf("%s is not mounted: mount it, or delete %s if the directory has moved to another disk", was, s.MountFile)
	case sameDir && is == was:
		return nil
	default:
		// A full data disk must not stop backups. The next check tries again.
		_ = durable.WriteFile(s.MountFile, []byte(s.dir+"\n"+is))
		return nil
	}
}

// mountPoint returns the top directory of the file system that has dir, or would have it if it were created.
func mountPoint(dir string) string {
	for ; filepath.Dir(dir) != dir; dir = filepath.Dir(dir) {
		here, missing := os.Stat(dir)
		above, err := os.Stat(filepath.Dir(dir))
		if missing == nil && err == nil && device(here) != device(above) {
			break
		}
	}
	return dir
}
