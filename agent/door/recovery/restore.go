package recovery

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	findNewer = time.Second     // how long to wait for further keepers once a record is known
	findAny   = 5 * time.Second // how long to wait otherwise; keepers are busiest right after a node was lost
)

// ErrOtherUser means that the session has turned out to belong to another user, so the request must not reach its engine.
var ErrOtherUser = errors.New("the session belongs to another user")

// Restore gives a session's state to its engine, if the session awaits that. Concurrent requests wait for the same attempt, which
// continues if they are canceled. user has the headers that name the user, and Restore takes ownership of it. The only errors are
// ErrOtherUser and ctx's; after any other failure, the session starts empty.
func (s *Service) Restore(ctx context.Context, r *session.Session, c session.Claim, user http.Header) error {
	for { // Repeat, because an attempt that another user's request started does not restore the state.
		done, err := s.beginRestore(r, c, user)
		if done == nil {
			return err
		}
		select {
		case <-done:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// beginRestore starts restoring a session's state, unless a restore is already running, and returns a channel that is closed when the
// restore ends. The channel is nil if there is nothing to wait for. The error is ErrOtherUser if the session belongs to another user than
// the request.
func (s *Service) beginRestore(r *session.Session, c session.Claim, user http.Header) (<-chan struct{}, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	t, st := s.track(r), s.cfg.Owner.StatusOf(r)
	switch {
	case st.User != c.User:
		return nil, ErrOtherUser
	case t == nil || !st.AwaitsState:
		return nil, nil
	case t.restoring != nil:
		return t.restoring, nil
	}
	if document := cmp.Or(c.Document, st.Document); document != "" {
		if application := s.applicationOf(r); application != "" {
			document = strings.TrimPrefix(document, application+":") // engines know the document without the application's prefix
		}
		user.Set("X-Usher-Document", url.QueryEscape(document))
	}
	started := s.cfg.Go(func() {
		s.find(r.ID, cmp.Or(st.Left.From, r.Engine.ID).Node(), c.CookieNode)
		if !s.turnAway(t, c.User) {
			s.finish(t, s.restore(t, user))
		}
	})
	if started {
		t.restoring = make(chan struct{})
	}
	return t.restoring, nil
}

// turnAway ends a restore attempt and returns true if the session does not belong to the user whose request started the attempt. A
// cookie that was issued while its session was anonymous names no user. So after a restart or a move, only the record says who the
// session's user is, and the engine may still have that user's state.
func (s *Service) turnAway(t *tracked, user string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r := s.kept.get(t.row.ID); r.newer(t.record) && !t.current && r.excludes(s.cfg.Owner.StatusOf(t.row).User) {
		s.cfg.Owner.SetUser(t.row, string(r.User))
		s.restores.WithLabelValues(api.StateDenied).Inc()
	} else if s.cfg.Owner.StatusOf(t.row).User == user {
		return false
	}
	close(t.restoring)
	t.restoring = nil
	return true
}

// find fetches a session's records from its former owners and their keepers into s.kept.
func (s *Service) find(id session.ID, owners ...peer.ID) {
	var nodes []peer.ID
	for _, owner := range owners {
		if owner != "" {
			nodes = append(append(nodes, owner), s.keepersOf(owner)...)
		}
	}
	slices.Sort(nodes)
	ctx, cancel := context.WithTimeout(s.ctx, findAny)
	defer cancel()
	hurry := sync.OnceFunc(func() { time.AfterFunc(findNewer, cancel) })
	if own, _ := s.ServeFind(FindRequest{id}); len(own.Records) > 0 {
		hurry()
	}
	var calls sync.WaitGroup
	for _, node := range slices.Compact(nodes) {
		if node == s.cfg.Self || !s.live(node) {
			continue
		}
		calls.Go(func() {
			var found Records
			if s.cfg.Call(ctx, node, FindPath, FindRequest{id}, &found) == nil && len(found.Records) > 0 {
				_, _ = s.ServeKeep(found) // a malformed record counts as missing
				hurry()
			}
		})
	}
	calls.Wait()
}

// restore sends the newest record to the engine. It returns the outcome, or "" if the engine already has the state.
func (s *Service) restore(t *tracked, h http.Header) string {
	id := t.row.ID
	s.mu.Lock()
	s.track(t.row)
	r, current := cmp.Or(t.record, s.kept.get(id)), t.current
	s.mu.Unlock()
	switch st := s.cfg.Owner.StatusOf(t.row); {
	// Report no outcome if the engine needs no restore, if the session is no longer open, or if it has no record and never moved, in which
	// case nothing was lost.
	case current, !st.Open, r == nil && st.Left.From == "":
		return ""
	case r == nil:
		return api.StateNotFound
	case !r.belongsTo(s.applicationOf(t.row), st.User, s.cfg.SignOuts()):
		return api.StateDenied
	// Only the agent has restarted. The engine still has the state, so there is nothing to restore.
	case r.Engine == t.row.Engine.ID && s.engineHas(t):
		return ""
	case r.TooLarge:
		return api.StateTooLarge
	case r.State == nil:
		return api.StateNotFound
	}
	switch accepted, err := t.source.RestoreSession(s.ctx, id.Short(), r.State, h); {
	case err != nil:
		s.cfg.Log.Warn().Str(logs.Session, id.Short()).Str(logs.Engine, t.row.Engine.Name()).Err(err).
			Msg("cannot restore a session's state")
		return api.StateFailed
	case !accepted:
		return api.StateRefused
	}
	return api.StateRestored
}

// engineHas polls the engine and reports whether it already holds a state for the session, one that is not yet in the session's record.
func (s *Service) engineHas(t *tracked) bool {
	// Ignore a failed poll, so that the state is restored when in doubt. A needless restore loses at most the work since the last save,
	// while a skipped one could lose all of it.
	_ = s.poll(s.ctx, t.source)
	s.mu.Lock()
	defer s.mu.Unlock()
	return t.source.listed.get(shortID(t.row.ID)) != nil
}

// finish records the outcome of a restore and lets the session's requests continue.
func (s *Service) finish(t *tracked, outcome string) {
	// A poll in progress may list a state that the engine still had from an earlier stay. Wait for it, and discard that state.
	if outcome == api.StateRestored && t.source.polling.acquire(s.ctx) {
		defer t.source.polling.release()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch outcome {
	case api.StateRestored:
		t.source.listed.take(shortID(t.row.ID))
	case api.StateDenied, api.StateRefused, api.StateTooLarge:
		t.record = nil // drop the record, so that it is not saved again as this session's state
	}
	if outcome != "" {
		s.restores.WithLabelValues(outcome).Inc()
	}
	if outcome != "" || t.outcome == api.StatePending {
		t.outcome = outcome
	}
	s.cfg.Owner.SetAwaitsState(t.row, false)
	close(t.restoring)
	t.restoring, t.restored, t.current = nil, s.cfg.Now(), true
}
