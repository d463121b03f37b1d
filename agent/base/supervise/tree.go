package supervise

import "sync/atomic"

// Tree lets others examine the processes of a program while Run runs it. The zero value is ready to use, and safe for concurrent use.
type Tree struct{ group atomic.Pointer[group] }

// OpenFiles returns the absolute paths of the files that the processes have open now. It returns none on other systems than Linux.
func (t *Tree) OpenFiles() (paths []string) {
	g := t.group.Load()
	if g == nil {
		return nil
	}

	for _, p := range g.processes() {
		paths = append(paths, p.Files...)
	}
	return paths
}
