package files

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
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

func libraryBackupCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "backup", Usage: "copy the files of a library to a directory", ArgsUsage: "NAME DIRECTORY",
		Description: "The backup consists of plain files and a list of them in manifest.json. The next backup to the same directory " +
			"copies only what has changed, and deletes files that are no longer in the library. If a backup is interrupted, " +
			"the previous one stays intact and the next one resumes the work. Use usher library restore to restore files.",
		Flags: []cli.Flag{
			command.BoolFlag("past", "include past versions"),
			command.BoolFlag("verify", "verify the existing backup, and copy damaged files again"),
			command.YesFlag(),
		},
		Action: p.Action(command.Exactly(2), libraryBackup),
	}
}

// BackupResult describes the backup of a library. usher library backup prints it as JSON.
type BackupResult struct {
	Library     string `json:"library"`
	Directory   string `json:"directory"`
	Revision    uint64 `json:"revision"` // the cluster revision that the backup reflects
	Files       int    `json:"files"`
	Bytes       int64  `json:"bytes"`
	Copied      int    `json:"copied"` // number of files copied
	CopiedBytes int64  `json:"copied_bytes"`
	Lacking     int    `json:"lacking,omitempty"` // past versions that no node has

	Missing     []string `json:"missing,omitempty"`     // paths whose current version no node has
	Unpublished []string `json:"unpublished,omitempty"` // paths with newer changes in a node's folder

	listing []api.Option
}

func libraryBackup(c *command.Call) error {
	name := c.Arg(0)
	dir, err := filepath.Abs(c.Arg(1))
	if err != nil {
		return err
	}
	var opts []api.Option
	if c.CLI.Bool("past") {
		opts = append(opts, api.WithPast())
	}
	if err := NotInLibrary(dir); err != nil {
		return err
	}

	l, files, err := consistentListing(c, name, opts...)
	if err != nil {
		return err
	}
	to, err := openArchive(c, name, dir)
	if err != nil {
		return err
	}
	if err := confirmReplacing(c, to, l, max(l.Revision, l.Latest), files); err != nil {
		return err
	}

	out := BackupResult{Library: name, Directory: dir, Revision: max(l.Revision, l.Latest), listing: opts}
	out.Unpublished = warnOfUnpublished(c, l)
	if err := out.save(c, to, files); err != nil {
		return err
	}

	err = c.PrintState(out, l.Meta, func(o *output.Printer) {
		o.Line("%s, %s in %s; %s copied, %s", output.Plural(out.Files, "file"), output.Bytes(uint64(out.Bytes)), dir,
			output.Plural(out.Copied, "file"), output.Bytes(uint64(out.CopiedBytes)))
		if out.Lacking > 0 {
			o.Line("skipped %s that no node has", output.Plural(out.Lacking, "past version"))
		}
	})
	if err != nil || len(out.Missing) == 0 {
		return err
	}
	return command.NewFailure(command.ExitIncomplete,
		fmt.Errorf("incomplete: no reachable node has %q%s", out.Missing[0], andMore(len(out.Missing)-1)), "run usher library status "+name)
}

// save updates an archive to the listed files, or to a later listing, and records the outcome.
func (out *BackupResult) save(c *command.Call, to *archive.Archive, files []api.File) error {
	for try, someLost := 1, false; ; try++ {
		saved, err := downloadToBackup(c, out, to, files, someLost)
		if err == nil {
			return out.commit(c, to, saved)
		}
		if !someLost && command.IsCode(err, api.CodeUnreachable) {
			someLost = true
		} else if !command.IsCode(err, api.CodeNotFound) || try >= listTries {
			return err
		}

		// A file was saved so often during the backup that the listed version no longer exists. List the files again; the retry is
		// quick, because copied files are kept.
		if files, err = out.listAgain(c); err != nil {
			return err
		}
	}
}

// listAgain returns the library's files as they are now, and records their revision.
func (out *BackupResult) listAgain(c *command.Call) ([]api.File, error) {
	l, files, err := consistentListing(c, out.Library, out.listing...)
	out.Revision = max(l.Revision, l.Latest)
	return files, err
}

