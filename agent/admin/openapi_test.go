package admin

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// TestAPIPageListsEveryRoute keeps the table in docs/reference/api.md current. The text above the table is not generated.
func TestAPIPageListsEveryRoute(t *testing.T) {
	const path, heading = "../../docs/reference/api.md", "| Route | Role | Summary |\n|---|---|---|\n"
	old, err := os.ReadFile(path)
	testkit.OK(t, err)
	intro, _, _ := strings.Cut(string(old), heading)
	page, table := []byte(intro+heading), routes()
	slices.SortStableFunc(table, func(a, b rest.Route) int {
		return slices.Compare(strings.Split(a.Pattern, "/"), strings.Split(b.Pattern, "/"))
	})
	for _, rt := range table {
		role := string(rt.Role)
		switch {
		case rt.Open:
			role = "none"
		case rt.Scoped:
			role += ", scoped"
		case rt.Local:
			role += ", local"
		}
		page = fmt.Appendf(page, "| `%s %s` | %s | %s |\n", rt.Method, rt.Pattern, role, rt.Summary)
	}
	testkit.Golden(t, path, page)
}

// schemaCheck validates values against the subset of JSON Schema that the OpenAPI document uses.
type schemaCheck struct{ schemas map[string]any }

func (s schemaCheck) check(schema map[string]any, v any, path string) error {
	if ref, ok := schema["$ref"].(string); ok {
		named, ok := s.schemas[strings.TrimPrefix(ref, "#/components/schemas/")].(map[string]any)
		if !ok {
			return fmt.Errorf("%s: %s leads nowhere", path, ref)
		}
		return s.check(named, v, path)
	}
	if any, ok := schema["anyOf"].([]any); ok {
		var last error
		for _, alt := range any {
			if last = s.check(alt.(map[string]interface{}), v, path); last == nil {
				return nil
			}
		}
		return last
	}
	want, _ := schema["type"].(string)
	if got := typeOf(v); got != want {
		return fmt.Errorf("%s is %s (%v), must be %s", path, got, v, want)
	}
	switch v := v.(type) {
	case string:
		if schema["format"] == "date-time" {
			if _, err := time.Parse(time.RFC3339Nano, v); err != nil {
				return fmt.Errorf("%s: %w", path, err)
			}
		}
	case []any:
		for i, e := range v {
			if err := s.check(schema["items"].(map[string]any), e, fmt.Sprintf("%s[%d]", path, i)); err != nil {
				return err
			}
		}
	case map[string]any:
		return s.object(schema, v, path)
	}
	return nil
}

func (s schemaCheck) object(schema, v map[string]any, path string) error {
	if each, ok := schema["additionalProperties"].(map[string]any); ok {
		for k, e := range v {
			if err := s.check(each, e, path+"."+k); err != nil {
				return err
			}
		}
		return nil
	}
	props := schema["properties"].(map[string]any)
	for k, e := range v {
		p, ok := props[k].(map[string]any)
		if !ok {
			return fmt.Errorf("%s.%s is not described", path, k)
		}
		if err := s.check(p, e, path+"."+k); err != nil {
			return err
		}
	}
	for _, k := range schema["required"].([]any) {
		if _, ok := v[k.(string)]; !ok {
			return fmt.Errorf("%s.%s is required and absent", path, k)
		}
	}
	return nil
}

func typeOf(v any) string {
	switch v := v.(type) {
	case nil:
		return "null"
	case string:
		return "string"
	case bool:
		return "boolean"
	case float64:
		if v == float64(int64(v)) {
			return "integer"
		}
		return "number"
	case []any:
		return "array"
	}
	return "object"
}

func TestEveryResponseMatchesItsOpenAPISchema(t *testing.T) {
	synctest.Test(t, testEveryResponseMatchesItsOpenAPISchema)
}

