package admin

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/admin/licenses"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/license"
	"github.com/ushercluster/usher/fsm"
)

// mustApply applies a license on the first node.
func (r *testCluster) mustApply(text string) api.LicenseChange {
	r.t.Helper()
	out, err := r.client(n1, r.tok.Admin).ApplyLicense(r.t.Context(), api.LicenseSpec{Text: text})
	testkit.OK(r.t, err)
	return out
}

func problemCode(err error) api.Code {
	if p, ok := errors.AsType[*api.Problem](err); ok {
		return p.Code
	}
	return ""
}

func TestLicenseIsAppliedReplacedAndRemoved(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	synctest.Test(t, testLicenseIsAppliedReplacedAndRemoved)
}

func testLicenseIsAppliedReplacedAndRemoved(t *testing.T) {
	r := newTestCluster(t)
	ctx := t.Context()
	c := r.client(n2, r.token(fsm.RoleLicense, nil, nil))
	r.tr.Must(t, &fsm.SetSetting{Key: "user.source", Value: "header"})
	spec := api.LicenseSpec{Text: "NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;20\nPRODUCTLEVEL;10\n", Serial: "1234 5678", Control: "secret"}
	first, err := c.ApplyLicense(ctx, spec, api.IfAbsent())
	if err != nil || first.Same || len(first.Losses) > 0 || first.License.Standing != "valid" ||
		!slices.Equal(first.License.Unknown, []string{"PRODUCTLEVEL;10"}) {
		t.Fatalf("ApplyLicense through a follower = %+v, %v; want a valid new license with PRODUCTLEVEL unknown", first, err)
	}
	if first.Etag != first.License.Etag || first.Etag == "" {
		t.Errorf("ApplyLicense returns the etags %q and %q, want them equal and not empty", first.Etag, first.License.Etag)
	}
	applied := r.tr.Applied
	again, err := c.ApplyLicense(ctx, spec)
	if err != nil || !again.Same || len(again.Changes) > 0 || again.Etag != first.Etag || r.tr.Applied != applied {
		t.Errorf("ApplyLicense of the same license = %+v, %v after %d commands; want no change and no command",
			again, err, r.tr.Applied-applied)
	}
	spec.Control = "another"
	if other, err := c.CheckLicense(ctx, spec); err != nil || other.Same {
		t.Errorf("CheckLicense with another control number = %+v, %v; want a difference", other, err)
	}
	if _, err := c.ApplyLicense(ctx, spec, api.IfAbsent()); problemCode(err) != api.CodePrecondition {
		t.Errorf("ApplyLicense(IfAbsent) over a license = %v, want a failed precondition", err)
	}
	if _, err := c.ApplyLicense(ctx, spec, api.IfMatch(first.Etag)); err != nil {
		t.Error(err)
	}
	if _, err := c.RemoveLicense(ctx, api.IfMatch(first.Etag)); problemCode(err) != api.CodePrecondition {
		t.Errorf("RemoveLicense with an outdated etag = %v, want a failed precondition", err)
	}
	none, err := c.RemoveLicense(ctx)
	if err != nil || none.Standing != "none" || none.Limited || none.Nodes.Limit != 0 {
		t.Errorf("RemoveLicense = %+v, %v; want no license and no limits", none, err)
	}
	if _, err := c.RemoveLicense(ctx); problemCode(err) != api.CodeNotFound {
		t.Errorf("RemoveLicense without a license = %v, want the problem not found", err)
	}
	all, err := api.All(ctx, c.LicenseHistory)
	if err != nil || len(all.Items) != 3 || !all.Items[0].Removed || all.Items[2].Serial != "1234 5678" || all.Items[0].Number != 3 {
		t.Errorf("LicenseHistory = %+v, %v; want three entries, the removal first", all, err)
	}
	page, err := c.LicenseHistory(ctx, api.Page(1, ""))
	if err != nil || len(page.Items) != 1 || page.Items[0].Number != 3 || page.Next == "" {
		t.Errorf("the first page of LicenseHistory = %+v, %v; want entry 3 and a cursor", page, err)
	}
}

