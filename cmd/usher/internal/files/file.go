// Package files implements the commands that manage libraries and transfer their files.
package files

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

// Commands returns the commands for libraries and their files.
func Commands(p *command.Program) []*cli.Command {
	return []*cli.Command{libraryCommand(p), fileCommand(p)}
}

const aboutDestinations = "If the destination ends with /, the source is placed in that folder under its current name. Otherwise the " +
	"destination is the new name."

func fileCommand(p *command.Program) *cli.Command {
	dry := func() cli.Flag {
		return command.BoolFlag("dry-run", "show what would change, without changing anything")
	}
	return &cli.Command{
		Name: "file", Usage: "upload, download and manage files in libraries",
		Subcommands: []*cli.Command{
			{
				Name: "list", Usage: "list the files of a library", ArgsUsage: "LIBRARY[/PREFIX]",
				Flags: []cli.Flag{
					command.BoolFlag("folders", "list only this folder, with one line for each subfolder"),
					command.BoolFlag("deleted", "include deleted files that can still be restored"),
				},
				Action: p.Action(command.Exactly(1), fileList),
			},
			{
				Name: "history", Usage: "list the versions of a file, newest first", ArgsUsage: "LIBRARY/PATH",
				Action: p.Action(command.Exactly(1), fileHistory),
			},
			{
				Name: "get", Usage: "copy a file or folder from a library to this machine",
				ArgsUsage: "LIBRARY[/PATH][@REVISION] [FILE|DIR|-]",
				Description: "For example:\n  usher file get documents/sales.qvw\n  usher file get documents/sales.qvw@812 old.qvw\n  " +
					"usher file get documents/reports /srv/reports\n  usher file get documents/rates.csv - | head\n" +
					aboutDestinations + " Files that are already identical are not downloaded.",
				Flags:  []cli.Flag{dry(), command.BoolFlag("force", "replace files that differ")},
				Action: p.Action(command.Between(1, 2), fileGet),
			},
			{
				Name: "put", Usage: "copy a file or directory from this machine into a library", ArgsUsage: "FILE|DIR|- LIBRARY[/PATH]",
				Description: "For example:\n  usher file put sales.qvw documents/\n  usher file put /srv/reports documents/reports " +
					"--delete --dry-run\n  mysqldump shop | usher file put - documents/shop.sql\n" +
					aboutDestinations + " Unchanged files are not uploaded. Either all changes (at most 10,000) take effect, or none do.\n" +
					"When you upload a directory, files that are being written are skipped, and the exit code is 6. At the " +
					"end, the command reports whether the directory and the library have the same files.",
				Flags: []cli.Flag{
					dry(), command.BoolFlag("delete", "delete files from the destination folder that are not in the source directory"),
					command.BoolFlag("in-parts",
						"apply the changes in batches instead of all at once; use it for more than 10,000 changes, or for uploads too "+
							"large to restart"), command.YesFlag(),
				},
				Action: p.Action(command.Exactly(2), filePut),
			},
			{
				Name: "copy", Usage: "copy a file or folder within a library, without transferring its contents",
				ArgsUsage:   "LIBRARY/PATH[@REVISION] LIBRARY/PATH",
				Description: aboutDestinations, Flags: []cli.Flag{dry(), command.YesFlag()}, Action: p.Action(command.Exactly(2), fileCopy),
			},
			{
				Name: "move", Usage: "move or rename a file or folder within a library", ArgsUsage: "LIBRARY/PATH LIBRARY/PATH",
				Description: aboutDestinations, Flags: []cli.Flag{dry(), command.YesFlag()}, Action: p.Action(command.Exactly(2), fileMove),
			},
			{
				Name: "restore", Usage: "restore a past version of a file, or a folder as it was at an earlier time",
				ArgsUsage: "LIBRARY/PATH@REVISION",
				Description: "For example:\n  usher file restore documents/sales.qvw@812\n  usher file restore documents/exports --at 12h\n" +
					"usher file history shows the revisions and their times. With --at, name a library, folder or file without a revision. " +
					"Files that were added since are deleted, and either all changes take effect, or none do.",
				Flags: []cli.Flag{
					command.StringFlag("at", "TIME", "the time to go back to (such as 2030-01-31T06:00:00Z), or how long ago it was (such as 24h)"),
					dry(), command.YesFlag(),
				},
				Action: p.Action(command.Exactly(1), fileRestore),
			},
			{
				Name: "remove", Usage: "delete files from a library", ArgsUsage: "LIBRARY/PATH...",
				Description: "Their past versions can be restored for a while.",
				Flags:       []cli.Flag{command.BoolFlag("recursive", "also delete folders and their contents"), dry(), command.YesFlag()},
				Action:      p.Action(command.Between(1, -1), fileRemove),
			},
		},
	}
}

