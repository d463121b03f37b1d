//go:build linux

package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/report"
)

// transfer is the elapsed time and CPU time of copying files to another node.
type transfer struct{ took, cpu time.Duration }

// fileWork describes a set of files to transfer.
type fileWork struct {
	name        string
	count, size int
	goal        float64 // maximum time, as a fraction of rsync's
	cpu         float64 // maximum CPU time, as a fraction of rsync's; 0 for no goal
}

const library = "bench"

// files measures the replication of libraries: new files, a change to a large file, repeated runs, frequent saves among many files,
// and backups.
func files(ctx context.Context, args []string, out, progress io.Writer) error {
	var rsync, sshd, other, only string
	var rounds, large, many, among, saves int
	var relay bool
	r, err := report.Parse(ctx, "files", args, out, progress, func(f *flag.FlagSet) {
		f.IntVar(&rounds, "rounds", 3, "number of rounds")
		f.IntVar(&large, "megabytes", 1024, "size of the large file")
		f.IntVar(&many, "files", 10_000, "of 20 KiB")
		f.IntVar(&among, "among", 99_000, "number of files in the case saves")
		f.IntVar(&saves, "saves", 60, "number of saves, two seconds apart")
		f.StringVar(&only, "only", "", "run only this case: new, change, runs, saves or backup")
		f.StringVar(&rsync, "rsync", "", "path of the program; skipped if empty")
		f.StringVar(&sshd, "sshd", "", "path of the program")
		f.StringVar(&other, "syncthing", "", "path of the program; skipped if empty")
		f.BoolVar(&relay, "relay", false, "measure only how fast a node that lost its disk fetches 500 MiB over a slow link")
	})
	if err != nil {
		return err
	}
	if relay {
		return relayed(ctx, r)
	}
	if !slices.Contains([]string{"", "new", "change", "runs", "saves", "backup"}, only) {
		return fmt.Errorf("%w: --only %s: give new, change, runs, saves or backup", report.ErrUsage, only)
	}
	if min(rounds, large, saves) < 1 || among < saves {
		return fmt.Errorf("%w: --rounds, --megabytes and --saves must be at least 1, and --among at least --saves", report.ErrUsage)
	}

	var facts []string
	var tables []report.Table
	var goals []report.Goal
	if only != "saves" {
		facts = append(facts, fmt.Sprintf("%d rounds", rounds))
	}
	if only == "" || only == "new" {
		tables, goals, err = newFiles(ctx, r, rsync, sshd, other, rounds, []fileWork{
			{fmt.Sprintf("one file of %d MiB", large), 1, large << 20, 0.8, 0.7},
			{fmt.Sprintf("%d files of 20 KiB", many), many, 20 << 10, 0.75, 0},
		})
		if err != nil {
			return err
		}
	}
	if only == "" || only == "change" {
		fact, more, err := changedFile(ctx, r, rsync, sshd, rounds, large)
		if err != nil {
			return err
		}
		facts, goals = append(facts, fact), append(goals, more...)
	}
	if only == "" || only == "runs" {
		lines, more, err := repeatedRuns(ctx, r, 10*rounds)
		if err != nil {
			return err
		}
		facts, goals = append(facts, lines...), append(goals, more...)
	}
	if only == "" || only == "saves" {
		more, err := frequentSaves(ctx, r, among, saves)
		if err != nil {
			return err
		}
		goals = append(goals, more...)
	}
	if (only == "" || only == "backup") && rsync != "" {
		lines, more, err := backups(ctx, r, rsync, rounds, large)
		if err != nil {
			return err
		}
		facts, goals = append(facts, lines...), append(goals, more...)
	}
	return r.Finish(facts, tables, goals...)
}

