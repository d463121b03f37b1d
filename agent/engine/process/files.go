package process

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// OpenFiles returns the paths of the files that a process and its descendants have open or mapped. It finds none except on Linux.
func OpenFiles(ctx context.Context, root int) (paths []string) {
	for pid := range new(family).times(ctx, []int32{int32(root)}) {
		// The errors are ignored, because processes and descriptors come and go.
		links, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
		for _, link := range links {
			if path, err := os.Readlink(link); err == nil {
				paths = append(paths, path)
			}
		}

		maps, _ := os.ReadFile(fmt.Sprintf("/proc/%d/maps", pid))
		for line := range strings.Lines(string(maps)) {
			if i := strings.IndexByte(line, '/'); i >= 0 {
				paths = append(paths, strings.TrimSpace(line[i:]))
			}
		}
	}

	slices.Sort(paths)
	return slices.Compact(paths) // A file can have many descriptors and mappings.
}
