package output

import (
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
)

func TestStaleNoticeDistinguishesElectionFromLostQuorum(t *testing.T) {
	for reachable, want := range map[int]string{
		3: "waiting for a central node;", 2: "waiting for a central node;", 1: "no quorum: 1 of 3",
	} {
		var o Printer
		if o.StaleNotice(api.Status{Servers: api.Servers{Voters: 3, Reachable: reachable}}); !strings.HasPrefix(o.String(), want) {
			t.Errorf("StaleNotice with %d of 3 voters = %q, want %q", reachable, o.String(), want)
		}
	}
}
