//go:build linux

package placement

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/kit/cluster"
)

// signaturePrefix separates a question from the server's address in an app's answer.
const signaturePrefix = " at "

// lane runs the trials of one framework, one after the other. It keeps its servers, but each trial has new balancers.
type lane struct {
	*benchmark
	backlog
	dir       string
	servers   [][]string // the addresses for each arm
	processes []*cluster.Process
}

// open starts the servers of all arms, one at a time. The caller must close the lane even after an error.
func (l *lane) open(ctx context.Context) error {
	app := filepath.Join(l.dir, "app")
	if err := l.framework.Write(app); err != nil {
		return err
	}
	ports, err := cluster.FreePorts(ctx, len(l.arms)*serverCount)
	if err != nil {
		return err
	}

	var addresses []string
	for _, free := range ports {
		_, port, _ := net.SplitHostPort(free) // FreePorts returns valid addresses
		address := net.JoinHostPort(l.sharedHost, port)
		p := &cluster.Process{
			Name: l.framework.Name, Args: l.framework.Command(app, address), Log: filepath.Join(l.dir, port+".log"),
			Env: []string{"HOME=" + l.dir, "TMPDIR=" + l.dir, "BENCH_SIGNATURE=" + signaturePrefix + address},
		}
		addresses = append(addresses, address)
		l.processes = append(l.processes, p)

		if err := p.StartAt(ctx, address); err != nil {
			return err
		}
		if err := l.warm(ctx, address); err != nil {
			return fmt.Errorf("%w; end of the server's log:\n%s", err, p.Words())
		}
	}

	l.servers = slices.Collect(slices.Chunk(addresses, serverCount))
	return nil
}

// warm opens a page directly on a server. That makes a new server load its code, and waits for the work that a used one still has.
func (l *lane) warm(ctx context.Context, address string) error {
	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()

	t := newTab(l.framework.Protocol, address)
	defer t.close()
	if err := t.load(ctx); err != nil {
		return fmt.Errorf("open a page of %s at %s: %w", l.framework.Name, address, err)
	}
	return nil
}

func (l *lane) close() (err error) {
	for _, p := range l.processes {
		err = errors.Join(err, p.Kill(context.Background()))
	}
	return err
}

// run runs one trial behind all arms at the same time.
func (l *lane) run(ctx context.Context, s realScenario, seed int) (_ outcome, err error) {
	dir := filepath.Join(l.dir, "trial")
	var fronts []front
	defer func() {
		for _, f := range fronts {
			err = errors.Join(err, f.process.Kill(context.Background()))
		}
		err = errors.Join(err, os.RemoveAll(dir))
	}()

	for _, address := range slices.Concat(l.servers...) {
		if err := l.warm(ctx, address); err != nil {
			return outcome{}, err
		}
	}

	inUse := serverCount
	if s.change == isAdded {
		inUse--
	}
	for i, a := range l.arms {
		f, err := l.openFront(ctx, a, l.framework, filepath.Join(dir, fmt.Sprint(i)), l.servers[i], inUse)
		if err != nil {
			return outcome{}, fmt.Errorf("start %s: %w", a.label, err)
		}
		fronts = append(fronts, f)
	}
	return l.measure(ctx, fronts, s, seed)
}

// measure sends the same users to each front, and returns when the last one has left.
func (l *lane) measure(ctx context.Context, fronts []front, s realScenario, seed int) (outcome, error) {
	c := s.change
	w := window{start: time.Now(), from: s.warmUp, to: s.warmUp + s.length}
	users := visitors(c, seed, w.from, w.to)
	visits := make([][]*visit, len(fronts))
	var late durations
	var idle float64

	g := newGroup(ctx)
	for i, f := range fronts {
		for _, u := range users {
			v := &visit{
				visitor: u, tab: newTab(l.framework.Protocol, f.door), window: w, change: c, changed: l.servers[i][c.changed(seed)], late: &late,
			}
			visits[i] = append(visits[i], v)
			g.start(l.arms[i].label, v.play)
		}
		if c == isAdded {
			g.start(l.arms[i].label, func(ctx context.Context) error {
				if err := cadence.Sleep(ctx, w.from); err != nil {
					return err
				}
				return f.addLast(ctx)
			})
		}
	}
	g.start("watch the machine", func(ctx context.Context) (err error) {
		idle, err = watch(ctx, w, func(string, ...any) {})
		return err
	})
	if err := g.wait(); err != nil {
		return outcome{}, err
	}

	o := outcome{arms: make([]tally, len(fronts)), conditions: conditions{lateness: late.percentile(99), idle: idle}}
	for i := range visits {
		for _, v := range visits[i] {
			o.arms[i].add(v.tally)
		}
	}
	return o, nil
}
