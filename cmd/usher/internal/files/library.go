package files

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/yamlfile"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

func libraryCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "library", Usage: "manage libraries: folders that are replicated across nodes",
		Subcommands: []*cli.Command{
			{
				Name: "add", Usage: "create a library, with a folder on each node that replicates it", ArgsUsage: "NAME",
				Description: "For example:\n  usher library add documents\n  usher file put sales.qvw documents/\n" +
					"Every node with an engine gets a folder with a full copy. With --tag, only nodes that have one of the " +
					"tags do.\n" +
					"--preset creates libraries for the folders of a product's file share. NAME is then optional, and adds the " +
					"prefix NAME- to their names.",
				Flags: append(libraryFlags(true), command.StringFlag("preset", "SITE",
					"create the libraries for a site: qlikview, or qliksense for a copy of its share")),
				Action: p.Action(command.Between(0, 1), libraryAdd),
			},
			{
				Name: "set", Usage: "change a library; omitted flags keep their values", ArgsUsage: "NAME",
				Description: "An empty value clears the list of tags or patterns, as in --tag ''.",
				Flags:       append(libraryFlags(false), command.AbandonFilesFlag(), command.YesFlag()),
				Action:      p.Action(command.Exactly(1), librarySet),
			},
			{Name: "list", Usage: "list the libraries", Action: p.Action(command.Exactly(0), libraryList)},
			{Name: "show", Usage: "show a library's settings and size", ArgsUsage: "NAME", Action: p.Action(command.Exactly(1), libraryShow)},
			{
				Name: "status", Usage: "show the replication status of each copy of a library", ArgsUsage: "NAME",
				Description: "For the responding node, it also lists missing files, and conflicting files that were found in the " +
					"folder and set aside.",
				Action: p.Action(command.Exactly(1), libraryStatusRun),
			},
			{
				Name: "confirm", Usage: "let this node use a library folder that it has suspended, or confirm a mass deletion",
				ArgsUsage: "NAME",
				Description: "A node does not use a new folder that already contains files, or a folder that is unexpectedly empty, " +
					"because its disk may not be mounted. After you confirm, files that differ from the library's are set " +
					"aside.\n" +
					"If half of the files disappear from a writable folder, the library keeps them until you confirm the " +
					"deletion with this command, or restore them with --put-back. The files that replace them are then " +
					"published or set aside.",
				Flags: []cli.Flag{
					command.BoolFlag("put-back", "restore the files that disappeared, instead of deleting them from the library"),
					command.YesFlag(),
				}, Action: p.LocalAction(command.Exactly(1), libraryConfirm),
			},
			{
				Name: "clean", Usage: "delete past versions of files to free disk space", ArgsUsage: "NAME",
				Flags: []cli.Flag{
					command.StringFlag("older", "AGE",
						"delete versions that were replaced or deleted longer ago than this, such as 30d or 12h; 0s for all"), command.YesFlag(),
				},
				Action: p.Action(command.Exactly(1), libraryClean),
			},
			libraryBackupCommand(p), libraryRestoreCommand(p),
			libraryPrepareCommand(p),
			{
				Name: "remove", Usage: "remove a library; its files stay in the folders", ArgsUsage: "NAME",
				Description: "The nodes stop synchronizing the folders, and past versions can no longer be restored.",
				Flags:       []cli.Flag{command.YesFlag()}, Action: p.Action(command.Exactly(1), libraryRemove),
			},
		},
	}
}

func libraryFlags(add bool) []cli.Flag {
	mode := "publish: files can be changed only through usher; folder: also by writing to a node's folder"
	copies, least := "number of copies that a change waits for", "minimum number of copies; a change is rejected if fewer can be stored"
	keep := "how long deleted files can be restored, such as 30d; 0s means no limit"
	if add {
		mode, copies, least, keep = mode+" (default publish)", copies+" (default 2)", least+" (default 1)", keep+" (default 30d)"
	}
	return []cli.Flag{
		command.StringFlag("mode", "MODE", mode),
		command.IntFlag("copies", copies),
		command.IntFlag("least", least),
		command.StringFlag("quota", "SIZE", "size limit for the files, excluding past versions, such as 500GiB; 0 means no limit"),
		command.StringFlag("keep-deleted", "AGE", keep),
		command.RepeatedFlag("tag", "TAG", "replicate only to nodes with this tag"),
		command.RepeatedFlag("ignore", "PATTERN", "files to ignore, with the wildcards * and ?, such as '*.tmp'"),
		command.RepeatedFlag("one-writer", "PATTERN", "files that only their document's home node may write, such as '*.sqlite'"),
	}
}

