package sessions

import (
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// Nodes respond one after another to a query that needs three rows. Once more than three have arrived, sessionResults.bound returns a
// cutoff: the sort key from which on no rows are needed. Rows that sort earlier lower the cutoff. Whenever there is a cutoff, the
// list must have a next page.
func TestSessionQueryCutoffMovesEarlierAsNodesRespond(t *testing.T) {
	a := newSessionResults(nil, 3)
	for _, step := range []struct{ answer, bound string }{{"df", ""}, {"bg", "f"}, {"h", "f"}, {"ac", "c"}} {
		var rows []rest.Keyed[*api.Session]
		for key := range strings.SplitSeq(step.answer, "") {
			rows = append(rows, rest.Keyed[*api.Session]{Key: key, Row: &api.Session{ID: key}})
		}
		a.add(sessionQuery{}, api.Ref{ID: peer.ID(step.answer)}, api.List[api.Session]{Totals: &api.Totals{}}, rows, nil)
		if got := a.bound(); got != step.bound || (a.first(2).Next != "") != (got != "") {
			t.Errorf("after the rows %s the bound is %q, want %q; the cursor is %q, want one only with a bound",
				step.answer, got, step.bound, a.first(2).Next)
		}
	}
}

func TestShortenedRouteExplanationKeepsTheChosenEngine(t *testing.T) {
	for _, c := range []struct {
		verdicts   string // one letter per engine; c marks the chosen one
		most, more int
		want       string
	}{{"cab", 3, 0, "cab"}, {"cabd", 2, 2, "ca"}, {"abdc", 2, 2, "ac"}, {"abd", 1, 2, "a"}} {
		var r api.Route
		for name := range strings.SplitSeq(c.verdicts, "") {
			r.Engines = append(r.Engines, api.RouteEngine{Rule: name, Verdict: map[string]string{"c": api.RouteChosen}[name]})
		}
		limitEngines(&r, c.most)
		got := ""
		for _, e := range r.Engines {
			got += e.Rule
		}
		if got != c.want || r.MoreEngines != c.more {
			t.Errorf("limitEngines(%d) of %s = %s and %d more, want %s and %d", c.most, c.verdicts, got, r.MoreEngines, c.want, c.more)
		}
	}
}

func TestVerdictIgnoresEnginesOfOtherApplications(t *testing.T) {
	other := api.RouteEngine{Reason: reasonOtherApplication}
	for want, engines := range map[string][]api.RouteEngine{
		"(1 of 1 engines): engine-dead": {other, other, {Reason: "engine-dead"}},
		"belong to other applications":  {other},
	} {
		if got := noEngineText(&api.Route{Engines: engines}); !strings.HasSuffix(got, want) {
			t.Errorf("noEngineText = %q, want the ending %q", got, want)
		}
	}
}
