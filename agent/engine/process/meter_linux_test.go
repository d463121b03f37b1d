package process

import (
	"context"
	"encoding/binary"
	"fmt"
	"math"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/shirou/gopsutil/v4/common"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// base is added to the IDs of mock processes. It is above Linux's limit, so that none has the ID of the test itself.
const base = 5_000_000

func procFile(pid int, name string) string { return fmt.Sprintf("proc/%d/%s", realID(pid), name) }

// agentPID stands for the ID of the test.
const agentPID = 99

func realID(pid int) int {
	if pid == agentPID {
		return os.Getpid()
	}
	return base + pid
}

// fakeMachine is a directory that imitates /proc and /sys/fs/cgroup of a machine with four cores.
type fakeMachine struct {
	t       *testing.T
	procs   map[int]*proc
	sockets map[string]string // the lines of each table
	now     time.Time
	meter   meter
	cores   int // the configured number of cores
}

// proc is a mock process. Its times are in ticks, so 200 is one busy core for one sample.
type proc struct {
	name                 string
	parent, started, own int
}

func newFakeMachine(t *testing.T) *fakeMachine {
	m := &fakeMachine{t: t, procs: map[int]*proc{}, sockets: map[string]string{}, now: time.Unix(1e6, 0)}
	m.meter.machine = machine{root: t.TempDir(), cpus: 4}
	m.write("proc/net/tcp", "header\n")
	return m
}

// path returns where a file belongs, and creates its directory.
func (m *fakeMachine) path(name string) string {
	name = filepath.Join(m.meter.machine.root, name)
	testkit.OK(m.t, os.MkdirAll(filepath.Dir(name), 0o700))
	return name
}

func (m *fakeMachine) write(name, text string) {
	testkit.OK(m.t, os.WriteFile(m.path(name), []byte(text), 0o600))
}

func (m *fakeMachine) link(name, target string) { testkit.OK(m.t, os.Symlink(target, m.path(name))) }

func (m *fakeMachine) start(pid, parent int, name string) *proc {
	m.procs[pid] = &proc{name: name, parent: parent, started: int(m.now.Unix()) * 100}
	m.write(procFile(pid, "comm"), name[:min(len(name), 15)]+"\n")
	m.write(procFile(pid, "status"), "Name:\t"+name[:min(len(name), 15)]+"\n")
	m.write(procFile(pid, "cmdline"), "/usr/bin/"+name+"\x00")
	m.link(procFile(pid, "net"), "../net")
	return m.procs[pid]
}

func (m *fakeMachine) exit(pid int) {
	delete(m.procs, pid)
	testkit.OK(m.t, os.RemoveAll(m.path(procFile(pid, ""))))
}

// listen adds a listening socket that the processes share.
func (m *fakeMachine) listen(address string, pids ...int) {
	addr, table, ip := netip.MustParseAddrPort(address), "proc/net/tcp", ""
	for b := addr.Addr().AsSlice(); len(b) > 0; b = b[4:] {
		ip += fmt.Sprintf("%08X", binary.NativeEndian.Uint32(b))
	}
	if addr.Addr().Is6() {
		table += "6"
	}
	inode := len(m.sockets[table]) + 1000*len(table)
	m.sockets[table] += fmt.Sprintf("0: %s:%04X %s:0000 0A 0:0 00:0 0 1000 0 %d 1\n", ip, addr.Port(), strings.Repeat("0", len(ip)), inode)
	m.write(table, "header\n"+m.sockets[table])
	for _, pid := range pids {
		m.link(procFile(pid, "fd/3"), fmt.Sprintf("socket:[%d]", inode))
	}
}

// engine starts the process 10, listening at the engine's address.
func (m *fakeMachine) engine(name string) *proc {
	m.listen("127.0.0.1:3838", 10)
	return m.start(10, 1, name)
}

// sample lets two seconds pass.
func (m *fakeMachine) sample() (float64, error) {
	for pid, p := range m.procs {
		m.write(procFile(pid, "stat"), fmt.Sprintf("%d (%s) S %d 1 1 0 -1 0 0 0 0 0 %d %d 0 0 20 0 1 0 %d 0 0\n",
			realID(pid), p.name, realID(p.parent), p.own-p.own/4, p.own/4, p.started))
	}
	m.now = m.now.Add(2 * time.Second)
	ctx := context.WithValue(m.t.Context(), common.EnvKey, common.EnvMap{common.HostProcEnvKey: m.path("proc")})
	return m.meter.Sample(ctx, m.now, netip.MustParseAddrPort("127.0.0.1:3838"), m.cores)
}

func (m *fakeMachine) want(when string, want float64) {
	m.t.Helper()
	if got, err := m.sample(); err != nil || !(math.Abs(got-want) < 1e-9) {
		m.t.Errorf("%s: the share is %v (%v), want %v", when, got, err, want)
	}
}

func (m *fakeMachine) wantError(want string) {
	m.t.Helper()
	if _, err := m.sample(); err == nil || !strings.Contains(err.Error(), want) {
		m.t.Errorf("Sample = %v, want an error with %q", err, want)
	}
}

func TestLoadIsCPUTimeDividedByCoresThatEngineCanUse(t *testing.T) {
	for name, tc := range map[string]struct {
		program           string
		cores, own, child int
		files             map[string]string
		want              float64
	}{
		"compiled":                {"grafana", 0, 200, 200, nil, 0.5},
		"interpreter":             {"R", 0, 200, 0, nil, 1},
		"version in the name":     {"python3.12", 0, 100, 0, nil, 0.5},
		"busy kernel":             {"python", 0, 0, 200, nil, 0.25},
		"setting":                 {"grafana", 2, 100, 100, nil, 0.5},
		"setting for interpreter": {"python", 4, 200, 0, nil, 0.25},
		"never above 1":           {"grafana", 1, 200, 200, nil, 1},
		"odd name":                {"a) R 1 (b", 0, 200, 0, nil, 0.25},
		"affinity":                {"java", 0, 200, 0, map[string]string{procFile(10, "status"): "Name:\tjava\nCpus_allowed:\t00,00000005\n"}, 0.5},
		"quota of an ancestor": {"java", 8, 50, 0, map[string]string{
			procFile(10, "cgroup"): "0::/a.slice/b.service\n", cgroupRoot + "/a.slice/cpu.max": "50000 100000\n",
			cgroupRoot + "/a.slice/b.service/cpu.max": "max 100000\n",
		}, 0.5},
	} {
		t.Run(name, func(t *testing.T) {
			m := newFakeMachine(t)
			m.cores = tc.cores
			engine, child, stranger := m.engine(tc.program), m.start(5, 10, "worker"), m.start(20, 1, "backup")
			for name, text := range tc.files {
				m.write(name, text)
			}
			engine.own, child.own = 1e6, 1e6
			m.want("CPU time from before the first sample", 0)
			engine.own, child.own, stranger.own = engine.own+tc.own, child.own+tc.child, 200
			m.want("second sample", tc.want)
		})
	}
}

func TestInterpreterIsRecognizedByItsExecutable(t *testing.T) {
	m := newFakeMachine(t)
	engine := m.engine("my-dashboard")
	m.link(procFile(10, "exe"), "/usr/bin/python3.11 (deleted)")
	m.want("at first", 0)
	engine.own += 200
	m.want("busy", 1)
}

func TestAllWorkersSharingASocketAreMeasured(t *testing.T) {
	m := newFakeMachine(t)
	m.cores = 2
	m.start(30, 1, "gunicorn") // The parent has a higher ID than its children, as after the IDs wrap around.
	first, second := m.start(10, 30, "gunicorn"), m.start(11, 30, "gunicorn")
	m.listen("127.0.0.1:3838", 10, 11, 30)
	m.want("at first", 0)
	first.own, second.own = 100, 200
	m.want("both are counted", 0.75)
}

func TestMeterFollowsChildrenAndIgnoresReusedIDs(t *testing.T) {
	m := newFakeMachine(t)
	engine := m.engine("server")
	m.start(11, 10, "worker").own = 1e6
	m.want("at first", 0)

	m.start(14, 10, "sh")
	m.start(13, 14, "worker").own = 200
	m.want("a new grandchild", 0.25)

	m.exit(11)
	engine.own += 200
	m.want("a child exits", 0.25)

	m.start(11, 1, "stranger").own = 1e6
	m.want("its ID is reused", 0)

	m.start(agentPID, 10, "usher").own = 200
	m.start(15, 10, "older than its parent").started = 1
	m.procs[15].own = 200
	m.want("false children", 0)
}

func TestMeterFindsRestartedEngine(t *testing.T) {
	for _, pid := range []int{10, 11} {
		m := newFakeMachine(t)
		m.engine("R").own = 5000
		m.want("at first", 0)
		m.exit(10)
		clear(m.sockets)
		m.listen("127.0.0.1:3838", pid)
		engine := m.start(pid, 1, "R")
		engine.own = 900
		m.want("after the restart", 0)
		engine.own += 100
		m.want("afterwards", 0.5)
	}
}

func TestMeterFindsEngineAmongSimilarListeners(t *testing.T) {
	for name, others := range map[string]func(*fakeMachine){
		"any IPv4 address": func(m *fakeMachine) { m.listen("0.0.0.0:3838", 10); m.listen("[::]:3838", 20) },
		"any address":      func(m *fakeMachine) { m.listen("[::]:3838", 10); m.listen("127.0.0.2:3838", 20) },
		"mapped address":   func(m *fakeMachine) { m.listen("[::ffff:127.0.0.1]:3838", 10); m.listen("127.0.0.1:3839", 20) },
		"socket activation": func(m *fakeMachine) {
			m.start(50, 0, "systemd")
			m.procs[10].parent, m.procs[20].parent = 50, 50
			m.listen("127.0.0.1:3838", 50, 10)
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := newFakeMachine(t)
			engine, other := m.start(10, 1, "server"), m.start(20, 2, "server")
			others(m)
			m.want("at first", 0)
			engine.own, other.own = 200, 400
			m.want("busy", 0.25)
		})
	}
}

