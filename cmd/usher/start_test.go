package main

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/admin/doctor"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
	"github.com/ushercluster/usher/fsm/peer"
)

// packaged is a machine on which the package has been installed.
type packaged struct {
	*fixture
	agent        *fakeAPI
	dir, managed string
	busy, broken string // a port that is in use, and a call of the service manager that fails
}

func newPackaged(t *testing.T, more string) *packaged {
	t.Helper()
	p := &packaged{fixture: newFixture(t), agent: newFakeAPI(t)}
	socket := filepath.Join(commandtest.ShortTempDir(t), "s")
	commandtest.SocketAt(t, socket, p.agent)
	p.agent.fill()
	fresh := api.Status{Node: ref(id1, "bi-1"), Quorum: true, Door: "[::]:8080", Counts: api.Counts{Nodes: 1, NodesAlive: 1}}
	early := fresh
	early.Counts.Nodes++
	p.agent.on("GET /v1/status", api.Status{}, early, fresh)
	p.agent.on("GET /v1/nodes/"+string(id1), node1())
	p.agent.on("GET /v1/engines/"+string(id1)+"/apps", api.Engine{Health: peer.Dead}, api.Engine{Health: peer.Healthy})
	p.dir = p.installed(t, "api: {socket: '"+socket+"'}\n"+more)
	p.fakeInitResult(p.dir)
	p.Vars["USHER_JOIN_TOKEN"] = "ushj_x"
	p.host.Examiner, p.host.AppsConfig = &fakeExaminer{unit: &doctor.Unit{Load: "loaded"}}, filepath.Join(t.TempDir(), "apps.yaml")
	p.host.AppsFolder, p.host.AppsState = filepath.Join(t.TempDir(), "apps"), t.TempDir()
	p.host.Manage = func(_ context.Context, verb, unit string) error {
		if verb == "is-active" || verb+" "+unit == p.broken {
			return errors.New("no")
		}
		p.managed += "<" + verb + " " + unit + ">"
		return nil
	}
	p.host.Listen = func(_, address string) (net.Listener, error) {
		if address == p.busy {
			return nil, syscall.EADDRINUSE
		}
		return nil, errors.ErrUnsupported
	}
	return p
}

// files returns the text of the node's file and of the apps engine's file.
func (p *packaged) files() string {
	node, _ := os.ReadFile(p.DefaultConfig)
	apps, _ := os.ReadFile(p.host.AppsConfig)
	return string(node) + string(apps)
}

// expect runs a command, and looks for texts in its calls of the service manager, its output and the files.
func (p *packaged) expect(t *testing.T, line string, code int, texts ...string) {
	t.Helper()
	p.managed = ""
	got, out, stderr := p.Do(strings.Fields(line)...)
	all := "[" + p.managed + "]\n" + out + stderr + p.files()
	for _, text := range texts {
		if got != code || !strings.Contains(all, text) {
			t.Fatalf("usher %s: exit %d, want %d and %q in:\n%s", line, got, code, text, all)
		}
	}
}

func TestInitAndJoinStartTheServiceAndSayWhatComesNext(t *testing.T) {
	var text string
	for _, line := range []string{"init --start", "init --start --apps", "join --start 10.0.0.1"} {
		p := newPackaged(t, "")
		p.expect(t, line, 0, "<enable usher><start usher>]")
		text += strings.ReplaceAll(transcript(strings.Fields(line), 0, p.Out.String(), "", p.managed+"\n"), p.dir, "/data") + "\n"
	}
	commandtest.Golden(t, "start.txt", text)
}

func TestStartSavesTheFlagsThatTheServiceNeeds(t *testing.T) {
	p := newPackaged(t, "")
	p.Vars["USHER_BIND"] = ":15000"
	p.expect(t, "join --start 10.0.0.1 --name n2 --advertise 10.0.0.0/24 --door :81", 0,
		"{name: n2}", "cluster:\n  bind: :15000\n  advertise: 10.0.0.0/24\ndoor:\n  listen: :81\n")
}

