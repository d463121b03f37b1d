//go:build linux

package local

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/scripts/cluster"
	"github.com/ushercluster/usher/scripts/lab/history"
	"github.com/ushercluster/usher/scripts/lab/load"
	"github.com/ushercluster/usher/scripts/report"
)

// Demo checks the claims of docs/tour.md against a running `usher demo`, using kill -9:
//
//   - Users who switch doors with every request never move, and are spread evenly over the engines.
//   - Each agent, including the central node, is killed while WebSockets are open. Its users are served elsewhere in time,
//     other users are unaffected, and the command that the demo printed restarts it.
//   - Tasks keep running: each due time has one record, and the records match what the engines started.
//   - With two of three agents dead, the third keeps serving, and commands that need a quorum explain that and exit with 3.
//     The cluster recovers when the others return.
//   - The drain command returns when the node's last session has ended, and not before.
//   - A selection survives a drain with --move, and the death of its node.
func Demo(ctx context.Context, args []string, out, progress io.Writer) (err error) {
	var users int
	var walk time.Duration
	r, err := report.Parse(ctx, "demo", args, out, progress, func(f *flag.FlagSet) {
		f.IntVar(&users, "users", 100, "users, every fifth with a WebSocket")
		f.DurationVar(&walk, "walk", 20*time.Second, "for how long they change doors before anything is killed")
	})
	if err != nil {
		return err
	}
	d := &demo{Run: r}
	if d.dir, err = os.MkdirTemp("", "usher-lab-local-"); err != nil {
		return fmt.Errorf("make a directory: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(d.dir)) }()
	if err := d.start(ctx); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.stop()) }()
	if d.rec, err = history.Open(filepath.Join(d.dir, "history.jsonl"), time.Now()); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.rec.Close()) }()
	if err := d.open(ctx, users); err != nil {
		return err
	}
	for _, act := range []struct {
		name string
		do   func(context.Context) error
	}{
		{"users change the door at every request", func(ctx context.Context) error { return errors.Join(cluster.Sleep(ctx, walk), d.balanced(ctx)) }},
		{"each agent is killed in turn", d.killEach},
		{"two of three are dead", d.killTwo},
		{"the recorded history is checked", d.judge},
		{"a node is drained", d.drain},
		{"a selection survives a drain and kill -9", d.keepSelection},
	} {
		r.Say("== %s", act.name)
		if err := act.do(ctx); err != nil {
			return fmt.Errorf("%s: %w", act.name, err)
		}
	}
	fmt.Fprintln(out, "PASSED")
	return nil
}

// demo is a running `usher demo` process and its simulated clients.
type demo struct {
	*report.Run
	dir    string
	cmd    *exec.Cmd
	Token  string  `json:"token"`
	Nodes  []*node `json:"nodes"`
	rec    *history.Recorder
	load   *load.Load
	losses []history.Loss
}

// node is one agent of the demo.
type node struct {
	Name   string `json:"name"`
	PID    int    `json:"pid"`
	Door   string `json:"door"`
	API    string `json:"api"`
	Start  string `json:"start"`
	client *api.Client
	again  *cluster.Process // the restarted agent; nil while the demo's original process runs
}

func (d *demo) start(ctx context.Context) error {
	d.cmd = exec.Command(d.Binary, "demo", "--output", "json")
	d.cmd.Stderr = os.Stderr
	out, err := d.cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := d.cmd.Start(); err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = d.cmd.Process.Kill() })()
	line, err := bufio.NewReader(out).ReadBytes('\n')
	if err == nil {
		err = json.Unmarshal(line, d)
	}
	for _, n := range d.Nodes {
		if err == nil {
			n.client, err = api.NewClient(api.ClientConfig{Address: n.API, Token: d.Token})
		}
	}
	if err != nil {
		return errors.Join(fmt.Errorf("the demo did not become ready: %w", err), d.stop())
	}
	return nil
}

