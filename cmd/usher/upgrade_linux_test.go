package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/released"
)

const (
	upgradeUsers = 12
	patience     = 2 * time.Minute // guards against a hang

	// standardInput is what every command reads: a secret, a password or the contents of a file.
	standardInput = "seven quiet herons crossed\n"

	// levelWithSignIn is the feature level of the first release that has libraries, applications and sign-in.
	levelWithSignIn = 9
)

// TestRollingUpgrade creates a cluster with the newest release and replaces its agents with this version one at a time, while users
// keep working. One agent is also downgraded again. After each step, the command lines of both versions write, read and run a task, and
// all nodes must have the same state. The last step raises the feature level.
func TestRollingUpgrade(t *testing.T) {
	withRelease(t, released.Latest().Name(), released.Latest(), func(ctx context.Context, u *upgradeCluster) {
		users, level := u.users(ctx), u.release.Level
		u.check(ctx, u.Agents[0], level)
		for _, step := range []struct {
			agent  int
			binary string
			level  uint32
		}{{0, u.new, level}, {1, u.new, level}, {0, u.old, level}, {2, u.new, level}, {0, u.new, fsm.FeatureLevel}} {
			a := u.Agents[step.agent]
			before := users.nodesByUser(ctx)
			u.restart(ctx, step.binary, a)
			u.check(ctx, a, step.level)

			slowStart, err := a.Client.Setting(ctx, string(fsm.PlacementSlowStart))
			testkit.OK(u.t, err)
			if isOff := slowStart.Value == "0s"; isOff != (step.level == fsm.FeatureLevel) {
				u.t.Errorf("at level %d, the slow start is %s, want 0s only from level %d", step.level, slowStart.Value, fsm.FeatureLevel)
			}
			u.checkSteps(ctx, step.level)
			for user, node := range users.nodesByUser(ctx) {
				if was := before[user]; node != was && was != a.Name {
					u.t.Errorf("upgrading %s moved %s from %s to %s, want the session to stay", a.Name, user, was, node)
				}
			}
			u.t.Logf("%s now runs %s", a.Name, filepath.Base(step.binary))
		}
		users.leave()
	})
}

// checkSteps checks that every agent, whichever version it runs, supplies all that the list of upgrade steps needs.
func (u *upgradeCluster) checkSteps(ctx context.Context, level uint32) {
	u.t.Helper()
	want := []string{"found 1 upgrade step", "placement.slow_start"}
	if level == fsm.FeatureLevel {
		want = []string{"has been upgraded"}
	}

	for _, a := range u.Agents {
		expectParts(u.t, "the steps through "+a.Name, u.usher(ctx, u.new, a, "node", "restart", "--all", "--dry-run"), want, nil)
	}
}

// TestDataDirectoriesOfEveryReleaseOpen starts this version on the data directories of each release, in the ways that operators do.
func TestDataDirectoriesOfEveryReleaseOpen(t *testing.T) {
	for _, release := range released.All() {
		t.Run(release.Name(), func(t *testing.T) {
			withRelease(t, "together", release, upgradeKilledAgentsTogether)
			withRelease(t, "one-by-one", release, upgradeOneByOne)
			withRelease(t, "lost-node", release, upgradeWithoutOneNode)
		})
	}
}

// upgradeKilledAgentsTogether leaves no running release that could supply what this version fails to read. It also restores the
// release's backup, and has a new node replay the history from the release's level on.
func upgradeKilledAgentsTogether(ctx context.Context, u *upgradeCluster) {
	u.restoresBackup(ctx)
	u.readsRaftSnapshot(ctx)

	for _, a := range u.Agents {
		testkit.OK(u.t, a.Kill(ctx))
	}
	u.start(u.new, u.Agents...)
	u.checkUpgraded(ctx)
	u.canGoBack(ctx)

	u.usher(ctx, u.new, u.Agents[0], "license", "apply", u.writeLicense("NUMBER_OF_CLUSTER_NODES;4\nNUMBER_OF_NAMED_USERS;100\n"), "--yes")
	ports, err := cluster.FreePorts(ctx, 3)
	testkit.OK(u.t, err)
	joiner, err := cluster.NewAgent(cluster.Config{Binary: u.new, Dir: u.dir, Libraries: true, Flags: []string{"--documents", u.dir}},
		"n4", "builtin", cluster.Place{Addr: ports[0], API: ports[1], Door: ports[2]})
	testkit.OK(u.t, err)
	joiner.Rejoin(u.JoinToken, u.Agents[0])
	u.Agents = append(u.Agents, joiner)
	testkit.OK(u.t, joiner.Start())
	u.awaitServing(ctx, joiner)
	if log, err := os.ReadFile(joiner.Log); err != nil || bytes.Contains(log, []byte("feature level")) {
		u.t.Errorf("the new node logged %s (%v), want nothing about the levels in the history", log, err)
	}
}

