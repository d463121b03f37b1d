package cluster

import (
	"slices"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestFollowPrintsEachLineOnce(t *testing.T) {
	var all []api.LogLine
	for i, message := range "abbcdd" { // Three lines share each millisecond.
		all = append(all, api.LogLine{At: time.UnixMilli(int64(i / 3)), Message: string(message)})
	}
	r, got := new(logReader), ""
	// n is the number of available lines. It drops from 5 to 2 when the node restarts and its outdated archive is read instead.
	for _, n := range []int{0, 1, 2, 2, 3, 5, 2, 6, 6} {
		since, err := api.ParseSince(r.filter.Since, time.Time{})
		testkit.OK(t, err)
		r.log.Lines = slices.DeleteFunc(slices.Clone(all[:n]), func(l api.LogLine) bool { return !l.At.After(since) })
		for _, l := range r.advance() {
			got += l.Message
		}
	}
	if got != "abbcdd" {
		t.Errorf("following the log printed %q, want abbcdd", got)
	}
}
