package clustertest

import (
	"net/http"
	"net/http/cookiejar"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// TestDocumentsInAnyCase opens one document under three spellings, which takes three sessions and three seats. Once names are
// case-insensitive, they share one seat, no session is lost, and rules and limits match every spelling.
func TestDocumentsInAnyCase(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := knownUsers(t)
		set(t, c.Node(1), "session.scope", "document")
		set(t, c.Node(1), "door.document_patterns", "?document={document}")
		set(t, c.Node(1), "license.assign", "document")
		c.license("NUMBER_OF_CLUSTER_NODES;3\nDOCUMENT_CALS;3\nSESSION_CALS;9")
		c.Settle()
		opens := func(browser *http.Client, user, path string) (node string) {
			t.Helper()
			req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, c.Node(1).Door()+path, nil) // never fails
			req.Header.Set("X-Forwarded-User", user)
			resp, err := browser.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			resp.Body.Close()
			if resp.StatusCode != http.StatusOK {
				t.Fatalf("%s: status %d", path, resp.StatusCode)
			}
			return resp.Header.Get("X-Usher-Node")
		}
		browser := func() *http.Client {
			b := c.Browser()
			b.Jar, _ = cookiejar.New(nil) // never fails
			return b
		}
		sessions := func(f api.SessionFilter) int {
			t.Helper()
			l, err := c.Node(2).API().Sessions(t.Context(), f)
			if err != nil {
				t.Fatal(err)
			}
			return len(l.Items)
		}
		seats := func() (n int) {
			for range c.WaitCentral().Agent.View().Assignments() {
				n++
			}
			return n
		}

		ada := browser()
		names := []string{"/?document=Sales%2FOpp.qvw", "/?document=sales%2Fopp.qvw", "/?document=Sales%5COpp.qvw"}
		for _, path := range names {
			opens(ada, "ada", path)
		}
		if s, n := seats(), sessions(api.SessionFilter{}); s != 3 || n != 3 {
			t.Fatalf("where case counts there are %d seats and %d sessions", s, n)
		}

		set(t, c.Node(2), "document.ignore_case", "true")
		c.Eventually(30*time.Second, "one seat", func() bool { return seats() == 1 })
		if a := c.Node(1).Agent.View().Assignment(fsm.SeatDocument, "ada", "sales/opp.qvw"); a == nil || a.Open != 3 {
			t.Errorf("the seat is %+v", a)
		}
		if n := sessions(api.SessionFilter{Document: `SALES\opp.qvw`}); n != 3 {
			t.Errorf("%d sessions are found by another name", n)
		}
		before := opens(ada, "ada", names[0])
		for _, path := range append(names, "/?Document=SALES/OPP.QVW") {
			if now := opens(ada, "ada", path); now != before {
				t.Errorf("%s is at %s, and by the first name at %s", path, now, before)
			}
		}
		if n := sessions(api.SessionFilter{}); n != 3 {
			t.Errorf("%d sessions after the change: some were lost, or began anew", n)
		}

		rule := api.RuleSpec{Resource: `Sales\*`, Condition: "document.key startsWith 'SALES/' && node.name == '" + c.Node(3).Name + "'"}
		if _, err := c.Node(1).API().PutRule(t.Context(), "sales", rule); err != nil {
			t.Fatal(err)
		}
		c.Settle()
		for range 5 {
			if at := opens(browser(), "ben", "/?DOCUMENT=saleS%2FStock.qvw"); at != c.Node(3).Name {
				t.Errorf("a rule in other case did not see the document: it is at %s", at)
			}
		}
	})
}
