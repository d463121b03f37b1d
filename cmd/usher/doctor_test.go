package main

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/admin/doctor"
	"github.com/ushercluster/usher/agent/admin/doctor/examiner"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
	"github.com/ushercluster/usher/cmd/usher/internal/machine"
	"github.com/ushercluster/usher/transport/memnet"
)

// fakeExaminer returns fixed diagnostic results.
type fakeExaminer struct {
	facts    doctor.Facts
	unit     *doctor.Unit
	journal  string
	lastRead config.Config
}

func (e *fakeExaminer) Examine(_ context.Context, cfg config.Config) doctor.Facts {
	e.lastRead = cfg
	return e.facts
}
func (e *fakeExaminer) Unit(context.Context) *doctor.Unit { return e.unit }
func (e *fakeExaminer) Describe(context.Context, string) ([]byte, error) {
	return []byte(`{"os":"linux"}`), nil
}
func (e *fakeExaminer) Journal(context.Context) ([]byte, error) { return []byte(e.journal), nil }

// examined returns a doctor response with the given verdicts.
func examined(verdicts ...api.Verdict) api.Doctor {
	d := api.Doctor{Node: ref(id1, "bi-1"), At: commandtest.Now()}
	names := []string{"identity", "disk space", "reach bi-2", "clock"}
	for i, v := range verdicts {
		l := api.Line{Check: names[i], Verdict: v, Seen: "as it is\x1b[2J"} // the escape sequence must not reach the terminal
		if v == api.VerdictWarning || v == api.VerdictFailed {
			l.Next = "correct it"
		}
		d.Checks = append(d.Checks, l)
	}
	return d
}

// withAgent gives a fixture a local agent. Call it inside a synctest bubble: the clock stands still there while the
// server waits on its real socket, so the short ResponseTimeout cannot expire on a busy machine.
func withAgent(t *testing.T, f *fixture, answer any) *fakeAPI {
	t.Helper()
	client := newFakeAPI(t)
	client.fill()
	client.on("GET /v1/health", api.Health{Status: api.HealthOK})
	client.on("POST /v1/doctor", answer)
	f.Vars["USHER_API"] = strings.TrimPrefix(client.URL, "http://")
	return client
}

func TestDoctorPrintsVerdictsAndSetsExitCode(t *testing.T) {
	unit := &doctor.Unit{Load: "loaded", Active: "active", File: "enabled", Limit: 1024}
	for _, tt := range []struct {
		name   string
		answer any
		code   int
		unit   *doctor.Unit
		change func(*fixture)
	}{
		{name: "well", answer: examined(api.VerdictOK, api.VerdictOK), unit: unit},
		{name: "warnings", answer: examined(api.VerdictOK, api.VerdictWarning, api.VerdictOK, api.VerdictSkipped)},
		{name: "failed", answer: examined(api.VerdictOK, api.VerdictWarning, api.VerdictFailed, api.VerdictFailed), code: command.ExitFailed},
		{name: "denied", answer: refused(403, api.CodeDenied, "this request needs the role operator", ""), code: command.ExitDenied},
		{name: "bad-configuration", answer: examined(api.VerdictOK), code: command.ExitFailed, change: func(f *fixture) { f.Vars["USHER_LOG_LEVEL"] = "loud" }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t)
				f.host.Examiner = &fakeExaminer{unit: tt.unit}
				api := withAgent(t, f, tt.answer)
				if tt.change != nil {
					tt.change(f)
				}
				var b strings.Builder
				for _, args := range [][]string{{"doctor"}, {"doctor", "--output", "json"}} {
					code, out, err := f.Do(args...)
					if code != tt.code {
						t.Errorf("%v: exit %d, want %d", args, code, tt.code)
					}
					b.WriteString(strings.ReplaceAll(transcript(args, code, out, err, api.requests()), api.URL, "http://API") + "\n")
				}
				commandtest.Golden(t, filepath.Join("doctor", tt.name+".txt"), b.String())
			})
		})
	}
}

func TestDoctorWithoutAnAgentChecksTheDataDirectory(t *testing.T) {
	f := newFixture(t)
	e := &fakeExaminer{
		unit: &doctor.Unit{Load: "loaded", Active: "failed", Result: "exit-code", File: "enabled", Limit: 1024},
		facts: doctor.Facts{
			Now: commandtest.Now(), Offline: "the agent is not responding",
			Dir:      &doctor.Dir{Path: "/var/lib/usher", Mode: os.ModeDir | 0o700, Holder: 4711},
			Identity: &doctor.Identity{ID: id1, Ends: commandtest.Now().Add(-time.Hour), CAEnds: commandtest.Now().Add(10_000 * time.Hour)},
			Peers:    []doctor.Peer{{Name: "bi-2", Addrs: []string{"10.0.0.2:14747"}, Err: errors.New("connection refused")}},
		},
	}
	f.host.Examiner = e
	file, addr := filepath.Join(t.TempDir(), "usher.yaml"), refusingAddress(t)
	testkit.OK(t, os.WriteFile(file, []byte("data_dir: /var/lib/usher\napi:\n  listen: "+addr+"\nengines: [none]\n"), 0o600))
	f.DefaultConfig = file
	code, out, err := f.Do("doctor")
	stable := strings.NewReplacer(file, "/etc/usher/usher.yaml", addr, "127.0.0.1:1")
	commandtest.Golden(t, filepath.Join("doctor", "alone.txt"), stable.Replace(transcript([]string{"doctor"}, code, out, err, "")))
	if e.lastRead.DataDir != "/var/lib/usher" || code != command.ExitFailed {
		t.Errorf("doctor checked %s and exited with %d, want /var/lib/usher and a failure", e.lastRead.DataDir, code)
	}
	code, out, _ = f.Do("doctor", "--output", "json")
	var a machine.DoctorResult
	if e := json.Unmarshal([]byte(out), &a); e != nil || code != command.ExitFailed ||
		a.Node != nil || a.Failed != len(failedOf(a.Checks)) || a.Failed < 3 {
		t.Errorf("doctor as JSON: exit %d, %+v (%v); want no node, and at least 3 failed checks, all counted", code, a, e)
	}
}

