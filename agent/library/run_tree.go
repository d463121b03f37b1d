package library

import (
	"context"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// This file handles the parts of a run's output that are not files: directories, and what cannot be replicated.

// names reports whether one of the run's patterns spells out a path, as the whole pattern or as one of its directories.
func (p *runFiles) names(name string) bool {
	return slices.ContainsFunc(p.writes, func(w string) bool { return strings.HasPrefix(w+"/", fsm.FoldPath(name)+"/") })
}

// reaches reports whether the run may write a path, or files below it.
func (p *runFiles) reaches(name string) bool {
	return p.mayWrite(name) || slices.ContainsFunc(p.writes, func(w string) bool { return glob.Overlap(w, fsm.FoldPath(name)+"/*") })
}

// owns reports whether the run has declared a directory itself, and not only some files in it.
func (p *runFiles) owns(dir string) bool {
	return (p.mayWrite(dir) || p.mayWrite(folder.DirEntryOf(dir))) && !HasOneWriter(p.r.libs.cfg.Node.View(), p.r.id, dir)
}

// checkName fails if the run cannot add a path to the library.
func (p *runFiles) checkName(name string) error {
	if err := fsm.CheckPath(name); err != nil {
		return unfitError{fmt.Errorf("%q cannot be published: %w", p.r.name+"/"+name, err)}
	}
	return nil
}

// checkVisible fails if the run may have written something that the agent cannot read or replicate, because the run would otherwise
// succeed without it. If a skipped path matches the run's patterns only through a wildcard, it is an error only if the path has changed
// during the run or holds files of the library.
func (p *runFiles) checkVisible(now folder.Listing) error {
	for _, name := range slices.Sorted(maps.Keys(now.Skipped)) {
		why := now.Skipped[name]
		hides := why != folder.NotRegular && slices.ContainsFunc(slices.Collect(maps.Keys(p.kept)), folder.Skipped{name: why}.Hides)
		is, examined := now.Unfit[name]
		matters := hides || !examined || is != p.before.Unfit[name]
		if p.names(name) || matters && p.reaches(name) {
			return unfitError{fmt.Errorf("cannot publish what the run wrote to %s/%s (%s): "+
				"it must be an ordinary file or directory that the agent's user can read", p.r.name, name, why)}
		}
	}
	return nil
}

// parents is a set of directories.
type parents map[string]bool

// add adds the directories above a path.
func (s parents) add(name string) {
	for dir := path.Dir(name); dir != "." && !s[dir]; dir = path.Dir(dir) {
		s[dir] = true
	}
}

// isListed reports whether the library has a path, or had it when the run began.
func (p *runFiles) isListed(v fsm.View, name string) bool {
	_, there := v.File(p.r.id, name).Present()
	return there || p.kept[name].Path != ""
}

// dirChanges returns the changes that give other nodes the run's directories. Only a directory that no published file implies gets an
// entry, because entries count toward the limits. Call it after take.
func (p *runFiles) dirChanges(wrote []string, now folder.Listing) (out []fsm.FileChange, _ error) {
	v, ignore := p.r.libs.cfg.Node.View(), p.ignored()
	for _, entry := range p.removedEntries(v, now) {
		out = append(out, fsm.FileChange{Path: entry, Deleted: true})
	}
	implied, used := parents{}, parents{}
	for name := range now.Files {
		if !implied[path.Dir(name)] && (p.taken[name].Path != "" || p.isListed(v, name)) {
			implied.add(name)
		}
	}
	for _, name := range wrote {
		used.add(name)
	}
	for _, dir := range slices.Backward(slices.Sorted(maps.Keys(now.Dirs))) { // A directory comes before its parent.
		entry := folder.DirEntryOf(dir)
		switch {
		case implied[dir]:
		case p.isListed(v, entry):
			implied.add(entry)
		case !used[dir] && !p.names(dir) && !p.owns(dir), Ignores(ignore, entry), glob.Generated(dir):
		case p.before.HasDir(dir) && !used[dir] && !p.fits(v, entry): // What was there before must not fail every run.
		default:
			if err := p.checkName(dir); err != nil {
				return nil, err
			}
			implied.add(entry)
			out = append(out, dirEntry(dir, p.r.libs.cfg.Node.Now()))
		}
	}
	return out, nil
}

// fits reports whether a path is valid, and the library has none of its directories in another capitalization.
func (p *runFiles) fits(v fsm.View, name string) bool {
	for dir := path.Dir(name); dir != "."; dir = path.Dir(dir) {
		if as := spellingOf(v, p.r.id, dir); as != "" && as != dir {
			return false
		}
	}
	return p.checkName(name) == nil
}

// removedEntries returns the library's entries for the directories that the run has removed.
func (p *runFiles) removedEntries(v fsm.View, now folder.Listing) (out []string) {
	p.r.runsMu.RLock()
	defer p.r.runsMu.RUnlock()
	for dir := range p.before.Dirs {
		entry := folder.DirEntryOf(dir)
		if now.HasDir(dir) || now.Skipped.Hides(dir) {
			continue
		}
		if _, there := v.File(p.r.id, entry).Present(); there && p.reaches(dir) && !p.r.isWritten(entry, p) {
			out = append(out, entry)
		}
	}
	return out
}

// undoTree takes away the links and the empty directories that a failed run has made. The next run would otherwise find a link in place,
// and succeed without it. undoTree returns the directory entries that must be installed again.
func (p *runFiles) undoTree(ctx context.Context, keepIn string) (entries []string, _ error) {
	_, _, now, err := p.changed(ctx)
	if err != nil {
		return nil, err
	}
	var special, dirs []string
	for name, why := range now.Skipped {
		isNew := why == folder.NotRegular && p.before.Skipped[name] == ""
		if isNew && p.reaches(name) {
			special = append(special, name)
			delete(now.Skipped, name)
		}
	}
	v := p.r.libs.cfg.Node.View()
	for dir := range now.Dirs {
		if !p.before.HasDir(dir) && p.owns(dir) && !p.isListed(v, folder.DirEntryOf(dir)) {
			dirs = append(dirs, dir)
		}
	}
	if err := p.f.Discard(special, dirs, keepIn); err != nil { // The files must be restored anyway.
		p.r.log.Warn().Err(err).Str("task", p.task).Msg("cannot set aside a link that a failed run has made")
	}
	return p.removedEntries(v, now), nil
}

// restoreDirs brings back the empty directories that the undoing of a run has removed, because they have no entry in the library yet.
func (p *runFiles) restoreDirs() {
	v := p.r.libs.cfg.Node.View()
	for dir, empty := range p.before.Dirs {
		if !empty || !p.reaches(dir) || p.isListed(v, folder.DirEntryOf(dir)) {
			continue
		}
		if err := p.f.RestoreDir(dir); err != nil {
			p.r.log.Warn().Err(err).Str("task", p.task).Msg("cannot restore an empty directory after a failed run")
		}
	}
}

// inSteps orders the versions that end a run. New directory entries come first, so that deleting a directory's last file does not remove
// it. Deletions follow, because they free paths.
func (p *runFiles) inSteps(batch []folder.File) [][]folder.File {
	var entries, deletions, rest []folder.File
	for _, file := range batch {
		switch {
		case file.Deleted:
			deletions = append(deletions, file)
		case folder.IsDirEntry(file.Path) && file.Revision > p.fence:
			entries = append(entries, file)
		default:
			rest = append(rest, file)
		}
	}
	return [][]folder.File{entries, append(deletions, rest...)}
}