func (out *BackupResult) commit(c *command.Call, to *archive.Archive, files []api.File) error {
	list := archive.Manifest{
		Library: out.Library, Revision: out.Revision, Saved: c.Now().UTC(), Files: make([]archive.File, len(files)), Missing: out.Missing,
		Unpublished: out.Unpublished,
	}
	for i, f := range files {
		list.Files[i] = archived(f)
		out.Files, out.Bytes = out.Files+1, out.Bytes+f.Size
	}

	for _, path := range out.Missing {
		// The backup's older version may be the last copy of the file, so keep it.
		if older, ok := to.Source().Current(path); ok && (to.Has(older) || to.Link(older)) {
			list.Files = append(list.Files, older)
		}
	}
	if err := to.Commit(list); err != nil {
		return unwritable(fmt.Errorf("finish the backup: %w", err))
	}
	return nil
}

// warnOfUnpublished names and returns the files whose latest changes a backup will lack. A failure must not prevent the backup.
func warnOfUnpublished(c *command.Call, l api.Library) []string {
	if l.Mode != fsm.ModeFolder {
		return nil
	}
	paths, err := c.InvokeWith(c.API.UnpublishedFiles, l.Name)
	if err != nil || len(paths.Missing) > 0 {
		fmt.Fprintln(c.Stderr, "warning: not all nodes could be checked for unpublished changes; see usher library status "+l.Name)
	}
	for _, path := range paths.Items {
		fmt.Fprintf(c.Stderr, "warning: the backup lacks the unpublished changes of %q\n", path)
	}
	return paths.Items
}

// NotInLibrary returns an error if dir is inside a library's folder, where a backup would be replicated to all nodes.
func NotInLibrary(dir string) error {
	for at := dir; ; at = filepath.Dir(at) {
		if _, err := os.Lstat(filepath.Join(at, fsm.OwnFolder, "library")); err == nil {
			return command.Failed("choose a directory outside the library", "%s is in the folder of a library", dir)
		}
		if at == filepath.Dir(at) {
			return nil
		}
	}
}

// downloadToBackup downloads the files that the backup lacks. It returns all files that the new backup will contain.
func downloadToBackup(c *command.Call, out *BackupResult, to *archive.Archive, files []api.File, someLost bool) ([]api.File, error) {
	get, err := planBackup(c, to, files)
	if err != nil {
		return nil, err
	}
	unavailable, err := findUnavailable(c, out.Library, get, someLost)
	if err != nil {
		return nil, err
	}
	get = slices.DeleteFunc(get, func(f download) bool { return unavailable[idOfVersion(f.version)] })
	if err := downloadAll(c, downloadResult{Library: out.Library, Files: get}); err != nil {
		return nil, err
	}
	for _, f := range files {
		if unavailable[idOfVersion(f)] && f.Etag != "" {
			out.Missing = append(out.Missing, f.Path)
		}
	}
	out.Lacking = len(unavailable) - len(out.Missing)
	for _, f := range get {
		out.Copied, out.CopiedBytes = out.Copied+1, out.CopiedBytes+f.Size
	}
	return slices.DeleteFunc(files, func(f api.File) bool { return unavailable[idOfVersion(f)] }), nil
}

// archived converts a file version to a manifest entry.
func archived(f api.File) archive.File {
	id, _ := content.Parse(f.Content) // an error yields the zero ID, which matches no file
	return archive.File{
		Path: f.Path, Revision: f.Revision, Past: f.Etag == "", Content: id, Size: f.Size, Changed: f.Changed, Executable: f.Executable,
	}
}

// listTries is the maximum number of attempts to list a library that keeps changing.
const listTries = 10

// consistentListing returns a consistent listing of a library's files: it never reflects only part of an atomic change.
func consistentListing(c *command.Call, name string, opts ...api.Option) (api.Library, []api.File, error) {
	for range listTries {
		before, err := c.InvokeWith(c.API.Library, name)
		if err != nil {
			return before, nil, err
		}
		files, err := listFiles(c, name, opts...)
		if err != nil {
			return before, nil, err
		}

		// A backup deletes what the listing lacks, and a node without a quorum may not know the newest files.
		if files.Stale {
			return before, nil, command.NewFailure(command.ExitNoQuorum, errors.New("no quorum has confirmed the files of library "+name),
				"try again when usher status shows a quorum; nothing was changed")
		}
		if after, err := c.InvokeWith(c.API.Library, name); err != nil || after.Latest == before.Latest {
			return after, files.Items, err
		}
	}
	return api.Library{}, nil, command.Failed("try again when the library is less busy",
		"library %s changes faster than its files can be listed", name)
}