func testEveryResponseMatchesItsOpenAPISchema(t *testing.T) {
	r := newTestCluster(t, withConsoleURL)
	ctx := context.Background()
	r.node[n1].b.sessions = []api.Session{testSession("s1", n1, "sales"), testSession("s2", n1)}
	// Create one of everything, so that each route can succeed.
	r.tr.Must(t, &fsm.PutTask{Task: fsm.Task{
		Name: "sales", Document: "sales", Every: time.Hour, Attempts: 3, Timeout: time.Minute, CatchUp: time.Minute,
		Triggers: []fsm.Trigger{{Kind: fsm.TriggerExternal}},
	}})
	due := r.tr.Now().Add(-time.Hour)
	r.tr.Must(t, &fsm.PutTask{Task: fsm.Task{
		Name: "other", Document: "d", Cron: "0 * * * *", Attempts: 1, Timeout: time.Minute, CatchUp: time.Minute,
	}})
	run := r.tr.Must(t, &fsm.RequestRun{Task: "sales"})
	occ := r.tr.FSM.View().Occurrences("sales")[0]
	id := fsm.OccurrenceID{Task: "sales", Due: occ.Due}
	claim := r.tr.Must(t, &fsm.ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: n1, Engine: "builtin"})
	r.tr.Must(t, &fsm.StartOccurrence{OccurrenceID: id, Fence: claim.Revision, Node: n1})
	r.tr.Must(t, &fsm.FinishOccurrence{OccurrenceID: id, Fence: claim.Revision, Node: n1, Error: "disk full", Took: time.Second})
	_, _ = due, run
	r.tr.failedRun(t, "fails")
	r.tr.Must(t, &fsm.ApplyLicense{
		Text: "x", Terms: []fsm.Term{{Kind: fsm.SeatDocument, Count: 1}, {Kind: fsm.CountNodes, Count: 9}}, Sealed: []byte("x"),
	})
	r.tr.Must(t, &fsm.AssignSeat{Kind: fsm.SeatDocument, User: "bob", Document: "sales"})
	r.seedLibrary()
	deployment := r.seedApp()
	r.tr.Must(t, &fsm.PutApplication{Application: fsm.Application{
		Name: "sales", Hosts: []string{"sales.example"}, Engines: []string{"sales*"},
	}})
	r.tr.Must(t, &fsm.PutApplication{Application: fsm.Application{
		Name: "far", Hosts: []string{"far.example"}, EngineURLs: []string{"http://192.0.2.1"}, SharedURLs: []string{"http://192.0.2.1"},
	}})
	r.tr.Must(t, &fsm.SetEngine{ID: peer.MakeEngineID(n1, "far"), State: peer.StateDraining})
	for _, name := range []string{"sales", "used"} { // a provider in use cannot be removed
		r.tr.Must(t, &fsm.PutProvider{Provider: fsm.Provider{
			Name: name, Issuer: "https://corp.example", ClientID: "usher", NameClaim: "sub", Allow: []string{"everybody"},
		}})
	}
	r.tr.Must(t, &fsm.PutProvider{Provider: fsm.Provider{
		Name: "saml", Kind: fsm.ProviderSAML, Metadata: fsm.Metadata{URL: "https://corp.example/metadata"}, Allow: []string{"everybody"},
	}})
	r.tr.Must(t, &fsm.PutGrant{Grant: fsm.Grant{Name: "sales", Document: "*", To: []string{"signed-in"}}})
	r.tr.Must(t, &fsm.PutReceiver{
		Receiver: fsm.Receiver{Name: "sales", Format: "json"}, KeyID: r.tr.FSM.View().DataKeys()[0].ID, Sealed: []byte("sealed"),
	})
	r.tr.Must(t, &fsm.PutCatalogueEntry{Entry: fsm.CatalogueEntry{Document: "sales", Title: "Sales", Picture: []byte("GIF89a")}})
	r.tr.Must(t, &fsm.PutUser{User: fsm.User{Name: "ada", Hash: "$argon2id$"}})
	r.tr.Must(t, &fsm.SetSetting{Key: "acme.directory", Value: "https://ca.example"})
	r.tr.Must(t, &fsm.SetSetting{Key: "door.trusted_networks", Value: "192.0.2.0/24"}) // a proxy serves the HTTPS that sign-in needs
	r.tr.Must(t, &fsm.SetSetting{Key: "acme.hosts", Value: "sales"})
	r.tr.Must(t, &fsm.RecordOrder{Host: "sales"})
	r.tr.Must(t, &fsm.CreateUserToken{Token: fsm.UserToken{
		ID: "nothing", Hash: make([]byte, 32), User: "ada", Application: "sales", Expires: fsm.StampOf(r.tr.Now().Add(time.Hour)),
	}})
	r.tr.morePeers = []peer.Peer{{ID: n3, Status: peer.StatusAlive}} // the CA can be replaced only if all nodes are up
	join := r.tr.FSM.View().JoinTokens()[0].ID
	token := statetest.TokenID(r.tok.Operator)
	// Validate each route's request and response against the server's own document.
	spec, err := r.client(n1, r.tok.Viewer).OpenAPI(ctx)
	testkit.OK(t, err)
	var doc struct {
		Paths      map[string]map[string]map[string]any
		Components struct{ Schemas map[string]any }
	}
	testkit.OK(t, json.Unmarshal(spec, &doc))
	s := schemaCheck{doc.Components.Schemas}
	checked := 0
	table := routes()
	// Removals come last, so that the other routes still find their objects.
	slices.SortStableFunc(table, func(a, b rest.Route) int { return requestOrder(a) - requestOrder(b) })
	for _, rt := range table {
		// Skip routes without a JSON response. Also skip the route for terminals, which needs a signed-in user and is covered by
		// TestTerminalTokenFollowsItsUsersRights.
		if rt.Out == nil || rt.Pattern == "/v1/sign-in/terminal" {
			continue
		}
		q := r.sampleRequest(rt)
		q.path = strings.NewReplacer(
			"/v1/sessions/nothing", "/v1/sessions/s1",
			"/builtin/sessions", "/far/sessions",
			"/v1/providers/sales/use", "/v1/providers/used/use",
			"/v1/providers/sales/metadata", "/v1/providers/saml/metadata",
			"sales@2026-01-01T00:00:00Z", id.String(),
			"/v1/join-tokens/nothing", "/v1/join-tokens/"+join,
			"/v1/tokens/nothing", "/v1/tokens/"+token,
		).Replace(q.path)
		via := rest.OriginSocket
		switch rt.Pattern {
		case "/v1/apps/{app}/trial":
			q.body = mustJSON(t, api.TrialSpec{ID: "a", Revision: deployment})
		case "/v1/sign-in":
			via = rest.OriginTCP
		case "/v1/sign-in/links/{code}":
			via, q.path = rest.OriginTCP, r.link(rest.OriginSocket, "")
		}
		got := r.do(ctx, n1, via, q)
		if got.status != rt.Status {
			t.Errorf("%s %s = %d, want %d; the request from sampleRequest is %q: %s",
				rt.Method, q.path, got.status, rt.Status, q.body, got.body)
			continue
		}
		op := doc.Paths[rt.Pattern][strings.ToLower(rt.Method)]
		schema := lookUp(op, "responses", fmt.Sprint(rt.Status), "content", "application/json", "schema")
		var v any
		testkit.OK(t, json.Unmarshal(got.body, &v))
		if err := s.check(schema, v, "$"); err != nil {
			t.Errorf("the response to %s %s violates its schema: %v\n%s", rt.Method, rt.Pattern, err, got.body)
		}
		if q.body != "" {
			var in any
			_ = json.Unmarshal([]byte(q.body), &in)
			if err := s.check(lookUp(op, "requestBody", "content", "application/json", "schema"), in, "body"); err != nil {
				t.Errorf("the request to %s %s violates its schema: %v", rt.Method, rt.Pattern, err)
			}
		}
		checked++
	}
	if checked < 45 {
		t.Errorf("%d routes were checked, want at least 45", checked)
	}
	problem := r.admin(request{method: http.MethodGet, path: "/v1/nodes/nobody"})
	var v any
	_ = json.Unmarshal(problem.body, &v)
	if err := s.check(map[string]any{"$ref": "#/components/schemas/Problem"}, v, "$"); err != nil {
		t.Error(err)
	}
}

func requestOrder(r rest.Route) int {
	if r.Method == http.MethodDelete {
		return 1
	}
	return 0
}

func lookUp(v map[string]any, keys ...string) map[string]any {
	for _, k := range keys {
		v, _ = v[k].(map[string]any)
	}
	return v
}