// librarySpec updates s with the flags that are set on the command line.
func librarySpec(c *command.Call, s *api.LibrarySpec) error {
	for name, to := range map[string]**int{"copies": &s.Copies, "least": &s.Least} {
		if c.CLI.IsSet(name) {
			n := c.CLI.Int(name)
			*to = &n
		}
	}
	if c.CLI.IsSet("mode") {
		s.Mode = c.CLI.String("mode")
	}
	if c.CLI.IsSet("quota") {
		n, err := yamlfile.ParseSize(c.CLI.String("quota"))
		if err != nil {
			return command.Usage("write it like 500GiB or 20MB", "--quota: %w", err)
		}
		s.Quota = n
	}
	if c.CLI.IsSet("keep-deleted") {
		age, err := command.ParseAge("keep-deleted", c.CLI.String("keep-deleted"))
		if err != nil {
			return err
		}
		s.KeepDeleted = new(api.Duration(age))
	}
	for name, to := range map[string]*[]string{"tag": &s.Tags, "ignore": &s.Ignore, "one-writer": &s.OneWriter} {
		if c.CLI.IsSet(name) {
			*to = slices.DeleteFunc(c.CLI.StringSlice(name), func(v string) bool { return v == "" })
		}
	}
	return nil
}

// foldersWait is how long a command waits for the nodes to set up a library's folders.
const foldersWait = 10 * time.Second

func libraryAdd(c *command.Call) error {
	if c.CLI.IsSet("preset") {
		return libraryAddPreset(c, c.CLI.String("preset"), c.Arg(0))
	}
	if err := command.Exactly(1).Check(c.CLI); err != nil {
		return err
	}
	var spec api.LibrarySpec
	if err := librarySpec(c, &spec); err != nil {
		return err
	}
	if spec.Mode == fsm.ModeFolder && !c.CLI.IsSet("ignore") {
		spec.Ignore = temporaryFiles()
	}
	name := c.Arg(0)
	l, err := libraries(c).Add(name, spec)
	if err != nil {
		return err
	}
	if l, err = awaitFolders(c, l); err != nil {
		return err
	}
	return c.Print(l, func(o *output.Printer) {
		printReplicas(o, c.Program, l)
		switch {
		case slices.ContainsFunc(l.Carriers, func(n api.Carrier) bool { return n.Folder != "" }):
			o.Line("\nadd files with usher file put FILE %s/%s", name, folderHint(l))
		case len(l.Carriers) > 0:
			o.Line("\nif the folders already existed, run this on each node to use them: usher library confirm %s", name)
		}
	})
}

// folderHint returns a hint that files can be written directly to the folders, or "" if the library's mode does not allow that.
func folderHint(l api.Library) string {
	if l.Mode != fsm.ModeFolder {
		return ""
	}
	return ", or write to one of these folders, which keep a second copy of every file; they ignore " + strings.Join(l.Ignore, ", ")
}

// awaitFolders waits up to foldersWait for the nodes to create their folders, and returns the updated library.
func awaitFolders(c *command.Call, l api.Library) (api.Library, error) {
	ctx, cancel := context.WithTimeout(c.Ctx, foldersWait)
	defer cancel()
	for slices.ContainsFunc(l.Carriers, func(n api.Carrier) bool { return n.Folder == "" && n.Problem == "" }) {
		next, err := c.API.Library(ctx, l.Name, api.WaitIndex(l.Revision, foldersWait))
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			return l, nil
		} else if err != nil {
			return l, err
		}
		l = next
	}
	return l, nil
}

func libraries(c *command.Call) command.Resource[api.Library, api.LibrarySpec] {
	return command.NewResource(c, "library", c.API.Library, c.API.PutLibrary, c.API.RemoveLibrary, libraryPrint)
}

func librarySet(c *command.Call) error {
	all := libraries(c)
	l, err := all.Fetch()
	if err != nil {
		return err
	}
	spec := api.LibrarySpec{
		Mode: l.Mode, Copies: &l.Copies, Least: &l.Least, Quota: l.Quota, Tags: l.Tags, Ignore: l.Ignore, OneWriter: l.OneWriter,
	}
	return all.Set(l.Name, l.Etag, spec, librarySpec)
}