func TestOnlyLicenseManagersSeeTheControlNumber(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	synctest.Test(t, testOnlyLicenseManagersSeeTheControlNumber)
}

func testOnlyLicenseManagersSeeTheControlNumber(t *testing.T) {
	r := newTestCluster(t)
	ctx := t.Context()
	c := r.client(n1, r.tok.Admin)
	_, err := c.ApplyLicense(ctx, api.LicenseSpec{Text: "NAMED_CALS;2", Control: "hunter2"})
	testkit.OK(t, err)
	for token, want := range map[string]string{
		r.tok.Admin: "hunter2", r.token(fsm.RoleLicense, nil, nil): "hunter2", r.tok.Viewer: "", r.tok.Operator: "",
	} {
		f, err := r.client(n1, token).LicenseFile(ctx)
		if err != nil || f.Control != want || f.Withheld != (want == "") || f.Text != "NAMED_CALS;2\n" {
			t.Errorf("LicenseFile = %+v, %v; want the text and the control number %q", f, err, want)
		}
	}
	for _, path := range []string{"/v1/license", "/v1/license/history", "/v1/audit"} {
		got := r.admin(request{method: http.MethodGet, path: path})
		if got.status != http.StatusOK || strings.Contains(string(got.body), "hunter2") {
			t.Errorf("GET %s = %d %s, want 200 without the control number", path, got.status, got.body)
		}
	}
	var sealed license.Sealed
	plain, err := r.node[n1].b.open(fsm.LicenseSecret)
	if err == nil {
		err = json.Unmarshal(plain, &sealed)
	}
	want, _ := license.ProofKey("", "hunter2", "NAMED_CALS;2\n")
	if err != nil || !slices.Equal(sealed.Key, want) {
		t.Errorf("the sealed proof key is %x, %v; want %x", sealed.Key, err, want)
	}
}

// longLicense returns a license with one term too many.
func longLicense() string {
	var b strings.Builder
	for i := range fsm.MaxLicenseTerms + 1 {
		fmt.Fprintf(&b, "NAMED_CALS;5;%d-01-01;%[1]d-12-31\n", 2026+i)
	}
	return b.String()
}

func TestMalformedOrUntrustedLicenseIsRejected(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	synctest.Test(t, testMalformedOrUntrustedLicenseIsRejected)
}

func testMalformedOrUntrustedLicenseIsRejected(t *testing.T) {
	r := newTestCluster(t)
	ctx := t.Context()
	c := r.client(n1, r.tok.Admin)
	private, public, err := license.NewKey()
	testkit.OK(t, err)
	signed, err := license.Sign([]byte("NAMED_CALS;2"), private)
	testkit.OK(t, err)
	set := func(key, value string) { r.tr.Must(t, &fsm.SetSetting{Key: key, Value: value}) }
	for _, tt := range []struct {
		name, text string
		keys       string
		detail     string // the expected error; "" if the license is accepted
		next       string
	}{
		{"malformed", "A;1\nNAMED_CALS 5\nB;1;soon", "", "line 2: \"NAMED_CALS 5\" has no semicolon: write ATTRIBUTE;VALUE\nline 3: VALID_FROM", "correct the file"},
		{"more terms than one may have", longLicense(), "", "the license has 65 terms, but at most 64 are supported", "correct the file"},
		{"no number", "NAMED_CALS;many", "", "line 1: NAMED_CALS is \"many\"", "correct the file"},
		{"empty", "", "", "it contains no license lines", "correct the file"},
		{"signed by a stranger", string(signed), "", "a key that the cluster does not trust: " + public, "usher setting set license.trusted_keys " + public},
		{"signed by another stranger", string(signed), "usher-license-signer-x", "does not trust", "license.trusted_keys usher-license-signer-x," + public},
		{"not signed", "NAMED_CALS;2", public, "the license is not signed", "usher setting get license.trusted_keys"},
		{"changed", strings.Replace(string(signed), "2", "3", 1), public, "the signature does not match", "correct the file"},
		{"signed by whom it should", string(signed), "usher-license-signer-x," + public, "", ""},
	} {
		runStep(t, tt.name, func(t *testing.T) {
			set("license.trusted_keys", tt.keys)
			before := len(r.tr.FSM.View().Licenses())
			_, checked := c.CheckLicense(ctx, api.LicenseSpec{Text: tt.text})
			_, err := c.ApplyLicense(ctx, api.LicenseSpec{Text: tt.text})
			if tt.detail == "" {
				l := r.tr.FSM.View().License()
				if checked != nil || err != nil || l == nil || l.Signer != public || l.Text != string(signed) {
					t.Errorf("the license is %+v after CheckLicense = %v and ApplyLicense = %v, want it stored with its signer",
						l, checked, err)
				}
				return
			}
			var p *api.Problem
			if !errors.As(err, &p) || p.Status != http.StatusUnprocessableEntity ||
				!strings.Contains(p.Detail, tt.detail) || !strings.Contains(p.Next, tt.next) {
				t.Errorf("ApplyLicense = %+v, want 422 with %q and the next step %q", err, tt.detail, tt.next)
			}
			if checked == nil || err == nil || checked.Error() != err.Error() {
				t.Errorf("CheckLicense = %v, want the error of ApplyLicense", checked)
			}
			if len(r.tr.FSM.View().Licenses()) != before {
				t.Error("a rejected license was stored, want no change")
			}
		})
	}
}

