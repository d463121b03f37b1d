package apps

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/supervise"
	"github.com/ushercluster/usher/agent/engine"
	meter "github.com/ushercluster/usher/agent/engine/process"
)

// This file runs an app's script for POST refresh. The script is set up like one of the app's processes, but serves no one.

const (
	maxOutput     = size(engine.MaxOutputBytes)
	defaultOutput = 1 << 30

	sendTimeout = time.Minute // for each write to the agent
)

// permanentError is a failure that another attempt would repeat.
type permanentError struct{ error }

// scriptRun is one run of a script. It belongs to the goroutine of its request.
type scriptRun struct {
	*Server
	process *process
	out     *output
	work    string // the script's copy of the app
	began   time.Time
}

// agentStream is the response to POST refresh. It is safe for concurrent use.
type agentStream struct {
	mu sync.Mutex
	w  http.ResponseWriter
}

func (s *agentStream) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	control := http.NewResponseController(s.w)
	_ = control.SetWriteDeadline(time.Now().Add(sendTimeout)) // Every server has deadlines.
	n, err := s.w.Write(b)
	return n, cmp.Or(err, control.Flush())
}

// send ignores errors, because a broken connection ends the request's context.
func (s *agentStream) send(line engine.RefreshLine) { _, _ = s.Write(encode(line)) }

// postRefresh returns a streamedBody, unless the request is malformed.
func (s *Server) postRefresh(r *http.Request) any {
	var req engine.RefreshRequest
	if err := json.NewDecoder(r.Body).Decode(&req); err != nil || req.TimeoutSeconds <= 0 {
		return problem(http.StatusBadRequest, engine.CodeBadRequest, "the body is malformed, or lacks timeout_seconds")
	}

	return streamedBody(func(w http.ResponseWriter) {
		w.Header().Set("Content-Type", engine.RefreshType)
		stream := &agentStream{w: w}
		if err := s.refresh(r.Context(), req, stream); err != nil {
			_, permanent := errors.AsType[permanentError](err)
			stream.send(engine.RefreshLine{Error: oneLine(err.Error(), maxLine), Permanent: permanent})
		}
	})
}

// refresh runs the script of an app's newest code, and sends its lines and its output.
func (s *Server) refresh(ctx context.Context, req engine.RefreshRequest, stream *agentStream) error {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(req.TimeoutSeconds)*time.Second)
	defer cancel()
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	defer context.AfterFunc(s.ctx, func() { stop(errEngineStops) })()

	p, end, err := s.beginScript(ctx, req, stop)
	if err != nil {
		return err
	}
	defer end()

	r := &scriptRun{Server: s, process: p, work: filepath.Join(p.dir, copyDir)}
	r.out = &output{forward: func(text string) { stream.send(engine.RefreshLine{Text: oneLine(text, maxLine)}) }}
	err = r.run(ctx, req)
	if err == nil {
		err = r.sendOutput(stream)
	}
	return withoutSecrets(err, r.out.secrets)
}

// withoutSecrets hides secrets in an error, which may be nil. It can name the script's files, and viewers see it in the task's history.
func withoutSecrets(err error, secrets []string) error {
	if err == nil {
		return nil
	}

	hidden := errors.New(hideSecrets(err.Error(), secrets, false))
	if _, isPermanent := errors.AsType[permanentError](err); isPermanent {
		return permanentError{hidden}
	}
	return hidden
}

var errEngineStops = errors.New("the engine for apps was stopped")

// beginScript waits until the engine has the app's newest code and secrets, and no other run of its script. The caller must call end.
func (s *Server) beginScript(ctx context.Context, req engine.RefreshRequest, stop context.CancelCauseFunc) (p *process, end func(), err error) {
	wait, cancel := context.WithTimeout(ctx, secretsWait)
	defer cancel()
	if !s.await(wait, func() bool { return s.secrets.Tag == req.SecretsTag }) {
		return nil, nil, cmp.Or(context.Cause(ctx), errors.New("the engine has not received the current secrets"))
	}

	var release func()
	isFree := s.awaitScan(ctx, req.Document) && s.await(ctx, func() bool {
		a := s.apps[req.Document]
		if a != nil && a.script != nil { // The scheduler runs one at a time, so that one has been canceled.
			return false
		}
		err = a.checkRefreshable()
		if err != nil {
			return true
		}

		s.serial++
		p = &process{app: a, version: a.latest(), stop: stop, dir: filepath.Join(s.o.StateDir, processesDir, strconv.Itoa(s.serial))}
		a.script = p
		release = s.holdPackages(p.version)
		s.running.Add(1) // await has checked that the server is open.
		return true
	})
	if !isFree {
		return nil, nil, cmp.Or(context.Cause(ctx), errEngineStops)
	}

	return p, func() {
		s.remove(p.dir)
		release()
		s.update(func() { p.app.script = nil })
		s.running.Done()
	}, err
}

