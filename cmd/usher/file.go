package main

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

const aboutDestinations = "If the destination ends with /, the source is placed in that folder under its current name. Otherwise the " +
	"destination is the new name."

func (p *program) fileCommand() *cli.Command {
	dry := func() cli.Flag { return boolFlag("dry-run", "show what would change, without changing anything") }
	return &cli.Command{
		Name: "file", Usage: "upload, download and manage files in libraries",
		Subcommands: []*cli.Command{
			{
				Name: "list", Usage: "list the files of a library", ArgsUsage: "LIBRARY[/PREFIX]",
				Flags:  []cli.Flag{boolFlag("folders", "list only this folder, with one line for each subfolder"), boolFlag("deleted", "include deleted files that can still be restored")},
				Action: p.action(exactly(1), (*call).fileList),
			},
			{
				Name: "history", Usage: "list the versions of a file, newest first", ArgsUsage: "LIBRARY/PATH",
				Action: p.action(exactly(1), (*call).fileHistory),
			},
			{
				Name: "get", Usage: "copy a file or folder from a library to this machine", ArgsUsage: "LIBRARY[/PATH][@REVISION] [FILE|DIR|-]",
				Description: "For example:\n  usher file get documents/sales.qvw\n  usher file get documents/sales.qvw@812 old.qvw\n  usher file get documents/reports /srv/reports\n  usher file get documents/rates.csv - | head\n" +
					aboutDestinations + " Files that are already identical are not downloaded.",
				Flags: []cli.Flag{dry(), boolFlag("force", "replace files that differ")}, Action: p.action(between(1, 2), (*call).fileGet),
			},
			{
				Name: "put", Usage: "copy a file or directory from this machine into a library", ArgsUsage: "FILE|DIR|- LIBRARY[/PATH]",
				Description: "For example:\n  usher file put sales.qvw documents/\n  usher file put /srv/reports documents/reports --delete --dry-run\n  mysqldump shop | usher file put - documents/shop.sql\n" +
					aboutDestinations + " Unchanged files are not uploaded. Either all changes (at most 10,000) take effect, or none do.\n" +
					"When you upload a directory, files that are being written are skipped, and the exit code is 6. At the " +
					"end, the command reports whether the directory and the library have the same files.",
				Flags: []cli.Flag{
					dry(), boolFlag("delete", "delete files from the destination folder that are not in the source directory"),
					boolFlag("in-parts", "apply the changes in batches instead of all at once; use it for more than 10,000 changes, or for uploads too large to restart"), yesFlag(),
				},
				Action: p.action(exactly(2), (*call).filePut),
			},
			{
				Name: "copy", Usage: "copy a file or folder within a library, without transferring its contents", ArgsUsage: "LIBRARY/PATH[@REVISION] LIBRARY/PATH",
				Description: aboutDestinations, Flags: []cli.Flag{dry()}, Action: p.action(exactly(2), (*call).fileCopy),
			},
			{
				Name: "move", Usage: "move or rename a file or folder within a library", ArgsUsage: "LIBRARY/PATH LIBRARY/PATH",
				Description: aboutDestinations, Flags: []cli.Flag{dry()}, Action: p.action(exactly(2), (*call).fileMove),
			},
			{
				Name: "restore", Usage: "restore a past version of a file", ArgsUsage: "LIBRARY/PATH@REVISION",
				Description: "usher file history shows the revisions. The version that you replace can be restored later.",
				Action:      p.action(exactly(1), (*call).fileRestore),
			},
			{
				Name: "remove", Usage: "delete files from a library", ArgsUsage: "LIBRARY/PATH...",
				Description: "Their past versions can be restored for a while.",
				Flags:       []cli.Flag{boolFlag("recursive", "also delete folders and their contents"), dry(), yesFlag()},
				Action:      p.action(between(1, -1), (*call).fileRemove),
			},
		},
	}
}