// An expiry at the Unix epoch must not be mistaken for stamp 0, which means "never".
func TestLicenseEndingAtTheUnixEpochIsExpired(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	synctest.Test(t, testLicenseEndingAtTheUnixEpochIsExpired)
}

func testLicenseEndingAtTheUnixEpochIsExpired(t *testing.T) {
	r := newTestCluster(t)
	out := r.mustApply("NAMED_CALS;2;;1970-01-01T00:00:00Z")
	if out.License.Standing != "expired" {
		t.Errorf("ApplyLicense = %+v, want the standing expired", out)
	}
}

// An edge node has no data keys.
func TestEdgeNodeRefusesToApplyALicense(t *testing.T) {
	synctest.Test(t, testEdgeNodeRefusesToApplyALicense)
}

func testEdgeNodeRefusesToApplyALicense(t *testing.T) {
	r := newTestCluster(t)
	_, err := r.client(n3, r.tok.Admin).ApplyLicense(t.Context(), api.LicenseSpec{Text: "NAMED_CALS;2"})
	if p, ok := errors.AsType[*api.Problem](err); !ok || !strings.Contains(p.Next, "apply it on a node that is not an edge node") {
		t.Errorf("ApplyLicense on an edge node = %v, want the advice to use another node", err)
	}
}

// This test also checks that the newer of two clusters with the same license refuses new sessions if it is configured to.
func TestDuplicateLicenseWarningNamesTheOtherCluster(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	synctest.Test(t, testDuplicateLicenseWarningNamesTheOtherCluster)
}

func testDuplicateLicenseWarningNamesTheOtherCluster(t *testing.T) {
	r := newTestCluster(t)
	r.mustApply("NUMBER_OF_CLUSTER_NODES;3")
	r.tr.Must(t, &fsm.ReportTwin{Node: string(n1), License: 1, Cluster: "other", Name: "lab", Born: 5})
	for setting, want := range map[string]bool{"warn": false, "enforce": true} {
		r.tr.Must(t, &fsm.SetSetting{Key: "license.duplicate", Value: setting})
		l, err := r.client(n1, r.tok.Viewer).License(t.Context())
		if err != nil || len(l.Twins) != 1 || l.Twins[0].Name != "lab" ||
			!strings.Contains(l.Notes[0], "the cluster lab (other) has used the same license") ||
			strings.Contains(l.Notes[0], "refuses new sessions from 2026-03-01 12:11Z on") != want {
			t.Errorf("License with license.duplicate %s = %+v, %v; want a note on the other cluster, with a refusal: %t",
				setting, l, err, want)
		}
	}
}

func TestLicenseNotesExplainUnknownAttributesAndAliases(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	synctest.Test(t, testLicenseNotesExplainUnknownAttributesAndAliases)
}

