package apps

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/shirou/gopsutil/v4/disk"
	"github.com/shirou/gopsutil/v4/mem"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/base/sandbox"
	"github.com/ushercluster/usher/agent/base/supervise"
	"github.com/ushercluster/usher/agent/engine"
	meter "github.com/ushercluster/usher/agent/engine/process"
)

// How long a process may take to exit.
const (
	exitGrace   = 20 * time.Second // enough for an app to save its data
	failedGrace = 2 * time.Second  // replaces exitGrace for a process that did not start, or has no data and exceeds its memory limit
	busyGrace   = hungAfter        // replaces exitGrace for the only process of an app with data, unless it responds
)

// system runs programs. Tests replace it, so that they can use fake time.
type system interface {
	freeAddress(port int) (string, error) // port 0 means any
	landlock() (abi int, err error)
	userID() int           // -1 on Windows
	hasCertificates() bool // whether the system trusts any CA
	freeBytes(dir string) (uint64, error)
	memory() (free, total uint64) // both are 0 if they are unknown
	dial(ctx context.Context, network, addr string) (net.Conn, error)
	run(ctx context.Context, cmd *exec.Cmd, out io.Writer, o supervise.Options) error
	Measure(ctx context.Context, pids []int) map[int]meter.Usage
	openFiles(ctx context.Context, pid int) []string // of the process and its descendants
}

type localSystem struct{ meter.Trees }

func (*localSystem) landlock() (int, error) { return sandbox.Version() }

func (*localSystem) openFiles(ctx context.Context, pid int) []string {
	return meter.OpenFiles(ctx, pid)
}

func (*localSystem) userID() int { return os.Geteuid() }

func (*localSystem) hasCertificates() bool {
	roots, err := x509.SystemCertPool()
	return err == nil && !roots.Equal(x509.NewCertPool())
}

func (*localSystem) freeBytes(dir string) (uint64, error) {
	u, err := disk.Usage(dir)
	if err != nil {
		return 0, err
	}
	return u.Free, nil
}

func (*localSystem) memory() (free, total uint64) {
	m, err := mem.VirtualMemory()
	if err != nil {
		return 0, 0
	}
	return meter.ContainerMemory(m.Available, m.Total)
}

func (*localSystem) freeAddress(port int) (string, error) {
	ln, err := net.Listen("tcp", "127.0.0.1:"+strconv.Itoa(port))
	if err != nil {
		return "", err
	}
	return ln.Addr().String(), ln.Close()
}

func (*localSystem) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	return (&net.Dialer{Timeout: 10 * time.Second}).DialContext(ctx, network, addr)
}

func (*localSystem) run(ctx context.Context, cmd *exec.Cmd, out io.Writer, o supervise.Options) error {
	path, err := exec.LookPath(cmd.Args[0])
	if err != nil {
		return fmt.Errorf("%w; install it, or correct the interpreter or environment in the engine's file", err)
	}
	cmd.Path, cmd.Args[0] = path, path
	return supervise.Run(ctx, cmd, out, o)
}

// start starts a process in the background. The caller holds the lock, and has checked that the server is not closed.
func (s *Server) start(a *app, v *version) *process {
	ctx, stop := context.WithCancelCause(s.ctx)
	s.serial++
	p := &process{app: a, version: v, number: s.serial, secret: rand.Text(), stop: stop, probeNow: make(chan struct{}, 1)}
	p.dir = filepath.Join(s.o.StateDir, processesDir, strconv.Itoa(p.number))
	p.atRoot = s.secrets.Hosts[a.name] != ""
	p.started = time.Now()
	s.room -= a.size
	p.used = a.used // A new process inherits the app's idle time, so that deployments do not keep an unused app running.
	a.processes, a.alive = append(a.processes, p), a.alive+1
	release := s.holdPackages(v)
	s.running.Go(func() {
		defer release()
		s.run(ctx, p)
	})
	return p
}

