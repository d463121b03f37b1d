package fault

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/lab/history"
	"github.com/ushercluster/usher/scripts/lab/world"
)

// diskWell is the longest that a small sync may take on a healthy disk of a busy machine.
const diskWell = time.Second

func diskHealthy(n *world.Node) error {
	took, err := syncTime(n)
	if err == nil && took > diskWell {
		err = fmt.Errorf("a sync on the disk of %s takes %s", n.Name, took)
	}
	return err
}

// slowDisk delays each of the agent's syncs.
type slowDisk struct {
	Env
	wait   time.Duration // 0 selects a random delay
	tracer *tracer
}

// Slow returns the slow-disk fault with a fixed delay.
func Slow(e Env, wait time.Duration) Fault { return &slowDisk{Env: e, wait: wait} }

func (f *slowDisk) Healthy(ctx context.Context) error {
	if err := canTrace(); err != nil {
		return err
	}
	return running(ctx, f.Victim)
}

func (f *slowDisk) Inject(context.Context) (err error) {
	f.Lost(f.Victim, history.LossUnknown)
	if f.wait == 0 {
		f.wait = f.between(30*time.Millisecond, 300*time.Millisecond)
	}
	f.tracer, err = openTracer(f.Env, fmt.Sprintf("delay_enter=%d", f.wait.Microseconds()))
	return err
}

func (f *slowDisk) Verify(ctx context.Context) error {
	return cluster.Until(ctx, 10*time.Second, "syncs wait", func(context.Context) error {
		if n, err := f.tracer.hits("(DELAYED)"); err != nil || n < 3 {
			return errors.Join(err, fmt.Errorf("%d have waited", n))
		}
		return nil
	})
}

func (f *slowDisk) Heal(context.Context) error {
	f.tracer.close()
	return nil
}

// hangingDisk freezes the disk. The agent is allowed to exit as a result.
type hangingDisk struct {
	Env
	frozen bool
	since  time.Time
	deaths int // number of times that the agent had exited before the fault
	stops  int // number of times that the agent had logged a decision to stop before the fault
	probe  chan error
	pardon func()
}

func (f *hangingDisk) Healthy(context.Context) error { return diskHealthy(f.Victim) }

func (f *hangingDisk) Inject(context.Context) error {
	kind := history.LossUnknown
	// The agent may give up on its disk if the fault lasts this long. The extra second allows for the time that healing takes.
	if f.Use.Length+time.Second >= givesUpAfter {
		kind = history.LossRestarted // its door serves until the agent exits, which aborts requests in progress
	}
	f.Lost(f.Victim, kind)
	before, err := f.Victim.Lines(world.Stops)
	if err != nil {
		return err
	}
	f.pardon, f.deaths, f.stops = f.Victim.Excuse(), len(f.Victim.Deaths()), len(before)
	f.frozen, f.since = true, time.Now()
	return f.Victim.Freeze()
}

func (f *hangingDisk) Verify(context.Context) error {
	f.probe = make(chan error, 1)
	go func() {
		_, err := syncTime(f.Victim)
		f.probe <- err
	}()
	select {
	case err := <-f.probe:
		f.probe = nil
		return fmt.Errorf("the disk of %s does not hang (%w)", f.Victim.Name, err)
	case <-time.After(500 * time.Millisecond):
		return nil
	}
}

// Heal thaws the disk and, if the agent has decided to stop, waits for it. It cannot exit while the disk is frozen.
func (f *hangingDisk) Heal(ctx context.Context) error {
	if !f.frozen {
		return nil
	}
	f.frozen = false
	hung := time.Since(f.since)
	err := f.Victim.Thaw()
	if f.probe != nil {
		err = errors.Join(err, <-f.probe)
	}
	time.AfterFunc(endsWithin, f.pardon)
	if hung < givesUpAfter {
		return err
	}
	return errors.Join(err, f.ended(ctx))
}

// These limits describe how an agent reacts to a hanging disk.
const (
	givesUpAfter = 119 * time.Second // the agent gives up after two minutes, but measures that time coarsely
	saysWithin   = time.Second       // time to log that decision once the disk is thawed
	endsWithin   = 8 * time.Second   // a graceful stop may take five seconds
)