func testLicenseNotesExplainUnknownAttributesAndAliases(t *testing.T) {
	r := newTestCluster(t)
	r.tr.Must(t, &fsm.SetSetting{Key: "user.source", Value: "header"})
	hints := func() string {
		l, err := r.client(n1, r.tok.Viewer).License(t.Context())
		testkit.OK(t, err)
		return strings.Join(l.Notes, "\n")
	}
	first := r.mustApply("NUMBER_OF_CLUSTER_NODES;3\nUSERS;5")
	check, err := r.client(n1, r.tok.Admin).CheckLicense(t.Context(), api.LicenseSpec{Text: "USERS;5"})
	if err != nil || len(check.License.Notes) != 2 || !slices.Equal(check.License.Notes[1:], first.License.Notes) {
		t.Errorf("CheckLicense has the notes %q, %v; want one more than the applied license", check.License.Notes, err)
	}
	if got := hints(); !strings.Contains(got, "usher setting set license.aliases TAG=named") || strings.Contains(got, "changed after") {
		t.Errorf("the notes are %q, want only the advice to set license.aliases", got)
	}
	r.tr.Must(t, &fsm.SetSetting{Key: "license.aliases", Value: "users=named"})
	if got := hints(); !strings.Contains(got, "because license.aliases or usher changed after it was applied") {
		t.Errorf("the notes after setting an alias are %q, want one about the change", got)
	}
	if again := r.mustApply("NUMBER_OF_CLUSTER_NODES;3\nUSERS;5"); again.Same || len(again.License.Unknown) > 0 || !again.License.Limited {
		t.Errorf("ApplyLicense with the alias = %+v, want a changed, limited license without unknown lines", again)
	}
	if got := hints(); got != "" {
		t.Errorf("the notes after applying again are %q, want none", got)
	}
}

func TestQlikSenseLicenseLimitsSeatsButNotNodes(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	synctest.Test(t, testQlikSenseLicenseLimitsSeatsButNotNodes)
}

func testQlikSenseLicenseLimitsSeatsButNotNodes(t *testing.T) {
	r := newTestCluster(t)
	r.tr.Must(t, &fsm.SetSetting{Key: "user.source", Value: "header"})
	got := r.mustApply("1600000000000123\nPRODUCTLEVEL;50;;2027-01-30\nTIMELIMIT;;;2027-01-30\n" +
		"PROFESSIONAL;3;;\nANALYZER;40;;\nOVERAGE;NO;;\nAB12-CD34-EF56-GH78-JK90\n")
	until := time.Date(2027, 1, 31, 0, 0, 0, 0, time.UTC)
	if len(got.Losses) > 0 || got.License.Nodes.Limit != 0 || !got.License.Until.Equal(until) || len(got.License.Notes) > 0 {
		t.Errorf("ApplyLicense = %+v, want no losses, notes or node limit, until %v", got, until)
	}
	want := []api.LicenseTerm{
		{Kind: "named", Count: 3, Valid: true, Attribute: "PROFESSIONAL"}, {Kind: "named", Count: 40, Valid: true, Attribute: "ANALYZER"},
	}
	if diff := cmp.Diff(want, got.License.Terms); diff != "" {
		t.Errorf("the terms differ (-want +got):\n%s", diff)
	}
	if diff := cmp.Diff([]string{"OVERAGE;NO;;"}, got.License.Unknown); diff != "" {
		t.Errorf("the unknown lines differ (-want +got):\n%s", diff)
	}
	if l := r.tr.FSM.View().License(); l.Nodes(fsm.StampOf(until.AddDate(1, 0, 0))) < 3 || l.Owned(1).Named != 43 {
		t.Errorf("the stored license is %+v, want 43 named seats and at least 3 nodes even after its expiry", l)
	}
	got = r.mustApply("PRODUCTLEVEL;50;;2026-03-20\nTOKENS;5")
	if !strings.Contains(strings.Join(got.License.Notes, "\n"), "any number of active nodes, expires after 2026-03-20") {
		t.Errorf("ApplyLicense has the notes %q, want one that the unlimited nodes expire", got.License.Notes)
	}
}

