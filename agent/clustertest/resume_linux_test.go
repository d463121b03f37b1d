package clustertest

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/wire/resume"
)

const resumePath = "/doc/sales/websocket/?usher-resume=ID&got=0"

// serveLink imitates the engine's end of a resumable page.
func serveLink(w http.ResponseWriter, r *http.Request) {
	w.Header().Set(resume.Header, "1")
	if r.Header.Get("Upgrade") == "" {
		w.WriteHeader(http.StatusNoContent)
	} else if c, err := websocket.Accept(w, r, nil); err == nil {
		c.CloseRead(context.Background())
	}
}

// openPage connects the user's page through a door. The channel receives the code with which its link closes.
func (s *appDataCluster) openPage(door *Node) <-chan websocket.StatusCode {
	ws, _, err := s.user.At(door).Dial("/doc/sales/websocket/?usher-resume=new")
	testkit.OK(s.T, err)
	closed := make(chan websocket.StatusCode, 1)
	go func() {
		ctx, cancel := context.WithTimeout(s.T.Context(), 2*time.Minute)
		defer cancel()
		_, _, err := ws.Read(ctx)
		closed <- websocket.CloseStatus(err)
	}()
	return closed
}

func TestRestartThatKeepsAppsNeitherWaitsForPagesNorMovesHomes(t *testing.T) {
	withSavingApp(t, func(t *testing.T, s *appDataCluster) {
		home := s.add(s.Node(1), "x")
		door := s.besides(home)
		for _, deadline := range []time.Duration{time.Minute, time.Millisecond} {
			closed, began := s.openPage(door), time.Now()
			s.succeeds(door.API().Restart(t.Context(), home.Name, api.RestartSpec{KeepApps: true, Deadline: api.Duration(deadline)}))
			testkit.OK(t, home.Ended())
			s.equal("the drain has waited", time.Since(began) > 20*time.Second, false)
			s.equal("the close code", <-closed, websocket.StatusServiceRestart)
			home.Start()
			s.equal("a resume", s.user.At(door).Get(resumePath).status, http.StatusNoContent)
			awaitStates(s.Cluster, door, time.Minute, "n1 active, n2 active, n3 active")
			s.Settle()
			installed, err := door.API().Installation(t.Context(), home.Name)
			testkit.OK(t, err)
			s.equal("disconnected pages", installed.Disconnected, 0)
		}
		s.equal("the home", s.add(door, "xx").Name, home.Name)
		s.equal("exits of the app", s.savers[home].exits, 0)
		if got := strings.Join(statusAt(t, home).Warnings, "\n"); !strings.Contains(got, "still runs version v1") {
			t.Errorf("the warnings are %q, want one with the version of the engine", got)
		}
	})
}

func TestResumeNeitherMovesNorOpensASession(t *testing.T) {
	withSavingApp(t, func(t *testing.T, s *appDataCluster) {
		home := s.add(s.Node(1), "x")
		door := s.besides(home)
		s.equal("a resume without a cookie", s.NewBrowser(door).Get(resumePath).status, http.StatusGone)
		home.Crash()
		listen(t, home, home.Host.IP()+":9000", s.savers[home]) // Only the agent has died.
		for range 4 {
			time.Sleep(15 * time.Second)
			s.equal("a resume during the outage", s.user.At(door).Get(resumePath).header.Get("X-Usher-Error"), "page_unreachable")
		}
		home.Start()
		home.WaitReady()
		s.Settle()
		s.equal("a resume afterward", s.user.At(door).Get(resumePath).status, http.StatusNoContent)
		s.equal("exits of the app", s.savers[home].exits, 0)
	})
}

func TestPageEndsWithItsSessionOrItsGrant(t *testing.T) {
	withSavingApp(t, func(t *testing.T, s *appDataCluster) {
		home := s.add(s.Node(1), "x")
		door := s.besides(home)
		closed := s.openPage(door)
		s.succeeds(s.admin.Drain(t.Context(), home.Name, api.StateChange{Deadline: api.Duration(time.Second)}))
		s.equal("the close code at a drain's deadline", <-closed, websocket.StatusNormalClosure)
		s.equal("a resume of the ended session", s.user.At(door).Get(resumePath).status, http.StatusGone)

		s.add(door, "xx")
		closed = s.openPage(door)
		s.succeeds(s.admin.PutGrant(t.Context(), "other", api.GrantSpec{Document: "other", To: []string{"anyone"}}))
		s.equal("the close code without a grant", <-closed, websocket.StatusNormalClosure)
		s.equal("a resume without a grant", s.user.At(door).Get(resumePath).status, http.StatusForbidden)
	})
}
