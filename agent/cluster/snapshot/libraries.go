package snapshot

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/agent/library/archive"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/fsm"
)

// librariesDir holds the backups of libraries as LIBRARY/NODE-TIME, where NODE-TIME is the name of their snapshot. Each library has
// its own series, so one that fails neither stops the others nor loses its older backups.
const librariesDir = "libraries"

// libraries returns the libraries that this node backs up.
func (s *Saver) libraries(v fsm.View) []*fsm.Library {
	if s.OpenFile == nil {
		return nil
	}
	var out []*fsm.Library
	for _, l := range v.Libraries() {
		wanted := slices.ContainsFunc(fsm.SnapshotLibraries.In(v), func(pattern string) bool { return glob.Matches(pattern, l.Name) })
		if wanted && v.Carrier(l.ID(), s.Self) != nil {
			out = append(out, l)
		}
	}
	return out
}

// saveLibraries saves the backups that the snapshot of the given time still lacks.
func (s *Saver) saveLibraries(ctx context.Context, v fsm.View, at time.Time) error {
	var errs []error
	for _, l := range s.libraries(v) {
		if err := s.saveLibrary(ctx, v, l, at); err != nil {
			errs = append(errs, fmt.Errorf("library %s: %w", l.Name, err))
		}
	}
	if !s.Now().Before(s.nextFill) {
		s.nextFill = s.Now().Add(retryWait)
		errs = append(errs, s.fillGaps(ctx, at))
	}
	return errors.Join(errs...)
}

const (
	gapsNotice = "backup gaps"
	gapsText   = "this node's newest backup lacks files that could not be read: "
)

// fillGaps tries again to copy the files that are missing from the library backups of the given time, and warns about those that are
// still unavailable.
func (s *Saver) fillGaps(ctx context.Context, at time.Time) (err error) {
	v := s.View()
	var gaps []string
	var each []node.Notice
	for _, l := range s.libraries(v) {
		dir := s.backupsOf(l.Name).path(at)
		if a, unsaved := archive.Open(dir); unsaved != nil || len(a.Missing) == 0 {
			continue
		}
		current := func(path string) (archive.File, bool) { return currentVersion(v.File(l.ID(), path)) }
		missing, failed := archive.Fill(ctx, dir, current, s.opener(ctx, l))
		if err = errors.Join(err, failed); len(missing) > 0 {
			gap := fmt.Sprintf("%d of library %s, such as %q", len(missing), l.Name, missing[0])
			gaps = append(gaps, gap)
			each = append(each, node.Notice{About: gapsNotice + " " + l.Name, Text: gapsText + gap, Critical: true})
		}
	}

	// Receivers get the common notice once, so the gaps of one library would hide those of the next. The last library keeps its own
	// notice, or they would take it for repaired.
	if len(each) < 2 && len(s.gapNotices) == 0 {
		each = nil
	}
	s.Notices.Replace(s.gapNotices, each, s.Now())
	s.gapNotices = each

	if len(gaps) == 0 {
		s.Notices.Clear(gapsNotice)
		return err
	}
	s.Notices.KeepCritical(gapsNotice, gapsText+strings.Join(gaps, "; ")+
		"; its manifest.json lists them, and usher library status tells you what to do", s.Now())
	return err
}

// clearGapNotices ends all notices of fillGaps.
func (s *Saver) clearGapNotices() {
	s.Notices.Clear(gapsNotice)
	s.Notices.Replace(s.gapNotices, nil, s.Now())
	s.gapNotices = nil
}

// currentVersion returns the current version of the file in row. It returns false if row is nil or describes a deleted file.
func currentVersion(row *fsm.File) (archive.File, bool) {
	f, ok := row.Present()
	if !ok {
		return archive.File{}, false
	}
	return archive.File{
		Path: row.Path, Revision: f.Revision, Content: content.ID(f.Content), Size: f.Size, Changed: f.Changed.Time(),
		Executable: f.Executable,
	}, true
}

// opener returns the function that opens a library's files for a backup.
func (s *Saver) opener(ctx context.Context, l *fsm.Library) func(archive.File) (*os.File, error) {
	return func(f archive.File) (*os.File, error) {
		file, err := s.OpenFile(ctx, l.ID(), fsm.Content(f.Content), f.Size)
		switch {
		// ErrNotHere affects every file of the library, so it fails the whole backup.
		case err == nil, errors.Is(err, library.ErrNotHere):
			return file, err
			// Skip a log file that has grown or expired since the snapshot, because log libraries keep no past versions.
		case l.Mode == fsm.ModeLogs && errors.Is(err, library.ErrNobodyHas):
			return nil, archive.ErrSkip
		}
		return nil, archive.ErrUnavailable
	}
}

func (s *Saver) backupsOf(library string) series {
	return series{filepath.Join(s.dir, librariesDir, library), s.prefix(), ""}
}

func (s *Saver) saveLibrary(ctx context.Context, v fsm.View, l *fsm.Library, at time.Time) error {
	backups := s.backupsOf(l.Name)
	dir := backups.path(at)
	older, err := backups.files()
	if err != nil || slices.ContainsFunc(older, func(f savedFile) bool { return f.path == dir }) {
		return err
	}
	m := archive.Manifest{Library: l.Name, Revision: v.Revision(), Saved: s.Now().UTC()}
	for row := range v.FilesBelow(l.ID(), "", "") {
		if f, ok := currentVersion(row); ok {
			m.Files = append(m.Files, f)
		}
	}
	if s.Unpublished != nil {
		m.Unpublished, _ = s.Unpublished(ctx, l.ID()) // A node that is down has its own warning.
	}
	keep := int(fsm.SnapshotKeep.In(v))
	// Prune before saving, so that lowering snapshot.keep frees a full disk.
	if err := errors.Join(backups.sweep(), backups.prune(keep, s.Now())); err != nil {
		return err
	}
	err = archive.Save(ctx, dir+partSuffix, backups.path(newestBefore(older, at)), m, s.opener(ctx, l))
	if err == nil {
		err = durable.Rename(dir+partSuffix, dir)
	}
	if err != nil {
		return errors.Join(err, backups.sweep())
	}
	if len(m.Unpublished) > 0 {
		s.Log.Warn().Str("directory", dir).Int("files", len(m.Unpublished)).Msg("a backup lacks unpublished changes; see its manifest.json")
	}
	s.nextFill = time.Time{}
	s.Log.Info().Str("directory", dir).Int("files", len(m.Files)).Msg("library backup saved and verified")
	return backups.prune(keep, s.Now())
}

// librariesAt returns the libraries that were saved with the snapshot of the given time.
func (s *Saver) librariesAt(at time.Time) string {
	var names []string
	// Most nodes have no such directory, so an error just means that there are no library backups.
	entries, _ := os.ReadDir(filepath.Join(s.dir, librariesDir))
	for _, e := range entries {
		if _, err := os.Stat(s.backupsOf(e.Name()).path(at)); err == nil {
			names = append(names, e.Name())
		}
	}
	return strings.Join(names, ",")
}
