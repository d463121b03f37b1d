package apps

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/base/supervise"
	meter "github.com/ushercluster/usher/agent/engine/process"
)

// This file runs builds. A build does not belong to a process, so it continues if the processes that wait for it are stopped.

const (
	buildPatience = time.Minute // how long a build waits for another before it runs beside it
	diskReserve   = 512 << 20   // bytes that a build must leave free for the other apps
)

// adjustBuilds starts the builds that new versions need, and stops those that are superseded or too large. The caller holds the lock.
func (s *Server) adjustBuilds(usage map[int]meter.Usage, now time.Time) {
	for _, k := range s.packages {
		a, v, limit := k.app, k.version(), s.o.Config.Packages.Memory
		newest := v != nil && v == a.latest()
		switch {
		case k.stop == nil:
			if newest && v.unbuilt() && !now.Before(v.retryAt) {
				s.startBuild(v)
			}
		case !newest && (v == nil || a.candidate().packages != k):
			k.stop(errUnused)
		case usage[k.pid].Bytes > int64(limit):
			k.stop(fmt.Errorf("it used more than %d MiB of memory (packages.memory)", limit>>20))
		}
	}
}

// holdPackages keeps a version's packages from being deleted until release is called. The caller holds the lock, but not for release.
func (s *Server) holdPackages(v *version) (release func()) {
	if v.packages == nil {
		return func() {}
	}
	v.packages.users++
	return func() { s.locked(func() { v.packages.users-- }) }
}

// awaitPackages returns once the packages of a process's version are installed, or the process has been ended.
func (s *Server) awaitPackages(ctx context.Context, p *process, out *output) error {
	k := p.version.packages
	if p.version.static {
		return nil
	}
	if k == nil {
		s.noteIgnoredLock(p.version, out)
		return nil
	}
	current, err := s.interpreterVersion(ctx, k)
	if err != nil {
		return err
	}
	s.locked(func() {
		if p.ended == nil && k.stop == nil && k.builtFor != current {
			s.startBuild(p.version)
		}
	})
	if !s.await(ctx, func() bool { return k.builtFor != "" }) {
		return cmp.Or(context.Cause(ctx), errUnused)
	}
	_ = os.Chtimes(k.dir+completeSuffix, time.Time{}, time.Now()) // It only tells sweepPackages which environment was used last.
	return nil
}

func (s *Server) noteIgnoredLock(v *version, out *output) {
	if lock, _ := s.o.Config.lockFile(v); lock != "" {
		out.note("this node ignores " + lock + ", because its file for apps lacks build: true")
	}
}

// interpreterVersion returns the first two numbers of the interpreter's version. Packages keep working if only the third one changes.
func (s *Server) interpreterVersion(ctx context.Context, k *packages) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	var out bytes.Buffer
	cmd := &exec.Cmd{Args: []string{k.interpreter, "--version"}, Env: s.o.Environ}
	if err := s.o.system.run(ctx, cmd, &out, supervise.Options{Started: func(int) {}}); err != nil {
		return "", fmt.Errorf("run %s --version: %w", k.interpreter, err)
	}
	return cmp.Or(regexp.MustCompile(`\d+\.\d+`).FindString(out.String()), "unknown"), nil
}

// startBuild builds a version's packages in the background. The caller holds the lock.
func (s *Server) startBuild(v *version) {
	if s.ctx.Err() != nil {
		return
	}
	ctx, stop := context.WithCancelCause(s.ctx)
	k := v.packages
	k.builtFor, k.stop = "", stop
	s.serial++
	b := &build{Server: s, packages: k, version: v, name: k.app.name, stop: stop, out: &output{log: &k.app.log, process: s.serial}}
	s.running.Go(func() { b.run(ctx) })
}

// build is one attempt to install packages. It belongs to one goroutine.
type build struct {
	*Server
	packages *packages
	version  *version
	name     string // of the app
	stop     context.CancelCauseFunc
	out      *output
}

