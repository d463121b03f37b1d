package apps

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
)

// With refresh.live, the processes with an app's current code get each new output, instead of being replaced by the process that has tried it.
// See ADR 0122.
//
//	process/app/output  <-- exchange -->  process/output-1/output      the new copy, and afterward the replaced one
//	                                      process/output-1-read-only   the targets of its links; see share

const (
	noLiveText = "this node's system cannot exchange directories, so open pages keep their data despite refresh.live"
	frozenText = "the process gets no further output, so its open pages keep their data until they are reloaded"

	closeWithin = 5 * time.Second // how long a process may go on reading the output that has been replaced
)

// liveCopy is what a process keeps in its directory for refresh.live. app.exchanging guards it.
type liveCopy struct {
	targets string // the directory with the targets of the present output's links; empty for that in readOnlyDir

	// replaced lists the directories of the previous output. They stay until the next one, because the app may be in the middle of
	// reading them.
	replaced []string
}

// isLive reports whether a version's processes should get the output of later runs. Reports need not, because their requests move on.
func (s settings) isLive() bool { return s.Refresh != nil && s.Refresh.Live && !s.static }

// liveLimit says why a version with refresh.live works as if it lacked that key, or returns "".
func (s settings) liveLimit() string {
	if s.isLive() && !canExchange {
		return noLiveText
	}
	return ""
}

// runs returns the version whose files a process has now. The caller holds the lock.
func (p *process) runs() *version { return cmp.Or(p.follows, p.version) }

// followers returns the processes that should get the output with which p has just started. The caller holds the lock.
func (a *app) followers(p *process) []*process {
	// A reload is meant to replace the processes.
	if p.ended != nil || p.isReload {
		return nil
	}

	return where(a.processes, func(q *process) bool {
		mayFollow := q.ready && !q.frozen
		isEarlier := slices.Index(a.versions, q.runs()) < slices.Index(a.versions, p.version)
		return mayFollow && isEarlier && q.version.codeID() == p.version.codeID()
	})
}

// freeze keeps further output from the processes that have started before the given number. The caller holds the lock.
func (a *app) freeze(before int) {
	for _, p := range a.processes {
		if p.number >= before || p.frozen {
			continue
		}

		p.frozen = true
		if p.ready && p.version.isLive() {
			a.log.add(fmt.Sprintf("[%d] usher: %s", p.number, frozenText))
		}
	}
}

// finishStart makes a process ready that has passed its checks, unless it only had to try new output for others.
func (s *Server) finishStart(ctx context.Context, p *process) {
	a := p.app
	var followers []*process
	if p.version.isLive() {
		a.exchanging.Lock()
		defer a.exchanging.Unlock()
		followers = s.withoutHolders(ctx, p.version, s.passOutput(p))
	}

	s.update(func() {
		for _, q := range followers {
			q.follows = p.version
		}

		// New users need p if the followers are outdated, as after a new secret. A deployment needs it for its trial.
		isSpare := p != a.reload && slices.ContainsFunc(followers, func(q *process) bool { return q.ended == nil && !q.outdated })
		switch {
		case p.ended != nil || ctx.Err() != nil:
			a.outdate(0) // The followers' new version may have been dropped.
		case isSpare:
			a.accept(p)
			a.end(p, errUnused, time.Now())
		default:
			a.started(p)
		}
	})
}

// passOutput gives the output of p to its followers, and returns those that have got it. The others are about to become outdated.
func (s *Server) passOutput(p *process) (done []*process) {
	var followers []*process
	s.locked(func() { followers = p.app.followers(p) })

	for _, q := range followers {
		out := &output{log: &p.app.log, process: q.number}
		if !canExchange {
			out.note(noLiveText)
		} else if err := s.exchangeOutput(q, p.version); err != nil {
			out.note(oneLine("cannot give the process the new output, so its open pages keep their data: "+err.Error(), maxLine))
		} else {
			done = append(done, q)
		}
	}
	return done
}

// withoutHolders returns the processes that have let go of their replaced output. The others, such as one with an open database, would serve
// old data to everyone. They become outdated, but their pages still get the files that they read again.
func (s *Server) withoutHolders(ctx context.Context, v *version, all []*process) (done []*process) {
	ctx, cancel := context.WithTimeout(ctx, closeWithin)
	defer cancel()

	for _, p := range all {
		held := s.heldFile(p, v)
		for held != "" && cadence.Sleep(ctx, time.Second) == nil {
			held = s.heldFile(p, v)
		}

		out := &output{log: &p.app.log, process: p.number}
		if held != "" {
			const text = "the process keeps %s of an earlier output open, so it gets no new users; open the file for each use instead"
			out.note(oneLine(fmt.Sprintf(text, held), maxLine))
			continue
		}
		out.note("the process now has the output of " + v.output.Began.Format(time.RFC3339))
		done = append(done, p)
	}
	return done
}

