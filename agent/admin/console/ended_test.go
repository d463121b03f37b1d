package console

import (
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/net/html"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestFormOutlivesItsSignIn(t *testing.T) {
	signedOut := testCluster().with(fakeAPI{"GET /v1/whoami": &api.Problem{Status: http.StatusUnauthorized, Code: api.CodeUnauthenticated}})
	typed := url.Values{"reason": {`"><b>kernel`}, "key": {"k"}, "tag": {"a", "b"}}
	got := newVisitor().visit(t, signedOut, http.MethodPost, "/console/nodes/bi1/drain", typed.Encode())
	page := got.Body.String()
	if got.Code != http.StatusForbidden || !strings.Contains(page, "nothing was saved") || !strings.Contains(page, `action="/console/nodes/bi1/drain"`) {
		t.Fatalf("status %d: %s", got.Code, page)
	}
	checkMarkup(t, page)
	doc, _ := html.Parse(strings.NewReader(page))
	kept := url.Values{}
	for n := range doc.Descendants() {
		if n.Data == "input" {
			kept.Add(attribute(n, "name"), attribute(n, "value"))
		}
	}
	if diff := cmp.Diff(typed, kept); diff != "" {
		t.Error(diff)
	}

	got = newVisitor().visit(t, signedOut, http.MethodPost, "/console/apply-license", "text=%FF%FEA%00")
	if page = got.Body.String(); strings.Contains(page, "<input") || !strings.Contains(page, "could not be kept") {
		t.Errorf("a form that a page cannot carry: %s", page)
	}
}

func TestScheduleNamesAnotherZone(t *testing.T) {
	for zone, want := range map[string]string{"Europe/Berlin": "daily at 02:30<", "America/New_York": "daily at 02:30 (America/New_York)", "": "daily at 02:30 (UTC)"} {
		f := testCluster()
		l := f["GET /v1/tasks"].(api.List[api.Task])
		l.Items[0].TaskSpec = api.TaskSpec{Document: "sales", Cron: "30 2 * * *", Zone: zone}
		// the browser's zone is Berlin
		if page := newVisitor().visit(t, f, http.MethodGet, "/console/tasks", "").Body.String(); !strings.Contains(page, want) {
			t.Errorf("zone %q: the page lacks %q", zone, want)
		}
	}
}

func TestLostNodeShowsNoLoad(t *testing.T) {
	f := testCluster()
	l := f["GET /v1/nodes"].(api.List[api.Node])
	n := &l.Items[0]
	n.Status, n.Load.CPUPermille = peer.StatusFailed, 770
	f["GET /v1/nodes/"+n.Name] = *n
	for _, address := range []string{"/console/", "/console/nodes", "/console/nodes/" + n.Name} {
		page := newVisitor().visit(t, f, http.MethodGet, address, "").Body.String()
		if strings.Contains(page, ">77") {
			t.Errorf("%s shows the last CPU figure of a lost node", address)
		}
	}
}
