// Package snapshots implements usher snapshot, which saves and restores the cluster's state, and usher backup and usher restore, which
// add the libraries.
package snapshots

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/backup"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/cluster/snapshot"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/machine"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// Commands returns usher backup, usher restore and usher snapshot.
func Commands(h *machine.Host) []*cli.Command {
	return []*cli.Command{backupCommand(h), restoreCommand(h), snapshotCommand(h)}
}

func snapshotCommand(h *machine.Host) *cli.Command {
	return &cli.Command{
		Name: "snapshot", Usage: "save, inspect and restore the cluster's state",
		Subcommands: []*cli.Command{
			{
				Name: "save", Usage: "save the cluster's state to a file that only the recovery key can decrypt", ArgsUsage: "FILE",
				Description: "Any node can save a snapshot without interrupting service. The file contains settings, tasks with " +
					"their history, tokens, and all secrets. It is verified before it is renamed to FILE. If FILE is -, " +
					"it goes to standard output. Every node also saves snapshots automatically: see the settings snapshot.interval and snapshot.keep.",
				Flags: []cli.Flag{
					command.BoolFlag("stale", "save the responding node's state, even if it may be out of date"),
					command.BoolFlag("force", "replace an existing file"),
				},
				Action: h.Action(command.Exactly(1), snapshotSave),
			},
			{
				Name: "inspect", Usage: "verify a snapshot file and show its contents", ArgsUsage: "FILE",
				Description: "With the recovery key, the snapshot is restored in memory as a trial, and nothing is written. Without " +
					"the key, only the checksums are verified. In both cases, the file's header is shown.",
				Flags:  []cli.Flag{recoveryKeyFlag()},
				Action: h.PlainAction(snapshotInspect),
			},
			{
				Name: "list", Usage: "list the snapshots that nodes have saved automatically",
				Action: h.Action(command.Exactly(0), snapshotList),
			},
			snapshotRestoreCommand(h), keyCommand(h.Program),
		},
	}
}

func recoveryKeyFlag() cli.Flag {
	return command.StringFlag("recovery-key-file", "FILE",
		"file that holds the recovery key, - for standard input [$USHER_RECOVERY_KEY holds the key itself]")
}

// recoveryKey reads the key from --recovery-key-file or USHER_RECOVERY_KEY. It returns pki.ErrNoSecret if neither is set.
func recoveryKey(ctx context.Context, p *command.Program, c *cli.Context) (pki.RecoveryKey, error) {
	value, _ := p.Env("USHER_RECOVERY_KEY")
	text, err := pki.ReadSecret(c.String("recovery-key-file"), value, p.StdinReader(ctx))
	if errors.Is(err, pki.ErrNoSecret) {
		return pki.RecoveryKey{}, err
	} else if err != nil {
		return pki.RecoveryKey{}, command.Failed("specify a readable file that contains the recovery key", "%w", err)
	}
	if strings.HasPrefix(text, "{") { // the whole output of usher init or usher snapshot key rotate with --output json
		var printed machine.InitResult
		if err := json.Unmarshal([]byte(text), &printed); err == nil && printed.RecoveryKey != "" {
			text = printed.RecoveryKey
		}
	}
	key, err := pki.ParseRecoveryKey(text)
	if err != nil {
		return key, command.Failed("type it as it was printed: 12 groups of 5 characters", "%w", err)
	}
	return key, nil
}

func mustRecoveryKey(ctx context.Context, p *command.Program, c *cli.Context) (pki.RecoveryKey, error) {
	key, err := recoveryKey(ctx, p, c)
	if errors.Is(err, pki.ErrNoSecret) {
		return key, command.Usage("pass it with --recovery-key-file (- for standard input) or USHER_RECOVERY_KEY",
			"this command needs the recovery key that usher init or usher snapshot key rotate printed")
	}
	return key, err
}

// snapshotResult is what save and inspect print as JSON.
type snapshotResult struct {
	File  string `json:"file"`
	Bytes int64  `json:"bytes"`
	backup.Header
	Opened   bool   `json:"opened"`   // decrypted completely with the recovery key
	Verified string `json:"verified"` // "checksums", or "restore" after a trial restore
}

