package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/datadir"
	"github.com/ushercluster/usher/agent/testtier"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/scripts/cluster"
	"github.com/ushercluster/usher/scripts/released"
)

const (
	upgradeUsers = 12
	patience     = 2 * time.Minute // where this machine is busy
)

// TestRollingUpgrade makes a cluster of released agents and replaces them by this version, one after the other and
// one of them back and forth, while users go on. At each step both versions write and read, by their own command
// lines, and all servers must have the same state.
func TestRollingUpgrade(t *testing.T) {
	testtier.E2E(t, "half a minute, and a build of the release")
	t.Setenv(stubEnv, "real")
	ctx := t.Context()
	if end, ok := t.Deadline(); ok { // before go test ends us, and nobody the agents
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, end.Add(-30*time.Second))
		defer cancel()
	}
	u := openUpgrade(ctx, t)
	u.fill(ctx)
	u.readsWhatWasWritten(ctx)
	users := u.users(ctx)
	u.check(ctx, u.Agents[0], released.Level)
	for _, step := range []struct {
		agent  int
		binary string
		level  uint32
	}{{0, u.new, released.Level}, {1, u.new, released.Level}, {0, u.old, released.Level}, {2, u.new, released.Level}, {0, u.new, fsm.FeatureLevel}} {
		a := u.Agents[step.agent]
		before := users.places()
		began := time.Now()
		if err := a.Stop(ctx); err != nil {
			t.Fatal(err)
		}
		a.Become(step.binary)
		if err := a.Start(); err != nil {
			t.Fatal(err)
		}
		u.back(ctx)
		u.check(ctx, a, step.level)
		for user, node := range users.places() {
			if was := before[user]; node != was && was != a.Name {
				t.Errorf("%s was replaced, and %s moved from %s to %s", a.Name, user, was, node)
			}
		}
		t.Logf("%s is %s after %s", a.Name, filepath.Base(step.binary), time.Since(began).Round(time.Millisecond))
	}
	users.leave()
}

// upgrade is a cluster of two versions.
type upgrade struct {
	*cluster.Cluster
	t        *testing.T
	dir      string
	old, new string // programs
	writes   int
}

func openUpgrade(ctx context.Context, t *testing.T) *upgrade {
	t.Helper()
	u := &upgrade{t: t, old: released.Build(ctx, t, released.Source(ctx, t), "./cmd/usher")}
	var err error
	if u.new, err = os.Executable(); err != nil {
		t.Fatal(err)
	}
	if u.dir, err = os.MkdirTemp("", "u"); err != nil { // short: a socket's name has 107 bytes
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(u.dir) })
	if err := os.WriteFile(filepath.Join(u.dir, "sales.csv"), []byte("product,amount\na,1\nb,2\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	u.Cluster, err = cluster.Open(ctx, cluster.Config{
		Binary: u.old, Dir: u.dir, Nodes: 3, Engines: slices.Repeat([]string{"builtin"}, 3), Flags: []string{"--documents", u.dir, "--election-timeout", "2s"}, // this machine may be busy
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := u.Close(); err != nil {
			t.Error(err)
		}
		for _, a := range u.Agents {
			if t.Failed() {
				t.Logf("the last words of %s:\n%s", a.Name, a.Words())
			}
		}
	})
	return u
}

func (u *upgrade) until(ctx context.Context, what string, is func(context.Context) error) {
	u.t.Helper()
	if err := cluster.Until(ctx, patience, what, is); err != nil {
		u.t.Fatal(err)
	}
}

// back waits until all agents say that everything is there.
func (u *upgrade) back(ctx context.Context) {
	u.t.Helper()
	if err := u.Whole(ctx, patience); err != nil {
		u.t.Fatal(err)
	}
}