// run is the whole life of a process.
func (s *Server) run(ctx context.Context, p *process) {
	out := &output{log: &p.app.log, process: p.number}
	log := s.o.Log.With().Str(logs.Document, p.app.name).Str("version", p.version.id).Int("process", p.number).Logger()
	log.Info().Msg("starting a process")
	out.note("starting version " + p.version.id)
	defer s.removeCopy(p)
	defer s.releasePort(p)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer s.saveLog(p.app)
	cmd, err := s.setUp(p)
	if err == nil {
		err = s.awaitPackages(ctx, p, out)
	}
	if err == nil && !p.version.static {
		err = s.addSecrets(ctx, p, cmd, out)
	}
	if err == nil && !p.version.static {
		err = s.awaitLaunch(ctx, p) // This comes last, so that a failure of the steps above stops no other process.
	}
	if err == nil && p.version.keepsData() {
		err = s.installCode(ctx, p, out)
	}
	if err == nil && !p.version.static {
		s.prepareLaunch(p, cmd, out)
		err = s.makeReadOnly(p, cmd, out)
	}
	if p.version.static {
		err = s.runStatic(ctx, p)
	} else if err == nil {
		defer s.noteWritten(p, out, log)
		watcher.Go(func() { s.watch(ctx, p) })
		err = s.runProgram(ctx, p, cmd, out)
		err = cmp.Or(err, errors.New("exit status 0"))
		out.flush() // The output goes only to the app's log and not into err, because err reaches viewers, alerts and tasks.
		s.reportKill(p, out)
		s.locked(func() {
			if !p.ready && p.pid != 0 {
				err = s.withAdvice(p, err)
			}
		})
		if p.version.keepsData() {
			_ = noteDeleted(cmd.Dir) // After a failure, the deleted files come back.
		}
		s.repair(p.app) // This comes before the lock is released, because the agent may then have to replace the files.
	}
	if s.ctx.Err() != nil {
		err = errUnused
	}
	s.update(func() {
		p.app.end(p, err, time.Now())
		p.app.alive--
		p.app.launched = where(p.app.launched, func(q *process) bool { return q != p })
	})
	out.note("stopped: " + p.ended.Error())
	if errors.Is(p.ended, errUnused) {
		log.Info().Msg("process stopped")
	} else {
		log.Warn().Err(p.ended).Msg("process failed")
	}
}

// awaitLaunch returns once the processes that p cannot run beside have exited, or p has been ended.
func (s *Server) awaitLaunch(ctx context.Context, p *process) error {
	single, saving := p.version.keepsData() || p.version.MaxProcesses == 1 && isDir(s.dataFolder(p.app)), false
	s.locked(func() { p.version.single, saving = single, s.saving && len(p.app.launched) > 0 })
	if single && saving {
		s.pollAll(ctx) // The sessions are about to lose their process.
	}
	s.readReports(p.app)
	if single {
		s.readSaves(p.app)
	}
	if !s.await(ctx, func() bool { return p.app.launch(p, time.Now()) }) {
		return cmp.Or(context.Cause(ctx), errUnused)
	}
	return nil
}

// supervision returns the options with which a process runs and stops.
func (s *Server) supervision(p *process, out *output) supervise.Options {
	return supervise.Options{
		Signal: syscall.Signal(s.o.Config.Kinds[p.version.Kind].StopSignal), Grace: failedGrace,
		Started: func(pid int) { s.locked(func() { p.pid = pid }) },
		Overdue: func(cause error) time.Duration {
			grace, saves := exitGrace, false
			s.locked(func() { saves = p.version.single && p.ready })
			// A process that has failed may be filling the memory, so it gets extra time only if it has data to save.
			if isPlanned(cause) {
				grace = max(min(s.graceOf(p), busyGrace-time.Since(p.stopped).Round(time.Second)+failedGrace), exitGrace)
			} else if !saves {
				return 0
			}
			out.note(fmt.Sprintf("the process is still exiting, and is killed if that takes more than %s", grace))
			p.killAt = time.Now().Add(grace - failedGrace)
			return grace - failedGrace
		},
	}
}

// reportKill says so if a process has used up its grace.
func (s *Server) reportKill(p *process, out *output) {
	if p.killAt.IsZero() || time.Now().Before(p.killAt) {
		return
	}
	out.note(killedText)
	s.locked(func() {
		if p.ready {
			p.app.killed, p.app.killText = time.Now(), killedText
		}
	})
}