func printSnapshot(o *output.Printer, p *command.Program, a snapshotResult) {
	newest := ""
	if a.Unconfirmed {
		newest = "unknown: the snapshot was saved without confirmation from a quorum"
	}
	o.Facts(
		"file", a.File,
		"size", output.Bytes(uint64(a.Bytes)),
		"cluster", a.ClusterName+" ("+a.ClusterID+")",
		"revision", strconv.FormatUint(a.Revision, 10),
		"last change", a.AsOf.UTC().Format(time.RFC3339)+" ("+p.RelativeTime(a.AsOf)+")",
		"saved", a.Taken.UTC().Format(time.RFC3339)+" on "+a.Node+" by usher "+a.Version,
		"recovery key", a.RecoveryKeyID,
		"newest then", newest,
	)
}

// printSnapshotTables prints the number of rows in each table that has any.
func printSnapshotTables(o *output.Printer, a snapshotResult) {
	var rows [][]string
	for _, name := range slices.Sorted(maps.Keys(a.Rows)) {
		if a.Rows[name] > 0 {
			rows = append(rows, []string{name, strconv.Itoa(a.Rows[name])})
		}
	}
	o.Line("")
	o.Table([]string{"TABLE", "ROWS"}, rows)
}

func snapshotList(c *command.Call) error {
	l, err := c.Invoke(c.API.SavedSnapshots)
	if err != nil {
		return err
	}
	err = c.Print(l, func(o *output.Printer) {
		var rows [][]string
		for _, s := range l.Items {
			rows = append(rows, []string{
				output.NodeName(s.Node), c.RelativeTime(s.At), output.Bytes(uint64(s.Size)), s.Name, s.Libraries, s.RecoveryKeyID,
			})
		}
		o.Table([]string{"NODE", "SAVED", "SIZE", "FILE", "LIBRARIES", "KEY"}, rows)
		o.Missing(slices.DeleteFunc(slices.Clone(l.Missing), func(n api.Ref) bool { return slices.Contains(l.Failed, n) }))
	})
	if err == nil && len(l.Failures) > 0 {
		return command.NewFailure(command.ExitIncomplete, fmt.Errorf("incomplete: %s", output.Printable(strings.Join(l.Failures, "; "))),
			"let the agent's user read that directory, or choose another one with --snapshot-dir")
	}
	return err
}

func snapshotSave(c *command.Call) error {
	path := c.Arg(0)
	switch path {
	case "":
		return command.Usage("specify a file, or - for standard output", "the file name is empty")
	case "-":
		return saveToStdout(c)
	}
	if info, err := os.Stat(path); err == nil && info.IsDir() {
		return command.Failed("specify a file in that directory", "%s is a directory", path)
	} else if err == nil && !info.Mode().IsRegular() {
		return command.NotRegularFile(path)
	} else if err == nil && !c.CLI.Bool("force") {
		return command.Failed("choose another file, or add --force", "%s already exists", path)
	}
	if err := command.WriteAtomically(path, func(f *os.File) error { return download(c, f) }); err != nil {
		return err
	}
	a, err := inspect(path, nil, c.Now)
	if err != nil {
		return err
	}
	return c.Print(a, func(o *output.Printer) {
		printSnapshot(o, c.Program, a)
		o.Line("\nonly the recovery key can decrypt this file; check that you have it:\n\n"+
			"  usher snapshot inspect %s --recovery-key-file FILE", output.ShellQuote(path))
	})
}

// saveToStdout writes a snapshot to standard output, which is the only way out of a container that has no tar. It verifies a temporary
// copy first, so that the reader gets nothing of an incomplete one.
func saveToStdout(c *command.Call) error {
	if err := c.CheckBinaryOutput(); err != nil {
		return err
	}
	f, err := os.CreateTemp("", "usher-snapshot-")
	if err != nil {
		return command.Failed("set TMPDIR to a writable directory", "create a temporary file: %w", err)
	}
	defer os.Remove(f.Name())
	defer f.Close()
	if err := download(c, f); err != nil {
		return err
	}
	if _, err := io.Copy(c.Stdout, io.NewSectionReader(f, 0, math.MaxInt64)); err != nil {
		return fmt.Errorf("write snapshot: %w", err)
	}
	return nil
}

// download writes the agent's snapshot to an empty file, and verifies its checksum.
func download(c *command.Call, f *os.File) error {
	var opts []api.Option
	if c.CLI.Bool("stale") {
		opts = append(opts, api.Stale())
	}
	g := c.NewProgress()
	err := c.API.Snapshot(c.Ctx, &progressWriter{Writer: f, interval: 16 << 20, report: func(n int64) {
		g.Show("%s", output.Bytes(uint64(n)))
	}}, opts...)
	g.Done()
	if err != nil && c.Explain(err).Code == command.ExitNoQuorum {
		return command.NewFailure(command.ExitNoQuorum, err,
			"usher snapshot save FILE --stale saves this node's state, which may lack the latest changes")
	}
	if err != nil {
		return err
	}
	r, err := backup.NewReader(io.NewSectionReader(f, 0, math.MaxInt64))
	if err == nil {
		err = r.Verify()
	}
	if err != nil {
		return command.Failed("try again; the agent's log shows the reason", "the received file is incomplete: %w", err)
	}
	return nil
}

