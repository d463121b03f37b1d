package process

import (
	"encoding/binary"
	"fmt"
	"io/fs"
	"math"
	"net/netip"
	"strings"
	"testing"
	"testing/fstest"
	"time"
)

const agentPID = 99

// machine is a mock of /proc and /sys/fs/cgroup with four cores. It counts the files that are opened.
type machine struct {
	fstest.MapFS
	t      *testing.T
	opened map[string]int
	procs  map[int]*proc
	now    time.Time
	meter  Meter
	cores  int // the setting
}

// proc is a mock process. Its times are in ticks, so 200 is one busy core for one sample.
type proc struct {
	name                         string
	parent, started, own, reaped int
}

func newMachine(t *testing.T) *machine {
	m := &machine{MapFS: fstest.MapFS{}, t: t, opened: map[string]int{}, procs: map[int]*proc{}, now: time.Unix(1e9, 0)}
	m.meter.System = ProcFS{Root: m, Self: agentPID, CPUs: 4}
	m.write("proc/net/tcp", "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n")
	return m
}

func (m *machine) Open(name string) (fs.File, error) {
	m.opened[name]++
	return m.MapFS.Open(name)
}

func (m *machine) write(name, text string) { m.MapFS[name] = &fstest.MapFile{Data: []byte(text)} }

func (m *machine) link(name, target string) {
	m.MapFS[name] = &fstest.MapFile{Data: []byte(target), Mode: fs.ModeSymlink}
}

func (m *machine) start(pid, parent int, name string) *proc {
	m.procs[pid] = &proc{name: name, parent: parent, started: int(m.now.Unix())}
	return m.procs[pid]
}

func (m *machine) exit(pid int) {
	delete(m.procs, pid)
	for name := range m.MapFS {
		if strings.HasPrefix(name, procFile(pid, "")) {
			delete(m.MapFS, name)
		}
	}
}

// listen adds a listening socket that the processes share.
func (m *machine) listen(address string, pids ...int) {
	addr, table, ip := netip.MustParseAddrPort(address), "proc/net/tcp", ""
	for b := addr.Addr().AsSlice(); len(b) > 0; b = b[4:] {
		ip += fmt.Sprintf("%08X", binary.NativeEndian.Uint32(b))
	}
	if addr.Addr().Is6() {
		table += "6"
	}
	before, _ := fs.ReadFile(m.MapFS, table)
	inode := len(before) + 1000*len(table)
	m.write(table, fmt.Sprintf("%s   0: %s:%04X 00000000:0000 0A 00000000:00000000 00:00000000 00000000  1000  0 %d 1\n", before, ip, addr.Port(), inode))
	for _, pid := range pids {
		m.link(procFile(pid, "fd/3"), fmt.Sprintf("socket:[%d]", inode))
	}
}

// engine starts the process 10, listening at the engine's address.
func (m *machine) engine(name string) *proc {
	m.listen("127.0.0.1:3838", 10)
	return m.start(10, 1, name)
}

// sample lets two seconds pass.
func (m *machine) sample() (float64, error) {
	for pid, p := range m.procs {
		name := p.name[:min(len(p.name), maxShortName)]
		m.write(procFile(pid, "comm"), name+"\n")
		m.write(procFile(pid, "stat"), fmt.Sprintf("%d (%s) S %d 1 1 0 -1 0 0 0 0 0 %d %d %d 0 20 0 1 0 %d 0 0\n",
			pid, name, p.parent, p.own-p.own/4, p.own/4, p.reaped, p.started))
	}
	m.now = m.now.Add(2 * time.Second)
	return m.meter.Sample(m.t.Context(), m.now, netip.MustParseAddrPort("127.0.0.1:3838"), m.cores)
}

func (m *machine) want(when string, want float64) {
	m.t.Helper()
	if got, err := m.sample(); err != nil || !(math.Abs(got-want) < 1e-9) {
		m.t.Errorf("%s: the share is %v (%v), want %v", when, got, err, want)
	}
}

func (m *machine) wantError(want string) {
	m.t.Helper()
	if _, err := m.sample(); err == nil || !strings.Contains(err.Error(), want) {
		m.t.Errorf("error %v, want %q", err, want)
	}
}

func TestCoresThatAnEngineCanUse(t *testing.T) {
	for name, tc := range map[string]struct {
		program           string
		cores, own, child int
		files             map[string]string
		want              float64
	}{
		"compiled":                {"grafana", 0, 200, 200, nil, 0.5},
		"interpreter":             {"R", 0, 200, 0, nil, 1},
		"version in the name":     {"python3.12", 0, 100, 0, nil, 0.5},
		"busy kernel":             {"jupyter-lab", 0, 0, 200, nil, 0.25},
		"setting":                 {"grafana", 2, 100, 100, nil, 0.5},
		"setting for interpreter": {"python", 4, 200, 0, nil, 0.25},
		"never above 1":           {"grafana", 1, 200, 200, nil, 1},
		"odd name":                {"a) R 1 (b", 0, 200, 0, nil, 0.25},
		"affinity":                {"java", 0, 200, 0, map[string]string{"proc/10/status": "Name:\tjava\nCpus_allowed:\t00,00000005\n"}, 0.5},
		"quota of an ancestor": {"java", 8, 50, 0, map[string]string{
			"proc/10/cgroup": "0::/a.slice/b.service\n", cgroupRoot + "/a.slice/cpu.max": "50000 100000\n", cgroupRoot + "/a.slice/b.service/cpu.max": "max 100000\n",
		}, 0.5},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t)
			m.cores = tc.cores
			for name, text := range tc.files {
				m.write(name, text)
			}
			engine, child, stranger := m.engine(tc.program), m.start(5, 10, "worker"), m.start(20, 1, "backup")
			engine.own, child.own = 1e6, 1e6
			m.want("CPU time from before the first sample", 0)
			engine.own, child.own, stranger.own = engine.own+tc.own, child.own+tc.child, 200
			m.want("second sample", tc.want)
		})
	}
}

