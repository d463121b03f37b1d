package snapshots

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/cluster/snapshot"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/files"
	"github.com/ushercluster/usher/cmd/usher/internal/machine"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

func backupCommand(h *machine.Host) *cli.Command {
	return &cli.Command{
		Name: "backup", Usage: "save the cluster's state and every library in a directory, now or on a schedule", ArgsUsage: "DIR",
		Description: "Any node can do this while the cluster serves its users. Each run adds a backup to DIR, copies only the files that " +
			"have changed, and keeps snapshot.keep backups. If something cannot be saved, the command names it, deletes no backup, and " +
			"exits with 6. Only the state is encrypted. usher restore brings it all back.\n\n" +
			"With --schedule, this node's service saves a backup in DIR every snapshot.interval, of the libraries of which it has a " +
			"replica. That takes one drained restart.",
		Flags: []cli.Flag{
			command.BoolFlag("schedule", "have this node save backups in DIR from now on"),
			command.BoolFlag("verify", "read the previous backup, and copy damaged files again"),
			command.BoolFlag("keep-apps", "with --schedule: keep deployed apps and their Shiny pages running during the restart"),
			command.YesFlag(),
		},
		Action: func(c *cli.Context) error {
			if c.Bool("schedule") {
				return h.LocalAction(command.Exactly(1), func(c *command.Call) error { return schedule(h, c) })(c)
			}
			return h.Action(command.Exactly(1), func(c *command.Call) error { return backUp(h, c) })(c)
		},
	}
}

// backupResult is what usher backup prints as JSON.
type backupResult struct {
	Snapshot  snapshotResult       `json:"snapshot"`
	Libraries []files.BackupResult `json:"libraries"`
	Problems  []string             `json:"problems,omitempty"` // what the backup lacks
}

// directoryArg returns the command's directory as an absolute path.
func directoryArg(c *cli.Context) (string, error) {
	// Neither an unset variable in a script nor a guess at a subcommand may be taken for a directory.
	arg := c.Args().First()
	if slices.Contains([]string{"", "help", "list", "restore", "save", "schedule", "status"}, arg) {
		return "", command.Usage("specify a path, such as /backup/manual; see also usher backup DIR --schedule, usher restore DIR and "+
			"usher snapshot list", "%s takes a directory, not %q", c.Command.HelpName, arg)
	}
	return filepath.Abs(arg)
}

func backUp(h *machine.Host, c *command.Call) error {
	dir, err := directoryArg(c.CLI)
	if err != nil {
		return err
	}
	if err := cmp.Or(files.NotInLibrary(dir), notScheduled(h, c, dir)); err != nil {
		return err
	}
	if err := files.MakePrivateDir(c, dir); err != nil {
		return err
	}

	// Any other error means that the file system has no locks, or that the next step fails too.
	if lock, err := pki.LockDir(dir); err == nil {
		defer lock.Close()
	} else if machine.IsLocked(err) {
		return command.Failed("wait until it has ended", "another backup is writing to %s", dir)
	}

	keep, err := c.InvokeWith(c.API.Setting, string(fsm.SnapshotKeep))
	if err != nil {
		return err
	}
	to, out, err := saveAll(c, dir)
	if err != nil {
		return err
	}
	if err := c.Print(out, func(o *output.Printer) { printBackup(o, out) }); err != nil {
		return err
	}
	if len(out.Problems) > 0 {
		return incomplete(out.Problems, "correct that, and run the command again; no older backup was deleted")
	}

	n, _ := strconv.Atoi(keep.Value) // The cluster accepts only a number.
	return to.Prune(max(n, 1))
}

func incomplete(problems []string, next string) error {
	return command.NewFailure(command.ExitIncomplete, errors.New("incomplete: "+output.Printable(strings.Join(problems, "; "))), next)
}

