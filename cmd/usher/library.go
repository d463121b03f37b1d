package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

func (p *program) libraryCommand() *cli.Command {
	return &cli.Command{
		Name: "library", Usage: "manage libraries: folders that are replicated across nodes",
		Subcommands: []*cli.Command{
			{
				Name: "add", Usage: "create a library, with a folder on each node that replicates it", ArgsUsage: "NAME",
				Description: "For example:\n  usher library add documents\n  usher file put sales.qvw documents/\n" +
					"Every node with an engine gets a folder with a full copy. With --tag, only nodes that have one of the " +
					"tags do.\n" +
					"--preset creates the libraries that replace a product's file share. NAME is then optional, and adds the " +
					"prefix NAME- to their names.",
				Flags:  append(libraryFlags(true), stringFlag("preset", "SITE", "create all libraries that a site needs: qlikview or qliksense")),
				Action: p.action(between(0, 1), (*call).libraryAdd),
			},
			{
				Name: "set", Usage: "change a library; omitted flags keep their values", ArgsUsage: "NAME",
				Description: "An empty value clears the list of tags or ignore patterns, as in --tag ''.",
				Flags:       libraryFlags(false), Action: p.action(exactly(1), (*call).librarySet),
			},
			{Name: "list", Usage: "list the libraries", Action: p.action(exactly(0), (*call).libraryList)},
			{Name: "show", Usage: "show a library's settings and size", ArgsUsage: "NAME", Action: p.action(exactly(1), (*call).libraryShow)},
			{
				Name: "status", Usage: "show the replication status of each copy of a library", ArgsUsage: "NAME",
				Description: "For the responding node, it also lists missing files, and conflicting files that were found in the folder and set aside.",
				Action:      p.action(exactly(1), (*call).libraryStatus),
			},
			{
				Name: "confirm", Usage: "let this node use a library folder that it has suspended, or confirm a mass deletion", ArgsUsage: "NAME",
				Description: "A node does not use a new folder that already contains files, or a folder that is unexpectedly empty, " +
					"because its disk may not be mounted. After you confirm, files that differ from the library's are set " +
					"aside.\n" +
					"If half of the files disappear from a writable folder, the library keeps them until you confirm the " +
					"deletion with this command, or restore them with --put-back.",
				Flags: []cli.Flag{&cli.BoolFlag{Name: "put-back", Usage: "restore the files that disappeared, instead of deleting them from the library"}, yesFlag()}, Action: p.localAction(exactly(1), (*call).libraryConfirm),
			},
			{
				Name: "clean", Usage: "delete past versions of files to free disk space", ArgsUsage: "NAME",
				Flags:  []cli.Flag{stringFlag("older", "AGE", "delete versions that were replaced or deleted longer ago than this, such as 30d or 12h; 0s for all"), yesFlag()},
				Action: p.action(exactly(1), (*call).libraryClean),
			},
			p.libraryBackupCommand(), p.libraryRestoreCommand(),
			p.libraryPrepareCommand(),
			{
				Name: "remove", Usage: "remove a library; its files stay in the folders", ArgsUsage: "NAME",
				Description: "The nodes stop synchronizing the folders, and past versions can no longer be restored.",
				Flags:       []cli.Flag{yesFlag()}, Action: p.action(exactly(1), (*call).libraryRemove),
			},
		},
	}
}

func libraryFlags(add bool) []cli.Flag {
	mode := "publish: files can be changed only through usher; folder: also by writing to a node's folder"
	copies, least := "number of copies that a change waits for", "minimum number of copies; a change is rejected if fewer can be stored"
	if add {
		mode, copies, least = mode+" (default publish)", copies+" (default 2)", least+" (default 1)"
	}
	return []cli.Flag{
		stringFlag("mode", "MODE", mode),
		intFlag("copies", copies),
		intFlag("least", least),
		stringFlag("quota", "SIZE", "size limit for the files, excluding past versions, such as 500GiB; 0 means no limit"),
		repeatedFlag("tag", "TAG", "replicate only to nodes with this tag"),
		repeatedFlag("ignore", "PATTERN", "files to ignore, with the wildcards * and ?, such as '*.tmp'"),
	}
}

