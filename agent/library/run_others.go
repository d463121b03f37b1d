package library

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// Others keep working while a run writes its declared files:
//
//   - A version from the cluster is installed at once, unless the run has changed or opened the file. It is then an arrival. The run may
//     consume it, and a failure puts it back.
//   - Another run makes temporary files under names that tools such as mktemp choose. So while one is working, new files fail nobody.
//     A failed run takes back only those that are named after its own output.

// spare reports whether a new, undeclared file may be another run's temporary file. If so, it tells the runs in the folder, because the
// last of them to end would otherwise be blamed for a file that an earlier one has left. The caller holds r.runsMu.
func (p *runFiles) spare(path string) bool {
	if p.isPublished(path) {
		return false
	}

	// The retry or the next run would append to a failed run's temporary file, and publish those rows twice.
	isUndone := p.keeping != folder.Keeping{}
	if isUndone && p.isNamedAfterOutput(path) {
		isRival := func(other *runFiles) bool { return other != p && other.isNamedAfterOutput(path) }
		if !slices.ContainsFunc(slices.Collect(maps.Values(p.r.runs)), isRival) {
			return false
		}

		// b.tmp may be that of a run which declares b.csv beside this one's b.xlsx, and which would succeed without its beginning.
		p.disputed = path
	}

	p.r.mu.Lock()
	defer p.r.mu.Unlock()
	if !p.spared[path] && !p.isBesideDeclared() {
		return false
	}

	for _, run := range p.r.runs {
		run.spared[path] = true
		p.beside[run.task] = true
	}
	return true
}

// isNamedAfterOutput reports whether a name differs from a declared one only in its last extension, as out/a.csv.tmp and out/a.tmp do
// from out/a.csv.
func (p *runFiles) isNamedAfterOutput(name string) bool {
	if path.Ext(name) == "" { // Any run may get salesXq3zK1 from mktemp, although it would match sales*.csv.
		return false
	}

	stemOf := func(name string) string { return strings.TrimSuffix(name, path.Ext(name)) }
	stem := stemOf(fsm.FoldPath(name))

	return slices.ContainsFunc(p.writes, func(pattern string) bool {
		hasName := path.Base(stemOf(pattern)) != "*" // Without its extension, out/*.csv would match any file.
		return glob.Matches(pattern, stem) || hasName && glob.Matches(stemOf(pattern), stem)
	})
}

// isBesideDeclared reports whether another run declares files in the folder. The caller holds r.runsMu.
func (p *runFiles) isBesideDeclared() bool {
	for _, other := range p.r.runs {
		if other != p && len(other.writes) > 0 {
			return true
		}
	}
	return false
}

// sortOutSpared leaves the spared files to the other runs. Once none of them declares files, those that remain raise a warning. A run that
// has declared files also names them, and returns them to be set aside unless any other run may still need them.
func (p *runFiles) sortOutSpared() (aside []string) {
	r := p.r
	r.runsMu.RLock()
	defer r.runsMu.RUnlock()

	r.mu.Lock()
	for _, other := range r.runs {
		maps.Copy(other.spared, p.spared)
		maps.Copy(other.beside, p.beside)
	}
	left, tasks := slices.Sorted(maps.Keys(p.spared)), slices.Sorted(maps.Keys(p.beside))
	r.mu.Unlock()

	left = slices.DeleteFunc(left, func(path string) bool {
		return p.f.IsGone(path) || p.isPublished(path) || p.f.Writers(path) == folder.SomeWriters
	})
	if len(left) == 0 || p.isBesideDeclared() {
		return nil
	}

	// Each of these tasks may have succeeded without its result.
	r.noteEvent(warnLeftovers, tally{len(left), left[0], "add it to the writes of the task that made it: " +
		strings.Join(tasks, " or ")}.text("not published"))
	if len(p.writes) == 0 {
		return nil
	}

	fate := "stays on this node"
	if len(r.runs) == 1 {
		fate, aside = "was set aside", left
	}
	var lines []string
	for _, path := range left {
		lines = append(lines, fmt.Sprintf("%q is not published, and %s; add it to the writes of the task that made it, which is one of these: %s",
			path, fate, strings.Join(tasks, ", ")))
	}
	p.leftovers = listed(r.name, lines)
	return aside
}

// markDeclared prepares a version for Folder.Put. While a run copies its files, or after it has been interrupted, all of them are held.
// The caller holds r.runsMu.
func (r *replica) markDeclared(file *folder.File) {
	file.Declared, file.Held = false, false
	for _, p := range r.runs {
		if p.mayWrite(file.Path) {
			file.Declared, file.Held = true, file.Held || p.before.Files == nil
		}
	}
}

// noteArrivals tells the runs which versions of a batch have been installed. The caller holds r.runsMu.
func (r *replica) noteArrivals(batch []folder.File) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, file := range batch {
		if !file.Declared || r.missing[file.Path] != nil {
			continue
		}
		file.Declared, file.Change = false, 0
		for _, p := range r.runs {
			if p.mayWrite(file.Path) {
				p.arrived[file.Path] = file
			}
		}
	}
}

// arrivals returns the versions of declared files that have been installed during the run.
func (p *runFiles) arrivals() map[string]folder.File {
	p.r.mu.Lock()
	defer p.r.mu.Unlock()
	return maps.Clone(p.arrived)
}

// releaseHeld queues for installation the versions that are held back for a run. The caller holds r.runsMu.
func (r *replica) releaseHeld(p *runFiles) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for path, held := range r.missing {
		if held.Held && p.mayWrite(path) {
			held.Held, held.fresh, r.worthTrying = false, true, true
			r.notify()
		}
	}
}