// usher runs a command line of one version against an agent. Without a quorum it is run again: a busy machine may
// keep a leader from speaking for a moment.
func (u *upgrade) usher(ctx context.Context, binary string, a *cluster.Agent, args ...string) string {
	u.t.Helper()
	var out, said bytes.Buffer
	u.until(ctx, "there is a quorum for usher "+strings.Join(args, " "), func(ctx context.Context) error {
		cmd := exec.CommandContext(ctx, binary, append(slices.Clip(args), "--timeout", "1m")...)
		cmd.Env = append(os.Environ(), "USHER_ADDRESS=http://"+a.API, "USHER_TOKEN="+u.Token)
		cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader("value\n"), &out, &said
		out.Reset()
		said.Reset()
		err := cmd.Run()
		if err != nil && cmd.ProcessState.ExitCode() != exitNoQuorum {
			u.t.Fatalf("%s, asking %s: usher %s: %v: %s", filepath.Base(binary), a.Name, strings.Join(args, " "), err, said.String())
		}
		return err
	})
	return out.String()
}

// fill has something of each kind written by the release.
func (u *upgrade) fill(ctx context.Context) {
	if err := u.KnowUsers(ctx, "made for a test\nNUMBER_OF_CLUSTER_NODES;3\n"); err != nil {
		u.t.Fatal(err)
	}
	for _, line := range []string{
		"setting set door.show_node true",
		"setting set node.fail_after 1m", // what is slow here is not gone
		"setting set engine.health_timeout 1m",
		"secret set hook --file -",
		"rule add sales --resource sales --condition true",
		"token create reader --role viewer",
		"task add load --document sales --trigger external",
		"task add next --document sales --trigger after·load",
		"node set n2 --weight 90 --tags gpu",
	} {
		args := strings.Fields(line)
		for i := range args {
			args[i] = strings.ReplaceAll(args[i], "·", " ")
		}
		u.usher(ctx, u.old, u.Agents[1], args...)
	}
}

// check has an agent lead, whatever version it is, and each one write by one version what the next one says by the other.
func (u *upgrade) check(ctx context.Context, leads *cluster.Agent, level uint32) {
	u.t.Helper()
	u.until(ctx, leads.Name+" leads", func(ctx context.Context) error {
		_, err := leads.Client.MoveCentral(ctx, leads.Name)
		return err
	})
	for i, a := range u.Agents {
		u.writes++
		value, next, writer, reader := fmt.Sprintf("%dm", 100+u.writes), u.Agents[(i+1)%3], u.old, u.new
		if u.writes%2 == 0 {
			writer, reader = reader, writer
		}
		u.usher(ctx, writer, a, "setting", "set", "session.idle_timeout", value)
		var got api.Setting
		if err := json.Unmarshal([]byte(u.usher(ctx, reader, next, "setting", "get", "session.idle_timeout", "--output", "json")), &got); err != nil {
			u.t.Fatal(err)
		}
		if d, err := time.ParseDuration(got.Value); err != nil || d != time.Duration(100+u.writes)*time.Minute {
			u.t.Errorf("%s was told %s, and %s says %s", a.Name, value, next.Name, got.Value)
		}
	}
	u.change(ctx, u.Agents[u.writes%3])
	u.usher(ctx, u.old, leads, "task", "run", "load", "--wait")
	u.usher(ctx, u.new, leads, "task", "run", "load", "--wait")
	u.remembers(ctx, leads)
	u.until(ctx, fmt.Sprintf("the feature level is %d", level), func(ctx context.Context) error {
		c, err := leads.Client.Cluster(ctx)
		if err == nil && c.FeatureLevel != level {
			err = fmt.Errorf("it is %d", c.FeatureLevel)
		}
		return err
	})
	u.agree(ctx)
}

// change has rules, tasks and the license changed, by either version.
func (u *upgrade) change(ctx context.Context, a *cluster.Agent) {
	u.t.Helper()
	license := filepath.Join(u.dir, "license")
	if err := os.WriteFile(license, fmt.Appendf(nil, "made for a test\nNUMBER_OF_CLUSTER_NODES;3\nNUMBER_OF_NAMED_USERS;%d\n", 100+u.writes), 0o600); err != nil {
		u.t.Fatal(err)
	}
	binary, step := []string{u.old, u.new}[u.writes/3%2], fmt.Sprint("step-", u.writes)
	u.usher(ctx, binary, a, "rule", "add", step, "--resource", step, "--condition", "true")
	u.usher(ctx, binary, a, "task", "add", step, "--document", "sales", "--cron", "0 2 * * *")
	u.usher(ctx, binary, a, "task", "pause", step)
	u.usher(ctx, binary, a, "license", "apply", license, "--yes")
}