func (b *build) run(ctx context.Context) {
	defer b.stop(nil)
	k, log := b.packages, b.o.Log.With().Str(logs.Document, b.name).Str("version", b.version.id).Logger()
	release := b.awaitTurn(ctx)
	defer release()
	began := time.Now()
	builtFor, err := b.install(ctx)
	switch b.out.flush(); {
	case err == nil:
		b.out.note("the packages are installed")
		log.Info().Dur("took", time.Since(began)).Msg("installed an app's packages")
	case errors.Is(context.Cause(ctx), errUnused) || b.ctx.Err() != nil:
		err = errUnused
		b.out.note("stopped installing the packages: " + err.Error())
	default:
		err = fmt.Errorf("install the packages of %s: %w", k.lock, err)
		b.out.note("failed to " + err.Error())
		log.Warn().Err(err).Msg("cannot install an app's packages")
	}
	if err != nil {
		builtFor = ""
		b.remove(k.dir + completeSuffix)
		b.remove(k.dir)
	}
	var a *app
	b.update(func() {
		a, k.builtFor, k.stop, k.pid = k.app, builtFor, nil, 0
		k.finished(err, time.Since(began), time.Now())
	})
	b.saveLog(a)
}

// finished records a build's result in the versions that need it, and ends the processes that have waited for it in vain.
func (k *packages) finished(err error, took time.Duration, now time.Time) {
	k.failure = err
	for _, v := range k.app.allVersions() {
		if v.packages != k || v.static {
			continue
		}
		failures := v.failures
		if err == nil {
			v.failure, v.failures, v.retryAt = "", 0, time.Time{}
			continue
		}
		for _, p := range slices.Clone(k.app.processes) {
			if p.version == v && !p.ready {
				k.app.end(p, err, now)
			}
		}
		// The pause grows with the build's duration, so that a build that hangs or fills the disk runs only a small part of the time.
		if !errors.Is(err, errUnused) {
			v.failure, v.failures = fmt.Sprintf("version %s did not start: %v", v.id, err), failures+1
			v.retryAt = now.Add(max(firstRetry<<min(failures, 5), 10*took))
		}
	}
}

// awaitTurn waits until no other build runs. After buildPatience, it accepts one other, so that a build that hangs blocks no other app.
func (b *build) awaitTurn(ctx context.Context) (release func()) {
	var second chan struct{}
	if len(b.turns[0]) > 0 {
		b.out.note("waiting for another app's packages to be installed")
	}
	for patience := time.After(buildPatience); ; {
		select {
		case b.turns[0] <- struct{}{}:
			return func() { <-b.turns[0] }
		case second <- struct{}{}:
			return func() { <-second }
		case <-patience:
			second = b.turns[1]
		case <-ctx.Done():
			return func() {}
		}
	}
}

// install builds the environment, and returns the version of its interpreter.
func (b *build) install(ctx context.Context) (builtFor string, err error) {
	k, limit := b.packages, time.Duration(b.o.Config.Packages.Timeout)
	ctx, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("it took more than %s (packages.timeout)", limit))
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel()
	if builtFor, err = b.interpreterVersion(ctx, k); err != nil {
		return "", err
	}
	b.out.note(fmt.Sprintf("installing the packages of %s for version %s", k.lock, b.version.id))
	if err := b.copyInputs(); err != nil {
		return "", err
	}
	watcher.Go(func() {
		for i := 1; cadence.Sleep(ctx, 100*time.Millisecond) == nil; i++ {
			if err := b.checkDisk(i%20 == 0); err != nil {
				b.stop(err)
			}
		}
	})
	if err := b.runSteps(ctx); err != nil {
		return "", err
	}
	if err := b.checkDisk(true); err != nil {
		return "", err
	}
	b.remove(filepath.Join(k.dir, "tmp"))
	// Sync the files before the mark is written, because nothing would repair an environment that a power failure has damaged.
	eachFile(k.dir, func(name string, _ fs.FileInfo) {
		if f, err := os.Open(name); err == nil {
			_, _ = f.Sync(), f.Close() // Some systems cannot sync a file that is open for reading.
		}
	})
	return builtFor, os.WriteFile(k.dir+completeSuffix, []byte(builtFor), 0o600)
}