func TestAppsCanBeEnabledOnARunningNode(t *testing.T) {
	p := newPackaged(t, "engines: ['w=http://a:1']\n")
	p.machine.has = true
	commandtest.PutFile(t, p.host.AppsConfig, "build: false\n", 0o600)
	const files = "engines: ['w=http://a:1', 'apps=http://127.0.0.1:3900']\nbuild: false\nisolate: true\n"
	p.expect(t, "service start --apps", 0, "[<stop usher-apps><enable usher-apps><start usher-apps><enable usher>", files)
	if got := p.agent.requests(); !strings.Contains(got, "POST /v1/reload") {
		t.Errorf("service start --apps sent %q, want a reload", got)
	}
	p.expect(t, "service start --apps", 0, "[<enable usher-apps>", files) // running apps are not stopped again
}

func TestStartThatCannotWorkChangesNothing(t *testing.T) {
	for _, tt := range []struct {
		line, file, busy string
		member           *setup.Membership // nil if the machine is not a node
		code             int
		want             string
	}{
		{"init --start", "", ":8080", nil, command.ExitFailed, "choose another with --door"},
		{"join --start 10.0.0.1", "", ":14747", nil, command.ExitFailed, "choose another with --bind"},
		{"init --apps", "", "127.0.0.1:3900", nil, command.ExitFailed, "the engine for apps needs"},
		{"init --apps", "engines: none", "", nil, command.ExitPermanent, "engines: none"},
		{"init --apps", "engines: [apps=http://a:1]", "", nil, command.ExitPermanent, "another engine has that name"},
		{"init --apps --data-dir /other", "", "", nil, command.ExitUsage, "works only for"},
		{"init --apps --domain corp.internal", "", ":443", nil, command.ExitFailed, "HTTPS needs :443"},
		{"init --apps --domain https://corp.internal", "", "", nil, command.ExitUsage, "is not a domain name"},
		{"init --apps --domain co.uk", "", "", nil, command.ExitUsage, "public suffix"},
		{"init --domain corp.internal", "", "", nil, command.ExitUsage, "add --start"},
		{"init --start --domain corp.internal --data-dir /other", "", "", nil, command.ExitUsage, "--host admin.corp.internal"},
		{"service start", "", "", nil, command.ExitPermanent, "there is no node"},
		{"init --apps", "", "", &setup.Membership{}, command.ExitPermanent, "sudo usher service start --apps"},
		{"join --start 10.0.0.1", "", "", &setup.Membership{OwnAddress: true, Removed: true}, command.ExitPermanent, "usher leave --purge"},
		{"join 10.0.0.1", "", "", &setup.Membership{ForeignToken: true}, command.ExitPermanent, "usher leave --purge"},
		{"join --apps 10.0.0.1", "", "", &setup.Membership{ForeignAddress: true}, command.ExitPermanent, "10.0.0.1 belongs to another"},
		{"agent --join 10.0.0.1", "", "", &setup.Membership{ForeignToken: true, ForeignAddress: true}, command.ExitPermanent, "leave --purge"},
	} {
		p := newPackaged(t, tt.file)
		p.busy, p.machine.err = tt.busy, errors.New("the node was touched")
		if tt.member != nil {
			p.machine.has, p.machine.member = true, *tt.member
		}
		before := p.files()
		p.expect(t, tt.line, tt.code, "[]", tt.want)
		if p.files() != before || p.machine.cfg.DataDir != "" {
			t.Errorf("usher %s changed the node or its files, want no change:\n%s", tt.line, p.files())
		}
	}
}

func TestFailedStartStillShowsTheRecoveryKey(t *testing.T) {
	p := newPackaged(t, "")
	p.broken = "start usher"
	p.expect(t, "init --start", command.ExitFailed, "abcde-fghij", "this machine is a node, but", "sudo usher service start")
}