// librarySpec updates s with the flags that are set on the command line.
func (c *call) librarySpec(s *api.LibrarySpec) error {
	for name, to := range map[string]**int{"copies": &s.Copies, "least": &s.Least} {
		if c.cli.IsSet(name) {
			n := c.cli.Int(name)
			*to = &n
		}
	}
	if c.cli.IsSet("mode") {
		s.Mode = c.cli.String("mode")
	}
	if c.cli.IsSet("quota") {
		n, err := parseSize(c.cli.String("quota"))
		if err != nil {
			return usage("write it like 500GiB or 20MB", "--quota: %w", err)
		}
		s.Quota = n
	}
	for name, to := range map[string]*[]string{"tag": &s.Tags, "ignore": &s.Ignore} {
		if c.cli.IsSet(name) {
			*to = slices.DeleteFunc(c.cli.StringSlice(name), func(v string) bool { return v == "" })
		}
	}
	return nil
}

// parseSize reads a number of bytes: 1GiB and 1G are 1024 MiB, 1GB is 1000 MB.
func parseSize(text string) (int64, error) {
	digits := strings.TrimRight(text, " KMGTIBkmgtib")
	n, err := strconv.ParseFloat(digits, 64)
	units := map[string]float64{"": 1, "B": 1}
	for i, prefix := range []string{"K", "M", "G", "T"} {
		units[prefix], units[prefix+"IB"], units[prefix+"B"] = math.Pow(1024, float64(i+1)), math.Pow(1024, float64(i+1)), math.Pow(1000, float64(i+1))
	}
	unit, known := units[strings.ToUpper(strings.TrimSpace(text[len(digits):]))]
	if err != nil || !known || !(n >= 0) || n*unit >= math.MaxInt64 {
		return 0, fmt.Errorf("%.32q is not a valid size", text)
	}
	return int64(n * unit), nil
}

// foldersWait is how long a command waits for the nodes to set up a library's folders.
const foldersWait = 10 * time.Second