func fileList(c *command.Call) error {
	library, prefix, _ := strings.Cut(c.Arg(0), "/")
	if library == "" {
		return command.Usage("usher library list shows the libraries", "%q does not begin with the name of a library", c.Arg(0))
	}
	if c.CLI.Bool("folders") {
		return folderList(c, library, prefix)
	}
	l, err := c.ListAll(func(ctx context.Context, opts ...api.Option) (api.List[api.File], error) {
		if opts = append(opts, api.Below(prefix)); c.CLI.Bool("deleted") {
			opts = append(opts, api.WithDeleted())
		}
		return c.API.Files(ctx, library, opts...)
	})
	if err != nil {
		return err
	}
	l.Items = slices.DeleteFunc(l.Items, isDirectory)
	return c.PrintState(l, l.Meta, func(o *output.Printer) {
		var rows [][]string
		for _, f := range l.Items {
			rows = append(rows, []string{f.Path, sizeOf(f), output.Time(f.At), publisherOf(f), strconv.FormatUint(f.Revision, 10)})
		}
		o.Table([]string{"FILE", "SIZE", "PUBLISHED", "BY", "REVISION"}, rows)
	})
}

func folderList(c *command.Call, library, folder string) error {
	list := func(ctx context.Context, opts ...api.Option) (api.List[api.Entry], error) {
		if c.CLI.Bool("deleted") {
			opts = append(opts, api.WithDeleted())
		}
		return c.API.Browse(ctx, library, folder, append(opts, api.Sort("name"))...)
	}
	return c.PrintList(list, []string{"FILE OR FOLDER", "FILES", "SIZE", "PUBLISHED", "BY"}, func(e api.Entry) []string {
		return []string{e.Path, strconv.Itoa(e.Files), sizeOf(api.File{Size: e.Size, Deleted: e.Deleted}), output.Time(e.At), e.By}
	})
}

// publisherOf returns who has published a version. It shows a node by its name, unless that node no longer has the version's disk.
func publisherOf(f api.File) string {
	for _, n := range f.Nodes {
		if f.By == "node:"+string(n.ID) {
			return "node:" + output.NodeName(n)
		}
	}
	return f.By
}

func sizeOf(f api.File) string {
	if f.Deleted {
		return "deleted"
	}
	return output.Bytes(uint64(f.Size))
}

func fileHistory(c *command.Call) error {
	p, err := parseLocation(c.Arg(0))
	if err != nil {
		return err
	}
	if p.path == "" {
		return command.Usage("write it like "+p.library+"/sales.qvw", "specify a file in library %s", p.library)
	}
	all, err := c.Request(func(ctx context.Context) (api.FileVersions, error) {
		return c.API.FileVersions(ctx, p.library, p.path)
	})
	if err != nil {
		return command.WithNextStep(err, api.CodeNotFound, "usher file list "+p.library+" shows the existing files")
	}
	return c.PrintState(all, all.Meta, func(o *output.Printer) {
		var rows [][]string
		for _, f := range all.Items {
			rows = append(rows, []string{
				strconv.FormatUint(f.Revision, 10), sizeOf(f), output.Time(f.At), publisherOf(f), output.NodeNames(f.Nodes, ", "),
			})
		}
		o.Table([]string{"REVISION", "SIZE", "PUBLISHED", "BY", "ON"}, rows)
		if len(all.Aside) > 0 {
			o.Line("\nConflicting copies, set aside because another version was published first:")
			rows = nil
			for _, a := range all.Aside {
				rows = append(rows, []string{output.NodeName(a.Node), output.Bytes(uint64(a.Size)), output.Time(a.At), a.Kept})
			}
			o.Table([]string{"NODE", "SIZE", "WHEN", "KEPT IN THE FOLDER AS"}, rows)
		}
	})
}

// What a command does to a file, as its JSON output reports it.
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
	touch   bool // it changes only the modification time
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
func publish(c *command.Call, out changeResult) error {
	all := out.Changes
	out.Changes = nil
	if err := applyBatch(c, &out, all); err != nil {
		return err
	}
	return emitChanged(c, out)
}