// newFiles measures how long it takes to replicate new files durably into another node's folder, compared with rsync over ssh and
// with the Syncthing program other. It also measures the time from publishing a small file until it appears in every folder.
func newFiles(ctx context.Context, r *report.Run, rsync, sshd, other string, rounds int, works []fileWork,
) ([]report.Table, []report.Goal, error) {
	ours, theirs, others := map[string][]transfer{}, map[string][]transfer{}, map[string][]transfer{}
	var shown []float64
	for round := range rounds {
		r.Say("round %d of %d", round+1, rounds)
		cfg := cluster.Config{Binary: r.Binary, Nodes: 2, Engines: []string{"builtin", "builtin"}, Libraries: true}
		err := onCluster(ctx, cfg, func(c *cluster.Cluster) error {
			b := &transferHosts{c: c, dir: c.Agents[0].Top(), rsync: rsync, sshd: sshd}
			defer b.close()
			if err := b.open(ctx); err != nil {
				return err
			}
			for _, w := range works {
				if err := b.make(w); err != nil {
					return err
				}
				t, err := b.publish(ctx, w)
				if err != nil {
					return fmt.Errorf("%s: %w", w.name, err)
				}
				ours[w.name] = append(ours[w.name], t)
				r.Say("  %-26s usher %.2f s, processor %.2f s", w.name, t.took.Seconds(), t.cpu.Seconds())
				if rsync != "" {
					if t, err = b.copy(ctx); err != nil {
						return fmt.Errorf("%s by rsync: %w", w.name, err)
					}
					theirs[w.name] = append(theirs[w.name], t)
					r.Say("  %-26s rsync %.2f s, processor %.2f s", w.name, t.took.Seconds(), t.cpu.Seconds())
				}
				if other != "" {
					if t, err = b.synchronise(ctx, other); err != nil {
						return fmt.Errorf("%s by syncthing: %w", w.name, err)
					}
					others[w.name] = append(others[w.name], t)
					r.Say("  %-26s syncthing %.2f s, processor %.2f s", w.name, t.took.Seconds(), t.cpu.Seconds())
				}
			}
			took, err := b.visible(ctx)
			shown = append(shown, took...)
			return err
		})
		if err != nil {
			return nil, nil, fmt.Errorf("round %d: %w", round+1, err)
		}
	}
	table := report.Table{Left: 1, Head: []string{
		"until another node has it", "usher, s", "rsync, s", "ratio", "processor, s", "of rsync, s", "ratio",
		"syncthing, s", "its processor, s",
	}}
	goals := []report.Goal{{Name: "1 MiB in every folder, ms", Value: report.Median(shown), Limit: 30}}
	for _, w := range works {
		took, cpu := medians(ours[w.name])
		row := []string{w.name, fmt.Sprintf("%.2f", took), "", "", fmt.Sprintf("%.2f", cpu), "", "", "", ""}
		if rsync != "" {
			other, otherCPU := medians(theirs[w.name])
			row[2], row[3] = fmt.Sprintf("%.2f", other), fmt.Sprintf("%.2f", took/other)
			row[5], row[6] = fmt.Sprintf("%.2f", otherCPU), fmt.Sprintf("%.2f", cpu/otherCPU)
			goals = append(goals, report.Goal{Name: w.name + ", of rsync's time", Value: took / other, Limit: w.goal})
			if w.cpu > 0 {
				goals = append(goals, report.Goal{Name: w.name + ", of its processor time", Value: cpu / otherCPU, Limit: w.cpu})
			}
		}
		if other != "" {
			otherTook, otherCPU := medians(others[w.name])
			row[7], row[8] = fmt.Sprintf("%.2f", otherTook), fmt.Sprintf("%.2f", otherCPU)
		}
		table.Rows = append(table.Rows, row)
	}
	return []report.Table{table}, goals, nil
}

func medians(all []transfer) (took, cpu float64) {
	var a, b []float64
	for _, t := range all {
		a, b = append(a, t.took.Seconds()), append(b, t.cpu.Seconds())
	}
	return report.Median(a), report.Median(b)
}

// transferHosts holds a two-node cluster and an SSH server.
type transferHosts struct {
	c           *cluster.Cluster
	dir         string
	rsync, sshd string
	mode        string // the library's mode; "" for the default
	port        string
	made        string // a directory that was created for sshd and must be removed
	server      *exec.Cmd
	folders     []string
}

func (b *transferHosts) open(ctx context.Context) (err error) {
	if b.folders, err = makeLibrary(ctx, b.c, b.mode); err != nil || b.rsync == "" {
		return err
	}
	return b.serve(ctx)
}

