package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/library/archive"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/fsm"
)

func (p *program) libraryBackupCommand() *cli.Command {
	return &cli.Command{
		Name: "backup", Usage: "copy the files of a library to a directory", ArgsUsage: "NAME DIRECTORY",
		Description: "The directory gets plain files, and their list in manifest.json. The next backup into it copies only what has changed, and deletes what the library has no more. " +
			"An interrupted backup leaves the one before as it was, and the next one goes on from there. usher library restore takes files from it.",
		Flags: []cli.Flag{
			boolFlag("past", "past versions, too"),
			boolFlag("verify", "read what is in the directory, and copy again what is damaged"),
			yesFlag(),
		},
		Action: p.action(exactly(2), (*call).libraryBackup),
	}
}

// backedUp is what usher library backup prints as JSON.
type backedUp struct {
	Library     string `json:"library"`
	Directory   string `json:"directory"`
	Revision    uint64 `json:"revision"` // of the cluster's state that it shows
	Files       int    `json:"files"`
	Bytes       int64  `json:"bytes"`
	Copied      int    `json:"copied"` // files
	CopiedBytes int64  `json:"copied_bytes"`
	Lacking     int    `json:"lacking,omitempty"` // past versions that no node has
}

func (c *call) libraryBackup() error {
	name := c.arg(0)
	dir, err := filepath.Abs(c.arg(1))
	if err != nil {
		return err
	}
	var opts []api.Option
	if c.cli.Bool("past") {
		opts = append(opts, api.WithPast())
	}
	if err := notInLibrary(dir); err != nil {
		return err
	}
	l, files, err := c.filesAtOnce(name, opts...)
	if err != nil {
		return err
	}
	to, err := c.changeArchive(name, dir)
	if err != nil {
		return err
	}
	if err := c.confirmReplacing(to, l, max(l.Revision, l.Latest), files); err != nil {
		return err
	}
	out := backedUp{Library: name, Directory: dir}
	for try := 1; ; try++ {
		files, err = c.bring(&out, to, files)
		if err == nil {
			break
		}
		if !isCode(err, api.CodeNotFound) || try == listTries {
			return err
		}
		// A file was saved so often meanwhile that the version has gone. What was copied stays, so the next try is short.
		if l, files, err = c.filesAtOnce(name, opts...); err != nil {
			return err
		}
	}
	out.Revision = max(l.Revision, l.Latest)
	list := archive.Manifest{Library: name, Revision: out.Revision, Saved: c.now().UTC(), Files: make([]archive.File, len(files))}
	for i, f := range files {
		list.Files[i] = archived(f)
		out.Files, out.Bytes = out.Files+1, out.Bytes+f.Size
	}
	if err := to.Commit(list); err != nil {
		return unwritable(fmt.Errorf("finish the backup: %w", err))
	}
	stale := c.staleNotice(l.Meta)
	return c.emit(c.cli, out, func(o *printer) {
		stale(o)
		o.line("%s, %s in %s; %s copied, %s", plural(out.Files, "file"), bytesText(uint64(out.Bytes)), dir, plural(out.Copied, "file"), bytesText(uint64(out.CopiedBytes)))
		if out.Lacking > 0 {
			o.line("without %s that no node has", plural(out.Lacking, "past version"))
		}
	})
}

// notInLibrary refuses a directory that is itself carried to all nodes.
func notInLibrary(dir string) error {
	for at := dir; ; at = filepath.Dir(at) {
		if _, err := os.Lstat(filepath.Join(at, fsm.OwnFolder, "library")); err == nil {
			return failed("name a directory elsewhere", "%s is in the folder of a library", dir)
		}
		if at == filepath.Dir(at) {
			return nil
		}
	}
}

// bring copies files that the backup does not have, and returns those that it will have.
func (c *call) bring(out *backedUp, to *archive.Archive, files []api.File) ([]api.File, error) {
	get, err := c.toBring(to, files)
	if err != nil {
		return nil, err
	}
	lacking, err := c.lacking(out.Library, get)
	if err != nil {
		return nil, err
	}
	get = slices.DeleteFunc(get, func(f gottenFile) bool { return lacking[idOfVersion(f.version)] })
	if err := c.fetch(filesGotten{Library: out.Library, Files: get}); err != nil {
		return nil, err
	}
	out.Lacking = len(lacking)
	for _, f := range get {
		out.Copied, out.CopiedBytes = out.Copied+1, out.CopiedBytes+f.Size
	}
	return slices.DeleteFunc(files, func(f api.File) bool { return lacking[idOfVersion(f)] }), nil
}

// archived is a version as a manifest lists it.
func archived(f api.File) archive.File {
	id, _ := content.Parse(f.Content) // the zero ID is no file's
	return archive.File{Path: f.Path, Revision: f.Revision, Past: f.Etag == "", Content: id, Size: f.Size, Changed: f.Changed, Executable: f.Executable}
}