// stop ends the demo as Ctrl-C does and checks that nothing is left.
func (d *demo) stop() error {
	var err error
	for _, n := range d.Nodes {
		if n.again != nil {
			err = errors.Join(err, n.again.Stop(context.Background()))
		}
	}
	late := time.AfterFunc(30*time.Second, func() { _ = d.cmd.Process.Kill() })
	defer late.Stop()
	if err := errors.Join(err, d.cmd.Process.Signal(os.Interrupt), d.cmd.Wait()); err != nil {
		return fmt.Errorf("the demo ended with: %w", err)
	}
	for _, n := range d.Nodes {
		if syscall.Kill(n.PID, 0) == nil {
			return fmt.Errorf("%s (process %d) outlived the demo", n.Name, n.PID)
		}
	}
	return nil
}

// open starts the load.
func (d *demo) open(ctx context.Context, users int) (err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	cfg := load.Config{
		Rec: d.rec, Writers: 1, Comparers: 1, Readers: 3, Tasks: 2, Sessions: users, SocketShare: 5, Roam: true, Document: "sales",
		Pace: load.Pace{Session: 200 * time.Millisecond},
	}
	for _, n := range d.Nodes {
		cfg.Nodes = append(cfg.Nodes, load.Node{Name: n.Name, API: n.API, Door: strings.TrimPrefix(n.Door, "http://"), Token: d.Token})
	}
	d.load, err = load.Start(ctx, cfg)
	return err
}

// balanced compares how many sessions the engines have.
func (d *demo) balanced(ctx context.Context) error {
	var held []int
	for _, n := range d.Nodes {
		row, err := n.client.Node(ctx, n.Name, api.Stale(), api.Counted())
		if err != nil || row.Count == nil {
			return fmt.Errorf("count sessions of %s: %w", n.Name, err)
		}
		held = append(held, row.Count.Sessions)
	}
	d.Say("   sessions of the engines: %v", held)
	if fullest(held) > 1.15 {
		return fmt.Errorf("engines have %v sessions: not within 15 %%", held)
	}
	return nil
}

// kill records the loss of a node and kills its agent.
func (d *demo) kill(ctx context.Context, n *node) error {
	d.Say("   kill -9 %s", n.Name)
	at := d.rec.Now()
	d.load.Lost(n.Name, at)
	d.losses = append(d.losses, history.Loss{Node: n.Name, Kind: history.LossKilled, At: at})
	if n.again != nil {
		return n.again.Kill(ctx)
	}
	return syscall.Kill(n.PID, syscall.SIGKILL)
}

// revive restarts agents with the commands that the demo printed, and waits until the cluster is healthy.
func (d *demo) revive(ctx context.Context, nodes ...*node) error {
	for _, n := range nodes {
		n.again = &cluster.Process{Name: n.Name, Args: strings.Fields(n.Start), Log: filepath.Join(d.dir, n.Name+".log")}
		if err := n.again.Start(); err != nil {
			return err
		}
		n.PID = n.again.PID()
	}
	err := cluster.Until(ctx, 30*time.Second, "all agents have caught up", func(ctx context.Context) error {
		var most uint64
		for _, n := range slices.Concat(d.Nodes, d.Nodes) { // the second pass compares each node with the highest index of the first
			s, err := n.client.Status(ctx, api.Stale())
			switch {
			case err != nil:
				return err
			case !s.Quorum, s.Counts.EnginesHealthy != len(d.Nodes), s.Servers.Reachable != len(d.Nodes):
				return fmt.Errorf("%s does not see all", n.Name)
			case s.Index+100 < most: // allow some lag, because clients are still writing
				return fmt.Errorf("%s is behind", n.Name)
			}
			most = max(most, s.Index)
		}
		return nil
	})
	for i := range d.losses {
		if l := &d.losses[i]; l.Back == 0 {
			l.Back = d.rec.Now()
			d.load.Back(l.Node, l.Back)
		}
	}
	return err
}