func TestLicenseCheckIgnoresSessionsThatTakeNoSeats(t *testing.T) {
	runInBubble(t, "all engines belong to an application without seats", func(t *testing.T) {
		r := newTestCluster(t)
		r.tr.Must(t, &fsm.PutApplication{Application: fsm.Application{Name: "wiki", Hosts: []string{"wiki.example"}, Engines: []string{"*"}}})
		check, err := r.client(n1, r.tok.Admin).CheckLicense(t.Context(), api.LicenseSpec{Text: "NUMBER_OF_CLUSTER_NODES;3\nSESSION_CALS;1"})
		if err != nil || len(check.Losses) > 0 {
			t.Errorf("the losses are %q (%v), want none", check.Losses, err)
		}
	})
}

func TestCheckingAndApplyingALicenseBothReportWhatStopsWorking(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	const has = "NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;5\nSESSION_CALS;5\n"
	for _, tt := range []struct {
		name, before, text string
		want               []string
	}{
		{"more of everything", has, "NUMBER_OF_CLUSTER_NODES;4\nNAMED_CALS;6\nSESSION_CALS;6", []string{}},
		{"fewer that are free", has, "NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;3\nSESSION_CALS;1", []string{}},
		{"one node fewer", has, "NUMBER_OF_CLUSTER_NODES;2\nNAMED_CALS;5\nSESSION_CALS;5",
			[]string{"the license allows 2 active nodes, but there are 3: beta goes on standby"}},
		{"a file that does not say how many nodes", has, "NAMED_CALS;5\nSESSION_CALS;5",
			[]string{"the license allows 1 active node, but there are 3: beta, then gamma go on standby"}},
		{"fewer than are taken", has, "NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;1\nSESSION_CALS;5",
			[]string{"more seats are in use than the license has (1 named seat): current holders keep theirs, but none is free until 3 are returned"}},
		{"tokens in their place", has, "NUMBER_OF_CLUSTER_NODES;3\nTOKENS;3\nSESSION_CALS;5", []string{}},
		{"a kind gone", has, "NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;5", []string{
			"the license only has seats for identified users, but the doors do not identify users: no new session can be opened " +
				"until user.source is set",
			"5 session seats: the license no longer has any"}},
		{"ended", has, has + "TIMELIMIT;2026-02-28", []string{"the license has expired, so no new session can be opened",
			"the license does not include a kind of seat that is in use (3 named seats): current holders keep theirs, but no more are assigned", "5 session seats: the license no longer has any"}},
		{"not begun", has, "NUMBER_OF_CLUSTER_NODES;3;2027-01-01", []string{"the license begins on 2027-01-01 00:00Z, and no new session can be opened before then"}},
		{"the first that counts seats", "NUMBER_OF_CLUSTER_NODES;3", "NUMBER_OF_CLUSTER_NODES;3\nSESSION_CALS;1",
			[]string{"sessions will need seats: 4 sessions are open, and the license has 1"}},
	} {
		runInBubble(t, tt.name, func(t *testing.T) {
			r := newTestCluster(t)
			r.tr.Must(t, &fsm.UpdateNode{ID: n2, Priority: new(7)})
			r.mustApply(tt.before)
			if strings.Contains(tt.before, "NAMED") {
				for _, user := range []string{"ada", "bob", "cy"} {
					r.tr.Must(t, &fsm.AssignSeat{Kind: fsm.SeatNamed, User: user})
				}
			}
			check, err := r.client(n1, r.tok.Admin).CheckLicense(t.Context(), api.LicenseSpec{Text: tt.text})
			testkit.OK(t, err)
			if diff := cmp.Diff(tt.want, check.Losses); diff != "" {
				t.Errorf("the losses of CheckLicense differ (-want +got):\n%s", diff)
			}
			if got := r.mustApply(tt.text); !slices.Equal(got.Losses, check.Losses) || !slices.Equal(got.Changes, check.Changes) {
				t.Errorf("ApplyLicense = %+v\nwant the losses and changes of CheckLicense: %+v", got, check)
			}
		})
	}
}