// listTries is how often a library is listed that changes meanwhile.
const listTries = 10

// filesAtOnce lists files as they were at one moment: changes that took effect together are in it, or none of them.
func (c *call) filesAtOnce(name string, opts ...api.Option) (api.Library, []api.File, error) {
	for range listTries {
		before, err := c.libraries().one()
		if err != nil {
			return before, nil, err
		}
		files, err := api.All(c.ctx, func(ctx context.Context, page ...api.Option) (api.List[api.File], error) {
			return c.api.Files(ctx, name, append(page, opts...)...)
		})
		if err != nil {
			return before, nil, err
		}
		if after, err := c.libraries().one(); err != nil || after.Latest == before.Latest {
			return after, files.Items, err
		}
	}
	return api.Library{}, nil, failed("repeat it when less is published", "library %s changes faster than its files can be listed", name)
}

// changeArchive opens the directory of a backup, or makes one.
func (c *call) changeArchive(library, dir string) (*archive.Archive, error) {
	a, err := archive.Create(dir, c.makeDir)
	switch {
	case errors.Is(err, archive.ErrForeign):
		return nil, failed("name an empty or a new directory", "%w", err)
	case err != nil:
		return nil, unwritable(err)
	case a.Library != "" && a.Library != library:
		return nil, failed("name another directory", "%s has the backup of library %s", dir, a.Library)
	}
	return a, nil
}

// Of so many files a backup does not lose more than half without a question.
const manyFiles = 20

// confirmReplacing asks before a backup loses what may be needed yet: the next one by a schedule must not undo the last good one.
func (c *call) confirmReplacing(to *archive.Archive, l api.Library, revision uint64, files []api.File) error {
	if to.Library == "" {
		return nil
	}
	if to.Revision < l.Restored || to.Revision > revision {
		return c.confirm("the backup is from before the cluster was restored or made anew, and may have files that library %s lacks, which usher library restore --all brings back: replace it", l.Name)
	}
	stays := map[string]bool{}
	for _, f := range files {
		stays[f.Path] = true
	}
	all, gone := 0, 0
	for _, f := range to.Files {
		if f.Past {
			continue
		}
		if all++; !stays[f.Path] {
			gone++
		}
	}
	if gone < manyFiles || gone <= all/2 {
		return nil
	}
	return c.confirm("library %s has lost %d of the %d files in the backup: delete them there, too", l.Name, gone, all)
}

// versionID tells a version from all others of a library.
type versionID struct {
	path     string
	revision uint64
}

func idOfVersion(f api.File) versionID { return versionID{f.Path, f.Revision} }

// lacking are the past versions among some files that no node has: a backup can be whole without them alone.
func (c *call) lacking(library string, get []gottenFile) (map[versionID]bool, error) {
	isPast := func(f gottenFile) bool { return f.version.Etag == "" }
	if !slices.ContainsFunc(get, isPast) {
		return nil, nil
	}
	missing, err := c.missing(library, api.WithPast())
	if err != nil {
		return nil, err
	}
	nowhere, out := map[versionID]bool{}, map[versionID]bool{}
	for _, f := range missing.Items {
		nowhere[idOfVersion(f)] = true
	}
	for _, f := range get {
		if id := idOfVersion(f.version); isPast(f) && nowhere[id] {
			out[id] = true
		}
	}
	return out, nil
}

// toBring are the files that have to be copied.
func (c *call) toBring(to *archive.Archive, files []api.File) ([]gottenFile, error) {
	damaged := map[string]bool{}
	if c.cli.Bool("verify") {
		var err error
		if damaged, err = c.damaged(to); err != nil {
			return nil, err
		}
	}
	var get []gottenFile
	for _, f := range files {
		as := archived(f)
		if is := to.Has(as); is && !damaged[to.Name(as)] || !is && len(damaged) == 0 && to.Link(as) {
			continue
		}
		get = append(get, gottenFile{Path: f.Path, File: to.Bring(as), Size: f.Size, version: f})
	}
	return c.compareGotten(get) // some have come with a backup that was interrupted
}

// damaged reads all that is in a backup, and returns the names of files whose bytes are not those that they had.
func (c *call) damaged(in *archive.Archive) (map[string]bool, error) {
	type check struct {
		archive.File
		bad bool
	}
	all, bytes := make([]check, len(in.Files)), int64(0)
	for i, f := range in.Files {
		all[i].File, bytes = f, bytes+f.Size
	}
	m := c.newMeter("verified", len(all), bytes)
	defer m.done()
	err := inParallel(c.ctx, runtime.GOMAXPROCS(0), all, func(ctx context.Context, f *check) error {
		defer m.add(1, 0)
		id, err := c.sum(in.Name(f.File), m)
		f.bad = err != nil || id != f.Content.String()
		return ctx.Err()
	})
	out := map[string]bool{}
	for _, f := range all {
		if f.bad {
			out[in.Name(f.File)] = true
		}
	}
	return out, err
}