func (c *call) fileList() error {
	library, prefix, _ := strings.Cut(c.arg(0), "/")
	if library == "" {
		return usage("usher library list shows the libraries", "%q does not begin with the name of a library", c.arg(0))
	}
	if c.cli.Bool("folders") {
		return c.folderList(library, prefix)
	}
	l, err := listAll(c, func(ctx context.Context, opts ...api.Option) (api.List[api.File], error) {
		if opts = append(opts, api.Below(prefix)); c.cli.Bool("deleted") {
			opts = append(opts, api.WithDeleted())
		}
		return c.api.Files(ctx, library, opts...)
	})
	if err != nil {
		return err
	}
	l.Items = slices.DeleteFunc(l.Items, isDirectory)
	return c.printState(l, l.Meta, func(o *printer) {
		var rows [][]string
		for _, f := range l.Items {
			rows = append(rows, []string{f.Path, sizeOf(f), formatTime(f.At), f.By, strconv.FormatUint(f.Revision, 10)})
		}
		o.table([]string{"FILE", "SIZE", "PUBLISHED", "BY", "REVISION"}, rows)
	})
}

func (c *call) folderList(library, folder string) error {
	list := func(ctx context.Context, opts ...api.Option) (api.List[api.Entry], error) {
		if c.cli.Bool("deleted") {
			opts = append(opts, api.WithDeleted())
		}
		return c.api.Browse(ctx, library, folder, append(opts, api.Sort("name"))...)
	}
	return printList(c, list, []string{"FILE OR FOLDER", "FILES", "SIZE", "PUBLISHED", "BY"}, func(e api.Entry) []string {
		return []string{e.Path, strconv.Itoa(e.Files), sizeOf(api.File{Size: e.Size, Deleted: e.Deleted}), formatTime(e.At), e.By}
	})
}

func sizeOf(f api.File) string {
	if f.Deleted {
		return "deleted"
	}
	return bytesText(uint64(f.Size))
}

func (c *call) fileHistory() error {
	p, err := parseLocation(c.arg(0))
	if err != nil {
		return err
	}
	if p.path == "" {
		return usage("write it like "+p.library+"/sales.qvw", "specify a file in library %s", p.library)
	}
	all, err := callAPI(c, func(ctx context.Context) (api.FileVersions, error) { return c.api.FileVersions(ctx, p.library, p.path) })
	if err != nil {
		return withNextStep(err, api.CodeNotFound, "usher file list "+p.library+" shows the existing files")
	}
	return c.printState(all, all.Meta, func(o *printer) {
		var rows [][]string
		for _, f := range all.Items {
			var nodes []string
			for _, n := range f.Nodes {
				nodes = append(nodes, nodeName(n))
			}
			rows = append(rows, []string{strconv.FormatUint(f.Revision, 10), sizeOf(f), formatTime(f.At), f.By, strings.Join(nodes, ", ")})
		}
		o.table([]string{"REVISION", "SIZE", "PUBLISHED", "BY", "ON"}, rows)
		if len(all.Aside) > 0 {
			o.line("\nConflicting copies, set aside because another version was published first:")
			rows = nil
			for _, a := range all.Aside {
				rows = append(rows, []string{nodeName(a.Node), bytesText(uint64(a.Size)), formatTime(a.At), a.Kept})
			}
			o.table([]string{"NODE", "SIZE", "WHEN", "KEPT IN THE FOLDER AS"}, rows)
		}
	})
}

// Kinds of file changes.
const (
	changeAdd     = "add"
	changeReplace = "replace"
	changeMove    = "move"
	changeDelete  = "delete"
)

// fileChange describes a change to one file, which a command has made or would make.
type fileChange struct {
	Does string `json:"does"`
	Path string `json:"path"`
	Size int64  `json:"size"`
	From string `json:"from,omitempty"` // where a file is copied or moved from

	changes []api.FileChange
}

// changeResult is the JSON output of the commands that change files in a library.
type changeResult struct {
	Library   string         `json:"library"`
	DryRun    bool           `json:"dry_run,omitempty"`
	Changes   []fileChange   `json:"changes"`
	Unchanged int            `json:"unchanged,omitempty"`
	Published *api.Published `json:"published,omitempty"` // nil if nothing was published
	Ignored   []string       `json:"ignored,omitempty"`   // local files that match the library's ignore patterns
	Busy      []busyFile     `json:"busy,omitempty"`      // files that were skipped because they were in use
	Equal     *comparison    `json:"equal,omitempty"`     // comparison after the upload; only for a directory
}

// busyFile is a local file that could not be read completely.
type busyFile struct {
	File string `json:"file"`
	Why  string `json:"why"`
}

