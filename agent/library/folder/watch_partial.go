package folder

import (
	"context"
	"errors"
	"io"
	"maps"
	"path"
	"strings"
)

// A partial scan examines only the paths that the system's events name, with everything below them, and keeps what earlier scans have
// learned about the rest. It reports the same as a whole scan, unless a change has caused no event.

// scope is the part of the folder that a scan examines: a set of paths, and everything below them.
type scope map[string]bool

// covers reports whether name is in the set or lies below one of its paths.
func (s scope) covers(name string) bool {
	for !s[name] {
		i := strings.LastIndexByte(name, '/')
		if i < 0 {
			return false
		}
		name = name[:i]
	}
	return true
}

// announced returns the paths that events have named since the last scan. ok is false if only a whole scan can find the changes.
func (w *Watcher) announced() (_ scope, ok bool) {
	names, ok := w.events.take(w.pathOf)
	in := scope{}
	for _, name := range names {
		in[name] = true
	}
	// A path below another one is examined with it. Its directory may have been moved away, or replaced by a link.
	maps.DeleteFunc(in, func(name string, _ bool) bool { return strings.Contains(name, "/") && in.covers(path.Dir(name)) })
	return in, ok && w.notifies && !in["."]
}

// walkPart examines the paths in a scope with s, and forgets the directories and skipped paths that earlier scans found there. It returns
// the paths in the scope that have an agreed version.
func (w *Watcher) walkPart(ctx context.Context, s *scan, in scope) (known []string, err error) {
	trees, byDir := scope{}, map[string][]string{}
	for name := range in {
		if _, ok := w.dirs[name]; ok || w.skipped[name] != "" {
			trees[name] = true
		}
		if _, ok := w.agreed[name]; ok {
			known = append(known, name)
		}
		byDir[path.Dir(name)] = append(byDir[path.Dir(name)], name)
	}
	if len(trees) > 0 { // Only a change to a directory is worth a pass over all paths in memory.
		for name := range w.agreed {
			if trees.covers(name) {
				known = append(known, name)
			}
		}
		maps.DeleteFunc(w.dirs, func(name string, _ bool) bool { return trees.covers(name) })
		maps.DeleteFunc(w.skipped, func(name, _ string) bool { return trees.covers(name) })
	}
	for dir, names := range byDir {
		if _, ok := w.dirs[dir]; !ok { // The directory has left the folder, but the system still reports on it.
			continue
		}
		if err := s.visitSome(ctx, w.f, dir, names); err != nil {
			return nil, err
		}
	}
	return known, context.Cause(ctx)
}

// visitSome examines some paths in the directory at, and checks whether that is empty.
func (s *scan) visitSome(ctx context.Context, f *Folder, at string, names []string) error {
	dir, err := f.root.OpenRoot(onDisk(at))
	if err != nil {
		return err
	}
	defer dir.Close()
	list, err := dir.Open(".")
	if err != nil {
		return err
	}
	first, err := list.Readdirnames(1)
	if err := errors.Join(ignore(err, io.EOF), list.Close()); err != nil {
		return err
	}
	s.dirs[at] = len(first) == 0
	for _, name := range names {
		s.visit(ctx, dir, name)
	}
	return nil
}
