package recovery

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	retryUnsupported = 30 * time.Second
	finishTimeout    = 2 * time.Second // how long a move waits for the requests in progress
	maxCheckTries    = 15              // tries of one restart check, each of which may take session.CallTimeout
	maxNewStarts     = 3               // if startOf changes in more consecutive polls, restarts are not the cause

	// confirmAfter is how long a session must be in use before its restored, unchanged state supersedes the original. A door that is
	// cut off may move a session whose user stays on the old engine, and that copy must not win.
	confirmAfter = 10 * time.Second
)

// source is a local engine whose sessions' states are saved. Service.mu guards the fields that are declared below the field polling.
type source struct {
	Engine
	local    *session.LocalEngine
	checking semaphore
	checks   atomic.Uint64 // how many restart checks have begun
	mute     bool          // the last restart check timed out; guarded by checking
	polling  semaphore

	cursor  string
	start   string        // the part of the cursor that changes at a restart; see startOf
	starts  int           // how many consecutive polls have changed start
	listed  store         // by short ID: states that the engine has listed, until a session claims them
	waited  time.Duration // time since the last periodic poll began
	running bool          // a periodic poll is in progress
	died    bool          // the engine has been dead since the last poll
	problem string        // "", api.StateUnsupported or api.StateFailed
}

// tracked is a local session whose state is saved. Service.mu guards the fields that are declared below the field source.
type tracked struct {
	row    *session.Session
	source *source

	record    *Record       // the session's newest record; may be nil
	moves     int           // the move count to put into the records that this engine produces
	current   bool          // the engine needs no restore
	restoring chan struct{} // non-nil during a restore, and closed afterward
	restored  time.Time
	outcome   string // see api.SessionState.Restore
}

// applicationOf returns the name of a session's application. The name changes if the session's engine is assigned to another application.
func (s *Service) applicationOf(r *session.Session) string {
	return s.cfg.Limits(r.Engine.Name()).Application
}

// shortID returns the part of an ID that engines know.
func shortID(id session.ID) session.ID {
	clear(id[8:])
	return id
}

// lifeOf returns how long a record is kept. It exceeds every idle timeout by the interval at which records are renewed.
func lifeOf(l session.Limits) time.Duration {
	idle := max(l.IdleTimeout, time.Minute)
	for _, d := range l.IdleByDocument {
		idle = max(idle, d.Limit)
	}
	return idle + idle/(renewals-1)
}

// sourceOf returns the source for an engine, or nil if e is nil or does not use recovery. The caller holds s.mu.
func (s *Service) sourceOf(e *session.LocalEngine) *source {
	if e == nil || !e.Recovers() {
		return nil
	}
	if calls, ok := e.Engine.(Engine); ok && s.sources[e] == nil {
		s.sources[e] = &source{
			Engine: calls, local: e, checking: make(semaphore, 1), polling: make(semaphore, 1), waited: s.cfg.Limits(e.Name()).SaveEvery,
		}
	}
	return s.sources[e]
}

// Tick drops expired records, stops tracking closed sessions, starts the polls of engines that are due, and starts sending records to
// other nodes. interval is the time between two calls.
func (s *Service) Tick(interval time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.kept.sweep(s.cfg.Now(), s.cfg.SignOuts())
	engines := s.cfg.Owner.Engines()
	for e := range s.sources {
		if engines[e.Name()] != e || !e.Recovers() { // the engine was removed or replaced, or recovery was turned off
			delete(s.sources, e)
		}
	}
	for _, t := range s.sessions {
		if !s.cfg.Owner.StatusOf(t.row).Open || s.sources[t.row.Engine] != t.source {
			s.retire(t)
		}
	}
	for _, e := range engines {
		if src := s.sourceOf(e); src != nil {
			s.tickSource(src, interval)
		}
	}
	s.replicateSoon() // also without changes, to notice that the keeper is gone
	if len(s.kept.byID) > 0 && len(s.passing) == 0 {
		s.cfg.Go(func() { s.passOn(s.ctx) })
	}
}

