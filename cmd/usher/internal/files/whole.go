package files

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/backup"
	"github.com/ushercluster/usher/agent/library/archive"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/fsm"
)

// This file has the libraries' part of usher backup and usher restore.

// publishPatience is how long a backup waits for changes in writable folders. A file that keeps changing is published once a minute.
const publishPatience = 90 * time.Second

// Pending describes the changes in a library's writable folders that are not published.
type Pending struct {
	Paths   []string
	Checked bool // all replicas have responded
}

// AwaitChanges waits until the libraries have what programs have written to their folders so far. It returns what is left, by library.
func AwaitChanges(c *command.Call, libraries []api.Library) (map[string]Pending, error) {
	began, pending := c.Now(), map[string]Pending{}
	libraries = slices.DeleteFunc(libraries, func(l api.Library) bool { return l.Mode != fsm.ModeFolder })
	err := c.PollUntil(func(g *command.Progress) (bool, error) {
		libraries = slices.DeleteFunc(libraries, func(l api.Library) bool {
			p := pending[l.Name].recheck(c, l.Name, began)
			pending[l.Name] = p
			return p.Checked && len(p.Paths) == 0
		})
		if len(libraries) > 0 {
			g.Show("waiting for the changes in library %s to be published", libraries[0].Name)
		}
		return len(libraries) == 0 || c.Now().Sub(began) >= publishPatience, nil
	})
	return pending, err
}

// recheck returns what is left of the changes from before a time.
func (p Pending) recheck(c *command.Call, library string, since time.Time) Pending {
	now, err := c.InvokeWith(c.API.UnpublishedFiles, library)
	switch checked := err == nil && len(now.Missing) == 0; {
	case !p.Checked:
		return Pending{now.Items, checked}
	case checked:
		p.Paths = slices.DeleteFunc(p.Paths, func(path string) bool {
			return !slices.Contains(now.Items, path) || hasVersionSince(c, library, path, since)
		})
	}
	return p
}

// hasVersionSince reports whether a file's current version was written after a time. A busy file has unpublished changes at any moment.
func hasVersionSince(c *command.Call, library, path string, since time.Time) bool {
	all, err := c.Request(func(ctx context.Context) (api.FileVersions, error) { return c.API.FileVersions(ctx, library, path) })
	return err == nil && len(all.Items) > 0 && all.Items[0].Changed.After(since)
}

// MakePrivateDir creates the directory of a backup, and makes what the command creates from now on private. The files are not
// encrypted.
func MakePrivateDir(c *command.Call, dir string) error {
	if err := makeDir(c.Program, filepath.Dir(dir)); err != nil {
		return unwritable(err)
	}
	c.Umask = 0o077
	return unwritable(makeDir(c.Program, dir))
}

// Some names the first path, and counts the others.
func Some(paths []string) string { return strconv.Quote(paths[0]) + andMore(len(paths)-1) }

// SaveLibrary saves in dir the files that a library had at the time of a snapshot. If it no longer keeps one of these versions, a later
// state is saved. dir may have the files of an interrupted run. Unchanged files are linked from previous, unless that is "".
func SaveLibrary(c *command.Call, name, dir, previous string, of backup.Header, unpublished []string) (BackupResult, error) {
	out := BackupResult{Library: name, Revision: of.Revision, Unpublished: unpublished}
	to, err := openArchive(c, name, dir)
	if err != nil {
		return out, err
	}
	if previous != "" {
		to.Base, _ = archive.Open(previous) // A damaged one lists no files, so all are copied.
	}

	then, err := listFiles(c, name, api.AsOf(of.AsOf))
	files := then.Items
	for i := range files {
		files[i].Etag = strconv.FormatUint(files[i].Revision, 10) // In this backup, the version is the current one.
	}
	if err != nil || then.Stale || slices.ContainsFunc(files, func(f api.File) bool { return f.Gone }) {
		if files, err = out.listAgain(c); err != nil {
			return out, err
		}
	}

	// Programs are most likely to push out the versions of the files that they have saved last.
	slices.SortStableFunc(files, func(a, b api.File) int { return cmp.Compare(b.Revision, a.Revision) })
	err = out.save(c, to, files)
	return out, err
}

// Restored is what usher restore reports of a library.
type Restored struct {
	Library  string `json:"library"`
	Restored int    `json:"restored"` // number of files that this run has restored
	Bytes    int64  `json:"bytes"`
	Missing  int    `json:"missing"`           // number of files that no node has
	Problem  string `json:"problem,omitempty"` // why the library is not whole
}

// RestoreLibrary supplies the files of a library whose cluster was restored from a snapshot of the given revision. from is nil if there
// is no backup, in which case only a surviving disk can have them. It changes no file that some node has, so it can be repeated.
func RestoreLibrary(c *command.Call, name string, from *archive.Archive, revision uint64) (Restored, error) {
	out, own := Restored{Library: name}, *c
	own.Ctx = api.Restoring(c.Ctx)
	r := restore{Call: &own, from: cmp.Or(from, &archive.Archive{}), out: restoreResult{Library: name}}

	missing, err := findMissing(c, name)
	still := missing.Items
	if err == nil {
		still, err = r.restoreMissing(still)
	}
	if err == nil && r.from.Revision > revision {
		still, err = r.catchUp(still, revision)
	}

	out.Missing, out.Restored = len(still), len(r.out.Files)
	for _, f := range r.out.Files {
		out.Bytes += f.Size
	}
	switch {
	case err != nil || len(still) == 0:
		return out, err
	case from == nil:
		return out, errors.New("it is not in the backup")
	case len(r.out.Damaged) > 0:
		return out, fmt.Errorf("usher library restore needs another backup of the damaged %s", Some(r.out.Damaged))
	}
	return out, fmt.Errorf("the backup lacks the listed version of %q%s", still[0].Path, andMore(len(still)-1))
}

// catchUp applies the changes between a snapshot and a later backup of the library. It returns the files that are still missing.
func (r *restore) catchUp(missing []api.File, revision uint64) ([]api.File, error) {
	var replaced, still []api.File
	var deleted []api.FileChange
	for _, f := range missing {
		switch _, saved := r.from.Current(f.Path); {
		case f.Revision > revision || slices.Contains(r.from.Missing, f.Path): // The backup can have only an older version.
			still = append(still, f)
		case saved:
			replaced = append(replaced, f)
		default:
			deleted = append(deleted, api.FileChange{Path: f.Path, Delete: true, Etag: f.Etag})
		}
	}

	// Deletions come first, because a new directory may have the name of such a file.
	for some := range slices.Chunk(deleted, fsm.MaxPublished) {
		if _, err := changeFiles(r.Call, r.out.Library, some); err != nil {
			return missing, err
		}
	}
	replaced, err := r.publishOthers(replaced)
	return append(still, replaced...), err
}