// upgradeOneByOne kills and replaces one agent after the other. The snapshot before the upgrade fails at first.
func upgradeOneByOne(ctx context.Context, u *upgradeCluster) {
	isGated := u.release.Level < fsm.StartLevel
	snapshots := func(a *cluster.Agent) string { return filepath.Join(a.Data(), datadir.Snapshots) }

	for i, a := range u.Agents {
		testkit.OK(u.t, a.Kill(ctx))
		testkit.OK(u.t, os.RemoveAll(snapshots(a)))
		testkit.OK(u.t, os.WriteFile(snapshots(a), nil, 0o600))
		u.start(u.new, a)

		switch {
		case !isGated:
			u.awaitServing(ctx, a)
		case i < len(u.Agents)-1:
			u.awaitGated(ctx, a, []string{"waits for n2, n3;", "waits for n3;"}[i])
			u.refuses(ctx, a, "upgrade to 0.12.0 first", "node", "restart", "--all", "--yes")
			u.awaitServing(ctx, u.Agents[2])
		default:
			u.awaitGated(ctx, a, "waits for the central node to save a snapshot")
		}
		testkit.OK(u.t, u.Alive(ctx, patience))
	}

	central, err := u.Leader(ctx)
	testkit.OK(u.t, err)
	u.awaitWarning(ctx, u.Agents[central], "can save a snapshot")
	for _, a := range u.Agents {
		testkit.OK(u.t, os.Remove(snapshots(a)))
	}

	// Another central node tries at once, whereas this one would pause first.
	u.until(ctx, "another node leads", func(ctx context.Context) error {
		_, err := u.Agents[central].Client.MoveCentral(ctx, u.Agents[(central+1)%3].Name)
		return err
	})
	u.checkUpgraded(ctx)
}

// upgradeWithoutOneNode stops the cluster, and never starts n3 again. Below fsm.StartLevel, such a cluster serves no one until that
// node is removed, although the release did.
func upgradeWithoutOneNode(ctx context.Context, u *upgradeCluster) {
	isGated := u.release.Level < fsm.StartLevel
	first, second := u.Agents[0], u.Agents[1]
	u.checkSameState(ctx) // Every node then has a cache.
	for _, a := range u.Agents {
		testkit.OK(u.t, a.Kill(ctx))
	}

	// Without a quorum, only the cache can tell the level.
	systemd := listenAsSystemd(u.t, u.dir, first)
	u.start(u.new, first)
	if isGated {
		u.awaitGated(ctx, first, "waits for n2, n3;")
	} else {
		u.awaitServing(ctx, first)
	}

	u.start(u.new, second)
	if isGated {
		u.awaitGated(ctx, first, "waits for n3;")
		u.awaitGated(ctx, second, "waits for n3;")
		u.refuses(ctx, first, "nothing can be changed until", "setting", "set", "door.show_node", "false")
		u.refuses(ctx, first, "node n3 is down", "node", "restart", "--all", "--yes")
		systemd("READY=1")
		systemd("WATCHDOG=1")
	}

	u.until(ctx, "n3 is removed", func(ctx context.Context) error {
		removal, err := first.Usher(ctx, "node", "remove", "n3", "--yes")
		if err == nil && removal.Status != command.ExitDone {
			err = errors.New(removal.Err)
		}
		return err
	})
	u.Agents = u.Agents[:2]
	u.checkUpgraded(ctx)
}

// listenAsSystemd receives the notifications of an agent from its next start on. await returns at the next one with the given prefix.
func listenAsSystemd(t *testing.T, dir string, a *cluster.Agent) (await func(prefix string)) {
	t.Helper()
	socket := filepath.Join(dir, "notify")
	conn, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: socket})
	testkit.OK(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	a.Env = append(a.Env, "NOTIFY_SOCKET="+socket, "WATCHDOG_USEC=15000000")

	return func(prefix string) {
		t.Helper()
		testkit.OK(t, conn.SetReadDeadline(time.Now().Add(patience)))
		for b := make([]byte, 1024); ; {
			n, err := conn.Read(b)
			if err != nil {
				t.Fatalf("waiting for the notification %s: %v", prefix, err)
			}
			if strings.HasPrefix(string(b[:n]), prefix) {
				return
			}
		}
	}
}