// killEach kills every agent once, the central node last. Each victim is the door of some users and owns some sessions.
func (d *demo) killEach(ctx context.Context) error {
	for range d.Nodes[1:] {
		slices.SortStableFunc(d.Nodes, func(a, b *node) int { return len(d.lossesOf(a)) - len(d.lossesOf(b)) })
		central, err := d.Nodes[0].client.Central(ctx)
		if err != nil || central.Node == nil {
			return fmt.Errorf("ask for the central node: %w", err)
		}
		victim := d.Nodes[0]
		if victim.Name == central.Node.Name {
			victim = d.Nodes[1]
		}
		if err := d.killOne(ctx, victim); err != nil {
			return err
		}
	}
	central, err := d.Nodes[0].client.Central(ctx)
	if err != nil || central.Node == nil {
		return fmt.Errorf("ask for the central node: %w", err)
	}
	return d.killOne(ctx, d.Nodes[slices.IndexFunc(d.Nodes, func(n *node) bool { return n.Name == central.Node.Name })])
}

func (d *demo) lossesOf(n *node) []history.Loss {
	return slices.DeleteFunc(slices.Clone(d.losses), func(l history.Loss) bool { return l.Node != n.Name })
}

func (d *demo) killOne(ctx context.Context, n *node) error {
	if err := d.kill(ctx, n); err != nil {
		return err
	}
	killed, other := time.Now(), d.Nodes[0]
	if other == n {
		other = d.Nodes[1]
	}
	if err := cluster.Until(ctx, 10*time.Second, "a write is acknowledged", func(ctx context.Context) error {
		_, err := other.client.SetSetting(ctx, "snapshot.keep", "4")
		return err
	}); err != nil {
		return err
	}
	d.Say("   the next write was acknowledged %s after the kill", time.Since(killed).Round(time.Millisecond))
	if err := cluster.Sleep(ctx, 3*time.Second); err != nil {
		return err
	}
	return d.revive(ctx, n)
}

// killTwo kills two of the three agents, and checks the survivor.
func (d *demo) killTwo(ctx context.Context) error {
	last, dead := d.Nodes[0], d.Nodes[1:]
	for _, n := range dead {
		if err := d.kill(ctx, n); err != nil {
			return err
		}
	}
	if err := cluster.Until(ctx, 5*time.Second, "the last one knows that it has no quorum", func(ctx context.Context) error {
		s, err := last.client.Status(ctx, api.Stale())
		if err == nil && s.Quorum {
			err = errors.New("it does not")
		}
		return err
	}); err != nil {
		return err
	}
	began := time.Now()
	_, err := last.client.SetSetting(ctx, "snapshot.keep", "5")
	var p *api.Problem
	if !errors.As(err, &p) || p.Code != api.CodeNoQuorum || time.Since(began) > 5*time.Second {
		return fmt.Errorf("a write without a quorum: %w after %s", err, time.Since(began))
	}
	for _, page := range []string{"/usher/status", "/doc/sales/api/query?limit=1"} {
		if err := get(ctx, http.DefaultClient, last.Door+page); err != nil {
			return fmt.Errorf("%s of the last one: %w", page, err)
		}
	}
	if err := d.refused(ctx, last); err != nil {
		return err
	}
	return d.revive(ctx, dead...)
}

// usher returns an usher command that connects to n.
func (d *demo) usher(ctx context.Context, n *node, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, d.Binary, args...)
	cmd.Env = append(os.Environ(), "USHER_ADDRESS="+n.API, "USHER_TOKEN="+d.Token)
	return cmd
}