// publish applies out.Changes atomically and prints the result. With --dry-run it only prints them.
func (c *call) publish(out changeResult) error {
	all := out.Changes
	out.Changes = nil
	if err := c.change(&out, all); err != nil {
		return err
	}
	return c.emitChanged(out)
}

// change appends a batch of changes to out and, unless this is a dry run, applies them to the library.
func (c *call) change(out *changeResult, all []fileChange) error {
	out.Changes = append(append([]fileChange{}, out.Changes...), all...) // in JSON it is never null
	if out.DryRun = c.cli.Bool("dry-run"); out.DryRun || len(all) == 0 {
		return nil
	}
	var changes []api.FileChange
	for _, ch := range all {
		changes = append(changes, ch.changes...)
	}
	if err := c.checkCount(len(changes)); err != nil {
		return err
	}
	for part := range slices.Chunk(changes, fsm.MaxPublished) {
		done, err := c.changeFiles(out.Library, part)
		if err != nil {
			return err
		}
		if before := out.Published; before != nil {
			done.Files, done.Bytes = done.Files+before.Files, done.Bytes+before.Bytes
		}
		out.Published = &done
	}
	return nil
}

func (c *call) emitChanged(out changeResult) error {
	return c.printResult(out, func(o *printer) {
		if out.Published == nil {
			o.wouldChange(out)
		} else {
			o.published(out)
		}
		if out.Equal != nil {
			o.comparison(out.Equal)
		}
	})
}

func (o *printer) published(out changeResult) {
	var nodes []string
	for _, n := range out.Published.Nodes {
		nodes = append(nodes, nodeName(n))
	}
	slices.Sort(nodes)
	o.line("%s, on %s", out.counts("added", "replaced", "moved", "deleted"), strings.Join(nodes, ", "))
	if len(nodes) < out.Published.Copies {
		o.line("the library is configured for %d copies, but has %d until other nodes catch up; see usher library status %s", out.Published.Copies, len(nodes), out.Library)
	}
}

// changeFiles applies changes atomically, and shows the progress of their replication.
func (c *call) changeFiles(library string, changes []api.FileChange) (api.Published, error) {
	m := c.newMeter("copying to other nodes:", len(changes), 0)
	done, err := c.api.ChangeFiles(c.ctx, library, changes, m.set)
	m.done()
	if c.ctx.Err() != nil {
		return done, failed("usher file list "+library+" shows whether they did", "interrupted while the changes were being committed: either all of them took effect, or none")
	}
	return done, withNextStep(err, api.Code(fsm.CodeLimit), "usher library show "+library+" shows its size and quota")
}

func (o *printer) wouldChange(out changeResult) {
	if len(out.Changes) == 0 {
		o.line("nothing to change, %d unchanged", out.Unchanged)
		return
	}
	var rows [][]string
	for _, ch := range out.Changes {
		size := bytesText(uint64(ch.Size))
		if ch.Does == changeDelete {
			size = ""
		}
		rows = append(rows, []string{ch.Does, size, ch.Path})
	}
	o.table([]string{"DOES", "SIZE", "FILE"}, rows)
	o.line("\n%s; nothing was changed", out.counts("to add", "to replace", "to move", "to delete"))
}

// counts summarizes how many files are added, replaced, moved and deleted, using the given labels.
func (f changeResult) counts(added, replaced, moved, deleted string) string {
	var parts []string
	for _, k := range [][2]string{{changeAdd, added}, {changeReplace, replaced}, {changeMove, moved}, {changeDelete, deleted}} {
		n := 0
		for _, ch := range f.Changes {
			if ch.Does == k[0] {
				n++
			}
		}
		if n > 0 {
			parts = append(parts, plural(n, "file")+" "+k[1])
		}
	}
	if f.Unchanged > 0 {
		parts = append(parts, fmt.Sprintf("%d unchanged", f.Unchanged))
	}
	return strings.Join(parts, ", ")
}

// checkCount returns an error if there are too many changes to apply atomically, unless --in-parts is set.
func (c *call) checkCount(changes int) error {
	if changes <= fsm.MaxPublished || c.cli.Bool("in-parts") {
		return nil
	}
	next := "run the command for one folder at a time"
	if c.cli.Command.Name == "put" {
		next += ", or add --in-parts"
	}
	return failed(next, "this needs %d changes, but at most %d can be applied at once; nothing was changed", changes, fsm.MaxPublished)
}

