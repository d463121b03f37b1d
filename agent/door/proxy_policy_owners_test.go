package door

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// ownerCase is one request while n0 and n1 each have an engine of their own. Sessions open on n0 if they can, and the user is at n2.
type ownerCase struct {
	first, second string // the refusals of n0 and n1; see attemptLog.intercept
	event         string // a key of ownerEvents, or ""
	request       string // such as "open GET"
}

// The IDs of n0 and n1.
const (
	firstID  peer.ID = "aaaaaaaaaaaaaaaa"
	secondID peer.ID = "bbbbbbbbbbbbbbbb"
)

var otherOf = map[peer.ID]peer.ID{firstID: secondID, secondID: firstID}

// ownerEvents happen to n0 just before the request.
var ownerEvents = map[string]func(s *testCluster){
	"is killed":                 func(s *testCluster) { s.kill(s.nodes[0]) },
	"is killed with its engine": func(s *testCluster) { s.keepsWork.Store(false); s.kill(s.nodes[0]) },
	"stops":                     func(s *testCluster) { s.nodes[0].stop(s.t) },
	"is silent":                 func(s *testCluster) { s.silence(s.nodes[0], time.Minute) },
	"is silent for 4s":          func(s *testCluster) { s.silence(s.nodes[0], 4*time.Second) },
	"has been silent for 5s":    func(s *testCluster) { s.silence(s.nodes[0], time.Minute); time.Sleep(5 * time.Second) },
	"is cut off from the door":  func(s *testCluster) { s.net.Cut(s.nodes[2].host, s.nodes[0].host); s.dropIdle(s.nodes[2]) },

	"has an engine that drops requests": func(s *testCluster) { s.nodes[0].engine.on(drop) },
	"has an engine that drops requests after 2s": func(s *testCluster) {
		s.nodes[0].engine.on(func(w http.ResponseWriter, r *http.Request) { time.Sleep(2 * time.Second); drop(w, r) })
	},
	"has an engine that drops one request": func(s *testCluster) {
		e := s.nodes[0].engine
		e.on(func(w http.ResponseWriter, r *http.Request) { e.on(nil); drop(w, r) })
	},
	"has an engine that crashes on it": func(s *testCluster) { s.nodes[0].engine.crashOn("/") },
}

// crashOn makes the engine exit when it receives a request for a path with the prefix.
func (e *fakeEngine) crashOn(prefix string) {
	e.on(func(w http.ResponseWriter, r *http.Request) {
		if !strings.HasPrefix(r.URL.Path, prefix) {
			_ = json.NewEncoder(w).Encode(seen{Engine: e.name})
			return
		}
		e.set(func() { _ = e.listen.Close(); e.server.SetKeepAlivesEnabled(false) })
		drop(w, r)
	})
}

func ownerCases() (all []ownerCase) {
	var failures []ownerCase
	for _, first := range []string{
		"moved", "ended then works", "ended", "another user then works", "full", "no seat", "not home", "not home then works",
		"gone", "gone then gone then works", "unreachable", "unreachable then works", "lost then works", "lost then gone", "lost then just dead",
		"just dead then just dead then works", "just dead then gone then works", "long dead",
	} {
		failures = append(failures, ownerCase{first: first, second: otherWorks})
	}
	for _, second := range []string{"moved", "ended then works", "gone", "long dead", "lost"} {
		failures = append(failures, ownerCase{first: "moved", second: second}, ownerCase{first: "long dead", second: second})
	}
	for event := range ownerEvents {
		failures = append(failures, ownerCase{event: event})
	}
	slices.SortStableFunc(failures, func(a, b ownerCase) int { return strings.Compare(a.event, b.event) })

	for _, c := range failures {
		for _, c.request = range []string{"open GET", "open POST", "open PUT", "open upload", "new GET"} {
			// These methods differ only once an engine may have received the request.
			mayBeSent := c.event != "" || strings.Contains(c.first+c.second, "lost")
			if mayBeSent || !strings.Contains(c.request, " P") {
				all = append(all, c)
			}
		}
	}
	return all
}

func (c ownerCase) name() string {
	if c.event != "" {
		return fmt.Sprintf("n0 %s: %s", c.event, c.request)
	}
	return fmt.Sprintf("n0 %s, n1 %s: %s", c.first, c.second, c.request)
}

// homes makes n0 the home of all documents, if the case needs one.
func (c ownerCase) homes() Homes {
	if !strings.Contains(c.first, "not home") {
		return nil
	}
	homes := new(oneHome)
	homes.node.Store(firstID)
	return homes
}

// run sends the request, and describes its attempts and its result.
func (c ownerCase) run(s *testCluster) string {
	first, second, door := s.nodes[0], s.nodes[1], s.nodes[2]
	s.keepsWork.Store(true)
	s.preferFirstOfTwo()

	b := s.browser()
	state, method, _ := strings.Cut(c.request, " ")
	if state == "open" {
		b.ok(door, "/doc/sales")
	}
	b.closeConnections() // Otherwise the client itself could repeat the request.
	synctest.Wait()

	var asked attemptLog
	if c.event != "" {
		ownerEvents[c.event](s)
		defer s.net.HealAll()
	}
	before := first.engine.requests()
	began := time.Now()
	first.agents.Store(asked.intercept(first, c.first, began))
	second.agents.Store(asked.intercept(second, c.second, began))

	body := map[string]string{http.MethodPost: "small", http.MethodPut: "small", "upload": strings.Repeat("x", 100<<10)}[method]
	got, err := b.do(door, strings.Replace(method, "upload", http.MethodPost, 1), "/doc/sales", body)
	testkit.OK(s.t, err)

	result := fmt.Sprintf("%s%d %s", &asked, got.status, cmp.Or(got.code, "from "+got.seen.Engine))
	switch took := time.Since(began); {
	case strings.Contains(c.event, "an engine"):
		return fmt.Sprintf("%s after %v; the engine got %d", result, took, first.engine.requests()-before)
	case c.event == "":
		return fmt.Sprintf("%s after %v", result, took.Round(time.Second))
	case took < 9*time.Second: // The checks of a lost node have a random delay, so the exact time varies.
		return result + " in less than a hold"
	}
	return result + " after the hold"
}

// preferFirstOfTwo leaves only the engines of the first two nodes, and places sessions on the first if it is a candidate.
func (s *testCluster) preferFirstOfTwo() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.editDirectory = func(dir *peers.Directory) { dir.Engines = dir.Engines[:2] }
	s.narrow = func(_ balancer.FilterRequest, all []placement.Candidate) ([]placement.Candidate, string) {
		if i := slices.IndexFunc(all, func(c placement.Candidate) bool { return c.Engine.Node() == firstID }); i >= 0 {
			return all[i : i+1], ""
		}
		return all, ""
	}
}