// checkUpgraded checks, with this version's command only, that the cluster reaches the newest level, has its records, and serves.
func (u *upgradeCluster) checkUpgraded(ctx context.Context) {
	u.t.Helper()
	upgraded := *u
	upgraded.old = u.new
	for _, a := range u.Agents {
		u.awaitServing(ctx, a)
	}
	u.awaitHealthy(ctx)
	upgraded.check(ctx, u.Agents[0], fsm.FeatureLevel)

	for _, a := range u.Agents {
		if out := u.usher(ctx, u.new, a, "setting", "get", "door.show_node"); !strings.Contains(out, "true") {
			u.t.Errorf("door.show_node on %s is %q, want true", a.Name, out)
		}
		if s, err := a.Client.Status(ctx); err != nil || strings.Contains(fmt.Sprint(s.Warnings), "serves no users") {
			u.t.Errorf("%s has the warnings %q (%v), want none about the feature level", a.Name, s.Warnings, err)
		}
	}
}

// awaitServing waits until a user gets a document through an agent's door.
func (u *upgradeCluster) awaitServing(ctx context.Context, a *cluster.Agent) {
	u.t.Helper()
	u.until(ctx, a.Name+" serves", func(ctx context.Context) error {
		_, err := (&visitor{name: "leaver", doors: []string{a.Door}}).visit(ctx)
		return err
	})
}

// awaitGated waits until an agent's status says what it waits for. Its log must say the same, and its door must refuse users.
func (u *upgradeCluster) awaitGated(ctx context.Context, a *cluster.Agent, want string) {
	u.t.Helper()
	u.awaitWarning(ctx, a, want)
	if log, err := os.ReadFile(a.Log); err != nil || !bytes.Contains(log, []byte(want)) {
		u.t.Errorf("%s logged %s (%v), want %q", a.Name, a.Words(), err, want)
	}
	if node, err := (&visitor{name: "leaver", doors: []string{a.Door}}).visit(ctx); err == nil {
		u.t.Errorf("the door of %s led a user to %q, want a refusal below level %d", a.Name, node, fsm.StartLevel)
	}

	// A door also refuses users for want of load reports. The API over TCP shows that the projection itself is closed.
	conn := a.Conn(u.Token, patience)
	defer conn.Close()
	if reply, err := conn.Ask(http.MethodGet, "/v1/cluster?stale", ""); err != nil || reply.Status != http.StatusServiceUnavailable {
		u.t.Errorf("the API of %s responded with %d (%v), want 503", a.Name, reply.Status, err)
	}
}

// awaitWarning waits until usher status prints a text on an agent's machine.
func (u *upgradeCluster) awaitWarning(ctx context.Context, a *cluster.Agent, want string) {
	u.t.Helper()
	u.until(ctx, "usher status on "+a.Name+" says "+want, func(ctx context.Context) error {
		status, err := a.Usher(ctx, "status")
		if err == nil && !strings.Contains(status.Out, want) {
			err = errors.New(status.Out + status.Err)
		}
		return err
	})
}

// refuses waits until a command on an agent's machine fails with a text. It may fail for want of a quorum before, but never succeed.
func (u *upgradeCluster) refuses(ctx context.Context, a *cluster.Agent, want string, args ...string) {
	u.t.Helper()
	u.until(ctx, "usher "+strings.Join(args, " ")+" says "+want, func(ctx context.Context) error {
		answer, err := a.Usher(ctx, args...)
		if err == nil && answer.Status == command.ExitDone {
			u.t.Fatalf("%s succeeded, want %q", answer.Line, want)
		}
		if err == nil && !strings.Contains(answer.Err, want) {
			err = errors.New(answer.Err)
		}
		return err
	})
}

// writeLicense returns the path of a license with the given terms.
func (u *upgradeCluster) writeLicense(terms string) string {
	u.t.Helper()
	path := filepath.Join(u.dir, "license")
	testkit.OK(u.t, os.WriteFile(path, []byte("made for a test\n"+terms), 0o600))
	return path
}