// graceOf returns how long a process that has not exited at once may take. Python handles the signal only after its current computation,
// or closes its port and waits for its threads. A process that responds is ignoring the signal, so it does not keep users waiting longer.
func (s *Server) graceOf(p *process) time.Duration {
	saves, wait := false, blockedAfter
	s.locked(func() {
		saves, wait = p.version.single && p.ready && !p.silent(time.Now(), hungAfter), wait+p.probeCost
	})
	if !saves {
		return exitGrace
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(s.ctx), min(wait, exitGrace/2))
	defer cancel()
	if _, _, err := s.call(ctx, p, http.MethodGet, engine.DefaultPrefix+"health", nil, nil); err != nil {
		return busyGrace
	}
	return exitGrace
}

// setUp gives a process its address and, unless it runs in its data folder, its own copy of the version, so that what it writes affects
// no other process.
func (s *Server) setUp(p *process) (*exec.Cmd, error) {
	if p.version.static {
		return nil, nil
	}
	work, temp := filepath.Join(p.dir, copyDir), filepath.Join(p.dir, "tmp")
	if err := errors.Join(os.MkdirAll(temp, 0o700), s.copyVersion(p, work)); err != nil {
		return nil, fmt.Errorf("copy the app: %w", err)
	}
	if err := s.takePort(p); err != nil {
		return nil, err
	}
	for p.addr == "" {
		addr, err := s.o.system.freeAddress(0)
		if err != nil {
			return nil, err
		}
		// Take the port only if no other process has it. A starting process has not opened its port yet, so the system may offer it again.
		s.locked(func() {
			if !slices.ContainsFunc(s.processes(), func(q *process) bool { return q.addr == addr }) {
				p.addr = addr
			}
		})
	}
	cmd := s.o.Config.command(p, append(slices.Clone(s.o.Environ), "TMPDIR="+temp))
	cmd.Dir = work
	s.giveData(p, cmd)
	s.prepareShiny(p, cmd, s.dataFolder(p.app))
	return cmd, nil
}

// giveData tells a process where its data folder is, and gives its supervisor the app's lock, which then outlasts a killed engine. The
// folder is not created here: in a library with one writer, it would tie all of the app's users to one node.
func (s *Server) giveData(p *process, cmd *exec.Cmd) {
	folder := s.dataFolder(p.app)
	entries, _ := os.ReadDir(s.dataDir()) // The unit creates this directory even if there is no library.
	known := len(entries) > 0 || s.o.Config.Data != "" || p.version.keepsData()
	if known {
		cmd.Env = append(cmd.Env, "USHER_APP_DATA="+folder)
	}
	if p.version.keepsData() {
		cmd.Dir, cmd.Env = folder, append(cmd.Env, "PYTHONDONTWRITEBYTECODE=1")
		for i, arg := range cmd.Args {
			cmd.Args[i] = strings.ReplaceAll(arg, "'../launch_", "'"+filepath.ToSlash(p.dir)+"/launch_")
		}
	}
	lacks := !p.version.keepsData() && !isDir(folder) && (s.isolated() || !known)
	s.locked(func() {
		if p.lacksFolder = lacks; s.locks != nil {
			cmd.ExtraFiles = []*os.File{s.locks}
		}
	})
}