func TestInterpreterIsRecognizedByItsExecutable(t *testing.T) {
	m := newMachine(t)
	engine := m.engine("my-dashboard")
	m.link("proc/10/exe", "/usr/bin/python3.11 (deleted)")
	m.want("at first", 0)
	engine.own += 200
	m.want("busy", 1)
}

func TestWorkersThatShareTheSocket(t *testing.T) {
	m := newMachine(t)
	first := m.engine("uvicorn")
	m.want("at first", 0)
	m.start(11, 10, "uvicorn")
	m.MapFS["proc/11/fd/3"] = m.MapFS["proc/10/fd/3"]
	for range searchSoon / (2 * time.Second) {
		m.want("idle", 0)
	}
	first.own += 200
	m.want("one of two is busy", 0.5)
}

func TestChildrenStartAndExit(t *testing.T) {
	m := newMachine(t)
	engine := m.engine("server")
	old, older := m.start(11, 10, "worker"), m.start(12, 10, "worker")
	old.own, older.own = 1e6, 1e6
	m.want("at first", 0)

	m.start(14, 10, "sh")
	m.start(13, 14, "worker").own = 200
	m.want("a new grandchild", 0.25)

	m.exit(11)
	engine.reaped += 1e6 + 200
	m.want("the parent inherits the lifetime of a child", 0.25)

	m.exit(12)
	m.want("a child exits after its parent was read", 0)
	engine.reaped += 1e6
	m.want("its lifetime arrives one sample late", 0)

	engine.reaped += 400
	m.want("children that lived between two samples", 0.5)

	m.exit(13)
	m.start(13, 1, "stranger").own = 1e6
	engine.own += 200
	m.want("an ID is reused", 0.25)

	m.start(agentPID, 10, "usher").own = 200
	m.start(15, 10, "older than its parent").started = 1
	m.procs[15].own = 200
	m.want("false children", 0)

	engine.own = 0
	m.want("a counter drops to zero", 0)
	engine.own = 400
	m.want("the counter returns", 0.25)
}

func TestEngineRestarts(t *testing.T) {
	m := newMachine(t)
	m.engine("R").own = 5000
	m.want("at first", 0)
	m.exit(10)
	engine := m.engine("R") // with the same ID, as in a container
	m.write("proc/net/tcp", "")
	m.listen("127.0.0.1:3838", 10)
	engine.own = 9000
	m.want("after the restart", 0)
	engine.own += 100
	m.want("afterwards", 0.5)
}

func TestWhichListenerIsTheEngine(t *testing.T) {
	for name, others := range map[string]func(*machine){
		"any IPv4 address":  func(m *machine) { m.listen("0.0.0.0:3838", 10); m.listen("[::]:3838", 20) },
		"any address":       func(m *machine) { m.listen("[::]:3838", 10); m.listen("127.0.0.2:3838", 20) },
		"mapped address":    func(m *machine) { m.listen("[::ffff:127.0.0.1]:3838", 10); m.listen("127.0.0.1:3839", 20) },
		"socket activation": func(m *machine) { m.start(1, 0, "systemd"); m.procs[20].parent = 1; m.listen("127.0.0.1:3838", 1, 10) },
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t)
			engine, other := m.start(10, 1, "server"), m.start(20, 2, "server")
			others(m)
			m.want("at first", 0)
			engine.own, other.own = 200, 400
			m.want("busy", 0.25)
		})
	}
}

func TestForwardersAreNotEngines(t *testing.T) {
	for _, name := range []string{"docker-proxy", "ssh", "systemd", "systemd-socket-proxyd", "nginx"} {
		m := newMachine(t)
		m.engine(name)
		m.wantError("only forwards")
	}
	m := newMachine(t)
	m.start(agentPID, 1, "usher")
	m.listen("127.0.0.1:3838", agentPID)
	m.wantError("not visible")
}

func TestSearchesAreRare(t *testing.T) {
	m := newMachine(t)
	m.start(20, 1, "stranger")
	m.listen("127.0.0.1:3838") // its process is hidden
	m.listen("[::]:3838", 20)
	for range 1800 {
		m.wantError("port 3838 is not visible")
	}
	if n := m.opened["proc/net/tcp"]; n > 20 {
		t.Errorf("%d searches in an hour", n)
	}

	m = newMachine(t)
	m.engine("R")
	for pid := 100; pid < 400; pid++ {
		m.start(pid, 1, "stranger")
	}
	m.want("at first", 0)
	clear(m.opened)
	m.want("idle", 0)
	if len(m.opened) > 2 {
		t.Errorf("a sample opened %d files", len(m.opened))
	}
}

func TestProcessByName(t *testing.T) {
	m := newMachine(t)
	m.meter.Name = "Analytics-Server-Main.exe"
	m.start(20, 1, "analytics")
	m.wantError("no process named Analytics-Server-Main.exe")
	parent, child := m.start(10, 1, "analytics-server-main"), m.start(11, 10, "analytics-server-main")
	m.want("at first", 0)
	parent.own, child.own = 200, 200
	m.want("each is counted once", 0.5)
}

func TestUnit(t *testing.T) {
	for _, slice := range []string{"system.slice/system-app.slice", "unified/system.slice", "user.slice/user-1.slice/user@1.service/app.slice"} {
		m := newMachine(t)
		m.meter.Name = "app@1.service"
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