// The cases include licenses that expire soon. The warning about that begins 30 days before the expiry.
func TestLicenseWarningAppearsInBothTheStatusAndTheLicenseDetails(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	const nodes = "NUMBER_OF_CLUSTER_NODES;3\n"
	for _, tt := range []struct {
		name, text string
		settings   map[string]string
		want       string // the beginning of the only warning; "" for none
	}{
		{"none", "", nil, ""},
		{"none, and one is required", "", map[string]string{"license.required": "true"}, "there is no license, so no session can be opened"},
		{"31 days", nodes + "TIMELIMIT;2026-03-31", nil, ""},
		{"30 days", nodes + "TIMELIMIT;2026-03-30", nil, "the license expires after 2026-03-30, in 29 days"},
		{"a day", nodes + "TIMELIMIT;2026-03-02T18:00:00Z", nil, "the license expires at 2026-03-02 18:00Z, in a day"},
		{
			"a part", nodes + "NAMED_CALS;25;;2026-03-10\nSESSION_CALS;3;;2026-03-10\nUSAGE_CALS;1", nil,
			"a part of the license, 25 named seats and 3 session seats, expires after 2026-03-10, in 9 days",
		},
		{
			"fewer follow", nodes + "NAMED_CALS;25;;2026-03-10\nNAMED_CALS;24;2026-03-11\nSESSION_CALS;3", nil,
			"a part of the license, 25 named seats, expires after 2026-03-10",
		},
		{
			"as many follow, for a while", nodes + "NAMED_CALS;25;;2026-03-10\nNAMED_CALS;25;2026-03-11;2026-03-20\nSESSION_CALS;3", nil,
			"a part of the license, 25 named seats, expires after 2026-03-20",
		},
		{"a part that goes on", nodes + "NAMED_CALS;25;;2026-03-10\nNAMED_CALS;40;2026-03-11\nSESSION_CALS;3", nil, ""},
		{
			"a part that is over", nodes + "NAMED_CALS;25;;2026-02-10\nNAMED_CALS;40;2026-02-11;2026-03-10\nSESSION_CALS;3", nil,
			"a part of the license, 40 named seats, expires after 2026-03-10, in 9 days",
		},
		{"for users who are known", nodes + "NAMED_CALS;25", map[string]string{"user.source": "header"}, ""},
		{"and nobody is", nodes + "NAMED_CALS;25", nil, "the license only has seats for identified users, but the doors do not identify users"},
		{"expired", nodes + "TIMELIMIT;2026-02-28", nil, "the license has expired"},
		{"early", "NUMBER_OF_CLUSTER_NODES;3;2027-01-01", nil, "the license begins on 2027-01-01 00:00Z"},
		{"too many nodes", "NUMBER_OF_CLUSTER_NODES;2", nil, "the license allows 2 active nodes, but there are 3: the extra nodes go on standby"},
	} {
		runInBubble(t, tt.name, func(t *testing.T) {
			r := newTestCluster(t)
			for key, value := range tt.settings {
				r.tr.Must(t, &fsm.SetSetting{Key: key, Value: value})
			}
			if tt.text != "" {
				r.mustApply(tt.text)
			}
			c := r.client(n1, r.tok.Viewer)
			s, err := c.Status(t.Context())
			testkit.OK(t, err)
			l, err := c.License(t.Context())
			testkit.OK(t, err)
			ids := map[string]string{"none, and one is required": "/missing", "and nobody is": "/users", "expired": "/expired",
				"early": "/not_yet_valid", "too many nodes": "/nodes"}
			for _, w := range s.Alarms {
				if want := "license" + ids[tt.name]; w.Code == api.WarnLicense && w.ID != want {
					t.Errorf("the warning's ID is %s, want %s", w.ID, want)
				}
			}
			about := slices.DeleteFunc(s.Warnings, func(w string) bool { return !strings.Contains(w, "license") })
			if len(about) > 1 || (len(about) == 1) != (tt.want != "") || len(about) == 1 && !strings.HasPrefix(about[0], tt.want) {
				t.Errorf("Status warns %q, want %q", about, tt.want)
			}
			if len(about) == 1 && (len(l.Notes) == 0 || l.Notes[0] != about[0]) {
				t.Errorf("License has the notes %q, want %q first", l.Notes, about[0])
			}
		})
	}
}