// applyBatch appends a batch of changes to out and, unless this is a dry run, applies them to the library.
func applyBatch(c *command.Call, out *changeResult, all []fileChange) error {
	out.Changes = append(append([]fileChange{}, out.Changes...), all...) // in JSON it is never null
	if out.DryRun = c.CLI.Bool("dry-run"); out.DryRun || len(all) == 0 {
		return nil
	}
	var changes, touches []api.FileChange
	for _, ch := range all {
		if ch.touch {
			touches = append(touches, ch.changes...)
		} else {
			changes = append(changes, ch.changes...)
		}
	}
	if err := checkCount(c, len(changes)); err != nil {
		return err
	}
	for part := range slices.Chunk(append(changes, touches...), fsm.MaxPublished) { // Times that do not fit follow in further parts.
		done, err := changeFiles(c, out.Library, part)
		if err != nil {
			return err
		}
		if before := out.Published; before != nil {
			done.Files, done.Bytes = done.Files+before.Files, done.Bytes+before.Bytes
			done.Open, done.Held = slices.Concat(before.Open, done.Open), slices.Concat(before.Held, done.Held)
		}
		out.Published = &done
	}
	return nil
}

func emitChanged(c *command.Call, out changeResult) error {
	return c.Print(out, func(o *output.Printer) {
		if out.Published == nil {
			printWouldChange(o, out)
		} else {
			printPublished(o, out)
		}
		if out.Equal != nil {
			printComparison(o, out.Equal)
		}
	})
}

func printPublished(o *output.Printer, out changeResult) {
	var nodes []string
	for _, n := range out.Published.Nodes {
		if !slices.ContainsFunc(out.Published.Held, func(f api.HeldFile) bool { return f.Node == n }) {
			nodes = append(nodes, output.NodeName(n))
		}
	}
	slices.Sort(nodes)
	o.Line("%s, on %s", out.counts("added", "replaced", "moved", "deleted"), cmp.Or(strings.Join(nodes, ", "), "no node yet"))
	for _, held := range out.Published.Held {
		o.Line("%s holds back the change to %s until task %s has ended there; see usher library status %s",
			output.NodeName(held.Node), held.Path, held.Task, out.Library)
	}
	for _, open := range out.Published.Open {
		o.Line("%s is open in another program on %s, so the change waits there; see usher library status %s",
			open.Path, output.NodeName(open.Node), out.Library)
	}
	if stored := len(out.Published.Nodes); stored < out.Published.Copies {
		o.Line("the library is configured for %d copies, but has %d until other nodes catch up; see usher library status %s",
			out.Published.Copies, stored, out.Library)
	}
}

// changeFiles applies changes atomically, and shows the progress of their replication.
func changeFiles(c *command.Call, library string, changes []api.FileChange) (api.Published, error) {
	done, err := c.Guarded(func(ctx context.Context) (api.Published, error) {
		m := newMeter(c.Program, "copying to other nodes:", len(changes), 0)
		defer m.done()
		return c.API.ChangeFiles(ctx, library, changes, m.set)
	})
	if c.Ctx.Err() != nil {
		return done, command.Failed("usher file list "+library+" shows whether they did",
			"interrupted while the changes were being committed: either all of them took effect, or none")
	}
	return done, command.WithNextStep(err, api.Code(fsm.CodeLimit), "usher library show "+library+" shows its size and quota")
}

func printWouldChange(o *output.Printer, out changeResult) {
	if len(out.Changes) == 0 {
		o.Line("nothing to change, %d unchanged", out.Unchanged)
		return
	}
	var rows [][]string
	for _, ch := range out.Changes {
		size := output.Bytes(uint64(ch.Size))
		if ch.Does == changeDelete {
			size = ""
		}
		rows = append(rows, []string{ch.Does, size, ch.Path})
	}
	o.Table([]string{"DOES", "SIZE", "FILE"}, rows)
	o.Line("\n%s; nothing was changed", out.counts("to add", "to replace", "to move", "to delete"))
}

// counts summarizes how many files are added, replaced, moved and deleted, using the given labels.
func (f changeResult) counts(added, replaced, moved, deleted string) string {
	var parts []string
	for _, k := range [][2]string{{changeAdd, added}, {changeReplace, replaced}, {changeMove, moved}, {changeDelete, deleted}} {
		files, folders := 0, 0
		for _, ch := range f.Changes {
			if ch.Does == k[0] && folder.IsDirEntry(ch.Path) {
				folders++
			} else if ch.Does == k[0] {
				files++
			}
		}
		if files > 0 {
			parts = append(parts, output.Plural(files, "file")+" "+k[1])
		}
		if folders > 0 {
			parts = append(parts, output.Plural(folders, "folder")+" "+k[1])
		}
	}
	if f.Unchanged > 0 {
		parts = append(parts, fmt.Sprintf("%d unchanged", f.Unchanged))
	}
	return strings.Join(parts, ", ")
}