// remembers looks for what the release wrote.
func (u *upgrade) remembers(ctx context.Context, a *cluster.Agent) {
	u.t.Helper()
	for _, ask := range [][]string{{"secret list", "hook"}, {"rule show sales", "sales"}, {"token list", "reader"}, {"task show next", "after load"}, {"node show n2", "gpu"}, {"license show", "3"}} {
		binary := []string{u.old, u.new}[u.writes%2]
		if said := u.usher(ctx, binary, a, strings.Fields(ask[0])...); !strings.Contains(said, ask[1]) {
			u.t.Errorf("%s, asking %s: usher %s lacks %s:\n%s", filepath.Base(binary), a.Name, ask[0], ask[1], said)
		}
	}
}

// agree waits until all servers have written the state of one revision, of which each says the same.
func (u *upgrade) agree(ctx context.Context) {
	u.t.Helper()
	at, err := u.Agents[0].Client.Status(ctx)
	if err != nil {
		u.t.Fatal(err)
	}
	u.until(ctx, "all servers have the same audit", func(ctx context.Context) error {
		check, err := u.Agents[0].Client.VerifyAudit(ctx)
		if err == nil && check.Result == api.AuditDifferent {
			u.t.Fatalf("the copies of the audit differ: %+v", check)
		}
		if err == nil && check.Result != api.AuditSame {
			err = fmt.Errorf("%s: %+v", check.Result, check.Copies)
		}
		return err
	})
	seen := map[uint64]map[string]string{} // hashes by revision and agent
	u.until(ctx, "all servers have written one revision", func(context.Context) error {
		for _, a := range u.Agents {
			v := u.cache(a)
			if v.Revision() < at.Index {
				continue
			}
			if seen[v.Revision()] == nil {
				seen[v.Revision()] = map[string]string{}
			}
			seen[v.Revision()][a.Name] = v.Hash()
		}
		for revision, hashes := range seen {
			if len(slices.Compact(slices.Sorted(maps.Values(hashes)))) > 1 {
				u.t.Fatalf("at revision %d the states differ: %v", revision, hashes)
			}
			if len(hashes) == len(u.Agents) {
				return nil
			}
		}
		return fmt.Errorf("so far: %v", seen)
	})
}

// cache is the state that an agent wrote last, with the chain of all that it applied.
func (u *upgrade) cache(a *cluster.Agent) fsm.View {
	u.t.Helper()
	b, err := os.ReadFile(filepath.Join(a.Data(), datadir.Cache))
	if err != nil {
		u.t.Fatal(err)
	}
	v, err := fsm.ReadCache(bytes.NewReader(b))
	if err != nil {
		u.t.Fatal(err)
	}
	var again bytes.Buffer
	if err := v.WriteCache(&again); err != nil || !bytes.Equal(b, again.Bytes()) {
		u.t.Errorf("the cache of %s is written otherwise by this version: %v", a.Name, err)
	}
	return v
}

