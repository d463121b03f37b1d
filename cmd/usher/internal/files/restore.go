package files

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/library/archive"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

func libraryRestoreCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "restore", Usage: "restore from a backup the files that no node has anymore, or undo all changes since",
		ArgsUsage: "NAME DIRECTORY",
		Description: "Use this after all disks were lost; usher library status shows which files are missing. The command restores " +
			"the versions that the library lists, and changes nothing else.\n\n" +
			"With --all it also adds files that exist only in the backup, and replaces each file that is still missing with " +
			"the backup's version.\n\n" +
			"With --replace it makes the library equal to the backup in one change, and deletes the files that were added since. " +
			"NAME can then be NAME/FOLDER.",
		Flags: []cli.Flag{
			command.BoolFlag("all", "also restore files that exist only in the backup, and other versions of missing files"),
			command.BoolFlag("replace", "undo all changes since the backup"),
			command.BoolFlag("dry-run", "show what would be restored, without changing anything"), command.YesFlag(),
		},
		Action: p.Action(command.Exactly(2), libraryRestore),
	}
}

// changeRestore is the kind of change that supplies the contents of a version that the library already lists.
const changeRestore = "restore"

// restoredFile describes one file that usher library restore restores, or would restore.
type restoredFile struct {
	Does string `json:"does"` // "restore" for the version that the library lists; "add" or "replace" for the backup's version
	Path string `json:"path"`
	Size int64  `json:"size"`

	from archive.File
	etag string // of the file that is replaced
}

// restoreResult is what usher library restore prints as JSON.
type restoreResult struct {
	Library string         `json:"library"`
	DryRun  bool           `json:"dry_run,omitempty"`
	Files   []restoredFile `json:"files"`
	Damaged []string       `json:"damaged,omitempty"` // files in the backup that are missing or corrupt
	Missing missingFiles   `json:"missing"`           // current files that are still missing after the restore
}

func libraryRestore(c *command.Call) error {
	c.Ctx = api.Restoring(c.Ctx)
	name, dir := c.Arg(0), c.Arg(1)
	from, err := archive.Open(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return command.Failed("specify a directory written by usher library backup", "%s does not contain a backup", dir)
	} else if err != nil {
		return Unreadable(err)
	}
	if c.CLI.Bool("replace") {
		return restoreBackup(c, from)
	}
	r := restore{Call: c, from: from, out: restoreResult{Library: name, DryRun: c.CLI.Bool("dry-run"), Files: []restoredFile{}}}
	missing, err := findMissing(c, name, api.WithPast())
	if err != nil {
		return err
	}
	if missing.Items, err = r.restoreMissing(missing.Items); err != nil {
		return err
	}
	if c.CLI.Bool("all") {
		if missing.Items, err = r.publishOthers(missing.Items); err != nil {
			return err
		}
	}
	r.out.Missing = missing.counted()
	if err := c.Print(r.out, func(o *output.Printer) { printRestored(o, r.out, dir) }); err != nil || len(r.out.Damaged) == 0 {
		return err
	}
	return command.Failed("restore these files from another backup", "%s is damaged%s", r.out.Damaged[0], andMore(len(r.out.Damaged)-1))
}

func printRestored(o *output.Printer, out restoreResult, dir string) {
	var rows [][]string
	var bytes int64
	for _, f := range out.Files {
		bytes += f.Size
		rows = append(rows, []string{f.Does, output.Bytes(uint64(f.Size)), f.Path})
	}
	switch {
	case len(rows) == 0:
		o.Line("%s has nothing that library %s needs; to undo changes since the backup, add --replace", dir, out.Library)
	case out.DryRun:
		o.Table([]string{"DOES", "SIZE", "FILE"}, rows)
		o.Line("\n%s to restore, %s; nothing was changed", output.Plural(len(rows), "file"), output.Bytes(uint64(bytes)))
	default:
		o.Line("%s restored, %s; the nodes will update their folders within a few minutes", output.Plural(len(rows), "file"),
			output.Bytes(uint64(bytes)))
	}
	printMissingFiles(o, out.Missing)
}

// restore holds the state of a running usher library restore.
type restore struct {
	*command.Call
	from *archive.Archive
	out  restoreResult
}

// restoreMissing uploads the contents of missing versions from the backup, after which the nodes update their folders automatically. It
// returns the current versions that are still missing.
func (r *restore) restoreMissing(missing []api.File) (still []api.File, err error) {
	saved := map[string]archive.File{}
	for _, f := range r.from.Files {
		saved[f.Content.String()] = f
	}
	var all []restoredFile
	for _, f := range missing {
		if as, ok := saved[f.Content]; ok {
			all = append(all, restoredFile{Does: changeRestore, Path: f.Path, Size: f.Size, from: as})
		}
	}
	if all, err = r.uploadFiles(all); err != nil {
		return nil, err
	}
	back := map[string]bool{}
	for _, f := range all {
		back[f.from.Content.String()] = true
	}
	return slices.DeleteFunc(missing, func(f api.File) bool { return f.Etag == "" || back[f.Content] }), nil
}