// tickSource starts an engine's periodic poll if it is due. If the engine is dead, tickSource instead marks the engine's sessions as
// awaiting their states. The caller holds s.mu.
func (s *Service) tickSource(src *source, interval time.Duration) {
	src.listed.sweep(s.cfg.Now(), nil)
	all := s.trackAll(src)
	// Mark a dead engine's sessions for a restore, because the engine may restart without their states before they move.
	if health, _ := src.local.Health(); health == peer.Dead {
		src.died = true
		for _, t := range all {
			t.current = false
			s.cfg.Owner.SetAwaitsState(t.row, true)
		}
		return
	}
	every := s.cfg.Limits(src.local.Name()).SaveEvery
	if src.problem == api.StateUnsupported {
		every = retryUnsupported
	}
	if src.waited += interval; src.waited < every || src.running || len(all) == 0 {
		return
	}
	src.waited = 0
	src.running = s.cfg.Go(func() {
		_ = s.poll(s.ctx, src) // poll reports failures
		s.mu.Lock()
		defer s.mu.Unlock()
		src.running = false
		s.trackAll(src)
		s.replicateSoon()
	})
}

// poll reads the session states that have changed on an engine into src.listed. If the engine has restarted, poll also marks the sessions
// whose saved state the engine has lost as awaiting that state.
func (s *Service) poll(ctx context.Context, src *source) error {
	if !src.polling.acquire(ctx) {
		return ctx.Err()
	}
	defer src.polling.release()
	s.mu.Lock()
	if src.died { // the cursor and the listed states belong to the dead process
		src.died, src.cursor, src.listed = false, "", store{}
	}
	since, start := src.cursor, src.start
	s.mu.Unlock()
	next, has, err := s.list(ctx, src, since)
	// The engine seems to have restarted. List all its states, because only a full list shows which ones it has lost.
	if err == nil && since != "" && startOf(next) != start {
		s.mu.Lock()
		s.trackAll(src)
		src.listed = store{}
		s.mu.Unlock()
		next, has, err = s.list(ctx, src, "")
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err == nil && startOf(next) == start {
		src.starts = 0
	} else if err == nil {
		src.start, src.starts = startOf(next), src.starts+1
		for _, t := range s.trackAll(src) {
			// The engine has restarted, unless this is the first poll. A saved state that it no longer lists is lost.
			if start != "" && t.record != nil && t.record.State != nil && !has[shortID(t.row.ID)] {
				t.current, t.outcome = false, api.StatePending
				s.cfg.Owner.SetAwaitsState(t.row, true)
			}
		}
	}
	if src.cursor = next; ctx.Err() == nil {
		s.notePoll(src, err)
	}
	return err
}

// list reads the session states that have changed after the cursor since into src.listed. It returns the cursor for the next call, and
// the set of the short session IDs that the engine listed.
func (s *Service) list(ctx context.Context, src *source, since string) (next string, has map[session.ID]bool, err error) {
	life, has := lifeOf(s.cfg.Limits(src.local.Name())), map[session.ID]bool{}
	next, err = src.SessionStates(ctx, since, func(short string, state []byte, problem string) {
		id, err := session.ParseID(short + session.ID{}.Short()) // pad the short ID with zeros
		if err != nil {
			return
		}
		r := &Record{Session: id, Life: life, TooLarge: len(state) > maxState}
		if has[id] = true; !r.TooLarge {
			r.State = state
		}
		if problem == api.StateIncomplete || problem == api.StateFailed {
			r.Problem = problem
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		src.listed.put(r, s.cfg.Now())
	})
	return next, has, err
}

// startOf returns the part of a cursor that changes when its engine restarts.
func startOf(cursor string) string { return strings.TrimRight(cursor, "0123456789") }

// CheckRestart asks an engine whether it has restarted. If it has, CheckRestart marks the sessions whose saved state the engine has lost
// as awaiting that state. Concurrent calls share one check. If the engine does not respond in time, the next periodic poll notices the
// restart.
func (s *Service) CheckRestart(ctx context.Context, e *session.LocalEngine) {
	s.mu.Lock()
	src := s.sourceOf(e)
	// Skip the check if it cannot detect a restart. That includes an engine whose cursor prefix (see startOf) changes with every poll, for
	// which each check would needlessly fetch all states.
	skip := src == nil || src.start == "" || src.starts > maxNewStarts || src.problem == api.StateUnsupported
	s.mu.Unlock()
	if skip {
		return
	}
	arrived := src.checks.Load()
	if !src.checking.acquire(ctx) {
		return
	}
	defer src.checking.release()
	// Another check began after this call did, and it has finished, so its result applies.
	if !src.checks.CompareAndSwap(arrived, arrived+1) {
		return
	}
	s.mu.Lock()
	since, start := src.cursor, src.start
	s.mu.Unlock()
	if next, err := s.cursorOf(src, since); err == nil && startOf(next) != start {
		_ = s.poll(s.ctx, src) // poll reports failures
	}
}

// cursorOf asks an engine for the current cursor of its list of session states. After a timeout it asks again, up to maxCheckTries times,
// unless the engine is serving other requests or the previous check timed out too. It retries because a supervisor such as gunicorn
// accepts connections long before the new process serves them. The caller holds src.checking.
func (s *Service) cursorOf(src *source, since string) (string, error) {
	for try := 1; ; try++ {
		served := src.local.Served()
		ctx, cancel := context.WithTimeout(s.ctx, session.CallTimeout) // not the request's context: other requests share the result
		next, err := src.SessionsCursor(ctx, since)
		late := err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded)
		cancel()
		// Give up if the previous check timed out too, or if the engine serves other requests and so is not starting.
		if !late || src.mute || src.local.Served() != served || try == maxCheckTries {
			src.mute = late
			return next, err
		}
	}
}

// notePoll records the result of a poll, and logs a problem when it begins.
func (s *Service) notePoll(src *source, err error) {
	before, log := src.problem, s.cfg.Log.Warn
	switch {
	case err == nil:
		src.problem = ""
		return
	case errors.Is(err, errors.ErrUnsupported):
		src.problem, log = api.StateUnsupported, s.cfg.Log.Info
	default:
		src.problem = api.StateFailed
		s.failures.WithLabelValues("engine").Inc()
	}
	if src.problem != before {
		log().Str(logs.Engine, src.local.Name()).Err(err).Msg("cannot save the states of an engine's sessions")
	}
}

func (s *Service) trackAll(src *source) (all []*tracked) {
	for _, r := range s.cfg.Owner.SessionsOn(src.local) {
		if t := s.track(r); t != nil {
			all = append(all, t)
		}
	}
	return all
}

// track brings a session's record up to date with what its engine has listed and other nodes have sent. It returns nil if the session
// is not open or does not use recovery. The caller holds s.mu.
func (s *Service) track(r *session.Session) *tracked {
	st, src := s.cfg.Owner.StatusOf(r), s.sourceOf(r.Engine)
	if !st.Open || src == nil {
		return nil
	}
	t := s.sessions[r.ID]
	if t == nil || t.row != r {
		if t != nil {
			s.retire(t)
		}
		t = &tracked{row: r, source: src}
		s.sessions[r.ID] = t
	}
	// Another node has sent a newer record. Records made here must outrank it, and a session that awaits a state takes it over.
	if kept := s.kept.get(r.ID); kept.newer(t.record) && (st.AwaitsState || t.record == nil) {
		t.moves = max(t.moves, kept.Moves+1)
		if st.AwaitsState && kept.belongsTo(s.applicationOf(r), st.User, s.cfg.SignOuts()) {
			t.record, t.current, t.outcome = kept, false, api.StatePending
		}
	}
	if t.current = t.current || !st.AwaitsState; t.current {
		s.update(t, st)
	}
	return t
}

// update gives a session a new record if its state, user or application has changed.
func (s *Service) update(t *tracked, st session.Status) {
	old, listed, now := t.record, t.source.listed.take(shortID(t.row.ID)), s.cfg.Now()
	if listed == nil {
		if listed = old; old == nil {
			return
		}
	}
	sequence, life, application := now.UnixNano(), lifeOf(s.cfg.Limits(t.row.Engine.Name())), s.applicationOf(t.row)
	if old != nil {
		same := bytes.Equal(listed.State, old.State) && listed.TooLarge == old.TooLarge && listed.Problem == old.Problem &&
			string(old.User) == st.User && old.SignIn == st.SignIn && old.Life == life && old.Application == application
		// An unchanged state needs a new record only to confirm a move; see confirmAfter.
		if same && (old.Moves >= t.moves || now.Sub(t.restored)-st.Idle < confirmAfter) {
			return
		}
		sequence = max(sequence, old.Sequence+1) // even if the clock was set back
	}
	t.moves = max(t.moves, int(st.Moves))
	t.record = &Record{
		Session: t.row.ID, Application: application, User: []byte(st.User), SignIn: st.SignIn, Engine: t.row.Engine.ID,
		Moves: t.moves, Sequence: sequence, Life: life, TooLarge: listed.TooLarge, Problem: listed.Problem, State: listed.State,
	}
}

// retire stops tracking a session. Its state is erased unless the session may continue elsewhere.
func (s *Service) retire(t *tracked) {
	delete(s.sessions, t.row.ID)
	last := t.record
	if last == nil {
		return
	}
	if s.cfg.Owner.StatusOf(t.row).Ended || !t.row.Engine.Recovers() {
		last = last.erased()
	}
	s.kept.put(last, s.cfg.Now())
	s.final = append(s.final, last)
}

// Depart pauses the requests of a session that is about to move, and sends the session's latest state to the new node. The caller must
// call release after the move, even if Depart returns an error. An error means that the move would lose the user's work.
func (s *Service) Depart(ctx context.Context, r *session.Session, to peer.ID, why ending.Reason) (release func(), err error) {
	s.mu.Lock()
	t := s.track(r)
	stateless := t == nil || t.record == nil && t.source.problem == api.StateUnsupported
	s.mu.Unlock()
	if stateless {
		return func() {}, nil
	}
	finish, cancel := context.WithTimeout(ctx, finishTimeout)
	defer cancel()
	release = s.cfg.Owner.Hold(finish, r, why)
	if health, _ := r.Engine.Health(); health == peer.Healthy { // otherwise the last saved state is the best there is
		err = s.poll(ctx, t.source)
	}
	s.mu.Lock()
	s.track(r)
	last := t.record
	s.mu.Unlock()
	switch {
	case last == nil:
		return release, nil
	case err != nil && !errors.Is(err, errors.ErrUnsupported):
		return release, fmt.Errorf("cannot save the session's state: %w", err)
	case to != s.cfg.Self:
		if _, err := s.send(ctx, to, []*Record{last}); err != nil {
			return release, fmt.Errorf("cannot send the session's state to %s: %w", s.cfg.Directory().NodeName(to), err)
		}
	}
	return release, nil
}

// Flush saves all states and sends them to the keeper, so that a stopping agent loses as little as possible.
func (s *Service) Flush(ctx context.Context) {
	for _, e := range s.cfg.Owner.Engines() {
		s.mu.Lock()
		src := s.sourceOf(e)
		s.mu.Unlock()
		if src != nil && s.poll(ctx, src) == nil {
			s.mu.Lock()
			s.trackAll(src)
			s.mu.Unlock()
		}
	}
	s.replicate(ctx)
	s.passOn(ctx)
}
