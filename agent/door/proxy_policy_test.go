package door

import (
	"cmp"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// The golden file lists the attempts of one request in order, and what the user gets when. In its first part, a shared engine has the
// routes n0, which fails, and n1. The user is at n0, or at n2, which is no route. For the second part, see ownerCase.
func TestRequestChoosesItsRoutesAndWaits(t *testing.T) {
	testtier.Cluster(t, "starts three doors for each of about 300 cases")
	renameThirdEngine := func(nd *node, c *Config) {
		if nd.name == "n2" {
			c.Local = []session.Engine{otherEngine{nd.engine}}
		}
	}

	var table strings.Builder
	for _, c := range routeCases() {
		bubbleWith(t, 3, renameThirdEngine, func(s *testCluster) {
			fmt.Fprintf(&table, "%-70s%s\n", c.name(), c.run(s))
		})
	}
	table.WriteString("\n")
	for _, c := range ownerCases() {
		configure := func(nd *node, cfg *Config) { cfg.Homes = c.homes() }
		bubbleWith(t, 3, configure, func(s *testCluster) {
			fmt.Fprintf(&table, "%-70s%s\n", c.name(), c.run(s))
		})
	}
	testkit.Golden(t, "testdata/routes.txt", table.String())
}

// otherEngine is an engine that is not the shared one.
type otherEngine struct{ *fakeEngine }

func (otherEngine) Name() string { return "other" }

// routeCase is one request during one kind of failure.
type routeCase struct {
	isAtRoute bool   // the user's door is n0
	refusal   string // of n0
	isOpen    bool   // the user has a session
	isUpload  bool   // the body is streamed
	other     string // the state of n1
}

// The states of the second route.
const (
	otherWorks     = "works"
	otherRefuses   = "refuses too" // although its report says that the engine works
	otherIsDead    = "reports dead"
	otherFindsDead = "finds it dead"    // while n0 reports it as busy
	otherFailed    = "taken for failed" // although it works
)

func routeCases() (all []routeCase) {
	for _, refusal := range []string{
		"just dead", "long dead", "silent", "unhealthy", "busy", "circuit", "not here", "lost", "hung", "gone", "unreachable",
	} {
		others := []string{otherWorks, otherRefuses, otherIsDead, otherFailed}
		if refusal == "silent" {
			others = append(others, otherFindsDead)
		}
		for _, other := range others {
			for i := range 8 {
				c := routeCase{isAtRoute: i&4 != 0, refusal: refusal, isOpen: i&2 == 0, isUpload: i&1 != 0, other: other}

				// A body that has gone to another node cannot be sent again, so the other route does not matter.
				isSpent := c.isUpload && !c.isAtRoute && other != otherWorks
				// Only a local engine that is down gets special treatment.
				isLikeRemote := c.isAtRoute && !slices.Contains([]string{"just dead", "long dead", "silent"}, refusal)
				if !isSpent && !isLikeRemote {
					all = append(all, c)
				}
			}
		}
	}
	return all
}

func (c routeCase) name() string {
	pick := func(is bool, yes, no string) string {
		if is {
			return yes
		}
		return no
	}
	return fmt.Sprintf("n0 %s, n1 %s: %s %s at %s",
		c.refusal, c.other, pick(c.isOpen, "open", "new"), pick(c.isUpload, "upload", "GET"), pick(c.isAtRoute, "n0", "n2"))
}

// run sends the request, and describes its attempts and its result.
func (c routeCase) run(s *testCluster) string {
	first, second, door := s.nodes[0], s.nodes[1], s.nodes[2]
	if c.isAtRoute {
		door = first
	}
	s.keepsWork.Store(true)
	s.shareAmongFirstTwo(nil)

	b := s.browser()
	if c.isOpen {
		b.ok(door, "/")
	}
	s.freezeReports()
	s.shareAmongFirstTwo(func(dir *peers.Directory) {
		switch c.other {
		case otherIsDead:
			dir.Engines[1].Health = peer.Dead
		case otherFindsDead:
			dir.Engines[0].Health = peer.Unhealthy
			dir.Engines[0].Busy = true
		case otherFailed:
			info := dir.Nodes[second.id]
			info.Status = peer.StatusFailed
			dir.Nodes[second.id] = info
		}
	})
	synctest.Wait()

	var asked attemptLog
	began := time.Now()
	first.agents.Store(asked.intercept(first, c.refusal, began))
	refusals := map[string]string{otherRefuses: c.refusal, otherIsDead: c.refusal, otherFindsDead: "long dead"}
	second.agents.Store(asked.intercept(second, refusals[c.other], began))
	if c.isAtRoute {
		c.breakEngine(first.engine, s.current().Place.FailAfter)
	}

	method, body := http.MethodGet, ""
	if c.isUpload {
		method, body = http.MethodPost, strings.Repeat("x", 100<<10)
	}
	got, err := b.do(door, method, "/", body)
	testkit.OK(s.t, err)
	return fmt.Sprintf("%s%d %s after %v", &asked, got.status, cmp.Or(got.code, "from "+got.seen.Engine), time.Since(began))
}

// breakEngine makes the door's own engine fail as the case says.
func (c routeCase) breakEngine(e *fakeEngine, failAfter time.Duration) {
	e.stop()
	synctest.Wait()
	e.set(func() {
		e.isSilent = c.refusal == "silent"
		switch c.refusal {
		case "just dead":
			e.health, e.since = peer.Dead, time.Now()
		case "long dead":
			e.health, e.since = peer.Dead, time.Now().Add(-failAfter)
		}
	})
}

// shareAmongFirstTwo makes the first two nodes routes to one engine. edit, unless it is nil, changes each directory before that.
func (s *testCluster) shareAmongFirstTwo(edit func(*peers.Directory)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.editDirectory = func(dir *peers.Directory) {
		dir.Engines = []placement.Candidate{dir.Engines[0], dir.Engines[1]}
		if edit != nil {
			edit(dir)
		}
		shareEngine(dir)
	}
}

// attemptLog lists the nodes that have received a user's request from another one.
type attemptLog struct {
	mu    sync.Mutex
	nodes []string
}

// intercept returns a handler that logs the attempts at a node. script lists their refusals, separated by " then ". The last one repeats,
// and "" or "works" lets an attempt pass.
func (l *attemptLog) intercept(nd *node, script string, began time.Time) *agentsFunc {
	handler := agentsFunc(func(inner http.Handler, w http.ResponseWriter, r *http.Request) {
		refusal := ""
		if r.Header.Get(fieldSession) != "" {
			l.mu.Lock()
			l.nodes = append(l.nodes, nd.name)
			next, rest, _ := strings.Cut(script, " then ")
			refusal, script = next, cmp.Or(rest, script)
			l.mu.Unlock()
		}
		if refusal == "" || refusal == otherWorks {
			inner.ServeHTTP(w, r)
			return
		}

		_, _ = io.Copy(io.Discard, r.Body)
		writeRefusal(w.Header(), refusal, time.Since(began))
		if refusal == "moved" {
			w.Header().Set(fieldMovedTo, string(peer.MakeEngineID(otherOf[nd.id], "app")))
		}
		w.WriteHeader(http.StatusServiceUnavailable)
	})
	return &handler
}

// writeRefusal sets the headers of a refusal that has lasted for some time.
func writeRefusal(h http.Header, refusal string, lasted time.Duration) {
	code := map[string]session.Refusal{
		"just dead": session.RefusedDead, "long dead": session.RefusedDead, "silent": session.RefusedBusy, "busy": session.RefusedBusy,
		"circuit": session.RefusedBusy, "unhealthy": session.RefusedUnhealthy, "not here": session.RefusedNotHere, "lost": session.RefusedLost,
		"hung": session.RefusedUnhealthy, "gone": session.RefusedGone, "unreachable": session.RefusedUnreachable,
		"moved": session.RefusedMoved, "ended": session.RefusedEnded, "another user": session.RefusedOtherUser, "full": session.RefusedFull,
		"no seat": session.RefusedNoSeat, "not home": session.RefusedNotHome,
	}[refusal]
	h.Set(session.HeaderRefused, string(code))

	switch refusal {
	case "just dead":
		h.Set(fieldDeadFor, strconv.FormatInt(lasted.Milliseconds(), 10))
	case "long dead":
		h.Set(fieldDeadFor, "3600000")
	case "silent":
		h.Set(fieldSilent, "1")
	case "hung":
		h.Set(fieldHung, "1")
	case "circuit":
		h.Set(fieldShutFor, "5000")
	}
}

// String lists the nodes, with a count for repeated attempts.
func (l *attemptLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()

	if len(l.nodes) > 4 && len(slices.Compact(slices.Clone(l.nodes))) == len(l.nodes) {
		return fmt.Sprintf("%s and %s in turn (%d attempts), ", l.nodes[0], l.nodes[1], len(l.nodes))
	}

	var text strings.Builder
	for rest := l.nodes; len(rest) > 0; {
		n := 1
		for n < len(rest) && rest[n] == rest[0] {
			n++
		}

		text.WriteString(rest[0])
		if n > 1 {
			fmt.Fprintf(&text, " (%d times)", n)
		}
		text.WriteString(", ")
		rest = rest[n:]
	}
	return text.String()
}