// canGoBack checks that the released binary can restore the snapshot that this version saved before it raised the feature level.
func (u *upgradeCluster) canGoBack(ctx context.Context) {
	var saved []string
	for _, a := range u.Agents {
		some, _ := filepath.Glob(filepath.Join(a.Data(), datadir.Snapshots, "before-upgrade-*.usher-snapshot"))
		saved = append(saved, some...)
	}
	if len(saved) == 0 {
		u.t.Fatal("no snapshot was saved before the level rose")
	}
	u.usher(ctx, u.old, u.Agents[0], "snapshot", "restore", saved[0], "--recovery-key-file", filepath.Join(u.dir, "key"),
		"--data-dir", filepath.Join(u.dir, "back"), "--advertise", "127.0.0.1")
}

// withRelease runs test as a subtest, with a cluster of three released agents that holds some data.
func withRelease(t *testing.T, name string, release released.Release, test func(context.Context, *upgradeCluster)) {
	testtier.E2E(t, "it builds the releases from the Git history and runs agents as processes")
	t.Setenv(stubEnv, "real")
	t.Run(name, func(t *testing.T) {
		ctx := t.Context()
		if end, ok := t.Deadline(); ok { // leave time to stop the agents before go test ends this process
			var cancel context.CancelFunc
			ctx, cancel = context.WithDeadline(ctx, end.Add(-30*time.Second))
			defer cancel()
		}
		u := openUpgradeCluster(ctx, t, release)
		u.fill(ctx)
		test(ctx, u)
	})
}

// upgradeCluster is a cluster whose agents run a release or this version.
type upgradeCluster struct {
	*cluster.Cluster
	t        *testing.T
	release  released.Release
	dir      string
	old, new string // paths of the binaries
	writes   int
}

func openUpgradeCluster(ctx context.Context, t *testing.T, release released.Release) *upgradeCluster {
	t.Helper()
	u := &upgradeCluster{t: t, release: release, old: release.Build(ctx, t, release.Source(ctx, t), "./cmd/usher")}
	var err error
	u.new, err = os.Executable()
	testkit.OK(t, err)
	if u.dir, err = os.MkdirTemp("", "u"); err != nil { // a short name, because socket paths are limited to 107 bytes
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(u.dir) })
	testkit.OK(t, os.WriteFile(filepath.Join(u.dir, "sales.csv"), []byte("product,amount\na,1\nb,2\n"), 0o600))
	u.Cluster, err = cluster.New(ctx, cluster.Config{
		Binary: u.old, Dir: u.dir, Nodes: 3, Engines: slices.Repeat([]string{"builtin"}, 3),
		// The test moves the leadership itself. A pause of the machine must not start an election.
		Flags: []string{"--documents", u.dir, "--election-timeout", "15s"},
	})
	testkit.OK(t, err)
	for _, a := range u.Agents {
		// The directory is set with a variable, because a release without libraries would reject the flag.
		a.Env = []string{"USHER_LIBRARY_DIR=" + a.Libraries()}
	}
	t.Cleanup(func() {
		if err := u.Close(); err != nil {
			t.Error(err)
		}
		for _, a := range u.Agents {
			if t.Failed() {
				t.Logf("the last log lines of %s:\n%s", a.Name, a.Words())
			}
		}
	})
	testkit.OK(t, u.Join(ctx))
	u.awaitHealthy(ctx)
	return u
}

// restart stops the agents, starts them with another binary, and waits until the cluster is healthy.
func (u *upgradeCluster) restart(ctx context.Context, binary string, agents ...*cluster.Agent) {
	u.t.Helper()
	for _, a := range agents {
		testkit.OK(u.t, a.Stop(ctx))
	}
	u.start(binary, agents...)
	u.awaitHealthy(ctx)
}

func (u *upgradeCluster) start(binary string, agents ...*cluster.Agent) {
	u.t.Helper()
	for _, a := range agents {
		a.Become(binary)
		testkit.OK(u.t, a.Start())
	}
}

func (u *upgradeCluster) until(ctx context.Context, what string, is func(context.Context) error) {
	u.t.Helper()
	testkit.OK(u.t, cluster.Until(ctx, patience, what, is))
}

// awaitHealthy waits until all agents report that the cluster is healthy.
func (u *upgradeCluster) awaitHealthy(ctx context.Context) {
	u.t.Helper()
	testkit.OK(u.t, u.Whole(ctx, patience))
}

