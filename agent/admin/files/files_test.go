package files

import (
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestShortenedReplicaListPrefersTheLocalAndIncompleteReplicas(t *testing.T) {
	var l api.Library
	for _, name := range []string{"a", "b", "late", "self", "slow"} {
		l.Carriers = append(l.Carriers, api.Carrier{
			Node: api.Ref{ID: peer.ID(name), Name: name}, Complete: name != "late" && name != "slow",
		})
	}
	for most, want := range map[int]string{
		0: "a b late self slow", 1: "self", 2: "late self", 4: "a late self slow", 9: "a b late self slow",
	} {
		var got []string
		for _, c := range limitReplicas(l, most, "self").Carriers {
			got = append(got, c.Node.Name)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("limitReplicas(%d) = %v, want %s", most, got, want)
		}
	}
}