// copyInputs prepares an empty environment. The inputs stay in it, because an editable package runs from there.
func (b *build) copyInputs() error {
	k := b.packages
	b.remove(k.dir + completeSuffix)
	b.remove(k.dir)
	err := errors.Join(os.MkdirAll(filepath.Join(k.dir, "tmp"), 0o700), os.MkdirAll(filepath.Join(k.dir, "packages"), 0o700))
	if err := cmp.Or(err, b.checkDisk(false)); err != nil {
		return err
	}
	from := b.version.dir
	b.locked(func() { from = cmp.Or(k.version(), b.version).dir }) // The version may have been dropped while the build waited.
	_, err = copyFiles(filepath.Join(k.dir, "source"), from, k.inputs)
	return err
}

func (b *build) runSteps(ctx context.Context) error {
	k := b.packages
	interpreter, tool, err := b.findTools()
	if err != nil {
		return err
	}
	steps, variables := k.steps(b.o.Config.Packages, interpreter, tool)
	o := supervise.Options{Grace: failedGrace, Started: func(pid int) { b.locked(func() { k.pid = pid }) }}
	if o.Sandbox = b.rules(b.name, b.version, interpreter, tool); o.Sandbox != nil {
		o.Sandbox.Write = append(o.Sandbox.Write, k.dir)
	}
	for _, step := range steps {
		cmd := b.o.Config.command(&process{app: &app{name: b.name}, version: b.version}, b.o.Environ)
		cmd.Args, cmd.Dir, cmd.Env = step.args, filepath.Join(k.dir, "source"), append(cmd.Env, variables...)
		// uv's own roots lack a company's CA, but are needed on a node without any. This comes first, so that the unit can override it.
		if b.o.system.hasCertificates() {
			cmd.Env = slices.Insert(cmd.Env, 0, "UV_SYSTEM_CERTS=true")
		}
		// The output goes only to the app's log, because it may show a mirror's password.
		if err := b.o.system.run(ctx, cmd, b.out, o); err != nil {
			failure := cmp.Or(step.failure, fmt.Sprintf("%s failed with %v; usher app log shows why", filepath.Base(tool), err))
			return cmp.Or(context.Cause(ctx), b.checkDisk(false), errors.New(failure))
		}
	}
	return nil
}

// findTools returns the paths of the interpreter, and of the program that installs its packages.
func (b *build) findTools() (interpreter, tool string, err error) {
	if interpreter, err = exec.LookPath(b.packages.interpreter); err != nil || b.packages.lock == renvLock {
		return interpreter, interpreter, err
	}
	for _, name := range []string{filepath.Join(filepath.Dir(interpreter), "uv"), "uv"} {
		if tool, err = exec.LookPath(name); err == nil {
			return interpreter, tool, nil
		}
	}
	return "", "", errors.New("this node lacks the program uv; ask its administrator to install it, for example in /usr/local/bin")
}

// checkDisk returns an error if the disk is almost full. If measure is set, it also adds up the build's files, which takes longer.
func (b *build) checkDisk(measure bool) error {
	if free, err := b.o.system.freeBytes(b.o.StateDir); err == nil && free < diskReserve {
		return fmt.Errorf("the disk of %s has less than %d MiB free", b.o.StateDir, diskReserve>>20)
	}
	var total int64
	if measure {
		eachFile(b.packages.dir, func(_ string, info fs.FileInfo) { total += info.Size() })
	}
	if limit := b.o.Config.Packages.Disk; total > int64(limit) {
		return fmt.Errorf("it wrote more than %d MiB (packages.disk)", limit>>20)
	}
	return nil
}

// eachFile visits the regular files below dir. It skips errors, because a running build keeps deleting files.
func eachFile(dir string, visit func(name string, info fs.FileInfo)) {
	_ = filepath.Walk(dir, func(name string, info fs.FileInfo, err error) error {
		if err == nil && info.Mode().IsRegular() {
			visit(name, info)
		}
		return nil
	})
}