// usher runs a command with the given binary against an agent. It retries if there is no quorum, because a busy machine can stall
// the leader for a moment.
func (u *upgradeCluster) usher(ctx context.Context, binary string, a *cluster.Agent, args ...string) string {
	u.t.Helper()
	var out, messages bytes.Buffer
	u.until(ctx, "there is a quorum for usher "+strings.Join(args, " "), func(ctx context.Context) error {
		cmd := exec.CommandContext(ctx, binary, append(slices.Clip(args), "--timeout", "1m")...)
		cmd.Env = append(os.Environ(), "USHER_ADDRESS=http://"+a.API, "USHER_TOKEN="+u.Token)
		cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(standardInput), &out, &messages
		out.Reset()
		messages.Reset()
		err := cmd.Run()
		if err != nil && cmd.ProcessState.ExitCode() != command.ExitNoQuorum {
			u.t.Fatalf("%s against %s: usher %s: %v, %s; want exit 0",
				filepath.Base(binary), a.Name, strings.Join(args, " "), err, messages.String())
		}
		return err
	})
	return out.String()
}

// record is something that the release stores, with a command that must still show it after the upgrade.
type record struct {
	level       uint32 // the record is skipped for releases below this feature level
	write, read string // command lines; "·" stands for a space within an argument
	want        string // part of the output of read
}

func records() []record {
	return []record{
		{5, "setting set door.show_node true", "setting get door.show_node", "true"},
		{5, "secret set hook --file -", "secret list", "hook"},
		{5, "rule add sales --resource sales --condition true", "rule show sales", "sales"},
		{5, "token create reader --role viewer", "token list", "reader"},
		{5, "task add load --document sales --trigger external", "task show load", "external"},
		{5, "task add next --document sales --trigger after·load", "task show next", "after load"},
		{5, "node set n2 --weight 90 --tags gpu", "node show n2", "gpu"},
		{9, "setting set site.title Reports", "setting get site.title", "Reports"},
		{9, "library add files --copies 3", "library list", "files"},
		{9, "file put - files/first.txt", "file get files/first.txt -", standardInput},
		{9, "application add wiki --host wiki.example --engines wiki*", "application show wiki", "wiki.example"},
		{9, "grant add finance --application wiki --document Finance* --to group:finance --yes", "grant list", "group:finance"},
		{9, "provider add own --kind local", "provider show own --output json", "local"},
		{9, "user add ada --password-file - --group finance", "user list", "ada"},
		{9, "user-token create ada --application wiki --note nightly·export", "user-token list", "nightly export"},
		{9, "catalogue set sales --title Sales·today", "catalogue list --output json", "Sales today"},
		{9, "license assign --group finance", "license groups", "finance"},
		{10, "warning receiver add ops --url http://127.0.0.1:1/hook --code test", "warning receiver list", "ops"},
		{10, "library add data --mode folder --one-writer *.sqlite", "library show data", "*.sqlite"},
		{10, "setting set log.archive true", "library list", "usher-logs"},
	}
}

// arguments splits a command line of a record.
func arguments(line string) []string {
	args := strings.Fields(line)
	for i := range args {
		args[i] = strings.ReplaceAll(args[i], "·", " ")
	}
	return args
}

// fill uses the released binary to store a license and every record that the release supports.
func (u *upgradeCluster) fill(ctx context.Context) {
	// These timeouts must not fire when the machine pauses, or sessions would move without a restart.
	for _, key := range []string{"node.fail_after", "engine.health_timeout"} {
		u.usher(ctx, u.old, u.Agents[0], "setting", "set", key, "1m")
	}
	u.awaitHealthy(ctx)
	testkit.OK(u.t, u.KnowUsers(ctx, "made for a test\nNUMBER_OF_CLUSTER_NODES;3\nNUMBER_OF_NAMED_USERS;100\n"))
	for _, r := range records() {
		if r.level <= u.release.Level {
			u.usher(ctx, u.old, u.Agents[1], arguments(r.write)...)
		}
	}

	// The central node adds this library a moment after its setting, so a backup that is saved at once may lack it.
	if u.release.Level >= fsm.KindAddLogLibrary.Level() {
		u.until(ctx, "the library of logs exists", func(ctx context.Context) error {
			if out := u.usher(ctx, u.old, u.Agents[0], "library", "list"); !strings.Contains(out, fsm.LogLibrary) {
				return fmt.Errorf("the libraries are %s", out)
			}
			return nil
		})
	}
}

