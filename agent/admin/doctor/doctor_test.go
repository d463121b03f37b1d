package doctor

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/fsm/peer"
)

func now() time.Time { return time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC) }

// healthy returns the facts of a healthy node.
func healthy() Facts {
	return Facts{
		Now:      now(),
		Dir:      &Dir{Path: "/var/lib/usher", Mode: fs.ModeDir | 0o700, Owner: "usher"},
		Identity: &Identity{ID: "aaaaaaaaaaaaaaaa", Ends: now().Add(200 * 24 * time.Hour), CAEnds: now().Add(7000 * 24 * time.Hour)},
		Ports:    []Port{{Name: "cluster port", Addr: ":14747", Flag: "--bind"}, {Name: "door", Addr: ":8080", Flag: "--door"}},
		Address:  &Address{Addr: "10.0.0.1:14747", Here: true},
		Names:    []Name{{Key: "cluster.join", Host: "n2.example"}},
		Disk:     &Disk{Path: "/var/lib/usher", Free: 40 << 30, Total: 100 << 30},
		Sync:     &Sync{Path: "/var/lib/usher", Median: 1200 * time.Microsecond, Worst: 4 * time.Millisecond, Writes: 7},
		Files:    &Files{Limit: 262_144, Open: 120},
		Memory:   &Memory{Free: 4 << 30, Total: 8 << 30, Own: 60 << 20},
		Raft: &Raft{
			State: "follower", Central: "n2", Quorum: true, Voter: true, Voters: []string{"n1", "n2", "n3"},
			LastContact: 30 * time.Millisecond,
		},
		Peers: []Peer{
			{
				Name: "n2", Addrs: []string{"10.0.0.2:14747"}, Queried: true, Timed: true,
				Offset: 3 * time.Millisecond, Within: time.Millisecond,
			},
			{
				Name: "n3", Addrs: []string{"10.0.0.3:14747"}, Queried: true, Timed: true,
				Offset: -2 * time.Millisecond, Within: time.Millisecond,
			},
		},
		Versions: []Version{{"n1", "v0.2.0", 1}, {"n2", "v0.2.0", 1}, {"n3", "v0.2.0", 1}},
		Engines: []Engine{{
			Name: "shiny", URL: "http://127.0.0.1:3838", ProbeCommand: "curl -v --head http://127.0.0.1:3838/up",
			Health: peer.Healthy, Since: now().Add(-time.Hour),
		}},
	}
}

func library() Library {
	return Library{Name: "documents", Folder: "/srv/usher/documents", Free: 40 << 30, Total: 100 << 30, Bytes: 3 << 30}
}

// outside returns the facts that can be collected without a running agent.
func outside() Facts {
	f := healthy()
	f.Offline = "the agent is not responding"
	f.Raft, f.Versions, f.Engines, f.Files = nil, nil, nil, nil
	for i := range f.Ports {
		f.Ports[i].Err = errors.New("connection refused")
	}
	for i := range f.Peers {
		f.Peers[i] = Peer{Name: f.Peers[i].Name, Addrs: f.Peers[i].Addrs}
	}
	return f
}