// notScheduled refuses a directory in which a node saves its own backups. That node could not write to what this command creates.
func notScheduled(h *machine.Host, c *command.Call, dir string) error {
	nodes, err := c.ListAll(c.API.Nodes)
	if err != nil {
		return err
	}

	i := slices.IndexFunc(nodes.Items, func(n api.Node) bool {
		return snapshot.IsScheduledBy(dir, n.ID) || n.Self && h.SavesSnapshotsIn(c.CLI, dir)
	})
	if i < 0 {
		return nil
	}
	return command.Failed("choose another directory", "%s is the snapshot_dir of node %s", dir, nodes.Items[i].Name)
}

// saveAll saves a snapshot, and then the libraries as they were at its time.
func saveAll(c *command.Call, dir string) (to snapshot.Manual, out backupResult, err error) {
	libraries, err := c.ListAll(c.API.Libraries)
	if err != nil {
		return to, out, err
	}
	pending, err := files.AwaitChanges(c, libraries.Items)
	if err != nil {
		return to, out, err
	}

	file := filepath.Join(dir, "snapshot.part")
	if err := command.WriteAtomically(file, func(f *os.File) error { return download(c, f) }); err != nil {
		return to, out, err
	}
	if out.Snapshot, err = inspect(file, nil, c.Now); err != nil {
		return to, out, err
	}
	if libraries, err = c.ListAll(c.API.Libraries); err != nil { // One may have been added during the wait.
		return to, out, err
	}

	// Libraries that programs are writing to come first, while they still have the snapshot's versions.
	slices.SortStableFunc(libraries.Items, func(a, b api.Library) int { return cmp.Compare(b.Latest, a.Latest) })
	to, out.Libraries = snapshot.NewManual(dir, out.Snapshot.ClusterID, c.Now()), []files.BackupResult{}
	for _, l := range libraries.Items {
		if l.Created <= out.Snapshot.Revision {
			out.saveLibrary(c, to, l, pending[l.Name])
		}
	}
	if c.Ctx.Err() != nil {
		return to, out, command.Failed("run the command again, which resumes", "interrupted; no backup was added")
	}

	slices.SortFunc(out.Libraries, func(a, b files.BackupResult) int { return cmp.Compare(a.Library, b.Library) })
	out.Snapshot.File = to.Snapshot()
	return to, out, to.Finish(file, out.Problems)
}

// saveLibrary adds a library to the backup, and records what it could not save. A failure does not stop the other libraries.
func (out *backupResult) saveLibrary(c *command.Call, to snapshot.Manual, l api.Library, pending files.Pending) {
	lacks := func(text string) { out.Problems = append(out.Problems, "library "+l.Name+": "+text) }
	final, unfinished, previous := to.Library(l.Name)
	saved, err := files.SaveLibrary(c, l.Name, unfinished, previous, out.Snapshot.Header, pending.Paths)
	if err == nil {
		err = cmp.Or(os.RemoveAll(final), durable.Rename(unfinished, final)) // An interrupted run may have used the name.
	}
	if err != nil {
		lacks(strings.TrimSuffix("not saved: "+err.Error()+" ("+c.Explain(err).Next+")", " ()"))
		return
	}

	saved.Directory = final
	out.Libraries = append(out.Libraries, saved)
	if len(saved.Missing) > 0 {
		lacks("no reachable node has " + files.Some(saved.Missing))
	}
	if len(pending.Paths) > 0 {
		lacks("the latest changes of " + files.Some(pending.Paths) + " are not published (close such files, or have the library ignore them)")
	}
	if l.Mode == fsm.ModeFolder && !pending.Checked {
		lacks("a node that does not respond may have unpublished changes")
	}
}

func printBackup(o *output.Printer, out backupResult) {
	s := out.Snapshot
	o.Facts("cluster", s.ClusterName, "state", s.File+" ("+output.Bytes(uint64(s.Bytes))+")", "recovery key", s.RecoveryKeyID)
	if len(out.Libraries) == 0 {
		return
	}

	var rows [][]string
	for _, l := range out.Libraries {
		rows = append(rows, []string{l.Library, strconv.Itoa(l.Files), output.Bytes(uint64(l.Bytes)), output.Bytes(uint64(l.CopiedBytes))})
	}
	o.Line("")
	o.Table([]string{"LIBRARY", "FILES", "SIZE", "COPIED"}, rows)
}
