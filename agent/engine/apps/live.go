package apps

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"
)

// With refresh.live, an app's current processes get each new output, instead of being replaced by the process that has tried it.
// See ADR 0122.
//
//	process/app/output  <-- exchange -->  process/output-1/output      the new copy, and afterward the replaced one
//	                                      process/output-1-read-only   the targets of its links; see share

const noLiveText = "this node's system cannot exchange directories, so open pages keep their data despite refresh.live"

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
	// A deployment or reload is meant to replace the processes.
	if p.ended != nil || p == a.reload {
		return nil
	}

	return where(a.processes, func(q *process) bool {
		isCurrent := q.ready && !q.outdated
		isEarlier := slices.Index(a.versions, q.runs()) < slices.Index(a.versions, p.version)
		return isCurrent && isEarlier && q.version.codeID() == p.version.codeID()
	})
}

// finishStart makes a process ready that has passed its checks, unless it only had to try new output for others.
func (s *Server) finishStart(ctx context.Context, p *process) {
	a := p.app
	var followers []*process
	if p.version.isLive() {
		a.exchanging.Lock()
		defer a.exchanging.Unlock()
		followers = s.passOutput(p)
	}

	s.update(func() {
		for _, q := range followers {
			q.follows = p.version
		}

		// Meanwhile, a new secret may have outdated the followers, or a deployment may have taken p for its trial.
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
			out.note("the process now has the output of " + p.version.output.Began.Format(time.RFC3339))
			done = append(done, q)
		}
	}
	return done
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
	if err := exchange(filepath.Join(staged, OutputDir), filepath.Join(p.dir, copyDir, OutputDir)); err != nil {
		return fmt.Errorf("exchange %s/: %w", OutputDir, err)
	}

	p.noteTimes(files)
	p.live.replaced = []string{staged, cmp.Or(p.live.targets, filepath.Join(p.dir, readOnlyDir, OutputDir))}
	p.live.targets = targets
	return nil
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