// cases returns test cases that each change one aspect of a healthy node.
func cases() []struct {
	name   string
	change func(*Facts)
} {
	type change = func(*Facts)
	errDial := errors.New("dial 10.0.0.3:14747: i/o timeout")
	return []struct {
		name   string
		change func(*Facts)
	}{
		{"well", func(*Facts) {}},
		{"nothing was looked at", func(f *Facts) { *f = Facts{Now: now()} }},
		{"outside", func(f *Facts) { *f = outside() }},
		{"outside, somebody has the door", func(f *Facts) { *f = outside(); f.Ports[1].Err = nil }},
		{"directory absent", func(f *Facts) { f.Dir = &Dir{Path: "/var/lib/usher", Err: fs.ErrNotExist} }},
		{"directory open", func(f *Facts) {
			f.Dir.Mode = fs.ModeDir | 0o755
			f.Dir.Loose = []File{{"/var/lib/usher", fs.ModeDir | 0o755}, {"/var/lib/usher/node.key", 0o644}}
		}},
		{"key open", func(f *Facts) { f.Dir.Loose = []File{{"/var/lib/usher/node.key", 0o640}} }},
		{"files of root", func(f *Facts) { f.Dir.Foreign = []string{"/var/lib/usher/raft/wal", "/var/lib/usher/LOCK"} }},
		{"identity lost", func(f *Facts) {
			f.Identity = &Identity{Err: errors.New("node.key: it is missing:\nrestore it")}
		}},
		{"certificate ends in 5 days", change(func(f *Facts) { f.Identity.Ends = now().Add(RenewalWarning) })},
		{"certificate ends in less", func(f *Facts) { f.Identity.Ends = now().Add(RenewalWarning - time.Second) }},
		{"certificate ends today", func(f *Facts) { f.Identity.Ends = now().Add(90 * time.Minute) }},
		{"certificate ended", func(f *Facts) { f.Identity.Ends = now() }},
		{"ca ends soon", func(f *Facts) { f.Identity.CAEnds = now().Add(24 * time.Hour) }},
		{"ca ended", func(f *Facts) { f.Identity.CAEnds = now().Add(-time.Hour) }},
		{"certificates of the configuration", func(f *Facts) {
			of := func(name string, left time.Duration) Certificate {
				return Certificate{Name: name, Path: "/etc/usher/app.pem", Flag: "--door-cert", Ends: now().Add(left)}
			}
			f.Certificates = []Certificate{
				of("door certificate", CertificateWarning), of("door certificate 2", CertificateWarning-time.Second),
				of("door certificate 3", 0), of("api certificate", time.Hour),
				{Name: "door certificate 4", Path: "/etc/usher/b.pem", Flag: "--door-cert", Err: errors.New("permission denied")},
			}
		}},
		{"door deaf", func(f *Facts) { f.Ports[1].Err = errors.New("connection refused") }},
		{"address elsewhere", func(f *Facts) { f.Address.Here = false }},
		{"no address", func(f *Facts) {
			f.Address = &Address{Err: errors.New("this machine has 2 addresses: choose one\n --advertise 10.0.0.1")}
		}},
		{"name unknown", func(f *Facts) { f.Names[0].Err = errors.New("no such host") }},
		{"no names", func(f *Facts) { f.Names = []Name{} }},
		{"disk 10 percent", func(f *Facts) { f.Disk.Free = 10 << 30 }},
		{"disk below 10 percent", func(f *Facts) { f.Disk.Free = 10<<30 - 1<<28 }},
		{"small disk below 1 GiB", func(f *Facts) { f.Disk.Free, f.Disk.Total = 1<<30-32<<20, 4<<30 }},
		{"disk below 256 MiB", func(f *Facts) { f.Disk.Free = 250 << 20 }},
		{"disk silent", func(f *Facts) { f.Disk.Err = errors.New("the file system does not answer") }},
		{"disk 20 ms", func(f *Facts) { f.Sync.Median = SyncWarning }},
		{"disk slow", func(f *Facts) { f.Sync.Median = SyncWarning + time.Millisecond }},
		{"disk very slow", func(f *Facts) { f.Sync.Median, f.Sync.Worst = SyncFailed+time.Millisecond, time.Second }},
		{"disk read only", func(f *Facts) { f.Sync = &Sync{Path: "/var/lib/usher", Err: errors.New("read-only file system")} }},
		{"descriptors 65536", func(f *Facts) { f.Files.Limit = FilesWarning }},
		{"descriptors few", func(f *Facts) { f.Files.Limit = FilesWarning - 1 }},
		{"descriptors used up", func(f *Facts) { f.Files.Open = 250_000 }},
		{"descriptors of the unit", func(f *Facts) { f.Files = &Files{Limit: 1024, Open: -1} }},
		{"memory short", func(f *Facts) { f.Memory.Free = 200 << 20 }},
		{"memory gone", func(f *Facts) { f.Memory.Free = 60 << 20 }},
		{"peer away", func(f *Facts) {
			f.Peers[1] = Peer{Name: "n3", Addrs: []string{"10.0.0.3:14747"}, Err: errDial}
			f.Raft.Unreachable = []string{"n3"}
		}},
		{"peers stall", func(f *Facts) {
			f.Peers[1] = Peer{Name: "n3", Addrs: []string{"10.0.0.3:14747"}, Err: errDial}
			f.Raft.Unreachable, f.Stalling = []string{"n2", "n3"}, []string{"n2", "n3"}
		}},
		{"missing time zone", func(f *Facts) { f.MissingZones = []string{"US/Eastern"} }},
		{"crashes go to a socket", func(f *Facts) { f.CrashesShowSecrets = true }},
		{"this agent stalls", func(f *Facts) {
			f.Stalling, f.SelfStalls = []string{"n1"}, true
			f.Disk.Err, f.Sync.Median = context.DeadlineExceeded, time.Second
		}},
		{"no way back", func(f *Facts) { f.Peers[1].BackErr = errors.New("dial 10.0.0.1:14747: i/o timeout") }},
		{"peer too old to be asked", func(f *Facts) {
			f.Peers[1].QueryErr, f.Peers[1].Timed = errors.New("there is nothing at /v1/internal/reach"), false
		}},
		{"users", func(f *Facts) {
			f.Users = []Advice{
				{"token audience", "tokens are believed", "set an audience"}, {"identity headers", "headers are believed", "name them"},
			}
		}},
		{"license", func(f *Facts) { f.License = &License{Standing: "valid"} }},
		{"license ends soon", func(f *Facts) {
			f.License = &License{Standing: "ending", Warnings: []string{"the license ends in a day"}}
		}},
		{"license ended", func(f *Facts) {
			f.License = &License{
				Standing: "expired", Closed: true, Warnings: []string{"the license has ended", "another cluster has it, too"},
			}
		}},
		{"alone", func(f *Facts) { f.Peers, f.Raft.Voters = []Peer{}, []string{"n1"} }},
		{"clock 600 ms", func(f *Facts) { f.Peers[0].Offset = 600 * time.Millisecond }},
		{"clock 600 ms, perhaps", func(f *Facts) { f.Peers[0].Offset, f.Peers[0].Within = 600*time.Millisecond, 200*time.Millisecond }},
		{"clock of one 3 s", func(f *Facts) { f.Peers[0].Offset = -3 * time.Second }},
		{"wrong clocks", func(f *Facts) { f.WrongClocks = []Clock{{"", -90 * time.Second}, {"n2", 2 * time.Hour}} }},
		{"own clock 40 s", func(f *Facts) { f.Peers[0].Offset, f.Peers[1].Offset = 40*time.Second, 41*time.Second }},
		{"no quorum", func(f *Facts) { f.Raft.Quorum, f.Raft.Unreachable, f.Raft.Central = false, []string{"n2", "n3"}, "" }},
		{"no quorum in a moment", func(f *Facts) { f.Raft.Unreachable = []string{"n2", "n3"} }},
		{"an election", func(f *Facts) { f.Raft.Quorum, f.Raft.Central = false, "" }},
		{"no central", func(f *Facts) { f.Raft.Central = "" }},
		{"central silent", func(f *Facts) { f.Raft.LastContact = 20 * time.Second }},
		{"central never heard", func(f *Facts) { f.Raft.LastContact = -1 }},
		{"no site tag", func(f *Facts) {
			f.Sites = &Sites{All: []api.Site{{Voters: 1}, {Name: "a", Voters: 1}, {Name: "b", Voters: 1}}}
		}},
		{"two site tags", func(f *Facts) {
			f.Sites = &Sites{Own: "a", Tags: []string{"site.a", "site.b"}, All: []api.Site{{Name: "a", Voters: 3}}}
		}},
		{"two voters", func(f *Facts) { f.Raft.Voters = []string{"n1", "n2"} }},
		{"no vote", func(f *Facts) { f.Raft.Voter = false }},
		{"versions mixed", func(f *Facts) { f.Versions[2] = Version{"n3", "v0.1.0", 0} }},
		{"engine down", func(f *Facts) {
			f.Engines[0].Health, f.Engines[0].Err = peer.Dead, "dial tcp 127.0.0.1:3838: connect:\nconnection refused"
		}},
		{"engine passes its probes but fails requests", func(f *Facts) { f.Engines[0].IsTripped = true }},
		{"engine not probed", func(f *Facts) {
			f.Engines[0] = Engine{Name: "shiny", URL: "http://127.0.0.1:3838", ProbeCommand: "curl -v --head http://127.0.0.1:3838/up"}
		}},
		{"engine load", func(f *Facts) { f.Engines[0].Driver, f.Engines[0].Permille = "process", 425 }},
		{"engine saturated", func(f *Facts) { f.Engines[0].Driver, f.Engines[0].Permille = "process", 1000 }},
		{"engine load call fails", func(f *Facts) { f.Engines[0].LoadErr = errors.New("load report: the engine answered 500") }},
		{"engine process is hidden", func(f *Facts) {
			f.Engines[0].LoadErr = hint.With(errors.New("the process is not visible"), "name its unit")
		}},
		{"apps are not isolated", func(f *Facts) { f.Engines[0].Isolation = &engine.Isolation{} }},
		{"apps are partly isolated", func(f *Facts) {
			f.Engines[0].Isolation = &engine.Isolation{On: true, Rules: []string{"files"}, Missing: []string{"ports (needs Linux 6.7)"}}
		}},
		{"apps are isolated", func(f *Facts) {
			f.Engines[0].Isolation = &engine.Isolation{On: true, Rules: []string{"files", "ports", "signals"}}
		}},
		{"apps can start services", func(f *Facts) {
			f.Engines[0].Isolation = &engine.Isolation{
				On: true, Rules: []string{"files", "ports", "signals"}, Missing: []string{engine.MissingServices},
			}
		}},
		{"no engines", func(f *Facts) { f.Engines = []Engine{} }},
		{"library", func(f *Facts) { f.Libraries = []Library{library()} }},
		{"libraries with problems", func(f *Facts) {
			all := make([]Library, 11)
			for i := range all {
				all[i] = library()
				all[i].Name = fmt.Sprintf("l%d", i+1)
			}
			all[0].Err = errors.New("no such file or directory")
			all[1].Problem = "the folder is empty, and had the library: is its disk mounted?"
			all[2].Closed = "/srv/usher"
			all[3].Free = 9 << 30
			all[4].Free, all[4].Past = 200<<20, 7<<30
			all[5].SharesDataDisk = true
			all[6].SharesDataDisk, all[6].Bytes, all[6].Quota = true, 10<<30, 60<<30
			all[7].SharesDataDisk, all[7].Bytes, all[7].Quota = true, 10<<30, 40<<30 // the remaining quota fits on the disk
			for i, bytes := range []int64{79, 80, 95} {
				all[8+i].Bytes, all[8+i].Quota = bytes<<30, 100<<30
			}
			f.Libraries = all
		}},
	}
}