func TestPortForwardersAreNotMeasuredAsEngines(t *testing.T) {
	for _, name := range []string{"docker-proxy", "ssh", "systemd", "systemd-socket-proxyd", "nginx"} {
		m := newFakeMachine(t)
		m.engine(name)
		m.wantError("only forwards")
	}
	m := newFakeMachine(t)
	m.start(agentPID, 1, "usher")
	m.listen("127.0.0.1:3838", agentPID)
	m.wantError("not visible")
}

func TestFailedProcessSearchesBackOff(t *testing.T) {
	m := newFakeMachine(t)
	m.start(20, 1, "stranger")
	m.listen("127.0.0.1:3838") // The process that owns this socket is not visible.
	m.listen("[::]:3838", 20)
	searches := map[time.Time]bool{}
	for range 600 {
		m.wantError("port 3838 is not visible")
		searches[m.meter.searchedAt] = true
	}
	if len(searches) > 12 {
		t.Errorf("the meter searched %d times in 20 minutes, want at most 12", len(searches))
	}

	m = newFakeMachine(t)
	m.engine("R")
	m.want("at first", 0)
	m.write("proc/net/tcp", "header\n")
	m.want("a sample does not read the sockets", 0)
}

func TestMeterFindsProcessesByName(t *testing.T) {
	m := newFakeMachine(t)
	m.meter.name = "Analytics-Server-Main.exe"
	m.start(20, 1, "analytics")
	m.wantError("no process named Analytics-Server-Main.exe")
	parent, child := m.start(10, 1, "analytics-server-main"), m.start(11, 10, "analytics-server-main")
	m.want("at first", 0)
	parent.own, child.own = 200, 200
	m.want("each is counted once", 0.5)
	m.exit(11)
	parent.own += 200
	m.want("one of them exits", 0.25)
}

func TestSystemdUnitIsMeasuredThroughItsCgroup(t *testing.T) {
	for _, slice := range []string{
		"system.slice/system-app.slice", "unified/system.slice", "user.slice/user-1.slice/user@1.service/app.slice",
	} {
		m := newFakeMachine(t)
		m.meter.name = "app@1.service"
		m.wantError("app@1.service is not running")
		dir := cgroupRoot + "/" + slice + "/app@1.service"
		used := func(seconds int) {
			m.write(dir+"/cpu.stat", fmt.Sprintf("usage_usec %d\nuser_usec 1\n", int64(seconds)*1e6))
		}
		used(5000)
		m.want("at first", 0)
		used(5002)
		m.want("without a quota", 0.25)
		m.write(dir+"/cpu.max", "200000 100000\n")
		used(5004)
		m.want("with a quota", 0.5)
		used(1)
		m.want("after a restart", 0)
		m.cores = 1
		used(3)
		m.want("with one core", 1)
		m.write(dir+"/cpu.stat", "nr_periods 0\n")
		m.wantError("no usage_usec")
	}
}
