package clustertest

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestDrainWaitsForALibrarysDownloadsButNotForItsReaders(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newLibrarySite(t, "wiki.example")
		n, text := c.Node(1), strings.Repeat("0123456789", 400_000)
		c.succeeds(n.putFile(t.Context(), "site", "www/large.txt", text))
		c.succeeds(n.API().Drain(t.Context(), "n2", api.StateChange{}))
		time.Sleep(5 * time.Second)

		idle, busy := c.user(c.Node(3)), c.user(c.Node(3))
		before := idle.Get("/")
		request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, busy.baseURL()+"/large.txt", http.NoBody)
		testkit.OK(t, err)
		request.Host = busy.jar.host
		download, err := busy.httpClient().Do(request)
		testkit.OK(t, err)
		defer download.Body.Close()

		state := func() peer.State {
			time.Sleep(8 * time.Second)
			node, err := n.API().Node(t.Context(), "n1")
			testkit.OK(t, err)
			return node.State
		}
		c.succeeds(n.API().Drain(t.Context(), "n1", api.StateChange{Then: peer.StateStandby}))
		if got := state(); got != peer.StateDraining {
			t.Errorf("during a download, the node is %s, want draining", got)
		}
		if after := idle.Get("/"); after.status != http.StatusOK || after.text != before.text {
			t.Errorf("during the drain, a reader got %v, want %v", after, before)
		}

		body, err := io.ReadAll(download.Body)
		if err != nil || string(body) != text {
			t.Errorf("the download has %d bytes, %v; want %d", len(body), err, len(text))
		}
		if got := state(); got == peer.StateDraining { // As the only spare, it may already be active again.
			t.Error("after the download, the node is still draining")
		}
	})
}