// TestDoctorReportsEachProblemWithANextStep records, for each case, the report lines that differ from those of a healthy node.
func TestDoctorReportsEachProblemWithANextStep(t *testing.T) {
	usual := map[api.Line]bool{}
	for _, l := range Judge(healthy()) {
		usual[l] = true
	}
	var b strings.Builder
	for _, c := range cases() {
		f := healthy()
		c.change(&f)
		fmt.Fprintf(&b, "# %s\n", c.name)
		seen := map[string]bool{}
		for _, l := range Judge(f) {
			if seen[l.Check] {
				t.Errorf("%s: two lines are called %q, want unique names", c.name, l.Check)
			}
			seen[l.Check] = true
			if (l.Verdict == api.VerdictOK) != (l.Next == "") && l.Verdict != api.VerdictSkipped || l.Seen == "" ||
				strings.ContainsAny(l.Seen+l.Next, "\n\t") {
				t.Errorf("%s: Judge returned %+v, want a finding on one line, with a next step only for a problem", c.name, l)
			}
			if strings.Contains(l.Next, ".md") && l.Actions == nil {
				t.Errorf("%s: the advice %q cites a page, but has no action for it", c.name, l.Next)
			}
			if c.name == "well" || !usual[l] {
				write(&b, l)
			}
		}
	}
	b.WriteString("# configuration, agent, service\n")
	for _, l := range []api.Line{
		JudgeConfig(Config{}), JudgeConfig(Config{Path: "/etc/usher/usher.yaml"}),
		JudgeConfig(Config{Path: "/etc/usher/usher.yaml", Err: errors.New("line 3: door.listn: there is no such key")}),
		JudgeAgent("unix:/run/usher/usher.sock", "", 0), JudgeAgent("", "unix:/run/usher/usher.sock", 0),
		JudgeAgent("", "unix:/run/usher/usher.sock", 77),
		JudgeUnit(nil, false), JudgeUnit(&Unit{Err: errors.New("no bus")}, false), JudgeUnit(&Unit{Load: "not-found"}, true),
		JudgeUnit(unit(func(*Unit) {}), true),
		JudgeUnit(unit(func(u *Unit) { u.Active, u.Result = "failed", "exit-code" }), false),
		JudgeUnit(unit(func(u *Unit) { u.Active = "inactive" }), false),
		JudgeUnit(unit(func(u *Unit) { u.Active = "inactive" }), true),
		JudgeUnit(unit(func(u *Unit) { u.File = "disabled" }), true),
		JudgeUnit(unit(func(u *Unit) { u.Restarts = 3 }), true),
	} {
		write(&b, l)
	}
	testkit.Golden(t, "testdata/judge.txt", b.String())
}