func listFiles(c *command.Call, library string, opts ...api.Option) (api.List[api.File], error) {
	return api.All(c.Ctx, func(ctx context.Context, page ...api.Option) (api.List[api.File], error) {
		return c.API.Files(ctx, library, append(page, opts...)...)
	})
}

// openArchive opens a backup directory for writing, and creates it if necessary.
func openArchive(c *command.Call, library, dir string) (*archive.Archive, error) {
	a, err := archive.Create(dir, func(dir string) error { return makeDir(c.Program, dir) })
	switch {
	case errors.Is(err, archive.ErrForeign):
		return nil, command.Failed("specify an empty or new directory", "%w", err)
	case err != nil:
		return nil, unwritable(err)
	case a.Library != "" && a.Library != library:
		return nil, command.Failed("choose another directory", "%s already contains a backup of library %s", dir, a.Library)
	}
	return a, nil
}

// manyFiles is a threshold: deleting at least this many files from a backup needs confirmation if they are more than half of it.
const manyFiles = 20

// confirmReplacing asks for confirmation before a backup loses files that may still be needed, so that a scheduled backup cannot
// destroy the last good one.
func confirmReplacing(c *command.Call, to *archive.Archive, l api.Library, revision uint64, files []api.File) error {
	if to.Library == "" {
		return nil
	}
	if to.Revision < l.Restored || to.Revision > revision {
		return c.Confirm("this backup was made before the cluster was restored or recreated, and may have files that library %s "+
			"lacks (usher library restore --all restores them): replace it", l.Name)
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
	return c.Confirm("library %s has lost %d of the %d files in the backup: delete them from the backup too", l.Name, gone, all)
}

// versionID uniquely identifies a file version within a library.
type versionID struct {
	path     string
	revision uint64
}

func idOfVersion(f api.File) versionID { return versionID{f.Path, f.Revision} }

// findUnavailable returns the versions in get that no node has. The search is slow, so it is made only if get has past versions or
// someLost says that a download has failed.
func findUnavailable(c *command.Call, library string, get []download, someLost bool) (map[versionID]bool, error) {
	if !someLost && !slices.ContainsFunc(get, func(f download) bool { return f.version.Etag == "" }) {
		return nil, nil
	}
	missing, err := findMissing(c, library, api.WithPast())
	if err != nil {
		return nil, err
	}
	nowhere, out := map[versionID]bool{}, map[versionID]bool{}
	for _, f := range missing.Items {
		nowhere[idOfVersion(f)] = true
	}
	for _, f := range get {
		if id := idOfVersion(f.version); nowhere[id] {
			out[id] = true
		}
	}
	return out, nil
}

// planBackup returns the files that must be downloaded into the backup.
func planBackup(c *command.Call, to *archive.Archive, files []api.File) ([]download, error) {
	var damaged map[content.ID]bool
	if c.CLI.Bool("verify") {
		var err error
		if damaged, err = findDamaged(c, to.Source()); err != nil {
			return nil, err
		}
	}
	var get []download
	for _, f := range files {
		as := archived(f)
		// Nothing is downloaded if the backup has an intact copy, or can link to one.
		if !damaged[as.Content] && (to.Has(as) || to.Link(as)) {
			continue
		}
		get = append(get, download{Path: f.Path, File: to.Bring(as), Size: f.Size, version: f})
	}
	return skipIdentical(c, get) // an interrupted backup may have downloaded some already
}

// findDamaged reads the whole backup, and returns the contents of the files that are unreadable or fail their checksum.
func findDamaged(c *command.Call, in *archive.Archive) (map[content.ID]bool, error) {
	type check struct {
		archive.File
		bad bool
	}
	all, bytes := make([]check, len(in.Files)), int64(0)
	for i, f := range in.Files {
		all[i].File, bytes = f, bytes+f.Size
	}
	m := newMeter(c.Program, "verified", len(all), bytes)
	defer m.done()
	err := inParallel(c.Ctx, runtime.GOMAXPROCS(0), all, func(ctx context.Context, f *check) error {
		defer m.add(1, 0)
		id, err := hashFile(c, in.Name(f.File), m)
		f.bad = err != nil || id != f.Content.String()
		return ctx.Err()
	})
	out := map[content.ID]bool{}
	for _, f := range all {
		if f.bad {
			out[f.Content] = true
		}
	}
	return out, err
}