// publishOthers publishes the files that exist only in the backup, and the backup's versions of missing files. It returns the files
// that are still missing. A file that was deleted after the backup stays deleted.
func (r *restore) publishOthers(missing []api.File) (still []api.File, err error) {
	l, files, err := consistentListing(r.Call, r.out.Library, api.WithDeleted())
	if err != nil {
		return nil, err
	}
	known, lost := map[string]api.File{}, map[string]bool{}
	for _, f := range files {
		known[fsm.FoldPath(f.Path)] = f
	}
	for _, f := range missing {
		lost[f.Path] = true
	}
	var all []restoredFile
	for _, f := range r.from.Files {
		is, ok := known[fsm.FoldPath(f.Path)]
		as := restoredFile{Does: changeAdd, Path: f.Path, Size: f.Size, from: f}
		switch {
		case f.Past || ignores(l, f.Path):
			continue
		case !ok:
			as.etag = "*"
		case !is.Deleted && lost[is.Path]:
			as.Does, as.Path, as.etag = changeReplace, is.Path, is.Etag
			// Keep a file that the library still has, and one that was deleted after the backup.
		case !is.Deleted || is.Revision > f.Revision:
			continue
		}
		all = append(all, as)
	}
	for some := range slices.Chunk(all, fsm.MaxPublished) {
		if some, err = r.uploadFiles(some); err != nil {
			return nil, err
		}
		if err := r.publishArchived(some); err != nil {
			return nil, err
		}
		for _, f := range some {
			delete(lost, f.Path)
		}
	}
	return slices.DeleteFunc(missing, func(f api.File) bool { return !lost[f.Path] }), nil
}

func (r *restore) publishArchived(some []restoredFile) error {
	if len(some) == 0 || r.out.DryRun {
		return nil
	}
	changes := make([]api.FileChange, len(some))
	for i, f := range some {
		changed := f.from.Changed
		changes[i] = api.FileChange{
			Path: f.Path, Content: f.from.Content.String(), Size: f.Size, Executable: f.from.Executable, Changed: &changed, Etag: f.etag,
		}
	}
	_, err := changeFiles(r.Call, r.out.Library, changes)
	return err
}

// uploadFiles uploads files from the backup, sending identical contents only once. It records and returns the restored files, and skips
// damaged ones.
func (r *restore) uploadFiles(all []restoredFile) ([]restoredFile, error) {
	whole := map[string]bool{}
	var send []*localFile
	var contents []string // the expected hash of each file in send
	for _, f := range all {
		id := f.from.Content.String()
		if _, known := whole[id]; known {
			continue
		}
		name := r.from.Name(f.from)
		info, err := os.Stat(name)
		if whole[id] = err == nil && info.Size() == f.Size; !whole[id] {
			r.out.Damaged = append(r.out.Damaged, name)
			continue
		}
		send, contents = append(send, &localFile{name: name, path: f.Path, info: info}), append(contents, id)
	}
	if !r.out.DryRun {
		if err := uploadAll(r.Call, uploadPlan{existing: selection{location: location{library: r.out.Library}}}, send); err != nil {
			return nil, err
		}
		for i, f := range send {
			if f.sent.Content != contents[i] {
				whole[contents[i]] = false
				r.out.Damaged = append(r.out.Damaged, f.name)
			}
		}
	}
	all = slices.DeleteFunc(all, func(f restoredFile) bool { return !whole[f.from.Content.String()] })
	r.out.Files = append(r.out.Files, all...)
	return all, nil
}

// missingFiles lists the file versions whose contents are not on any reachable node.
type missingFiles struct {
	Files  int        `json:"files"`
	Bytes  int64      `json:"bytes"`
	Items  []api.File `json:"items"`
	Silent []api.Ref  `json:"silent,omitempty"` // replicas that did not respond, and may have the files
}

// findMissing finds the files that none of a library's replicas has. It ignores --timeout, because checking many files is slow.
func findMissing(c *command.Call, library string, opts ...api.Option) (missingFiles, error) {
	l, err := api.All(c.Ctx, func(ctx context.Context, page ...api.Option) (api.List[api.File], error) {
		return c.API.MissingFiles(ctx, library, append(page, opts...)...)
	})
	return missingFiles{Items: l.Items, Silent: l.Missing}.counted(), err
}

// counted returns m with Files and Bytes computed from Items.
func (m missingFiles) counted() missingFiles {
	m.Files, m.Bytes = len(m.Items), 0
	for _, f := range m.Items {
		m.Bytes += f.Size
	}
	return m
}

// without returns the paths that are not in m, which some node can therefore still supply.
func (m missingFiles) without(paths []string) []string {
	nowhere := map[string]bool{}
	for _, f := range m.Items {
		nowhere[f.Path] = true
	}
	return slices.DeleteFunc(slices.Clone(paths), func(path string) bool { return nowhere[path] })
}

// printMissingFiles prints the missing files and how to recover them.
func printMissingFiles(o *output.Printer, m missingFiles) {
	if m.Files == 0 {
		return
	}
	o.Line("\nNo reachable node has the contents of %s, %s:", output.Plural(m.Files, "file"), output.Bytes(uint64(m.Bytes)))
	var rows [][]string
	for _, f := range m.Items[:min(m.Files, MaxListed)] {
		rows = append(rows, []string{f.Path, output.Bytes(uint64(f.Size)), output.Time(f.At)})
	}
	o.Table([]string{"FILE", "SIZE", "PUBLISHED"}, rows)
	if more := m.Files - MaxListed; more > 0 {
		o.Line("and %d more; --output json lists them all", more)
	}
	if len(m.Silent) > 0 {
		o.Line("start %s, which may have them", output.NodeNames(m.Silent, ", "))
	}
	o.Line("restore them from a backup with usher library restore, or delete them with usher file remove")
}