// checkRefreshable returns why an app, which may be nil, has no script to run. Another node may have one. The caller holds the lock.
func (a *app) checkRefreshable() error {
	switch {
	case a == nil || a.removed:
		return errNoApp
	case a.problem != "":
		return errors.New(a.problem)
	case a.latest() == nil || a.latest().Refresh == nil:
		return errors.New("the app's " + settingsFile + " on this node has no refresh")
	}
	return nil
}

// limitScript enforces the app's memory limit on its script. The caller holds the lock.
func (a *app) limitScript(usage map[int]meter.Usage) {
	if p := a.script; p != nil && usage[p.pid].Bytes > int64(p.version.Memory) {
		p.stop(permanentError{fmt.Errorf("%s exceeded its memory limit %s", p.version.Refresh.Script, p.version.memoryAdvice())})
	}
}

// run prepares the script's folder, and runs it to its end.
func (r *scriptRun) run(ctx context.Context, req engine.RefreshRequest) error {
	p, v := r.process, r.process.version
	if v.MaxProcesses == 1 && !v.static && isDir(r.dataFolder(p.app)) {
		return permanentError{errors.New("the app has a data folder and max_processes: 1, so each run would end its open pages; " +
			"allow more processes, or remove refresh")}
	}

	code, err := r.copyCode()
	if err != nil {
		return fmt.Errorf("copy the app: %w", err)
	}
	if v.Refresh.Incremental {
		if err := r.restoreOutput(req.LastOutput); err != nil {
			return err
		}
	}

	cmd, options, err := r.command(ctx, req.Zone)
	if err != nil {
		return err
	}

	var leftOpen []string
	options.Abandoned = func(all []supervise.Process) {
		r.out.note("the script exited before its background processes, which were killed")
		for _, other := range all {
			leftOpen = append(leftOpen, other.Files...)
		}
	}

	watching, stopWatching := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	watcher.Go(func() { r.watchDisk(watching) })
	r.began = time.Now().UTC().Truncate(time.Millisecond)
	err = r.o.system.run(ctx, cmd, r.out, options)
	stopWatching()
	watcher.Wait()
	r.out.flush()
	r.locked(func() { p.pid = 0 })

	if err != nil {
		return cmp.Or(context.Cause(ctx), fmt.Errorf("%s failed: %w", v.Refresh.Script, err))
	}
	inOutput := realPath(filepath.Join(r.work, OutputDir)) + string(filepath.Separator)
	if slices.ContainsFunc(leftOpen, func(name string) bool { return strings.HasPrefix(name, inOutput) }) {
		return permanentError{errors.New("a background process was still writing the output; make the script wait for it")}
	}

	r.noteDiscarded(code)
	return nil
}

// copyCode gives the script a copy of the app with an empty OutputDir, and returns the files of that copy.
func (r *scriptRun) copyCode() ([]file, error) {
	p := r.process
	files, err := listFiles(p.version.dir)
	if err != nil {
		return nil, err
	}
	if err := r.copyListed(p, r.work, withoutCaches(withoutOutput(files))); err != nil {
		return nil, err
	}

	err = errors.Join(os.Mkdir(filepath.Join(p.dir, "tmp"), 0o700), os.Mkdir(filepath.Join(r.work, OutputDir), 0o700))
	for _, dir := range p.version.directories {
		if filepath.IsLocal(dir) && !isOutput(dir) {
			err = errors.Join(err, os.MkdirAll(filepath.Join(r.work, dir), 0o700))
		}
	}
	if err != nil {
		return nil, err
	}
	return listFiles(r.work)
}

// command returns how to run the script, once its packages are installed.
func (r *scriptRun) command(ctx context.Context, zone string) (*exec.Cmd, supervise.Options, error) {
	c, p, v := r.o.Config, r.process, r.process.version
	o := supervise.Options{Grace: failedGrace, Started: func(pid int) { r.locked(func() { p.pid = pid }) }}

	runner := &version{id: v.id, dir: v.dir, settings: v.settings, packages: v.packages}
	if c.programKind(v).isInR() != v.Refresh.isInR() {
		r.out.note("the script is in another language than the app, so it has only the node's packages")
		runner.Kind = v.Refresh.kind()
		runner.packages = nil
	} else if err := r.installPackages(ctx); err != nil {
		return nil, o, err
	}

	temp := filepath.Join(p.dir, "tmp")
	cmd := c.command(&process{app: p.app, version: runner}, append(slices.Clone(r.o.Environ), "TMPDIR="+temp))
	cmd.Args = []string{c.interpreterOf(runner), v.Refresh.Script}
	cmd.Dir = r.work
	cmd.Env = append(cmd.Env, "TZ="+zone)
	if err := r.addSecrets(ctx, p, cmd, r.out); err != nil {
		return nil, o, err
	}

	work, err := os.OpenRoot(r.work)
	if err != nil {
		return nil, o, err
	}
	defer work.Close()
	if err := overrideRenviron(work, p, cmd, r.out); err != nil {
		r.out.note("the app's .Renviron may override its secrets: " + err.Error())
	}

	// As in runProgram, the rules derive from the node's programs. The script's home is temporary, because the next run may be elsewhere.
	o.Sandbox = r.rules(p.app.name, v, cmd.Args[0])
	read := append(r.sharedFolders(), p.dir)
	if k := runner.packages; k != nil {
		read = append(read, k.dir)
		k.use(cmd)
	}
	if err := prepareJupyter(cmd, filepath.Join(p.dir, "jupyter"), runner.packages, o.Sandbox != nil); err != nil {
		return nil, o, fmt.Errorf("configure Jupyter: %w", err)
	}
	if o.Sandbox != nil {
		o.Sandbox.Read = append(o.Sandbox.Read, read...)
		o.Sandbox.Write = append(o.Sandbox.Write, r.work, temp)
		cmd.Env = append(cmd.Env, "HOME="+temp)
	}
	return cmd, o, nil
}