// ended waits for the agent to exit, if its log shows that it has given up on its disk.
func (f *hangingDisk) ended(ctx context.Context) error {
	select {
	case <-time.After(saysWithin):
	case <-ctx.Done():
		return ctx.Err()
	}
	if lines, err := f.Victim.Lines(world.Stops); err != nil || len(lines) == f.stops {
		return err
	}
	return cluster.Until(ctx, endsWithin, f.Victim.Name+" has exited because of its disk", func(context.Context) error {
		if len(f.Victim.Deaths()) == f.deaths {
			return errors.New("it is still running")
		}
		return nil
	})
}

// unsyncedLead is the number of lines written before the power cut, which ensures that the background writer is running by then.
const unsyncedLead = 20

// powerCut kills one node, or all at once, and discards their unsynced data.
type powerCut struct {
	Env
	nodes   []*world.Node
	pardons []func()
	mu      sync.Mutex
	written map[*world.Node]int64 // bytes that were never synced
}

func (f *powerCut) Healthy(ctx context.Context) error { return running(ctx, f.nodes...) }

func (f *powerCut) Inject(ctx context.Context) error {
	f.written = map[*world.Node]int64{}
	for _, n := range f.nodes {
		f.Lost(n, history.LossPower)
		f.pardons = append(f.pardons, n.Excuse()) // allow the agent to exit, because it may see its disk fail before it is killed
	}
	return atOnce(f.nodes, func(n *world.Node) error {
		file, err := os.OpenFile(f.unsynced(n), os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
		if err != nil {
			return fmt.Errorf("write what is to be lost: %w", err)
		}
		// The agent occasionally syncs its whole file system, which includes this file. So write the last line immediately before
		// the cut. A second goroutine keeps writing in case this one is delayed in between.
		writing, stop := context.WithCancel(ctx)
		defer stop()
		var written atomic.Int64
		write := func() error {
			k, err := file.WriteString("this was never synced\n")
			written.Add(int64(k))
			return err
		}
		underWay, ended := make(chan struct{}), make(chan struct{})
		go func() {
			defer close(ended)
			for i := 1; writing.Err() == nil && write() == nil; i++ {
				if i == unsyncedLead {
					close(underWay)
				}
				time.Sleep(100 * time.Microsecond)
			}
			_ = file.Close() // an error is expected, because the disk has lost power
		}()
		select {
		case <-underWay:
		case <-ended:
		}
		if err := write(); err != nil {
			return fmt.Errorf("write what is to be lost: %w", err)
		}
		err = n.CutPower(ctx)
		stop()
		<-ended
		f.mu.Lock()
		f.written[n] = written.Load()
		f.mu.Unlock()
		return err
	})
}

func (f *powerCut) unsynced(n *world.Node) string { return filepath.Join(n.Top(), "unsynced") }

// Verify checks that some unsynced data was lost.
func (f *powerCut) Verify(ctx context.Context) error {
	for _, n := range f.nodes {
		info, err := os.Stat(f.unsynced(n))
		if err == nil && info.Size() >= f.written[n] {
			return fmt.Errorf("%s has all %d bytes that it had not synced", n.Name, info.Size())
		}
	}
	return gone(ctx, f.nodes...)
}

func (f *powerCut) Heal(context.Context) error {
	for _, pardon := range f.pardons {
		pardon()
	}
	return startAll(f.nodes...)
}

// fullDisk fills the node's disk.
type fullDisk struct {
	Env
	pardon func()
}

func (f *fullDisk) filler() string { return filepath.Join(f.Victim.Top(), "filler") }

func (f *fullDisk) Healthy(context.Context) error { return diskHealthy(f.Victim) }

func (f *fullDisk) Inject(context.Context) error {
	f.Lost(f.Victim, history.LossUnknown)
	f.pardon = f.Victim.Excuse()
	return world.Fill(f.filler())
}

func (f *fullDisk) Verify(context.Context) error {
	name := filepath.Join(f.Victim.Top(), "more")
	err := os.WriteFile(name, make([]byte, 1<<20), 0o600)
	if removed := os.Remove(name); removed != nil && !errors.Is(removed, os.ErrNotExist) {
		return removed
	}
	if !errors.Is(err, unix.ENOSPC) {
		return fmt.Errorf("there is room on the disk of %s (%w)", f.Victim.Name, err)
	}
	return nil
}

func (f *fullDisk) Heal(context.Context) error {
	if f.pardon != nil {
		time.AfterFunc(3*time.Second, f.pardon)
		f.pardon = nil
	}
	if err := os.Remove(f.filler()); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// failingFsync makes the agent's syncs fail with EIO. The agent must exit, because the disk's contents are then unknown.
type failingFsync struct {
	Env
	tracer *tracer
	pardon func()
	deaths int
}

func (f *failingFsync) Healthy(ctx context.Context) error {
	if err := canTrace(); err != nil {
		return err
	}
	return running(ctx, f.Victim)
}

func (f *failingFsync) Inject(context.Context) (err error) {
	f.Lost(f.Victim, history.LossRestarted)
	f.pardon = f.Victim.Excuse()
	f.deaths = len(f.Victim.Deaths())
	f.tracer, err = openTracer(f.Env, "error=EIO")
	return err
}

// Verify waits until a sync has failed and the agent has exited.
func (f *failingFsync) Verify(ctx context.Context) error {
	return cluster.Until(ctx, 15*time.Second, "the agent exits after a failed sync", func(context.Context) error {
		n, err := f.tracer.hits("(INJECTED)")
		switch {
		case err != nil:
			return err
		case n == 0:
			return errors.New("no sync has failed")
		case len(f.Victim.Deaths()) == f.deaths:
			return errors.New("a sync has failed, but the agent is still running")
		}
		return nil
	})
}

func (f *failingFsync) Heal(context.Context) error {
	f.tracer.close()
	if f.pardon != nil {
		f.pardon()
	}
	return nil
}

// tracer attaches strace to an agent to tamper with its syncs. This also slows the agent in general, because strace intercepts
// every system call.
type tracer struct {
	cmd   *exec.Cmd
	file  string
	ended chan struct{}
}

func canTrace() error {
	if _, err := exec.LookPath("strace"); err != nil {
		return fmt.Errorf("%w: strace is not installed", ErrSkipped)
	}
	return nil
}

// openTracer attaches to the victim. what is the action for strace's -e inject= option.
func openTracer(e Env, what string) (*tracer, error) {
	t := &tracer{file: filepath.Join(e.World.Dir, fmt.Sprintf("%s-%x.strace", e.Victim.Name, e.Use.Pick)), ended: make(chan struct{})}
	t.cmd = exec.Command("strace", "-f", "-qq", "-o", t.file, "-p", fmt.Sprint(e.Victim.PID()),
		"-e", "trace=fsync,fdatasync", "-e", "signal=none", "-e", "inject=fsync,fdatasync:"+what)
	// Use a separate process group, so that Ctrl-C does not detach strace prematurely.
	t.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := t.cmd.Start(); err != nil {
		return nil, fmt.Errorf("start strace: %w", err)
	}
	go func() {
		defer close(t.ended)
		_ = t.cmd.Wait() // strace also exits when the agent does
	}()
	return t, nil
}

// hits counts the tampered calls, which strace labels with mark.
func (t *tracer) hits(mark string) (int, error) {
	text, err := os.ReadFile(t.file)
	if err != nil {
		return 0, fmt.Errorf("read what strace has seen: %w", err)
	}
	return strings.Count(string(text), mark), nil
}

// close detaches from the agent. It does nothing if t is nil.
func (t *tracer) close() {
	if t == nil {
		return
	}
	_ = t.cmd.Process.Signal(syscall.SIGTERM) // it may have ended
	select {
	case <-t.ended:
	case <-time.After(10 * time.Second):
		_ = t.cmd.Process.Kill()
		<-t.ended
	}
}