func libraryList(c *command.Call) error {
	return c.PrintList(c.API.Libraries, []string{"LIBRARY", "FILES", "SIZE", "COMPLETE COPIES"}, func(l api.Library) []string {
		complete := 0
		for _, n := range l.Carriers {
			if n.Complete {
				complete++
			}
		}
		copies := fmt.Sprintf("%d of %d", complete, len(l.Carriers))
		if l.Down > 0 {
			copies += fmt.Sprintf(", %d unreachable", l.Down)
		}
		return []string{l.Name, strconv.Itoa(l.Files), output.Bytes(uint64(l.Bytes)), copies}
	})
}

func libraryShow(c *command.Call) error { return libraries(c).Show() }

func libraryPrint(c *command.Call, l api.Library) error {
	return c.PrintState(l, l.Meta, func(o *output.Printer) {
		quota := "none"
		if l.Quota > 0 {
			quota = fmt.Sprintf("%s, %d%% used", output.Bytes(uint64(l.Quota)), l.Bytes*100/l.Quota)
		}
		var nodes []string
		for _, n := range l.Carriers {
			nodes = append(nodes, output.NodeName(n.Node))
		}
		files := strconv.Itoa(l.Files)
		if l.Deleted > 0 {
			files += fmt.Sprintf(", and %d deleted with past versions", l.Deleted)
		}
		keep := "until usher library clean"
		if l.KeepDeleted > 0 {
			keep = "for " + output.Duration(l.KeepDeleted.D())
		}
		o.Facts(
			"library", l.Name,
			"mode", l.Mode,
			"files", files,
			"size", output.Bytes(uint64(l.Bytes)),
			"quota", quota,
			"keeps deleted", keep,
			"copies", fmt.Sprintf("a change waits for %d, and is rejected with fewer than %d", l.Copies, l.Least),
			"tags", strings.Join(l.Tags, ", "),
			"ignores", strings.Join(l.Ignore, ", "),
			"one writer", strings.Join(l.OneWriter, ", "),
			"nodes", strings.Join(nodes, ", "),
			"created", c.RelativeTime(l.At)+" by "+l.By,
		)
	})
}

// printReplicas prints the state of each replica of a library.
func printReplicas(o *output.Printer, p *command.Program, l api.Library, held ...api.HeldFile) {
	if len(l.Carriers) == 0 {
		tagged := ""
		if len(l.Tags) > 0 {
			tagged = " and one of the tags " + strings.Join(l.Tags, ", ")
		}
		o.Line("no node replicates library %s: a node needs an engine%s, or a folder for it under library.folders in its configuration",
			l.Name, tagged)
		return
	}
	var rows [][]string
	for _, n := range l.Carriers {
		state := "complete"
		switch {
		case n.Problem != "":
			state = n.Problem
		case n.Folder == "":
			state = "no folder yet: usher library status " + l.Name + " on that node shows why"
		case n.Warning != "" && n.Missing > 0:
			state = output.Plural(n.Missing, "file") + " missing; " + n.Warning
		case n.Warning != "":
			state = n.Warning
		case n.Missing > 0:
			state = output.Plural(n.Missing, "file") + " missing"
		case slices.ContainsFunc(held, func(f api.HeldFile) bool { return f.Node.ID == n.Node.ID }):
			state = "holds back files for a run"
		case !n.Complete:
			state = "catching up"
		}
		rows = append(rows, []string{output.NodeName(n.Node), n.Folder, state, p.RelativeTime(n.At)})
	}
	o.Table([]string{"NODE", "FOLDER", "COPY", "REPORTED"}, rows)
	if _, same := FolderOf(l); !same {
		o.Line("the folders have different paths, so scripts and data connections that use one of them work only on some nodes")
	}
}

// libraryStatus is what usher library status prints as JSON.
type libraryStatus struct {
	api.Library
	Here    *api.LibraryFolder `json:"here,omitempty"`    // the responding node's folder, if it has one and the caller may see it
	Missing *missingFiles      `json:"missing,omitempty"` // files that no node has; nil if the responding node lacks none
	Held    []api.HeldFile     `json:"held,omitempty"`    // files that nodes hold back for task runs
}

// MaxListed is the maximum number of files in a text listing. The rest are only counted.
const MaxListed = 20

