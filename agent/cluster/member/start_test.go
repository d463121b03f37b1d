package member

import (
	"fmt"
	"slices"
	"testing"

	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestRollbackCheckQueriesLimitedNumberOfOtherNodes(t *testing.T) {
	var nodes []*fsm.Node
	for others := range 40 {
		nodes = append(nodes, &fsm.Node{ID: peer.ID(fmt.Sprint(others))})
		if got := witnesses(nodes, "0"); len(got) != min(others, rollbackWitnesses) || slices.Contains(got, nodes[0]) {
			t.Errorf("witnesses returned %d of %d other nodes, want %d, without the node itself",
				len(got), others, min(others, rollbackWitnesses))
		}
	}
}