func snapshotInspect(p *command.Program, c *cli.Context) error {
	if err := command.Exactly(1).Check(c); err != nil {
		return err
	}
	ctx, cancel := p.UntilSignal(c.Context)
	defer cancel()
	key, err := recoveryKey(ctx, p, c)
	with := &key
	if errors.Is(err, pki.ErrNoSecret) {
		with, err = nil, nil
	}
	if err != nil {
		return err
	}
	a, err := inspect(c.Args().First(), with, p.Now)
	if err != nil {
		return err
	}
	return p.Emit(c, a, func(o *output.Printer) {
		printSnapshot(o, p, a)
		printSnapshotTables(o, a)
		if a.Opened {
			o.Line("\nthe recovery key decrypts the snapshot, and a trial restore in memory succeeded")
		} else {
			o.Line("\nonly the checksums were verified; to check that your recovery key restores the snapshot, add --recovery-key-file")
		}
	})
}

// inspect verifies a snapshot file. If key is not nil, it also restores the snapshot in memory.
func inspect(path string, key *pki.RecoveryKey, now func() time.Time) (snapshotResult, error) {
	f, err := openSnapshotFile(path)
	if err != nil {
		return snapshotResult{}, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return snapshotResult{}, fmt.Errorf("read snapshot: %w", err)
	}
	a := snapshotResult{File: path, Bytes: info.Size(), Verified: "checksums"}
	if key != nil {
		header, err := setup.TryRestore(f, *key, now)
		if err != nil {
			return a, unreadableSnapshot(path, err)
		}
		a.Header, a.Opened, a.Verified = header, true, "restore"
		return a, nil
	}
	r, err := backup.NewReader(f)
	if err == nil {
		a.Header = r.Header()
		err = r.Verify()
	}
	if err != nil {
		return a, unreadableSnapshot(path, err)
	}
	return a, nil
}

func openSnapshotFile(path string) (*os.File, error) {
	f, err := os.Open(path)
	if err == nil {
		var info os.FileInfo
		if info, err = f.Stat(); err == nil && info.IsDir() {
			err = fmt.Errorf("%s is a directory%s", path, newestIn(path))
		}
		if err != nil {
			f.Close()
		}
	}
	if err != nil {
		return nil, command.Failed("specify a readable file written by usher snapshot save", "read snapshot: %w", err)
	}
	return f, nil
}

// newestIn lists the newest snapshots in a directory, for an error message. A container has no other program that could list them.
func newestIn(dir string) string {
	const most = 10
	names, _ := fs.Glob(os.DirFS(dir), "*.usher-snapshot") // the pattern is valid
	if len(names) == 0 {
		return ""
	}
	// Automatic snapshots are named ID-TIME.
	stamp := func(name string) string { return name[strings.LastIndex(name, "-2")+1:] }
	slices.SortStableFunc(names, func(a, b string) int { return strings.Compare(stamp(b), stamp(a)) })
	return "; its newest snapshots are " + strings.Join(names[:min(len(names), most)], ", ")
}

func unreadableSnapshot(path string, err error) error {
	next := "use another snapshot: every node keeps its own in snapshots/ in its data directory"
	switch {
	case errors.Is(err, snapshot.ErrRecoveryKey):
		next = "use the key that its cluster had when the snapshot was saved, even if that key has been replaced since"
	case errors.Is(err, snapshot.ErrTooNew), errors.Is(err, backup.ErrNewer):
		next = "use the version of usher that the cluster was running"
	case errors.Is(err, setup.ErrRestorePanic):
		next = "keep the file and report this bug; until it is fixed, use a snapshot from another time"
	case errors.Is(err, backup.ErrNoSnapshot):
		next = "specify a file written by usher snapshot save"
	}
	return command.Failed(next, "%s: %w", path, err)
}

// progressWriter reports how many bytes were written.
type progressWriter struct {
	io.Writer
	interval, n, last int64
	report            func(int64)
}

// Write implements io.Writer.
func (t *progressWriter) Write(b []byte) (int, error) {
	n, err := t.Writer.Write(b)
	if t.n += int64(n); t.n-t.last >= t.interval {
		t.last = t.n
		t.report(t.n)
	}
	return n, err
}