// makeLibrary creates the library with a replica on every node, and returns the replicas' folders.
func makeLibrary(ctx context.Context, c *cluster.Cluster, mode string) (folders []string, err error) {
	client, all := c.Agents[0].Client, len(c.Agents)
	if _, err := client.PutLibrary(ctx, library, api.LibrarySpec{Mode: mode, Copies: &all, Least: &all}); err != nil {
		return nil, err
	}
	err = cluster.Until(ctx, 30*time.Second, "all nodes have a replica of the library", func(ctx context.Context) error {
		l, err := client.Library(ctx, library)
		folders = nil
		for _, c := range l.Carriers {
			if c.Folder != "" { // empty until the node has created its folder
				folders = append(folders, c.Folder)
			}
		}
		if err == nil && len(folders) != all {
			err = fmt.Errorf("only %d have one", len(folders))
		}
		return err
	})
	return folders, err
}

// serve starts an SSH server on loopback that accepts only a newly generated key.
func (b *transferHosts) serve(ctx context.Context) error {
	ports, err := cluster.FreePorts(ctx, 1)
	if err != nil {
		return err
	}
	_, b.port, _ = strings.Cut(ports[0], ":")
	for _, key := range []string{"host", "own"} {
		keygen := exec.CommandContext(ctx, "ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", b.path(key))
		if out, err := keygen.CombinedOutput(); err != nil {
			return fmt.Errorf("make a key: %w: %s", err, out)
		}
	}
	known, err := os.ReadFile(b.path("own.pub"))
	if err != nil {
		return err
	}
	config := fmt.Sprintf("ListenAddress %s\nHostKey %s\nAuthorizedKeysFile %s\nStrictModes no\nUsePAM no\nPidFile none\n",
		ports[0], b.path("host"), b.path("keys"))
	if err := errors.Join(os.WriteFile(b.path("keys"), known, 0o600), os.WriteFile(b.path("sshd"), []byte(config), 0o600)); err != nil {
		return err
	}
	// As root, sshd needs this directory for privilege separation.
	if own := "/run/sshd"; os.Geteuid() == 0 && os.Mkdir(own, 0o755) == nil {
		b.made = own
	}
	server := exec.CommandContext(ctx, b.sshd, "-D", "-e", "-f", b.path("sshd"))
	if err := server.Start(); err != nil {
		return err
	}
	b.server = server
	return cluster.Until(ctx, 10*time.Second, "the ssh server listens", func(ctx context.Context) error {
		c, err := new(net.Dialer).DialContext(ctx, "tcp", ports[0])
		if err == nil {
			err = c.Close()
		}
		return err
	})
}

func (b *transferHosts) close() {
	if b.server != nil {
		b.server.Process.Kill() //nolint:errcheck // an error means that it has already exited
		b.server.Wait()         //nolint:errcheck // it was killed
	}
	if b.made != "" {
		os.Remove(b.made) //nolint:errcheck // a leftover directory is harmless
	}
}

func (b *transferHosts) path(name string) string { return filepath.Join(b.dir, name) }

// make writes the source files with incompressible content.
func (b *transferHosts) make(w fileWork) error {
	dir := b.path("source")
	if err := errors.Join(os.RemoveAll(dir), os.MkdirAll(dir, 0o700)); err != nil {
		return err
	}
	block := make([]byte, min(w.size, 1<<20))
	for i := range w.count {
		f, err := os.Create(filepath.Join(dir, fmt.Sprintf("%05d", i)))
		if err != nil {
			return err
		}
		for left := w.size; left > 0 && err == nil; left -= len(block) {
			rand.Read(block) //nolint:errcheck // it never fails
			_, err = f.Write(block[:min(left, len(block))])
		}
		if err = errors.Join(err, f.Close()); err != nil {
			return err
		}
	}
	syscall.Sync() // flush the new files now, so that no measurement includes that work
	return nil
}

// publish measures replication by usher. The clock starts when the first node has all the data, as it would after a reload.
func (b *transferHosts) publish(ctx context.Context, w fileWork) (transfer, error) {
	client := b.c.Agents[0].Client
	var changes []api.FileChange
	err := filepath.WalkDir(b.path("source"), func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		f, err := os.Open(name)
		if err != nil {
			return err
		}
		defer f.Close()
		up, err := client.Upload(ctx, library, f, int64(w.size))
		changes = append(changes, api.FileChange{Path: d.Name(), Content: up.Content, Size: up.Size})
		return err
	})
	if err != nil {
		return transfer{}, err
	}
	syscall.Sync()
	before, err := cluster.CPUTime(ctx, b.c.PIDs()...)
	if err != nil {
		return transfer{}, err
	}
	began := time.Now()
	if _, err := client.ChangeFiles(ctx, library, changes, nil); err != nil {
		return transfer{}, err
	}
	if err := b.everywhere(ctx, changes...); err != nil {
		return transfer{}, err
	}
	took := time.Since(began)
	after, err := cluster.CPUTime(ctx, b.c.PIDs()...)
	return transfer{took, after - before}, err
}

