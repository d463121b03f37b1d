package door

import (
	"net/http"
	"testing"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

func TestWaitingPagesAreNoFailuresOfTheEngine(t *testing.T) {
	for header, want := range map[string]peer.Failures{"X-Usher-Waiting": peer.FailuresNone, "X-Other": peer.FailuresSuspected} {
		bubble(t, 1, func(s *testCluster) {
			nd := s.nodes[0]
			nd.engine.on(func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set(header, "1")
				w.WriteHeader(http.StatusServiceUnavailable)
			})
			for range 8 {
				b := s.browser()
				b.get(nd, "/")
				b.closeConnections()
			}
			if got := nd.door.owner.Engines()["app"].Work.Read(time.Now().UnixNano()).Failures; got != want {
				t.Errorf("after eight responses with status 503 and %s, the failure level is %d, want %d", header, got, want)
			}
		})
	}
}