func TestStartWithoutAServiceSaysHowToRunTheAgent(t *testing.T) {
	p := newPackaged(t, "")
	p.host.Examiner = &fakeExaminer{}
	p.expect(t, "join --start 10.0.0.1", 0, "[]", "it was not started", "  usher agent\n")
}

// A token from before a rotation of the CA looks like one of another cluster.
func TestNodeWithAStaleJoinTokenKeepsStarting(t *testing.T) {
	p := newPackaged(t, "")
	p.machine.has, p.machine.member = true, setup.Membership{ForeignToken: true, OwnAddress: true}
	p.expect(t, "join --start 10.0.0.1", 0, "<start usher>")
	for _, m := range []setup.Membership{{ForeignToken: true}, {ForeignToken: true, ForeignAddress: true}} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t)
			f.Vars["USHER_JOIN"], f.machine.member = "10.0.0.1", m
			code := runAgent(t, f)
			f.Signal <- os.Interrupt
			if got := <-code; got != 0 || strings.Contains(f.Err.String(), "another cluster") != m.ForeignAddress {
				t.Errorf("agent with %+v: exit %d, %s; want 0, and a warning only for a foreign address", m, got, &f.Err)
			}
		})
	}
}

func TestJoinTakesItsTokenFromTheGlobalFlag(t *testing.T) {
	f := newFixture(t)
	f.Stdin = strings.NewReader("ushj_secret\n")
	if code, _, err := f.Do("join", "10.0.0.1", "--token-file", "-"); code != 0 || f.machine.joined[0].Token != "ushj_secret" {
		t.Errorf("join --token-file: exit %d, %s; want a join with that token", code, err)
	}
}

func TestFailedStartStillShowsTheWarningsOfTheJoin(t *testing.T) {
	p := newPackaged(t, "")
	p.broken, p.machine.warns = "start usher", []string{"the other nodes will not reach this one"}
	p.expect(t, "join --start 10.0.0.1", command.ExitFailed, "warning: the other nodes will not reach this one")
}

func TestStartWaitsUntilTheNodeHasTheState(t *testing.T) {
	for _, line := range []string{"join --start 10.0.0.1", "service start"} {
		p := newPackaged(t, "")
		p.machine.has, p.machine.member = true, setup.Membership{OwnAddress: true}
		empty, filled := api.Status{Node: ref(id1, "")}, api.Status{Node: ref(id1, "bi-1"), Counts: api.Counts{Nodes: 3, NodesAlive: 1}}
		p.agent.on("GET /v1/status", empty, empty, filled)
		p.expect(t, line, 0, "1 of 3 alive")
	}
}

func TestRepeatedJoinNamesTheFlagsThatNeedARestart(t *testing.T) {
	p := newPackaged(t, "")
	p.machine.has, p.machine.member = true, setup.Membership{OwnAddress: true}
	p.agent.on("POST /v1/reload", api.ConfigReload{NeedsRestart: []string{"door.listen"}})
	p.expect(t, "join --start 10.0.0.1 --door :81", 0, "restart it to apply door.listen")
}

func TestFailedStartOfARemovedNodeSaysHowToJoinAgain(t *testing.T) {
	p := newPackaged(t, "")
	p.broken, p.machine.has, p.machine.member = "start usher", true, setup.Membership{OwnAddress: true, Removed: true}
	p.expect(t, "service start", command.ExitPermanent, "was removed", "usher leave --purge")
}

func TestStoppedAgentIsStartedTheWayItIsInstalled(t *testing.T) {
	for want, f := range map[string]*fixture{"sudo systemctl start usher": newPackaged(t, "").fixture, "usher agent": newFixture(t)} {
		if next := f.Explain(api.ErrUnreachable).Next; !strings.Contains(next, "start it with "+want) {
			t.Errorf("the next step is %q, want %s", next, want)
		}
	}
}