// command returns the arguments and variables of a process.
func (c *Config) command(p *process, inherited []string) *exec.Cmd {
	v := p.version
	k, e := c.programKind(v), c.Environments[v.Environment]
	_, port, _ := net.SplitHostPort(p.addr)
	fill := strings.NewReplacer("{port}", port, "{file}", v.File, "{app}", p.app.name, "{prefix}", c.prefixOf(p))
	// Later variables override earlier ones. Unless it is disabled, renv would download itself at every start.
	cmd := &exec.Cmd{Env: []string{"LANG=C.UTF-8", "PYTHONUNBUFFERED=1", "RENV_CONFIG_AUTOLOADER_ENABLED=FALSE"}}
	for _, word := range k.Command {
		cmd.Args = append(cmd.Args, fill.Replace(word))
	}
	if cmd.Args[0] = cmp.Or(k.Interpreter, cmd.Args[0]); e.Path != "" {
		cmd.Args[0] = filepath.Join(e.Path, filepath.Base(k.Command[0]))
	}
	for _, variable := range inherited {
		name, value, _ := strings.Cut(variable, "=")
		if dir := k.programDir(e); strings.EqualFold(name, "PATH") && dir != "" {
			value = dir + string(os.PathListSeparator) + value
		}
		if !strings.HasPrefix(name, "USHER_") { // Leave out usher's own variables, because they may hold tokens.
			cmd.Env = append(cmd.Env, name+"="+value)
		}
	}
	for _, name := range names(k.Variables) {
		cmd.Env = append(cmd.Env, name+"="+fill.Replace(k.Variables[name]))
	}
	if v.ShowErrors {
		cmd.Env = append(cmd.Env, "USHER_APP_SHOW_ERRORS=1")
	}
	if v.Refresh != nil {
		cmd.Env = append(cmd.Env, "USHER_APP_REFRESHED=1")
	}
	for _, name := range names(e.Variables) {
		cmd.Env = append(cmd.Env, name+"="+e.Variables[name])
	}
	cmd.Env = append(cmd.Env, "USHER_APP="+p.app.name, "USHER_APP_VERSION="+v.id, "USHER_APP_SECRET="+p.secret)
	return cmd
}

// watch waits until a process is ready, and then probes it until it ends.
func (s *Server) watch(ctx context.Context, p *process) {
	if err := s.awaitSession(ctx, p); err != nil {
		// Wait a moment before stopping the app, because it may log its error after it has responded.
		if cadence.Sleep(ctx, 200*time.Millisecond) == nil {
			s.update(func() { p.app.end(p, s.withAdvice(p, err), time.Now()) })
		}
		return
	}
	// Measure the probe's cost before any user arrives. Their work would count as its cost, and suspend the probes for minutes.
	responded := s.probe(ctx, p)
	s.finishStart(ctx, p)
	s.probeUntilEnd(ctx, p, responded)
}

func (s *Server) awaitReady(ctx context.Context, p *process) error {
	limit := time.Duration(p.version.StartTimeout)
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for cadence.Sleep(ctx, 100*time.Millisecond) == nil {
		resp, _, err := s.call(ctx, p, http.MethodGet, p.version.ReadyPath, nil, nil)
		switch {
		case err != nil || resp.status > http.StatusInternalServerError: // The app may still be starting, so try again.
		case resp.status == http.StatusInternalServerError:
			return fmt.Errorf("GET %s returned 500", p.version.ReadyPath)
		default:
			return nil
		}
	}
	return fmt.Errorf("it was not ready within %s (start_timeout)", limit)
}

// reply describes the response to one of the engine's own requests.
type reply struct {
	status int
	html   bool
}