func (c *call) libraryAdd() error {
	if c.cli.IsSet("preset") {
		return c.libraryAddPreset(c.cli.String("preset"), c.arg(0))
	}
	if err := exactly(1).check(c.cli); err != nil {
		return err
	}
	var spec api.LibrarySpec
	if err := c.librarySpec(&spec); err != nil {
		return err
	}
	if spec.Mode == fsm.ModeFolder && !c.cli.IsSet("ignore") {
		spec.Ignore = temporaryFiles()
	}
	name := c.arg(0)
	l, err := c.libraries().add(name, spec)
	if err != nil {
		return err
	}
	if l, err = c.awaitFolders(l); err != nil {
		return err
	}
	return c.printResult(l, func(o *printer) {
		o.replicas(c.program, l)
		switch {
		case slices.ContainsFunc(l.Carriers, func(n api.Carrier) bool { return n.Folder != "" }):
			o.line("\nadd files with usher file put FILE %s/%s", name, folderHint(l))
		case len(l.Carriers) > 0:
			o.line("\nif the folders already existed, run this on each node to use them: usher library confirm %s", name)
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
func (c *call) awaitFolders(l api.Library) (api.Library, error) {
	ctx, cancel := context.WithTimeout(c.ctx, foldersWait)
	defer cancel()
	for slices.ContainsFunc(l.Carriers, func(n api.Carrier) bool { return n.Folder == "" && n.Problem == "" }) {
		next, err := c.api.Library(ctx, l.Name, api.WaitIndex(l.Revision, foldersWait))
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			return l, nil
		} else if err != nil {
			return l, err
		}
		l = next
	}
	return l, nil
}

func (c *call) libraries() named[api.Library, api.LibrarySpec] {
	return newNamed(c, "library", c.api.Library, c.api.PutLibrary, c.api.RemoveLibrary, (*call).libraryPrint)
}

func (c *call) librarySet() error {
	all := c.libraries()
	l, err := all.one()
	if err != nil {
		return err
	}
	spec := api.LibrarySpec{Mode: l.Mode, Copies: &l.Copies, Least: &l.Least, Quota: l.Quota, Tags: l.Tags, Ignore: l.Ignore}
	return all.set(l.Name, l.Etag, spec, (*call).librarySpec)
}

func (c *call) libraryList() error {
	return printList(c, c.api.Libraries, []string{"LIBRARY", "FILES", "SIZE", "COMPLETE COPIES"}, func(l api.Library) []string {
		complete := 0
		for _, n := range l.Carriers {
			if n.Complete {
				complete++
			}
		}
		return []string{l.Name, strconv.Itoa(l.Files), bytesText(uint64(l.Bytes)), fmt.Sprintf("%d of %d", complete, len(l.Carriers))}
	})
}

func (c *call) libraryShow() error { return c.libraries().show() }

func (c *call) libraryPrint(l api.Library) error {
	return c.printState(l, l.Meta, func(o *printer) {
		quota := "none"
		if l.Quota > 0 {
			quota = fmt.Sprintf("%s, %d%% used", bytesText(uint64(l.Quota)), l.Bytes*100/l.Quota)
		}
		var nodes []string
		for _, n := range l.Carriers {
			nodes = append(nodes, nodeName(n.Node))
		}
		o.facts(
			"library", l.Name,
			"mode", l.Mode,
			"files", strconv.Itoa(l.Files),
			"size", bytesText(uint64(l.Bytes)),
			"quota", quota,
			"copies", fmt.Sprintf("a change waits for %d, and is rejected with fewer than %d", l.Copies, l.Least),
			"tags", strings.Join(l.Tags, ", "),
			"ignores", strings.Join(l.Ignore, ", "),
			"nodes", strings.Join(nodes, ", "),
			"created", c.relativeTime(l.At)+" by "+l.By,
		)
	})
}

// replicas prints the state of each replica of a library.
func (o *printer) replicas(p *program, l api.Library) {
	if len(l.Carriers) == 0 {
		tagged := ""
		if len(l.Tags) > 0 {
			tagged = " and one of the tags " + strings.Join(l.Tags, ", ")
		}
		o.line("no node replicates library %s: a node needs an engine%s", l.Name, tagged)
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
			state = plural(n.Missing, "file") + " missing; " + n.Warning
		case n.Warning != "":
			state = n.Warning
		case n.Missing > 0:
			state = plural(n.Missing, "file") + " missing"
		case !n.Complete:
			state = "catching up"
		}
		rows = append(rows, []string{nodeName(n.Node), n.Folder, state, p.relativeTime(n.At)})
	}
	o.table([]string{"NODE", "FOLDER", "COPY", "REPORTED"}, rows)
	if _, same := folderOf(l); !same {
		o.line("the folders have different paths, so scripts and data connections that use one of them work only on some nodes")
	}
}

// libraryStatus is what usher library status prints as JSON.
type libraryStatus struct {
	api.Library
	Here    *api.LibraryFolder `json:"here,omitempty"`    // the responding node's folder, if it has one and the caller may see it
	Missing *missingFiles      `json:"missing,omitempty"` // files that no node has; nil if the responding node lacks none
}

// maxListed is the maximum number of files in a text listing. The rest are only counted.
const maxListed = 20

func (c *call) libraryStatus() error {
	l, err := c.libraries().one()
	if err != nil {
		return err
	}
	s := libraryStatus{Library: l}
	here, err := invokeWith(c, c.api.FileFolder, l.Name)
	switch {
	case err == nil:
		s.Here = &here
	case !isCode(err, api.CodeNotCarrier) && !isCode(err, api.CodeDenied):
		return err
	}
	if len(here.Missing) > 0 {
		m, err := c.missing(l.Name)
		if err != nil {
			return err
		}
		s.Missing = &m
	}
	return c.printState(s, l.Meta, func(o *printer) {
		o.replicas(c.program, l)
		if s.Missing != nil {
			o.missingFiles(*s.Missing)
			here.Missing = s.Missing.without(here.Missing)
		}
		if s.Here != nil {
			o.libraryFolder(here)
		}
	})
}

func (o *printer) libraryFolder(f api.LibraryFolder) {
	free := ""
	if f.Problem == "" {
		free = bytesText(uint64(f.Free))
	}
	o.line("\nOn this node:")
	o.facts("folder", f.Folder, "room left", free, "problem", f.Problem)
	if len(f.Missing) > 0 {
		why := "they are still being transferred, or a program has the old version open"
		if f.Problem != "" {
			why = "of that problem"
		}
		o.line("\nMissing, because %s:", why)
		for _, path := range f.Missing[:min(len(f.Missing), maxListed)] {
			o.line("  %s", path)
		}
		if more := len(f.Missing) - maxListed; more > 0 {
			o.line("  and %d more", more)
		}
	}
	if len(f.Refused) > 0 {
		o.line("\nIn the folder, but not in the library:")
		var rows [][]string
		for _, r := range f.Refused[:min(len(f.Refused), maxListed)] {
			rows = append(rows, []string{r.Path, r.Why})
		}
		o.table([]string{"FILE", "WHY"}, rows)
		if more := len(f.Refused) - maxListed; more > 0 {
			o.line("and %d more", more)
		}
	}
	if len(f.Aside) > 0 {
		o.line("\nSet aside, because they conflicted with files of the library:")
		var rows [][]string
		for _, a := range f.Aside[:min(len(f.Aside), maxListed)] {
			rows = append(rows, []string{a.Path, bytesText(uint64(a.Size)), formatTime(a.At), a.Kept})
		}
		o.table([]string{"FILE", "SIZE", "WHEN", "KEPT IN THE FOLDER AS"}, rows)
		if more := len(f.Aside) - maxListed; more > 0 {
			o.line("and %d more", more)
		}
	}
}

func (c *call) libraryConfirm() error {
	name := c.arg(0)
	getFolder := func(ctx context.Context) (api.LibraryFolder, error) { return c.api.FileFolder(ctx, name) }
	f, err := callAPI(c, getFolder)
	if err != nil {
		return err
	}
	if f.Problem == "" {
		return c.printResult(f, func(o *printer) { o.line("there is nothing to confirm: library %s uses %s", name, f.Folder) })
	}
	spec := api.ConfirmSpec{PutBack: c.cli.Bool("put-back")}
	why, _, _ := strings.Cut(f.Problem, "; ") // drop the advice to run this very command
	switch {
	case f.Gone > 0 && !spec.PutBack:
		err = c.confirm("delete %s in library %s on all nodes, because they have disappeared from %s", plural(f.Gone, "file"), name, f.Folder)
	case f.Gone == 0 && spec.PutBack:
		return usage("see usher library status "+name, "there are no files to restore")
	case f.Gone == 0:
		err = c.confirm("%s: let library %s use the folder, and set aside the files that differ", why, name)
	}
	if err != nil {
		return err
	}
	if _, err := callAPI(c, func(ctx context.Context) (struct{}, error) { return struct{}{}, c.api.ConfirmFolder(ctx, name, spec) }); err != nil {
		return err
	}
	for range int(foldersWait / time.Second) {
		if f, err = callAPI(c, getFolder); err != nil {
			return err
		}
		if f.Problem == "" {
			return c.printResult(f, func(o *printer) { o.line("library %s uses %s", name, f.Folder) })
		}
		select {
		case <-time.After(c.poll):
		case <-c.ctx.Done():
			return c.ctx.Err()
		}
	}
	return failed("usher library status "+name+" shows the progress", "the folder is not in use yet: %s", f.Problem)
}

func (c *call) libraryClean() error {
	name, text := c.arg(0), c.cli.String("older")
	if text == "" {
		return usage("write --older 30d, or --older 0s for all past versions", "--older is missing")
	}
	age, err := parseAge("older", text)
	if err != nil {
		return err
	}
	clean := func(dry bool) (api.Cleaned, error) {
		return callAPI(c, func(ctx context.Context) (api.Cleaned, error) {
			return c.api.CleanLibrary(ctx, name, api.CleanSpec{Older: api.Duration(age), Dry: dry})
		})
	}
	would, err := clean(true)
	if err != nil {
		return err
	}
	if would.Versions == 0 {
		return c.printResult(would, func(o *printer) { o.line("library %s has no past versions that old", name) })
	}
	if err := c.confirm("permanently delete %s of files in library %s, freeing up to %s on each node", plural(would.Versions, "past version"), name, bytesText(uint64(would.Bytes))); err != nil {
		return err
	}
	done, err := clean(false)
	if err != nil {
		return err
	}
	return c.printResult(done, func(o *printer) {
		o.line("%s deleted; each node will free up to %s within a few minutes", plural(done.Versions, "past version"), bytesText(uint64(done.Bytes)))
	})
}

// parseAge parses a flag's value as a Go duration or as a number of days, such as 30d.
func parseAge(flag, text string) (time.Duration, error) {
	var age time.Duration
	var err error
	if days, ok := strings.CutSuffix(text, "d"); ok {
		var n int
		n, err = strconv.Atoi(days)
		age = time.Duration(min(n, 36500)) * 24 * time.Hour
	} else {
		age, err = time.ParseDuration(text)
	}
	if err != nil || age < 0 {
		return 0, usage("write it like 30d or 12h", "--%s: invalid value %q", flag, text)
	}
	return age, nil
}

func (c *call) libraryRemove() error {
	all := c.libraries()
	l, err := all.one()
	if err != nil {
		return err
	}
	if err := c.confirm("remove library %s with all past versions, and leave its %s (%s) in the folders of %s", l.Name,
		plural(l.Files, "file"), bytesText(uint64(l.Bytes)), plural(len(l.Carriers), "node")); err != nil {
		return err
	}
	return all.delete(l.Name, l.Etag, l)
}