// check makes the given agent the leader, whichever version it runs. Then it writes to each agent with one version's binary, and
// reads the value from the next agent with the other's.
func (u *upgradeCluster) check(ctx context.Context, leads *cluster.Agent, level uint32) {
	u.t.Helper()
	u.until(ctx, leads.Name+" leads", func(ctx context.Context) error {
		_, err := leads.Client.MoveCentral(ctx, leads.Name)
		return err
	})
	for i, a := range u.Agents {
		u.writes++
		value, next, writer, reader := fmt.Sprintf("%dm", 100+u.writes), u.Agents[(i+1)%len(u.Agents)], u.old, u.new
		if u.writes%2 == 0 {
			writer, reader = reader, writer
		}
		u.usher(ctx, writer, a, "setting", "set", "session.idle_timeout", value)
		var got api.Setting
		testkit.OK(u.t,
			json.Unmarshal([]byte(u.usher(ctx, reader, next, "setting", "get", "session.idle_timeout", "--output", "json")), &got))
		if d, err := time.ParseDuration(got.Value); err != nil || d != time.Duration(100+u.writes)*time.Minute {
			u.t.Errorf("set %s through %s, and read %s through %s; want the same value", value, a.Name, got.Value, next.Name)
		}
	}
	u.change(ctx, u.Agents[u.writes%len(u.Agents)])
	u.usher(ctx, u.old, leads, "task", "run", "load", "--wait")
	u.usher(ctx, u.new, leads, "task", "run", "load", "--wait")
	u.checkRecords(ctx, leads, records())
	u.until(ctx, fmt.Sprintf("the feature level is %d", level), func(ctx context.Context) error {
		c, err := leads.Client.Cluster(ctx)
		if err == nil && c.FeatureLevel != level {
			err = fmt.Errorf("it is %d", c.FeatureLevel)
		}
		return err
	})
	u.checkSameState(ctx)
}

// change writes rules, tasks, the license, grants and files, alternating between the released binary and this version's.
func (u *upgradeCluster) change(ctx context.Context, a *cluster.Agent) {
	u.t.Helper()
	license := u.writeLicense(fmt.Sprintf("NUMBER_OF_CLUSTER_NODES;3\nNUMBER_OF_NAMED_USERS;%d\n", 100+u.writes))
	binary, step := []string{u.old, u.new}[u.writes/3%2], fmt.Sprint("step-", u.writes)
	u.usher(ctx, binary, a, "rule", "add", step, "--resource", step, "--condition", "true")
	u.usher(ctx, binary, a, "task", "add", step, "--document", "sales", "--cron", "0 2 * * *")
	u.usher(ctx, binary, a, "task", "pause", step)
	u.usher(ctx, binary, a, "license", "apply", license, "--yes")
	if u.release.Level < levelWithSignIn {
		return
	}
	u.usher(ctx, binary, a, "grant", "add", step, "--application", "wiki", "--document", step, "--to", "signed-in", "--yes")
	u.usher(ctx, binary, a, "file", "put", license, "files/"+step)
	want, err := os.ReadFile(license)
	testkit.OK(u.t, err)
	for _, a := range u.Agents {
		u.hasFile(ctx, a, step, string(want))
		u.hasFile(ctx, a, "first.txt", standardInput)
	}
}

// hasFile waits until a file with the given contents is in the agent's own folder of the library.
func (u *upgradeCluster) hasFile(ctx context.Context, a *cluster.Agent, name, want string) {
	u.t.Helper()
	u.until(ctx, a.Name+" has the file "+name, func(context.Context) error {
		got, err := os.ReadFile(filepath.Join(a.Libraries(), "files", name))
		if err == nil && string(got) != want {
			err = fmt.Errorf("it contains %q, want %q", got, want)
		}
		return err
	})
}

// checkRecords checks that the cluster still has the records that fill stored. It reads with the two versions' binaries in turn.
func (u *upgradeCluster) checkRecords(ctx context.Context, a *cluster.Agent, stored []record) {
	u.t.Helper()
	binary := []string{u.new, u.old}[(u.writes+1)%2]
	for _, r := range append(stored, record{read: "license show", want: "3"}) {
		if r.level > u.release.Level {
			continue
		}
		if out := u.usher(ctx, binary, a, arguments(r.read)...); !strings.Contains(out, r.want) {
			u.t.Errorf("%s against %s: the output of usher %s lacks %q:\n%s", filepath.Base(binary), a.Name, r.read, r.want, out)
		}
	}
}