func libraryStatusRun(c *command.Call) error {
	l, err := libraries(c).Fetch()
	if err != nil {
		return err
	}
	s := libraryStatus{Library: l}
	here, err := c.InvokeWith(c.API.FileFolder, l.Name)
	switch {
	case err == nil:
		s.Here = &here
	case !command.IsCode(err, api.CodeNotCarrier) && !command.IsCode(err, api.CodeDenied):
		return err
	}
	if len(here.Missing) > 0 {
		m, err := findMissing(c, l.Name)
		if err != nil {
			return err
		}
		s.Missing = &m
	}
	if held, err := c.InvokeWith(c.API.HeldFiles, l.Name); err == nil { // The status is useful without them.
		s.Held = held.Items
	}
	for _, f := range s.Held {
		here.Missing = slices.DeleteFunc(slices.Clone(here.Missing), func(path string) bool { return path == f.Path })
	}
	return c.PrintState(s, l.Meta, func(o *output.Printer) {
		printReplicas(o, c.Program, l, s.Held...)
		printHeld(o, s.Held)
		printHomes(o, c.Program, l.Homes)
		if s.Missing != nil {
			printMissingFiles(o, *s.Missing)
			here.Missing = s.Missing.without(here.Missing)
		}
		if s.Here != nil {
			printLibraryFolder(o, here)
		}
	})
}

// printHeld lists the files that nodes hold back for task runs.
func printHeld(o *output.Printer, held []api.HeldFile) {
	var rows [][]string
	for _, f := range held[:min(len(held), MaxListed)] {
		state := "the node's change is not published"
		if f.Revision != 0 {
			state = "the new version is not installed"
		}
		rows = append(rows, []string{output.NodeName(f.Node), f.Path, f.Task, state})
	}
	if len(rows) > 0 {
		o.Line("\nHeld back until a run has ended:")
		o.Table([]string{"NODE", "FILE", "TASK", "STATE"}, rows)
	}
	if more := len(held) - MaxListed; more > 0 {
		o.Line("and %d more", more)
	}
}

// printHomes lists the home nodes of the documents that are in use.
func printHomes(o *output.Printer, p *command.Program, homes []api.Home) {
	var rows [][]string
	for _, h := range homes {
		state := "in use"
		if h.Lost {
			state = "lost: the next session continues from the last published version"
		} else if h.Next.ID != "" {
			state = "moving to " + output.NodeName(h.Next) + " when its files are closed and published"
		}
		rows = append(rows, []string{h.Document, output.NodeName(h.Node), p.RelativeTime(h.Since), state})
	}
	if len(rows) > 0 {
		o.Line("\nDocuments whose files have one writer:")
		o.Table([]string{"DOCUMENT", "HOME", "SINCE", "STATE"}, rows)
	}
}

// printPaths lists files under a heading, unless there are none.
func printPaths(o *output.Printer, heading string, paths []string) {
	if len(paths) > 0 {
		o.Line("\n%s:", heading)
	}
	for _, path := range paths[:min(len(paths), MaxListed)] {
		o.Line("  %s", path)
	}
	if more := len(paths) - MaxListed; more > 0 {
		o.Line("  and %d more", more)
	}
}

func printLibraryFolder(o *output.Printer, f api.LibraryFolder) {
	free := ""
	if f.Problem == "" {
		free = output.Bytes(uint64(f.Free))
	}
	o.Line("\nOn this node:")
	o.Facts("folder", f.Folder, "room left", free, "problem", f.Problem)
	why := "they are still being transferred, or a program has the old version open"
	if f.Problem != "" {
		why = "of that problem"
	}
	printPaths(o, "Open in another program, which delays the changes that include them", f.Open)
	printPaths(o, "Missing, because "+why, f.Missing)
	printPaths(o, "Too long for many Windows programs, because the full path has 260 characters or more", f.Long)
	if len(f.Refused) > 0 {
		o.Line("\nIn the folder, but not in the library:")
		var rows [][]string
		for _, r := range f.Refused[:min(len(f.Refused), MaxListed)] {
			rows = append(rows, []string{r.Path, r.Why})
		}
		o.Table([]string{"FILE", "WHY"}, rows)
		if more := len(f.Refused) - MaxListed; more > 0 {
			o.Line("and %d more", more)
		}
	}
	if len(f.Aside) > 0 {
		o.Line("\nSet aside, because they conflicted with files of the library:")
		var rows [][]string
		for _, a := range f.Aside[:min(len(f.Aside), MaxListed)] {
			rows = append(rows, []string{a.Path, output.Bytes(uint64(a.Size)), output.Time(a.At), a.Kept})
		}
		o.Table([]string{"FILE", "SIZE", "WHEN", "KEPT IN THE FOLDER AS"}, rows)
		if more := len(f.Aside) - MaxListed; more > 0 {
			o.Line("and %d more", more)
		}
	}
}