// readsWhatWasWritten stops a released agent, has the release make a snapshot of a copy of its state and a file for
// elsewhere, and reads both with this version.
func (u *upgrade) readsWhatWasWritten(ctx context.Context) {
	u.t.Helper()
	saved, key := filepath.Join(u.dir, "saved"), filepath.Join(u.dir, "key")
	if err := os.WriteFile(key, []byte(u.RecoveryKey), 0o600); err != nil {
		u.t.Fatal(err)
	}
	u.usher(ctx, u.old, u.Agents[0], "snapshot", "save", saved)
	inspect := []string{"snapshot", "inspect", saved, "--recovery-key-file", key, "--output", "json"}
	if was, is := u.usher(ctx, u.old, u.Agents[0], inspect...), u.usher(ctx, u.new, u.Agents[0], inspect...); was != is {
		u.t.Errorf("of one snapshot the release says %s, and this version %s", was, is)
	}

	a, copied := u.Agents[2], filepath.Join(u.dir, "copy")
	if err := a.Stop(ctx); err != nil {
		u.t.Fatal(err)
	}
	if said, err := exec.CommandContext(ctx, "cp", "-a", a.Data(), copied).CombinedOutput(); err != nil { // with the modes
		u.t.Fatalf("%v: %s", err, said)
	}
	if err := a.Start(); err != nil {
		u.t.Fatal(err)
	}
	u.usher(ctx, u.old, u.Agents[0], "recover", "--yes", "--data-dir", copied, "--ignore", "n1", "--ignore", "n2")
	files, err := filepath.Glob(filepath.Join(copied, datadir.Raft, "snapshots", "*", "state.bin"))
	if err != nil || len(files) == 0 {
		u.t.Fatalf("the release made no snapshot: %v", err)
	}
	for _, file := range files {
		b, err := os.ReadFile(file)
		if err != nil {
			u.t.Fatal(err)
		}
		f := fsm.New(fsm.Options{})
		if err := f.Restore(bytes.NewReader(b)); err != nil {
			u.t.Fatal(err)
		}
		s, err := f.Snapshot()
		if err != nil {
			u.t.Fatal(err)
		}
		var again bytes.Buffer
		if _, err := s.WriteTo(&again); err != nil || !bytes.Equal(b, again.Bytes()) {
			u.t.Errorf("Raft's snapshot of revision %d is written otherwise by this version: %v", s.Revision(), err)
		}
	}
	u.back(ctx)
}

// crowd is users who never pause.
type crowd struct {
	t     *testing.T
	all   sync.WaitGroup
	leave func()
	mu    sync.Mutex
	at    map[string]string // nodes, by user
}

// users come in, one after the other, and stay.
func (u *upgrade) users(ctx context.Context) *crowd {
	u.t.Helper()
	ctx, cancel := context.WithCancel(ctx)
	c := &crowd{t: u.t, at: map[string]string{}}
	c.leave = func() { cancel(); c.all.Wait() }
	u.t.Cleanup(c.leave)
	for i := range upgradeUsers {
		v := &visitor{crowd: c, name: fmt.Sprintf("user-%d", i)}
		for _, a := range u.Agents {
			v.doors = append(v.doors, a.Door)
		}
		v.doors = append(v.doors[i%3:], v.doors[:i%3]...)
		if err := v.visit(ctx); err != nil {
			u.t.Fatal(err)
		}
		c.all.Go(func() {
			for cluster.Sleep(ctx, 300*time.Millisecond) == nil {
				if err := v.visit(ctx); err != nil && ctx.Err() == nil {
					u.t.Error(err)
					return
				}
			}
		})
	}
	return c
}

func (c *crowd) places() map[string]string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.at)
}

// visitor is a browser.
type visitor struct {
	*crowd
	name   string
	doors  []string
	cookie *http.Cookie
}

// visit asks at the doors in turn: one that is gone is no fault, an answer but 200 is.
func (v *visitor) visit(ctx context.Context) error {
	var last error
	for _, door := range v.doors {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+door+"/doc/sales", http.NoBody)
		if err != nil {
			return err
		}
		req.Header.Set("X-Forwarded-User", v.name)
		if v.cookie != nil {
			req.AddCookie(v.cookie)
		}
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			last = err
			continue
		}
		page, err := io.ReadAll(resp.Body)
		if err = errors.Join(err, resp.Body.Close()); err != nil {
			last = err
			continue
		}
		if resp.StatusCode != http.StatusOK {
			return fmt.Errorf("%s at %s: %s: %.300s", v.name, door, resp.Status, page)
		}
		for _, set := range resp.Cookies() {
			if set.Name == "usher" {
				v.cookie = set
			}
		}
		v.mu.Lock()
		v.at[v.name] = resp.Header.Get("X-Usher-Node")
		v.mu.Unlock()
		return nil
	}
	return fmt.Errorf("%s: no door answers: %w", v.name, last)
}