// checkSameState waits until all nodes have saved their state at a common revision, and checks that the states are identical.
func (u *upgradeCluster) checkSameState(ctx context.Context) {
	u.t.Helper()
	at, err := u.Agents[0].Client.Status(ctx)
	testkit.OK(u.t, err)
	u.until(ctx, "all servers have the same audit", func(ctx context.Context) error {
		check, err := u.Agents[0].Client.VerifyAudit(ctx)
		if err == nil && check.Result == api.AuditDifferent {
			u.t.Fatalf("VerifyAudit() = %+v, want identical copies", check)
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
				u.t.Fatalf("the states at revision %d have the hashes %v, want them equal", revision, hashes)
			}
			if len(hashes) == len(u.Agents) {
				return nil
			}
		}
		return fmt.Errorf("so far: %v", seen)
	})
}

// cache returns the state that an agent saved last, which includes the hash chain of all applied commands.
func (u *upgradeCluster) cache(a *cluster.Agent) fsm.View {
	u.t.Helper()
	b, err := os.ReadFile(filepath.Join(a.Data(), datadir.Cache))
	testkit.OK(u.t, err)
	v, err := fsm.ReadCache(bytes.NewReader(b))
	testkit.OK(u.t, err)
	var again bytes.Buffer
	if err := v.WriteCache(&again); err != nil || !bytes.Equal(b, again.Bytes()) {
		u.t.Errorf("this version writes the cache of %s differently (%v), want the same bytes", a.Name, err)
	}
	return v
}

// restoresBackup uses the released binary to save a backup. This version must restore it as a new cluster that has every record and
// runs a task.
func (u *upgradeCluster) restoresBackup(ctx context.Context) {
	u.t.Helper()

	// The restore ends every session, so it must start the quarantine of a seat that was released during one.
	license := u.writeLicense("NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;5;;\n")
	u.usher(ctx, u.old, u.Agents[0], "license", "apply", license, "--yes")
	u.usher(ctx, u.old, u.Agents[0], "license", "assign", "leaver")
	_, err := (&visitor{name: "leaver", doors: []string{u.Agents[0].Door}}).visit(ctx)
	testkit.OK(u.t, err)
	u.usher(ctx, u.old, u.Agents[0], "license", "release", "leaver")

	saved, key := filepath.Join(u.dir, "saved"), filepath.Join(u.dir, "key")
	testkit.OK(u.t, os.WriteFile(key, []byte(u.RecoveryKey), 0o600))
	u.usher(ctx, u.old, u.Agents[0], "snapshot", "save", saved)
	u.usher(ctx, u.old, u.Agents[0], "license", "assign", "leaver") // Releases up to 0.10.0 would panic on that seat in canGoBack.

	inspect := func(binary string) (result map[string]any) {
		out := u.usher(ctx, binary, u.Agents[0], "snapshot", "inspect", saved, "--recovery-key-file", key, "--output", "json")
		testkit.OK(u.t, json.Unmarshal([]byte(out), &result))
		return result
	}
	want := inspect(u.old)
	want["verified"] = "restore"
	if d := cmp.Diff(want, inspect(u.new)); d != "" {
		u.t.Errorf("snapshot inspect (-release +this version):\n%s", d)
	}

	// The original's API token is part of the backup, so it must work in the new cluster.
	restored := *u
	restored.old = u.new // No released binary talks to this cluster.
	restored.Cluster, err = cluster.New(ctx, cluster.Config{
		Binary: u.new, Dir: filepath.Join(u.dir, "r"), Nodes: 1, Engines: []string{"builtin"}, Libraries: true,
		Flags: []string{"--documents", u.dir},
	})
	testkit.OK(u.t, err)
	defer func() { testkit.OK(u.t, restored.Close()) }()
	restored.Token = u.Token
	a := restored.Agents[0]
	u.usher(ctx, u.new, a, append([]string{"snapshot", "restore", saved, "--recovery-key-file", key}, a.Own()...)...)
	testkit.OK(u.t, a.Start())
	restored.awaitHealthy(ctx)

	// A backup has neither the other nodes nor the contents of files.
	elsewhere := map[string]record{
		"node show n2":               {read: "node list", want: a.Name},
		"file get files/first.txt -": {read: "file list files", want: "first.txt"},
	}
	var all []record
	for _, r := range records() {
		if instead, ok := elsewhere[r.read]; ok {
			r.read, r.want = instead.read, instead.want
		}
		all = append(all, r)
	}
	restored.checkRecords(ctx, a, append(all, record{read: "license quarantine", want: "leaver"}))
	restored.usher(ctx, u.new, a, "task", "run", "load", "--wait")
	if c, err := a.Client.Cluster(ctx); err != nil || c.FeatureLevel != fsm.FeatureLevel {
		u.t.Errorf("the restored cluster is at feature level %d (%v), want %d", c.FeatureLevel, err, fsm.FeatureLevel)
	}
}