func libraryConfirm(c *command.Call) error {
	name := c.Arg(0)
	getFolder := func(ctx context.Context) (api.LibraryFolder, error) { return c.API.FileFolder(ctx, name) }
	f, err := c.Request(getFolder)
	if err != nil {
		return err
	}
	if f.Problem == "" {
		return c.Print(f, func(o *output.Printer) { o.Line("there is nothing to confirm: library %s uses %s", name, f.Folder) })
	}
	spec := api.ConfirmSpec{PutBack: c.CLI.Bool("put-back")}

	switch {
	case f.Gone > 0 && !spec.PutBack:
		err = c.Confirm("delete %s in library %s on all nodes, because they have disappeared from %s", output.Plural(f.Gone, "file"),
			name, f.Folder)
	case f.Gone == 0 && spec.PutBack:
		return command.Usage("see usher library status "+name, "there are no files to restore")
	case f.Gone == 0: // The whole problem would advise running this very command.
		err = c.Confirm("%s: let library %s use the folder, and set aside the files that differ", f.Cause, name)
	}
	if err != nil {
		return err
	}
	if err := c.Do(func(ctx context.Context) error { return c.API.ConfirmFolder(ctx, name, spec) }); err != nil {
		return err
	}
	done := fmt.Sprintf("library %s uses %s", name, f.Folder)
	if spec.PutBack {
		done = fmt.Sprintf("restoring %s in %s; the files that replaced them are set aside", output.Plural(f.Gone, "file"), f.Folder)
	} else if f.Gone > 0 {
		done = fmt.Sprintf("deleting %s of library %s on all nodes", output.Plural(f.Gone, "file"), name)
	}
	for range int(foldersWait / time.Second) {
		if f, err = c.Request(getFolder); err != nil {
			return err
		}
		if f.Problem == "" {
			return c.Print(f, func(o *output.Printer) { o.Line("%s", done) })
		}
		select {
		case <-time.After(c.Poll):
		case <-c.Ctx.Done():
			return c.Ctx.Err()
		}
	}
	return command.Failed("usher library status "+name+" shows the progress", "the folder is not in use yet: %s", f.Problem)
}

func libraryClean(c *command.Call) error {
	name, text := c.Arg(0), c.CLI.String("older")
	if text == "" {
		return command.Usage("write --older 30d, or --older 0s for all past versions", "--older is missing")
	}
	age, err := command.ParseAge("older", text)
	if err != nil {
		return err
	}
	clean := func(dry bool) (api.Cleaned, error) {
		return c.Request(func(ctx context.Context) (api.Cleaned, error) {
			return c.API.CleanLibrary(ctx, name, api.CleanSpec{Older: api.Duration(age), Dry: dry})
		})
	}
	would, err := clean(true)
	if err != nil {
		return err
	}
	if would.Versions == 0 {
		return c.Print(would, func(o *output.Printer) { o.Line("library %s has no past versions that old", name) })
	}
	if err := c.Confirm("permanently delete %s of files in library %s, freeing up to %s on each node",
		output.Plural(would.Versions, "past version"), name, output.Bytes(uint64(would.Bytes))); err != nil {
		return err
	}
	done, err := clean(false)
	if err != nil {
		return err
	}
	return c.Print(done, func(o *output.Printer) {
		o.Line("%s deleted; each node will now free up to %s", output.Plural(done.Versions, "past version"),
			output.Bytes(uint64(done.Bytes)))
	})
}

func libraryRemove(c *command.Call) error {
	all := libraries(c)
	l, err := all.Fetch()
	if err != nil {
		return err
	}
	fate := "leave"
	if l.Mode == fsm.ModeLogs {
		fate = "delete"
	}
	if err := c.Confirm("remove library %s with all past versions, and %s its %s (%s) in the folders of %s", l.Name, fate,
		output.Plural(l.Files, "file"), output.Bytes(uint64(l.Bytes)), output.Plural(len(l.Carriers), "node")); err != nil {
		return err
	}
	return all.Delete(l.Name, l.Etag, l)
}