// installPackages returns once the version's packages are installed. After a failure, it repeats the app's log of that time.
func (r *scriptRun) installPackages(ctx context.Context) error {
	v, k := r.process.version, r.process.version.packages
	if k == nil {
		r.noteIgnoredLock(v, r.out)
		return nil
	}
	current, err := r.interpreterVersion(ctx, k)
	if err != nil {
		return err
	}

	began, builds := time.Now(), false
	r.locked(func() {
		if k.stop == nil && k.builtFor != current {
			r.startBuild(v)
		}
		builds = k.stop != nil
	})
	if builds {
		r.out.note("installing the packages of " + k.lock)
	}

	hasEnded := r.await(ctx, func() bool {
		err = k.failure
		return k.stop == nil
	})
	if !hasEnded {
		return cmp.Or(context.Cause(ctx), errEngineStops)
	}
	if err == nil {
		return nil
	}

	for _, line := range r.process.app.log.last(trialOutput) {
		if !line.Time.Before(began) {
			r.out.forward(line.Text)
		}
	}
	return err
}

// watchDisk stops a script whose output is too large, or that fills the disk, until ctx ends.
func (r *scriptRun) watchDisk(ctx context.Context) {
	for cadence.Sleep(ctx, time.Second) == nil {
		var files int
		var total int64
		eachFile(filepath.Join(r.work, OutputDir), func(_ string, info fs.FileInfo) {
			files++
			total += info.Size()
		})

		// A script may replace a file by a new one, or compact it, so only twice the limit is certainly too much.
		if err := checkOutputSize(files/2, total/2, r.o.Config.Ceilings.Output); err != nil {
			r.process.stop(permanentError{err})
		}
		if free, err := r.o.system.freeBytes(r.o.StateDir); err == nil && free < diskReserve {
			r.process.stop(fmt.Errorf("the node's disk for apps has less than %d MiB free", diskReserve>>20))
		}
	}
}

// noteDiscarded names the files that the script has written outside of OutputDir. code lists the files from before it began.
func (r *scriptRun) noteDiscarded(code []file) {
	before := map[string][2]int64{}
	for _, f := range code {
		before[f.path] = stampOf(f)
	}

	files, _ := listFiles(r.work) // After an error, the list is merely incomplete.
	var written []string
	for _, f := range withoutOutput(files) {
		if before[f.path] != stampOf(f) && f.path != "Rplots.pdf" { // R writes that for any plot without a device.
			written = append(written, f.path)
		}
	}
	if len(written) > 0 {
		r.out.note("discarded, because it is outside of " + OutputDir + "/: " + excerpt.List(written, 5, ", "))
	}
}

// sendOutput checks what the script has written, and sends it.
func (r *scriptRun) sendOutput(stream *agentStream) error {
	v := r.process.version
	work, err := os.OpenRoot(r.work)
	if err != nil {
		return err
	}
	defer work.Close()

	files, total, err := listOutput(work, r.o.Config.Ceilings.Output)
	if err == nil {
		err = v.checkOutput(files, total)
	}
	if err != nil {
		return permanentError{err}
	}

	stream.send(engine.RefreshLine{Output: &engine.RefreshOutput{
		Script: v.Refresh.Script, Began: r.began, Files: len(files), Bytes: total, Incremental: v.Refresh.Incremental,
	}})
	if err := pack(stream, work, files, origin{Code: v.codeID(), Began: r.began}); err != nil {
		r.process.app.log.add("usher: cannot send the script's output: " + oneLine(err.Error(), maxLine))
		panic(http.ErrAbortHandler) // Only a response without its end tells the agent that the archive is incomplete.
	}
	return nil
}

// checkOutput returns an error if users could not use an output.
func (v *version) checkOutput(files []file, total int64) error {
	if total == 0 {
		return fmt.Errorf("%s wrote nothing into %s/; write the app's data there, with a relative path", v.Refresh.Script, OutputDir)
	}

	main := OutputDir + "/" + v.File
	if v.isReport() && !slices.ContainsFunc(files, func(f file) bool { return f.path == main && f.Size() > 0 }) {
		return fmt.Errorf("%s did not write %s, or left it empty; write that page, or name another with file in %s", v.Refresh.Script, main, settingsFile)
	}
	return nil
}