// readsRaftSnapshot uses the released binary to write a Raft snapshot from a copy of a data directory. This version must read it, and
// write it again byte for byte.
func (u *upgradeCluster) readsRaftSnapshot(ctx context.Context) {
	u.t.Helper()
	a, copied := u.Agents[2], filepath.Join(u.dir, "copy")
	testkit.OK(u.t, a.Stop(ctx))
	if messages, err := exec.CommandContext(ctx, "cp", "-a", a.Data(), copied).CombinedOutput(); err != nil { // -a preserves the file modes
		u.t.Fatalf("copying the data directory: %v: %s", err, messages)
	}
	testkit.OK(u.t, a.Start())
	u.usher(ctx, u.old, u.Agents[0], "recover", "--yes", "--data-dir", copied, "--ignore", "n1", "--ignore", "n2")
	files, err := filepath.Glob(filepath.Join(copied, datadir.Raft, "snapshots", "*", "state.bin"))
	if err != nil || len(files) == 0 {
		u.t.Fatalf("the release wrote no Raft snapshot (%v), want one", err)
	}
	for _, file := range files {
		b, err := os.ReadFile(file)
		testkit.OK(u.t, err)
		f := fsm.New(fsm.Options{})
		testkit.OK(u.t, f.Restore(bytes.NewReader(b)))
		s, err := f.Snapshot()
		testkit.OK(u.t, err)
		var again bytes.Buffer
		if _, err := s.WriteTo(&again); err != nil || !bytes.Equal(b, again.Bytes()) {
			u.t.Errorf("this version writes Raft's snapshot of revision %d differently (%v), want the same bytes", s.Revision(), err)
		}
	}
	u.awaitHealthy(ctx)
}

// activeUsers is a group of users who keep sending requests.
type activeUsers struct {
	t        *testing.T
	visitors []*visitor
	all      sync.WaitGroup
	leave    func()
}

// users opens a session for each user and keeps it busy until leave is called.
func (u *upgradeCluster) users(ctx context.Context) *activeUsers {
	u.t.Helper()
	ctx, cancel := context.WithCancel(ctx)
	c := &activeUsers{t: u.t}
	c.leave = func() { cancel(); c.all.Wait() }
	u.t.Cleanup(c.leave)
	for i := range upgradeUsers {
		v := &visitor{name: fmt.Sprintf("user-%d", i)}
		c.visitors = append(c.visitors, v)
		for _, a := range u.Agents {
			v.doors = append(v.doors, a.Door)
		}
		v.doors = append(v.doors[i%3:], v.doors[:i%3]...)
		_, err := v.visit(ctx)
		testkit.OK(u.t, err)
		c.all.Go(func() {
			for cadence.Sleep(ctx, 300*time.Millisecond) == nil {
				if _, err := v.visit(ctx); err != nil && ctx.Err() == nil {
					u.t.Error(err)
					return
				}
			}
		})
	}
	return c
}

// nodesByUser returns the node that serves each user. It sends a new request for each, because the last one in the
// background may be older than the last restart.
func (c *activeUsers) nodesByUser(ctx context.Context) map[string]string {
	c.t.Helper()
	nodes := map[string]string{}
	for _, v := range c.visitors {
		node, err := v.visit(ctx)
		testkit.OK(c.t, err)
		nodes[v.name] = node
	}
	return nodes
}

// visitor is one user's browser.
type visitor struct {
	name  string
	doors []string

	mu     sync.Mutex // held during a request
	cookie *http.Cookie
}

// visit requests a document and returns the node that served it. If a door is unreachable, it tries the next one. Any
// status other than 200 is an error.
func (v *visitor) visit(ctx context.Context) (string, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	var last error
	for _, door := range v.doors {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+door+"/doc/sales", http.NoBody)
		if err != nil {
			return "", err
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
			return "", fmt.Errorf("%s at %s: %s: %.300s", v.name, door, resp.Status, page)
		}
		for _, set := range resp.Cookies() {
			if set.Name == "usher" {
				v.cookie = set
			}
		}
		return resp.Header.Get("X-Usher-Node"), nil
	}
	return "", fmt.Errorf("%s: no door answers: %w", v.name, last)
}