func deletion(f api.File) fileChange {
	return fileChange{Does: changeDelete, Path: f.Path, Size: f.Size, changes: []api.FileChange{{Path: f.Path, Delete: true, Etag: f.Etag}}}
}

func (c *call) fileCopy() error { return c.copyFiles(false) }

func (c *call) fileMove() error { return c.copyFiles(true) }

func (c *call) copyFiles(move bool) error {
	from, err := c.find(c.arg(0))
	if err != nil {
		return err
	}
	to, err := parseLocation(c.arg(1))
	if err != nil {
		return err
	}
	switch {
	case from.library != to.library:
		return usage("download it with usher file get, then upload it with usher file put", "%s and %s are in different libraries", from, to)
	case move && from.revision:
		return usage("use usher file copy instead", "a past version cannot be moved")
	case move && from.path == "":
		return usage("specify one of its folders", "a whole library cannot be moved")
	}
	if !from.folder && to.path == "" {
		to.into = true
	}
	to = to.destination(path.Base(from.path))
	existing, err := c.findCurrent(location{library: to.library, path: to.path})
	if err != nil {
		return err
	}
	if err := existing.accepts(from.folder); err != nil {
		return err
	}
	out, old := changeResult{Library: from.library}, existing.byPath()
	for _, f := range from.files {
		target := to.path
		if from.folder {
			target = path.Join(to.path, from.relative(f))
		}
		source := f.Path
		if from.revision {
			source += "@" + strconv.FormatUint(f.Revision, 10)
		}
		if target == f.Path && !from.revision {
			out.Unchanged++
			continue
		}
		does := changeAdd
		if is := old[fsm.FoldPath(target)]; is != nil && (from.revision || is.Path != f.Path) {
			does, target = changeReplace, is.Path
		}
		changes := []api.FileChange{{Path: target, From: source}}
		if move {
			does, changes = changeMove, append(changes, deletion(f).changes...)
		}
		out.Changes = append(out.Changes, fileChange{Does: does, Path: target, Size: f.Size, From: source, changes: changes})
	}
	return c.publish(out)
}

func (c *call) fileRestore() error {
	f, err := c.find(c.arg(0))
	if err != nil {
		return err
	}
	if !f.revision {
		return usage("usher file history LIBRARY/PATH shows the revisions", "specify a version, as in %s@812", f.location)
	}
	now, err := c.findCurrent(f.location)
	if err != nil {
		return err
	}
	if err := now.accepts(false); err != nil {
		return err
	}
	v := f.files[0]
	source := v.Path + "@" + strconv.FormatUint(v.Revision, 10)
	ch := fileChange{Does: changeAdd, Path: v.Path, Size: v.Size, From: source, changes: []api.FileChange{{Path: v.Path, From: source}}}
	if len(now.files) > 0 {
		ch.Does = changeReplace
	}
	return c.publish(changeResult{Library: f.library, Changes: []fileChange{ch}})
}

func (c *call) fileRemove() error {
	out, folders := changeResult{}, 0
	seen := map[string]bool{}
	for _, text := range c.cli.Args().Slice() {
		p, err := parseLocation(text)
		if err != nil {
			return err
		}
		if out.Library != "" && out.Library != p.library {
			return usage("remove them with two commands", "%s and %s are different libraries: their files cannot be deleted together", out.Library, p.library)
		}
		out.Library = p.library
		f, err := c.findCurrent(p)
		if err == nil && len(f.files) == 0 {
			err = c.notFoundError(p)
		}
		if err != nil {
			return err
		}
		if f.folder {
			if folders++; !c.cli.Bool("recursive") {
				return usage("add --recursive to delete it with its "+plural(len(f.files), "file"), "%s is a folder", f.location)
			}
		}
		for _, file := range f.files {
			if !seen[file.Path] {
				seen[file.Path] = true
				out.Changes = append(out.Changes, deletion(file))
			}
		}
	}
	if err := c.checkCount(len(out.Changes)); err != nil {
		return err
	}
	if folders > 0 && !c.cli.Bool("dry-run") {
		if err := c.confirm("delete %s in %s of library %s", plural(len(out.Changes), "file"), plural(folders, "folder"), out.Library); err != nil {
			return err
		}
	}
	return c.publish(out)
}