func TestExpiredLicenseHasNoSeatWarnings(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	synctest.Test(t, testExpiredLicenseHasNoSeatWarnings)
}

func testExpiredLicenseHasNoSeatWarnings(t *testing.T) {
	r := newTestCluster(t)
	r.mustApply("NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;5\nTIMELIMIT;2026-03-02")
	r.tr.Must(t, &fsm.AssignSeat{Kind: fsm.SeatNamed, User: "ada"})
	got := licenses.Warnings(r.tr.FSM.View(), time.Date(2026, 3, 3, 0, 0, 0, 0, time.UTC))
	if len(got) != 1 || !strings.HasPrefix(got[0].Text, "the license has expired") {
		t.Errorf("Warnings = %+v, want only that the license has expired", got)
	}
}

func TestLicenseTimeLimitsAreNeverSilentlyIgnored(t *testing.T) {
	const seats = "NUMBER_OF_CLUSTER_NODES;3\nSESSION_CALS;5\n"
	const joined = "several attributes"
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		for _, tt := range []struct{ text, standing, says string }{
			{"1600000000000123 PRODUCTLEVEL;50;;2020-01-30 TIMELIMIT;;;2020-01-30 AB12-CD34-EF56-GH78-JK90", "", joined},
			{"1600 0000 0000 0123PRODUCTLEVEL;50;;2020-01-30TOKENS;5;;", "", joined},
			{"1600000000000123\tTIMELIMIT;;;2020-01-30", "", joined},
			{"1600000000000123 NAMED_CALS;5;;2020-01-30", "", joined},
			{seats + "OVERAGE;NO TimeLimit;2020-01-30", "", joined},
			{seats + "Licensed to ACME;;; NAMED_CALS;5;;", "", joined},
			{seats + "QLIK SENSE PROFESSIONAL;see contract;;\n# TIMELIMIT;2020-01-30\nFEATURE;ANALYZER;;\nX_TIMELIMIT;1", "valid", ""},
			{seats + "TIMELIMIT;;2031-01-01;2032-01-01", "not_yet_valid", "begins on 2031-01-01"},
			{seats + "TIMELIMIT;;2020-01-01;2032-01-01", "valid", ""},
			{seats + "NAMED_CALS;1;;2030-01-01\nTIMELIMIT;;2031-01-01;2032-01-01", "", "ends before the license begins"},
			{"OVERAGE;NO\nTIMELIMIT;;2031-01-01;2032-01-01", "not_yet_valid", "begins on 2031-01-01"},
			{seats + "TIMELIMIT;;2020-01-01", "valid", "TIMELIMIT names no end"},
			{seats + "TIMELIMIT;31.12.2020", "valid", "is not a date"},
		} {
			got, err := r.client(n1, r.tok.Admin).CheckLicense(t.Context(), api.LicenseSpec{Text: tt.text})
			said := strings.Join(slices.Concat(got.Losses, got.License.Notes), "\n")
			if err != nil {
				said = err.Error()
			}
			if got.License.Standing != tt.standing || !strings.Contains(said, tt.says) {
				t.Errorf("CheckLicense(%q) gives the standing %q and %q, want %q and %q",
					tt.text, got.License.Standing, said, tt.standing, tt.says)
			}
		}
	})
}

func TestLicenseStoredByAnEarlierReleaseStaysValid(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		keys := r.tr.FSM.View().DataKeys()
		for _, text := range []string{"SESSION_CALS;5\nTIMELIMIT;;2031-01-01;\n", "SESSION_CALS;5\nOVERAGE;NO TIMELIMIT;2020-01-30\n"} {
			r.tr.Must(t, &fsm.ApplyLicense{Text: text, Terms: []fsm.Term{{Kind: fsm.SeatSession, Count: 5}},
				KeyID: keys[len(keys)-1].ID, Sealed: []byte("s")})
			got, err := r.client(n1, r.tok.Admin).License(t.Context())
			if err != nil || got.Standing != "valid" || got.Terms[0].Attribute != "SESSION_CALS" {
				t.Errorf("License stored as %q = %+v, %v; want it valid, with SESSION_CALS", text, got, err)
			}
		}
	})
}