// refused checks that commands which need a majority say so, with exit code 3 and the step to take.
func (d *demo) refused(ctx context.Context, last *node) error {
	const noQuorum = 3
	commands := [][]string{
		{"setting", "list"}, {"setting", "export"}, {"setting", "unset", "session.idle_timeout"}, {"task", "list"}, {"task", "run", "reload"},
		{"token", "list"}, {"join-token", "create"}, {"central", "move"}, {"node", "drain", last.Name, "--detach"}, {"node", "remove", last.Name, "--yes", "--force"},
	}
	wrong := make([]error, len(commands))
	var wg sync.WaitGroup
	for i, args := range commands {
		wg.Go(func() {
			said, err := d.usher(ctx, last, args...).CombinedOutput()
			var exit *exec.ExitError
			if !errors.As(err, &exit) || exit.ExitCode() != noQuorum || !strings.Contains(string(said), "\nnext: ") {
				wrong[i] = fmt.Errorf("usher %s without a quorum: %w: %s", strings.Join(args, " "), err, said)
			}
		})
	}
	wg.Wait()
	return errors.Join(wrong...)
}

// judge stops the clients and checks their history.
func (d *demo) judge(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	if err := d.load.Stop(ctx); err != nil {
		return err
	}
	nodes, occurrences, err := d.load.Final(ctx)
	if err == nil {
		err = d.rec.Close()
	}
	if err != nil {
		return err
	}
	in := history.Input{
		Path: filepath.Join(d.dir, "history.jsonl"), Nodes: nodes, Schedules: d.load.Schedules(), Chains: d.load.Chains(), Losses: d.losses,
		Without: append(history.VerdictsOnFiles(), history.VerdictLeaders, history.VerdictHashes),
	}
	ours := map[string]bool{} // the demo has a task of its own
	for _, s := range in.Schedules {
		ours[s.Task] = true
	}
	for _, c := range in.Chains {
		ours[c.Task] = true
	}
	in.Occurrences = slices.DeleteFunc(occurrences, func(o history.Occurrence) bool { return !ours[o.Task] })
	in.Counts = slices.DeleteFunc(d.load.Counts(), func(c history.Count) bool { return !ours[c.Task] })
	found := history.Check(in)
	for _, v := range found.Verdicts {
		d.Say("   %-16s %d checked, %d violations", v.Name, v.Checked, v.Violations)
	}
	var wrong error
	for _, v := range found.Failed() {
		wrong = errors.Join(wrong, fmt.Errorf("%s: %d violations, the first: %.1000s", v.Name, v.Violations, strings.Join(v.Evidence, "\n")))
	}
	return wrong
}

// drain drains a node through another one. The command may say that it is done only when the node has no
// session left, and does not before.
func (d *demo) drain(ctx context.Context) error {
	n, other := d.Nodes[0], d.Nodes[1]
	cmd := d.usher(ctx, other, "node", "drain", n.Name)
	progress, err := cmd.StderrPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	lines, left := bufio.NewScanner(progress), -1
	for left < 0 && lines.Scan() {
		if _, text, ok := strings.Cut(lines.Text(), " is draining: "); ok {
			_, _ = fmt.Sscanf(text, "%d session", &left) // other lines have no number
		}
	}
	if left <= 0 {
		return fmt.Errorf("the command ended while %s had sessions, its last words: %q (%w)", n.Name, lines.Text(), cmd.Wait())
	}
	d.Say("   %s", lines.Text())
	list := func(ctx context.Context, opts ...api.Option) (api.List[api.Session], error) {
		return other.client.Sessions(ctx, api.SessionFilter{Node: n.Name}, opts...)
	}
	all, err := api.All(ctx, list)
	for _, session := range all.Items {
		err = errors.Join(err, other.client.CloseSession(ctx, session.ID))
	}
	if err != nil {
		return fmt.Errorf("close the sessions: %w", err)
	}
	for lines.Scan() {
	}
	if err := cmd.Wait(); err != nil {
		return fmt.Errorf("drain: %w", err)
	}
	still, err := n.client.Sessions(ctx, api.SessionFilter{Node: n.Name}, api.Stale())
	if err != nil || len(still.Items) > 0 {
		return fmt.Errorf("drained with %d sessions (%w)", len(still.Items), err)
	}
	return nil
}