// checkCount returns an error if there are too many changes to apply atomically, unless --in-parts is set.
func checkCount(c *command.Call, changes int) error {
	if changes <= fsm.MaxPublished || c.CLI.Bool("in-parts") {
		return nil
	}
	next := "run the command for one folder at a time"
	if c.CLI.Command.Name == "put" {
		next += ", or add --in-parts"
	}
	return command.Failed(next,
		"this needs %d changes, but at most %d can be applied at once; nothing was changed", changes, fsm.MaxPublished)
}

func deletion(f api.File) fileChange {
	return fileChange{Does: changeDelete, Path: f.Path, Size: f.Size, changes: []api.FileChange{{Path: f.Path, Delete: true, Etag: f.Etag}}}
}

// removal returns the deletion of a selected file. As with rm and mv, naming a file does not take its directory away.
func (f selection) removal(file api.File) fileChange {
	change := deletion(file)
	change.changes[0].KeepDirectory = !f.folder
	return change
}

func fileCopy(c *command.Call) error { return copyFiles(c, false) }

func fileMove(c *command.Call) error { return copyFiles(c, true) }

func copyFiles(c *command.Call, move bool) error {
	from, err := find(c, c.Arg(0))
	if err != nil {
		return err
	}
	to, err := parseLocation(c.Arg(1))
	if err != nil {
		return err
	}
	switch {
	case from.library != to.library:
		return command.Usage("download it with usher file get, then upload it with usher file put",
			"%s and %s are in different libraries", from, to)
	case move && from.revision:
		return command.Usage("use usher file copy instead", "a past version cannot be moved")
	case move && from.path == "":
		return command.Usage("specify one of its folders", "a whole library cannot be moved")
	}
	if !from.folder && to.path == "" {
		to.into = true
	}
	if to.into {
		to = location{library: to.library, path: movedTo(to.path, from.path, path.Base(from.path))}
	}
	existing, err := findCurrent(c, location{library: to.library, path: to.path})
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
			target = movedTo(to.path, f.Path, from.relative(f))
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
		// The copy replaces a file whose path differs from the target at most in case. The exception is the source itself: that is a
		// rename that changes only the case, unless a past version is being copied.
		if is := old[fsm.FoldPath(target)]; is != nil && (from.revision || is.Path != f.Path) {
			does, target = changeReplace, is.Path
		}
		changes := []api.FileChange{{Path: target, From: source}}
		if move {
			does, changes = changeMove, append(changes, from.removal(f).changes...)
		}
		out.Changes = append(out.Changes, fileChange{Does: does, Path: target, Size: f.Size, From: source, changes: changes})
	}

	if move && from.folder {
		warnOfLeftSecrets(c, from.location)
	}
	return publish(c, out)
}

func fileRestore(c *command.Call) error {
	if c.CLI.IsSet("at") {
		return restoreAt(c)
	}
	f, err := find(c, c.Arg(0))
	if err != nil {
		return err
	}
	if !f.revision {
		return command.Usage("usher file history LIBRARY/PATH shows the revisions", "specify a version, as in %s@812, or a time with --at",
			f.location)
	}
	now, err := findCurrent(c, f.location)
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
	return publish(c, changeResult{Library: f.library, Changes: []fileChange{ch}})
}

func fileRemove(c *command.Call) error {
	out, folders := changeResult{}, 0
	seen := map[string]bool{}
	for _, text := range c.CLI.Args().Slice() {
		p, err := parseLocation(text)
		if err != nil {
			return err
		}
		if out.Library != "" && out.Library != p.library {
			return command.Usage("remove them with two commands",
				"%s and %s are different libraries: their files cannot be deleted together", out.Library, p.library)
		}
		out.Library = p.library
		f, err := findCurrent(c, p)
		if err == nil && len(f.files) == 0 {
			err = notFoundError(c, p)
		}
		if err != nil {
			return err
		}
		if f.folder {
			if folders++; !c.CLI.Bool("recursive") {
				return command.Usage("add --recursive to delete it with its "+output.Plural(len(f.files), "file"),
					"%s is a folder", f.location)
			}
		}
		for _, file := range f.files {
			if !seen[file.Path] {
				seen[file.Path] = true
				out.Changes = append(out.Changes, f.removal(file))
			}
		}
	}
	if err := checkCount(c, len(out.Changes)); err != nil {
		return err
	}
	if folders > 0 && !c.CLI.Bool("dry-run") {
		if err := c.Confirm("delete %s in %s of library %s", output.Plural(len(out.Changes), "file"), output.Plural(folders, "folder"),
			out.Library); err != nil {
			return err
		}
	}
	return publish(c, out)
}