func unit(change func(*Unit)) *Unit {
	u := &Unit{Load: "loaded", Active: "active", Result: "success", File: "enabled", Limit: 262_144}
	change(u)
	return u
}

func write(b *strings.Builder, l api.Line) {
	fmt.Fprintf(b, "%-7s  %s: %s\n", string(l.Verdict), l.Check, l.Seen)
	if l.Next != "" {
		fmt.Fprintf(b, "         next: %s\n", l.Next)
	}
}

func TestHealthyNodePassesEveryCheck(t *testing.T) {
	lines := Judge(healthy())
	if n := api.Tally(lines); n[api.VerdictOK] != len(lines) || len(lines) < 15 {
		t.Errorf("Judge of a healthy node has the verdicts %v in %d lines, want at least 15, all OK: %+v", n, len(lines), lines)
	}
}

func TestCheckWithoutFactsIsSkipped(t *testing.T) {
	lines := Judge(Facts{Now: now()})
	if n := api.Tally(lines); n[api.VerdictSkipped] != len(lines) {
		t.Errorf("Judge without facts has the verdicts %v in %d lines, want all skipped: %+v", n, len(lines), lines)
	}
}

func TestQuorumCheckToleratesSlowHeartbeats(t *testing.T) {
	const patience = 15 * time.Second
	for contact, want := range map[time.Duration]bool{patience: true, patience + 1: false, -1: false} {
		r := &Raft{Central: "n2", Quorum: true, Voters: []string{"n1", "n2", "n3"}, LastContact: contact, Patience: patience}
		if got := quorum(Facts{Raft: r})[0]; (got.Verdict == api.VerdictOK) != want {
			t.Errorf("quorum with the last contact %v ago = %+v, want OK: %t", contact, got, want)
		}
	}
}
