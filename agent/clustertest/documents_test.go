package clustertest

import (
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
)

func TestIgnoringCaseMergesSpellingsOfDocument(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithNamedUsers(t)
		set(t, c.Node(1), "session.scope", "document")
		set(t, c.Node(1), "door.document_patterns", "?document={document}")
		set(t, c.Node(1), "license.assign", "document")
		c.license("NUMBER_OF_CLUSTER_NODES;3\nDOCUMENT_CALS;3\nSESSION_CALS;9")
		c.Settle()
		opens := func(b browser, path string) (node string) {
			t.Helper()
			r := b.At(c.Node(1)).Get(path)
			if r.status != http.StatusOK {
				t.Fatalf("GET %s: %v, want 200", path, r)
			}
			return r.servedBy()
		}
		sessions := func(f api.SessionFilter) int {
			t.Helper()
			l, err := c.Node(2).API().Sessions(t.Context(), f)
			testkit.OK(t, err)
			return len(l.Items)
		}
		seats := func() (n int) {
			for range c.WaitCentral().Agent.View().Assignments() {
				n++
			}
			return n
		}

		// While case matters, three spellings are three documents.
		ada := c.namedUser("ada")
		names := []string{"/?document=Sales%2FOpp.qvw", "/?document=sales%2Fopp.qvw", "/?document=Sales%5COpp.qvw"}
		for _, path := range names {
			opens(ada, path)
		}
		if s, n := seats(), sessions(api.SessionFilter{}); s != 3 || n != 3 {
			t.Fatalf("while case matters, there are %d seats and %d sessions, want 3 of each", s, n)
		}

		// Once case is ignored, the three spellings share one seat and one node, and no session is lost.
		set(t, c.Node(2), "document.ignore_case", "true")
		c.Eventually(30*time.Second, "one seat", func() bool { return seats() == 1 })
		if a := c.Node(1).Agent.View().Assignment(fsm.SeatDocument, "ada", "sales/opp.qvw"); a == nil || a.Open != 3 {
			t.Errorf("the seat is %+v, want one with three open sessions", a)
		}
		if n := sessions(api.SessionFilter{Document: `SALES\opp.qvw`}); n != 3 {
			t.Errorf("a filter with another spelling finds %d sessions, want 3", n)
		}
		before := opens(ada, names[0])
		for _, path := range append(names, "/?Document=SALES/OPP.QVW") {
			if now := opens(ada, path); now != before {
				t.Errorf("%s is served by %s, want %s like the first spelling", path, now, before)
			}
		}
		if n := sessions(api.SessionFilter{}); n != 3 {
			t.Errorf("there are %d sessions after the change, want the same 3", n)
		}

		// A rule matches every spelling.
		rule := api.RuleSpec{Resource: `Sales\*`, Condition: "document.key startsWith 'SALES/' && node.name == '" + c.Node(3).Name + "'"}
		_, err := c.Node(1).API().PutRule(t.Context(), "sales", rule)
		testkit.OK(t, err)
		c.Settle()
		for range 5 {
			if at := opens(c.namedUser("ben"), "/?DOCUMENT=saleS%2FStock.qvw"); at != c.Node(3).Name {
				t.Errorf("the document is served by %s, want n3 as a rule in another spelling says", at)
			}
		}
	})
}