// call makes a request to a process, and returns the response's body up to a limit.
func (s *Server) call(ctx context.Context, p *process, method, target string, h http.Header, body io.Reader) (reply, []byte, error) {
	req, err := http.NewRequestWithContext(ctx, method, "http://"+p.addr+target, body)
	if err != nil {
		return reply{}, nil, err
	}
	if req.Close = true; h != nil {
		req.Header = h
	}
	if strings.HasPrefix(target, engine.DefaultPrefix+"sessions") {
		req.Header.Set("Authorization", "Bearer "+p.secret)
	}
	s.authenticate(req.Header, p)
	resp, err := s.transport.RoundTrip(req)
	if err != nil {
		return reply{}, nil, err
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(io.LimitReader(resp.Body, maxReply))
	return reply{resp.StatusCode, len(b) > 0 && strings.HasPrefix(resp.Header.Get("Content-Type"), "text/html")}, b, err
}

// processes returns the processes of all apps. The caller holds the lock.
func (s *Server) processes() (all []*process) {
	for _, a := range s.apps {
		all = append(all, a.processes...)
	}
	return all
}

// maintain measures, stops and starts processes every second.
func (s *Server) maintain() {
	for before := time.Now(); cadence.Sleep(s.ctx, time.Second) == nil; {
		var pids []int
		s.locked(func() {
			for _, a := range s.apps {
				if a.script != nil && a.script.pid != 0 {
					pids = append(pids, a.script.pid)
				}
				for _, p := range a.launched {
					if p.pid != 0 {
						pids = append(pids, p.pid)
					}
				}
			}
			for _, k := range s.packages {
				if k.pid != 0 {
					pids = append(pids, k.pid)
				}
			}
		})
		for _, a := range s.allApps() {
			s.readReports(a)
			s.saveLog(a)

			var stops bool
			s.locked(func() { stops = time.Since(a.stopRequested) <= stopLapses })
			if stops {
				s.readSaves(a)
			}
		}

		free, total := s.o.system.memory()
		usage, now := s.o.system.Measure(s.ctx, pids), time.Now()
		s.update(func() {
			seconds := 0.0
			s.room = spareBytes(free, total, s.load, s.apps)
			for _, a := range s.apps {
				a.limitScript(usage)
				used := a.account(usage, now)
				seconds += used
				a.cores += (used/max(now.Sub(before), time.Millisecond).Seconds() - a.cores) / 10
				s.adjust(a, now)
				a.noteDelays(now)
			}
			s.adjustBuilds(usage, now)
			share := seconds / now.Sub(before).Seconds() / float64(runtime.GOMAXPROCS(0))
			s.load += (min(share, 1) - s.load) / 10 // an average over 10 seconds, like that of the process driver
		})
		before = now
	}
}

// account records a measurement, enforces the memory limit, and returns the CPU seconds used since the last measurement.
func (a *app) account(usage map[int]meter.Usage, now time.Time) (seconds float64) {
	var largest int64
	for _, p := range a.launched { // These include the processes that wait for their stop signal.
		p.share, p.seconds = max(usage[p.pid].Seconds-p.seconds, 0), usage[p.pid].Seconds
		seconds += p.share
		if p.share >= computing {
			p.active, p.computed = now, now
		}
		if waits := p.ended != nil && p.signal != nil; waits && usage[p.pid].Bytes > int64(p.version.Memory) {
			p.signal(p.version.errMemory())
		}
	}
	for _, p := range slices.Clone(a.processes) {
		u := usage[p.pid]
		if p.received.Swap(false) {
			p.active = now
		}
		if p.ready {
			largest = max(largest, u.Bytes)
		}
		p.bytes = u.Bytes
		if p.large = p.large || p.bytes > int64(p.version.Memory)/5*4; p.bytes > int64(p.version.Memory) {
			a.end(p, p.version.errMemory(), now)
		}
	}
	a.size = cmp.Or(largest, a.size)
	return seconds
}

func (s settings) errMemory() error { return fmt.Errorf("%w %s", errMemory, s.memoryAdvice()) }

// memoryAdvice completes a sentence about the memory limit with its size and the way to raise it.
func (s settings) memoryAdvice() string {
	key := "memory in " + settingsFile
	if strings.Contains(s.lowered, "memory") {
		key = "ceilings.memory in the node's file"
	}
	return fmt.Sprintf("of %d MiB; raise %s", s.Memory>>20, key)
}

// adjust brings an app's processes in line with its users and settings. The caller holds the lock.
func (s *Server) adjust(a *app, now time.Time) {
	a.forget(now)
	s.advanceTrials(a)
	a.endUnused(a.unused(now, s.room), now)
	a.limitOutdated(now)

	for _, p := range a.processes {
		if p.outdated {
			p.outdatedAt = cmp.Or(p.outdatedAt, now)
		}
		if p.probeDue(now) {
			p.requestProbe(now)
		}
	}
	if v := a.wanted(now, s.room); v != nil && s.ctx.Err() == nil && s.mayStart(a) {
		s.start(a, v)
	}
	s.settleLock(a)
	if a.removed && a.alive == 0 && !a.locked { // If the app returns, it must know of a process that is still exiting.
		delete(s.apps, a.name)
	}
}
