package night

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/scripts/lab/history"
	"github.com/ushercluster/usher/scripts/lab/load"
	"github.com/ushercluster/usher/scripts/lab/world"
)

// night describes one incident.
type night struct {
	name  string
	about string
	nodes int
	spare int // additional machines, for joining or restoring
	// lives means that the cluster survives the incident. Its clients keep running, and their history gets the standard checks.
	lives bool
	quiet bool // only the scenario itself changes settings and tasks
	do    func(ctx context.Context, s *rehearsal) error
}

// Time limits for the phases of a rehearsal.
const (
	startWithin = 2 * time.Minute
	wholeWithin = 90 * time.Second
	finalWithin = 90 * time.Second
	stopWithin  = time.Minute
	leakWithin  = 10 * time.Second
	giveUp      = 3 * time.Second // how long to wait for the clients of a lost cluster to stop
)

// The session load that runs in addition to the ledger's writers.
const (
	sessions = 40
	knockers = 10 // sessions whose cookies are used again after the incident
)

// rehearsal holds the cluster and the records for one incident. A single goroutine drives it.
type rehearsal struct {
	night
	w        *world.World
	book     book
	rng      *rand.Rand
	seed     uint64
	dir      string // receives the history, the transcript and any saved logs
	progress io.Writer

	began    time.Time // the time from which the history's times are measured
	rec      *history.Recorder
	load     *load.Load
	ledger   *writers
	visitors []*visitor

	mu     sync.Mutex
	losses []history.Loss
	said   said
	// mustLose means that the scenario is only meaningful if an acknowledged write is lost.
	mustLose bool
	alsoGood string // an admin token that a restore printed, which must work too
	result   result
}

// play runs the rehearsal and returns any failure.
func (s *rehearsal) play(ctx context.Context, binary string) (err error) {
	if s.w, err = world.Open(ctx, world.Config{Binary: binary, Nodes: s.nodes, Spare: s.spare, Disks: true, API: true}); err != nil {
		return fmt.Errorf("make the world: %w", err)
	}
	defer func() { // keep the logs of a failed rehearsal
		if err != nil {
			err = errors.Join(err, s.keepLogs())
		}
		err = errors.Join(err, s.w.Close())
	}()
	before, err := s.w.Resources(ctx)
	if err != nil {
		return err
	}
	s.began = time.Now()
	if s.rec, err = history.Open(filepath.Join(s.dir, "history.jsonl"), s.began); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.rec.Close()) }()
	defer s.release()
	if err := s.begin(ctx); err != nil {
		return err
	}
	if err := s.do(ctx, s); err != nil {
		return err
	}
	return s.end(ctx, before)
}

// begin starts all clients, and lets them work for a few seconds before the incident.
func (s *rehearsal) begin(ctx context.Context) (err error) {
	start, cancel := context.WithTimeout(ctx, startWithin)
	defer cancel()
	at := map[string]*world.Node{}
	cfg := load.Config{
		Seed: s.seed, Rec: s.rec, Writers: 2, Comparers: 2, Readers: 3, Tasks: 2, Sessions: sessions, SocketShare: 5,
		Document:   world.Document,
		DialEngine: func(ctx context.Context, node, address string) (net.Conn, error) { return at[node].Dial(ctx, address) },
	}
	if s.quiet {
		cfg.Writers, cfg.Comparers, cfg.Tasks = 0, 0, 0
	}
	for _, n := range s.w.Nodes {
		at[n.Name] = n
		cfg.Nodes = append(cfg.Nodes, load.Node{Name: n.Name, API: "unix:" + n.Socket, Door: n.Door})
	}
	if s.load, err = load.Start(start, cfg); err != nil {
		return err
	}
	for i := range knockers {
		v := &visitor{cookies: map[string]string{}}
		s.visitors = append(s.visitors, v)
		if err := v.request(start, s.w.Nodes[i%len(s.w.Nodes)]); err != nil {
			return err
		}
	}
	if s.ledger, err = openWriters(start, s.w.Nodes); err != nil {
		return err
	}
	return s.wait(ctx, 3*time.Second)
}

func (s *rehearsal) wait(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return ctx.Err()
	case <-ctx.Done():
		return ctx.Err()
	}
}

// release stops all remaining clients without waiting for their operations.
func (s *rehearsal) release() {
	over, cancel := context.WithCancel(context.Background())
	cancel()
	if s.ledger != nil {
		s.ledger.stop()
	}
	if s.load != nil {
		_ = s.load.Stop(over) // the error only says that operations were aborted
	}
}

// abandon stops the clients of a lost cluster. Their operations in progress fail.
func (s *rehearsal) abandon(ctx context.Context) {
	s.ledger.stop()
	ctx, cancel := context.WithTimeout(ctx, giveUp)
	defer cancel()
	_ = s.load.Stop(ctx) // fails because no cluster is left to finish the tasks
}

// lost records the loss of a node for the history checks; back records its recovery.
func (s *rehearsal) lost(n *world.Node, kind history.LossKind) {
	s.mu.Lock()
	defer s.mu.Unlock()
	at := s.rec.Now()
	s.load.Lost(n.Name, at)
	s.losses = append(s.losses, history.Loss{Node: n.Name, Kind: kind, At: at})
}

func (s *rehearsal) back(n *world.Node) {
	s.mu.Lock()
	defer s.mu.Unlock()
	at := s.rec.Now()
	for i := range s.losses {
		if s.losses[i].Node == n.Name && s.losses[i].Back == 0 {
			s.losses[i].Back = at
			s.load.Back(n.Name, at)
		}
	}
}

// saw adds a passed check to the report.
func (s *rehearsal) saw(format string, args ...any) {
	line := fmt.Sprintf(format, args...)
	s.result.Checked = append(s.result.Checked, line)
	fmt.Fprintf(s.progress, "  %s: %s\n", s.rec.Now().Round(100*time.Millisecond), line)
}

// keepLogs saves the agents' logs and Raft directories in the result directory.
func (s *rehearsal) keepLogs() error {
	var errs error
	for _, n := range slices.Concat(s.w.Nodes, s.w.Spare) {
		if err := n.CopyData("raft", filepath.Join(s.dir, n.Name+".raft")); err != nil {
			errs = errors.Join(errs, err)
		}
		text, err := os.ReadFile(n.Log)
		if errors.Is(err, os.ErrNotExist) {
			continue
		}
		if err == nil {
			err = os.WriteFile(filepath.Join(s.dir, n.Name+".log"), text, 0o644)
		}
		errs = errors.Join(errs, err)
	}
	return errs
}