func failedOf(all []api.Line) (out []api.Line) {
	for _, l := range all {
		if l.Verdict == api.VerdictFailed {
			out = append(out, l)
		}
	}
	return out
}

// When usher doctor is pointed at another machine, only that machine's agent can run the checks. The command must not check the local
// machine instead.
func TestRemoteDoctorSkipsLocalChecks(t *testing.T) {
	synctest.Test(t, testRemoteDoctorSkipsLocalChecks)
}

func testRemoteDoctorSkipsLocalChecks(t *testing.T) {
	f := newFixture(t)
	f.host.Examiner = &fakeExaminer{unit: &doctor.Unit{Load: "loaded", Active: "failed"}}
	api := withAgent(t, f, examined(api.VerdictOK))
	code, out, err := f.Do("doctor", "--address", api.URL)
	if code != 0 || strings.Contains(out, "configuration") || strings.Contains(out, "service") {
		t.Errorf("doctor --address: exit %d, %s%s; want exit 0 and no local checks", code, out, err)
	}
	if code, _, err := f.Do("doctor", "--address", "http://"+refusingAddress(t)); code != command.ExitUnreachable {
		t.Errorf("doctor of an unreachable address: exit %d, %s; want exit %d", code, err, command.ExitUnreachable)
	}
}

// A process that accepts connections but never responds is soon treated as if no agent were running.
func TestDoctorReportsAnAgentThatHangs(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.OK(t, err)
	defer ln.Close()
	f := newFixture(t)
	f.host.Examiner = &fakeExaminer{facts: doctor.Facts{
		Now: commandtest.Now(), Offline: "the agent is not responding", Dir: &doctor.Dir{Path: "/x", Mode: os.ModeDir | 0o700, Holder: 77},
	}}
	f.Vars["USHER_API"] = ln.Addr().String()
	code, out, _ := f.Do("doctor")
	if code != command.ExitFailed ||
		!strings.Contains(out, "process 77 has locked the data directory, but no agent responds at http://"+ln.Addr().String()) {
		t.Errorf("doctor: exit %d, %s; want a failure that names process 77 and the address", code, out)
	}
}

func TestDoctorChecksAStoppedAgentWhoseAPIListensOnAllInterfaces(t *testing.T) {
	f := newFixture(t)
	e := &fakeExaminer{}
	f.host.Examiner = e
	f.Vars["USHER_API"] = strings.TrimPrefix(refusingAddress(t), "127.0.0.1")
	f.Vars["USHER_API_TLS"] = "internal"

	_, out, stderr := f.Do("doctor")
	if e.lastRead.API.Listen != f.Vars["USHER_API"] || !strings.Contains(out, "https://127.0.0.1:") {
		t.Errorf("doctor printed %q and %q, want the checks for an agent that does not respond on loopback", out, stderr)
	}
}

func TestDoctorTellsAnUnfinishedJoinFromALostCertificate(t *testing.T) {
	for files, isJoining := range map[string]bool{"join.pending": true, "join.pending raft": false, "ca.pem": false} {
		cfg := config.Config{DataDir: t.TempDir()}
		testkit.OK(t, os.Chmod(cfg.DataDir, 0o700))
		for name := range strings.FieldsSeq(files) {
			testkit.OK(t, os.WriteFile(filepath.Join(cfg.DataDir, name), nil, 0o600))
		}

		f := newFixture(t)
		f.host.Examiner = &fakeExaminer{facts: examiner.Offline(t.Context(), cfg, examiner.Options{Network: memnet.New().Host("n1", "10.0.0.1")})}
		f.Vars["USHER_API"] = refusingAddress(t)
		_, out, _ := f.Do("doctor")

		if isJoining && strings.Contains(out, "single-node cluster") {
			t.Error("doctor calls a joining machine a cluster")
		}
		advisesRepair := strings.Contains(out, "restore the file") || strings.Contains(out, "no agent responds")
		if strings.Contains(out, "has begun to join") != isJoining || advisesRepair == isJoining {
			t.Errorf("doctor with %s printed:\n%s\nwant an unfinished join instead of a repair: %t", files, out, isJoining)
		}
	}
}