// heldFile returns the name of a file of an earlier output that a process has open although it differs in v, or "".
func (s *Server) heldFile(p *process, v *version) string {
	var pid int
	var before *version
	s.locked(func() { pid, before = p.pid, p.runs() })
	dir, _ := filepath.EvalSymlinks(p.dir) // The system reports paths without links.

	for _, path := range s.o.system.openFiles(s.ctx, pid) {
		inCopy, isOwn := strings.CutPrefix(strings.TrimSuffix(path, " (deleted)"), dir+"/")
		top, name, _ := strings.Cut(inCopy, "/")
		isStaged := strings.HasPrefix(top, OutputDir+"-") && top != filepath.Base(p.live.targets)
		isReplaced := isStaged || top == readOnlyDir
		isEarlierOutput := isOwn && isReplaced && isOutput(name)

		// The versions are compared, because the app can plant anything in its copy.
		if isEarlierOutput && differs(name, before, v) {
			return name
		}
	}
	return ""
}

// differs reports whether a file has another content in two versions, or cannot be read in one of them.
func differs(name string, a, b *version) bool {
	var sums []string
	for _, v := range []*version{a, b} {
		f, err := os.Open(filepath.Join(v.dir, name))
		if err != nil {
			return true
		}

		hash := sha256.New()
		_, err = io.Copy(hash, f)
		_ = f.Close()
		if err != nil {
			return true
		}
		sums = append(sums, string(hash.Sum(nil)))
	}
	return sums[0] != sums[1]
}

// exchangeOutput replaces the output in the copy of a running process with that of v. The app can plant links anywhere in its copy, so
// the engine writes only into new directories beside it, and the exchange follows no link.
func (s *Server) exchangeOutput(p *process, v *version) error {
	for _, dir := range p.live.replaced {
		s.remove(dir)
	}

	files, err := listFiles(v.dir)
	if err != nil {
		return err
	}
	staged, err := os.MkdirTemp(p.dir, OutputDir+"-")
	if err != nil {
		return err
	}
	targets := staged + "-" + readOnlyDir
	p.live.replaced = []string{staged, targets}

	if err := s.stageOutput(v, staged, targets, files); err != nil {
		return err
	}
	if err := s.exchangeStaged(p, filepath.Join(staged, OutputDir)); err != nil {
		return fmt.Errorf("exchange %s/: %w", OutputDir, err)
	}

	p.noteTimes(files)
	p.live.replaced = []string{staged, cmp.Or(p.live.targets, filepath.Join(p.dir, readOnlyDir, OutputDir))}
	p.live.targets = targets
	return nil
}

// exchangeStaged exchanges a staged output with that in the copy of a process.
func (s *Server) exchangeStaged(p *process, staged string) error {
	work := filepath.Join(p.dir, copyDir)
	present := filepath.Join(work, OutputDir)
	if !s.needsModes(p.version) {
		return exchange(staged, present)
	}

	// Only a writable directory can move, and only between writable ones.
	setModes := func(mode os.FileMode) error {
		return cmp.Or(os.Chmod(work, mode), os.Chmod(present, mode), os.Chmod(staged, mode))
	}
	return cmp.Or(denyWrites(staged), setModes(0o700), exchange(staged, present), setModes(0o500))
}

// stageOutput copies the output among a version's files, with its empty directories.
func (s *Server) stageOutput(v *version, to, targets string, files []file) error {
	for _, dir := range append(emptyOutputDirs(os.DirFS(v.dir)), OutputDir) {
		if err := os.MkdirAll(filepath.Join(to, dir), 0o770); err != nil { //nolint:gosec // as in prepareLaunch
			return err
		}
	}
	return s.placeFiles(v, to, targets, slices.DeleteFunc(slices.Clone(files), func(f file) bool { return !isOutput(f.path) }))
}

// removeCopy deletes the directory of a process that has ended, once nothing is being staged there.
func (s *Server) removeCopy(p *process) {
	p.app.exchanging.Lock()
	defer p.app.exchanging.Unlock()
	s.remove(p.dir)
}