// everywhere waits until the files appear in both folders.
func (b *transferHosts) everywhere(ctx context.Context, all ...api.FileChange) error {
	for _, dir := range b.folders {
		for _, c := range slices.Backward(all) { // start with the file that arrives last
			for {
				if info, err := os.Stat(filepath.Join(dir, c.Path)); err == nil && info.Size() == c.Size {
					break
				}
				if err := cadence.Sleep(ctx, 200*time.Microsecond); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// copy measures the transfer with rsync over ssh.
func (b *transferHosts) copy(ctx context.Context) (transfer, error) {
	if err := os.RemoveAll(b.path("copied")); err != nil {
		return transfer{}, err
	}
	return b.runRsync(ctx, b.path("source")+"/", "--whole-file")
}

// runRsync measures how rsync updates the directory "copied" from a file or directory.
func (b *transferHosts) runRsync(ctx context.Context, from string, flags ...string) (transfer, error) {
	me, err := user.Current()
	if err != nil {
		return transfer{}, err
	}
	syscall.Sync()
	remote := fmt.Sprintf("ssh -p %s -i %s -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=ERROR",
		b.port, b.path("own"))
	cmd := exec.CommandContext(ctx, b.rsync, append(flags, "-a", "--fsync", "--rsync-path", b.rsync, "-e", remote,
		from, me.Username+"@127.0.0.1:"+b.path("copied")+"/")...)
	before, err := childrenOf(ctx, b.server.Process.Pid)
	if err != nil {
		return transfer{}, err
	}
	began := time.Now()
	if out, err := cmd.CombinedOutput(); err != nil {
		return transfer{}, fmt.Errorf("%w: %s", err, out)
	}
	took := time.Since(began)
	after, err := childrenOf(ctx, b.server.Process.Pid)
	return transfer{took, cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime() + after - before}, err
}

// synchronise measures the transfer between two new Syncthing instances.
func (b *transferHosts) synchronise(ctx context.Context, program string) (transfer, error) {
	dir := b.path("syncthing")
	s, err := startSyncthing(ctx, program, dir)
	if err != nil {
		return transfer{}, err
	}
	t, err := s.carry(ctx, b.path("source"))
	s.close()
	return t, errors.Join(err, os.RemoveAll(dir))
}

// visible measures how long a file of 1 MiB takes until both folders show it.
func (b *transferHosts) visible(ctx context.Context) (took []float64, err error) {
	client, text := b.c.Agents[0].Client, make([]byte, 1<<20)
	for i := range 20 {
		rand.Read(text) //nolint:errcheck // it never fails
		up, err := client.Upload(ctx, library, bytes.NewReader(text), int64(len(text)))
		if err != nil {
			return took, err
		}
		change := api.FileChange{Path: fmt.Sprintf("small-%d", i), Content: up.Content, Size: up.Size}
		began := time.Now()
		if _, err := client.ChangeFiles(ctx, library, []api.FileChange{change}, nil); err != nil {
			return took, err
		}
		if err := b.everywhere(ctx, change); err != nil {
			return took, err
		}
		took = append(took, report.Milliseconds(time.Since(began)))
	}
	return took, nil
}

// childrenOf waits until the children of pid have exited, and returns the CPU time that they and their descendants used.
func childrenOf(ctx context.Context, pid int) (time.Duration, error) {
	err := cluster.Until(ctx, 10*time.Second, "the server of rsync has ended", func(context.Context) error {
		left, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/children", pid, pid))
		if err == nil && len(left) > 0 {
			err = fmt.Errorf("process %s runs", left)
		}
		return err
	})
	if err != nil {
		return 0, err
	}
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(text), ") ") // skip the program name
	fields := strings.Fields(rest)
	const userOfChildren, ticks = 13, 100
	var sum time.Duration
	for _, f := range fields[userOfChildren : userOfChildren+2] {
		n, err := strconv.Atoi(f)
		if err != nil {
			return 0, fmt.Errorf("read processor time of %d: %w", pid, err)
		}
		sum += time.Duration(n) * time.Second / ticks
	}
	return sum, nil
}
