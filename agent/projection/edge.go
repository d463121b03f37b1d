package projection

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/wire/edge"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// checkEdgeSetting validates edge.secret and edge.addresses. It ignores other keys.
func checkEdgeSetting(key, canon string) error {
	if key == string(fsm.EdgeSecret) {
		return edge.CheckSecret(canon)
	}
	if key != string(fsm.EdgeAddresses) || canon == "" {
		return nil
	}
	all := strings.Split(canon, ",")
	for i, address := range all {
		if i == peer.MaxEdges || slices.Contains(all[:i], address) {
			return fmt.Errorf("cannot add %.64q: list at most %d edges, each only once", address, peer.MaxEdges)
		}
		if err := edge.CheckAddress(address); err != nil {
			return err
		}
	}
	return nil
}
