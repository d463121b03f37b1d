package inventory

import (
	"context"
	"io"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestRefreshFetchesEachChangedListOnce(t *testing.T) {
	list := func(version string) *engine.DocumentList {
		return &engine.DocumentList{Documents: []engine.ListedDocument{{Key: "sales", Version: version}}}
	}
	var in Inventory
	for _, step := range []struct {
		name, announced, sent string // announced and sent are versions of the list; "-" is a failed node
		calls                 int
		want                  string
	}{
		{"equal lists are fetched once", "1 1 1", "1", 1, "1"},
		{"no change", "1 1 1", "1", 0, "1"},
		{"the call fails", "2 2 2", "", 1, "1"},
		{"the list has changed again", "2 2 2", "3", 1, "1"},
		{"a node lags", "3 1 3", "3", 1, "3 1"},
		{"it fails", "3 - 3", "3", 0, "3"},
	} {
		calls, before := 0, in.Current()
		in.Peers = func() (all []peer.Peer) {
			for i, version := range strings.Fields(step.announced) {
				p := peer.Peer{ID: peer.ID(strings.Repeat("abc"[i:i+1], 16)), Status: peer.StatusAlive}
				if p.Load.Engines = []peer.EngineLoad{{Name: "apps", ListHash: list(version).Hash()}, {Name: "bi"}}; version == "-" {
					p.Status = peer.StatusFailed
				}
				all = append(all, p)
			}
			return all
		}
		in.Fetch = func(context.Context, peer.EngineID) (*engine.DocumentList, error) {
			if calls++; step.sent == "" {
				return nil, io.EOF
			}
			return list(step.sent), nil
		}
		in.refresh(t.Context())
		got := strings.Join(in.Current().Documents(fsm.New(fsm.Options{}).View())["sales"].Versions, " ")
		if got != step.want || calls != step.calls || step.name == "no change" && in.Current() != before {
			t.Errorf("%s: the versions are %q after %d calls, want %q after %d, and a new snapshot only for a change",
				step.name, got, calls, step.want, step.calls)
		}
	}
}
