package admin

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/keypair"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
)

// sampleRequest returns a request that is valid enough to reach the route's handler. The objects that it names need not exist.
func (r *testCluster) sampleRequest(rt rest.Route) request {
	path := strings.NewReplacer(
		"{path...}", "2030/jan.csv", "{key}/history", "log.level/history", "/v1/settings/{key}", "/v1/settings/log.level",
		"{node}/{engine}", "alpha/builtin", "{name}", "sales", "{key}", "sales", "/v1/nodes/{id}", "/v1/nodes/gamma",
		"/v1/occurrences/{id}", "/v1/occurrences/sales@2026-01-01T00:00:00Z", "{id}", "nothing",
		"{app}", "sales", "{user}", "ada", "{group}", "finance", "{document}", "sales",
	).Replace(rt.Pattern)
	body := map[string]string{
		"POST /v1/cluster/rename": `{"name": "other"}`,
		"POST /v1/recovery-key/rotate": `{"public_key": "CQAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=", "replaces": "` +
			fsm.RecoveryKeyID(nil) + `"}`,
		"POST /v1/central/move":             `{"to": "alpha"}`,
		"PATCH /v1/nodes/{id}":              `{"weight": 50}`,
		"PATCH /v1/engines/{node}/{engine}": `{"weight": 50}`,
		"PUT /v1/settings/{key}":            `{"value": "debug"}`,
		"POST /v1/cluster/apply":            `{"file": "c2V0dGluZ3M6IHtsb2cubGV2ZWw6IGVycm9yfQ=="}`,
		"POST /v1/settings/import":          `{"settings": {"log.level": "warn"}}`,
		"POST /v1/tasks/preview":            `{"document": "sales", "tag": "dmz", "every": "2h"}`,
		"PUT /v1/tasks/{name}":              `{"document": "sales", "every": "2h", "triggers": ["external"]}`,
		"PUT /v1/secrets/{name}":            `{"value": "x"}`,
		"PUT /v1/applications/{name}":       `{"hosts": ["sales.example"], "engines": ["sales*"]}`,
		"PUT /v1/providers/{name}":          `{"issuer": "https://corp.example", "client_id": "usher", "allow": ["everybody"]}`,
		"POST /v1/providers/{name}/use":     `{"url": "https://sales.example"}`,
		"PUT /v1/users/{user}":              `{"groups": ["finance"], "password": "x"}`,
		"POST /v1/user-tokens":              `{"user": "ada", "groups": ["finance"]}`,
		"PUT /v1/grants/{name}":             `{"document": "*", "to": ["signed-in"]}`,
		"PUT /v1/catalogue/{document}":      `{"title": "Sales", "picture": "R0lGODlh"}`,
		"PUT /v1/rules/{name}":              `{"resource": "*", "condition": "true"}`,
		"POST /v1/rules/test":               `{"condition": "true"}`,
		"PUT /v1/license":                   `{"text": "NAMED_CALS;5"}`,
		"POST /v1/license/check":            `{"text": "NAMED_CALS;5"}`,
		"POST /v1/seats":                    `{"user": "ada"}`,
		"POST /v1/seats/list":               `{"users": ["ada"]}`,
		"POST /v1/sign-in":                  `{"token": "` + r.tok.Viewer + `"}`,
		"POST /v1/tokens":                   `{"name": "bot", "role": "viewer"}`,
		"PUT /v1/libraries/{name}":          `{"copies": 1}`,
		"POST /v1/internal/apply":           `{"items": [{}]}`,
		"POST /v1/internal/stand":           `{"term": 3, "index": 9}`,
		"POST /v1/internal/join":            `{"request": {"name": "delta"}}`,
		"POST /v1/internal/move":            `{"to": ""}`,
		"POST /v1/internal/dialback":        `{"addr": "192.0.2.1:14747"}`,

		"POST /v1/libraries/{name}/clean":   `{"older": "24h"}`,
		"POST /v1/libraries/{name}/changes": `{"changes": [{"path": "feb.csv", "from": "2030/jan.csv"}]}`,

		"POST /v1/apps/{app}/deploy":        `{"changes": [{"path": "app.R", "from": "2030/jan.csv"}]}`,
		"POST /v1/apps/{app}/rollback":      `{"revision": 1}`,
		"POST /v1/apps/{app}/remove":        `{}`,
		"POST /v1/apps/{app}/trial":         `{"id": "a", "revision": 1}`,
		"PUT /v1/apps/{app}/secrets/{name}": `{"value": "x"}`,
		"POST /v1/internal/sole-files":      `{"library": 1}`,
		"POST /v1/internal/apps":            `{}`,
		"POST /v1/internal/pause":           `{"library": 1, "app": "2030", "resume": true}`,
		"POST /v1/internal/app-data":        `{"name": "app-data"}`,

		"POST /v1/warnings/acknowledge": `{"id": "task_failed/fails", "note": "the source was down"}`,
		"POST /v1/warnings/silence":     `{"id": "task_failed/fails", "for": "1h"}`,
		"PUT /v1/receivers/{name}":      `{"address": "https://hooks.example/a"}`,
	}[rt.Method+" "+rt.Pattern]
	if rt.Method+" "+rt.Pattern == "POST /v1/certificates" { // Making one for every request would take seconds.
		body = sampleCertificate(r.t)
	}
	return request{method: rt.Method, path: path, body: body}
}

// sampleCertificate returns a request body with a valid certificate and its key.
func sampleCertificate(t testing.TB) string {
	cert, _ := testkit.Certificate(t, time.Date(2200, 1, 1, 0, 0, 0, 0, time.UTC), "own.example")
	file, err := keypair.Marshal(cert)
	testkit.OK(t, err)
	return mustJSON(t, api.CertificateFiles{Certificate: file})
}

// testCaller is a client and what it may do.
type testCaller struct {
	name   string
	via    rest.Origin
	token  string
	host   string
	header map[string]string

	role   string // "" for an unauthenticated client
	scoped bool
}

// identities returns clients of all kinds. The scoped ones can access the objects that sampleRequest names.
func (r *testCluster) identities() []testCaller {
	r.tr.Must(r.t, &fsm.UpdateNode{ID: n3, Tags: &[]string{"dmz"}})
	sales := *r.tr.FSM.View().Task("sales")
	sales.Tag = "dmz"
	r.tr.Must(r.t, &fsm.PutTask{Task: sales})
	ids := []testCaller{
		{name: "no token"},
		{name: "garbage", token: "usht_garbage"},
		{name: "unknown token", token: r.tok.Unknown},
		{name: "expired token", token: r.tok.Expired},
		{name: "revoked token", token: r.tok.Revoked},
		{name: "a join token's form", token: strings.Replace(r.tok.Admin, "usht_", "ushj_", 1)},
		{name: "a door's cookie", header: map[string]string{"Cookie": "usher=" + r.tok.Admin}},
		{name: "a door's cookie over TLS", header: map[string]string{"Cookie": "__Host-usher=" + r.tok.Admin}},
		{name: "a page of another site", token: r.tok.Admin, header: map[string]string{"Origin": "https://evil.example"}, role: "admin"},
		{name: "another name", token: r.tok.Admin, host: "evil.example", role: "admin"},
		{name: "a scheduler for some documents", token: r.token(fsm.RoleScheduler, []string{"sal*"}, nil), role: "scheduler", scoped: true},
		{name: "an operator for some nodes", token: r.token(fsm.RoleOperator, nil, []string{"dmz"}), role: "operator", scoped: true},
		{name: "socket", via: rest.OriginSocket, role: "admin"},
		{name: "server", via: rest.OriginPeer, token: r.tok.Admin},
		{name: "edge", via: rest.OriginPeer, host: "edge", token: r.tok.Admin},
		{name: "stranger", via: rest.OriginPeer, host: "stranger", token: r.tok.Admin},
	}
	for _, role := range fsm.Roles() {
		ids = append(ids, testCaller{name: string(role), token: r.token(role, nil, nil), role: string(role)})
	}
	for i := range ids {
		if ids[i].via == "" {
			ids[i].via = rest.OriginTCP
		}
	}
	// A door admits the same callers as the TCP listener, although its requests come from loopback here.
	r.tr.Must(r.t, &fsm.SetSetting{Key: string(fsm.APIHost), Value: consoleHost})
	for _, id := range ids {
		if id.via == rest.OriginTCP && (id.role != "" || id.name == "no token" || id.name == "revoked token") {
			id.name, id.via, id.host = id.name+" at a door", originDoor, cmp.Or(id.host, consoleHost)
			ids = append(ids, id)
		}
	}
	return ids
}

// expects returns the expected answerClass, computed independently of the code under test.
func (n accessRule) expects(method string, id testCaller) string {
	switch {
	case id.host == "evil.example":
		return "wrong host"
	case id.header["Origin"] != "" && method != http.MethodGet:
		return "denied"
	case (id.via == rest.OriginPeer) != (n.peers != ""):
		return "absent"
	case id.via == rest.OriginPeer && !strings.Contains(n.peers, id.name):
		return "denied"
	case id.via == rest.OriginPeer:
		return "in"
	case n.open:
		return "in"
	case id.role == "":
		return "unauthenticated"
	case !slices.Contains(strings.Fields(n.role), id.role), id.scoped && !n.scoped, n.local && id.via != rest.OriginSocket,
		n.noDoor && id.via == originDoor:
		return "denied"
	}
	return "in"
}

// answerClass classifies a response by whether and why access was denied.
func answerClass(got reply) string {
	switch {
	case got.status == http.StatusUnauthorized, got.status == http.StatusTooManyRequests:
		return "unauthenticated"
	case got.status == http.StatusForbidden:
		return "denied"
	case got.status == http.StatusMisdirectedRequest:
		return "wrong host"
	case got.status == http.StatusNotFound && strings.Contains(string(got.body), "there is no resource at "):
		return "absent"
	}
	return "in" // The request reached the handler, whatever its result.
}

func TestEveryRouteAdmitsOnlyItsIntendedCallers(t *testing.T) {
	table, all := accessTable(), allRoutes()
	for _, rt := range all {
		if _, ok := table[rt.Method+" "+rt.Pattern]; !ok {
			t.Errorf("%s %s has no row in accessTable, want one for every route", rt.Method, rt.Pattern)
		}
	}
	if len(table) > len(all) {
		t.Errorf("accessTable has %d rows, want %d, one for each route", len(table), len(all))
	}
	if t.Failed() {
		return
	}
	var callers []testCaller
	synctest.Test(t, func(t *testing.T) { callers = newTestCluster(t).identities() })
	for i, id := range callers {
		runInBubble(t, id.name, func(t *testing.T) {
			r := newTestCluster(t)
			id := r.identities()[i]
			for _, rt := range all {
				want := table[rt.Method+" "+rt.Pattern].expects(rt.Method, id)
				if rt.Streams && want == "in" {
					continue // An accepted stream never ends, so skip it; see TestEventStreamRejectsInvalidRequests.
				}
				r.tr.setLeader(n1) // An earlier route may have moved the leader.
				q := r.sampleRequest(rt)
				q.token, q.host, q.header = id.token, id.host, id.header
				if tok, err := pki.ParseAPIToken(id.token); err == nil && rt.Kind == fsm.KindSignOut {
					q.path = "/v1/tokens/" + tok.ID() + "/sign-out"
				}
				if rt.Pattern == "/v1/debug/cpu" {
					q.path += "?seconds=0" // The handler refuses 0 seconds, which avoids a real profile that would stop the fake clock.
				}
				// The timeout ends a stream that the server accepts although it should have refused it.
				ctx, cancel := context.WithTimeout(context.Background(), 15*time.Second)
				got := r.do(ctx, n1, id.via, q)
				cancel()
				if answerClass(got) != want {
					t.Errorf("%s %s = %d %s, want %s", rt.Method, rt.Pattern, got.status, got.body, want)
				}
			}
		})
	}
}

func TestEveryRouteIsUniqueAndDeclaresItsAccessAndSummary(t *testing.T) {
	seen := map[string]bool{}
	for _, rt := range allRoutes() {
		key := rt.Method + " " + rt.Pattern
		if seen[key] {
			t.Errorf("%s is registered twice, want once", key)
		}
		seen[key] = true
		internal := strings.HasPrefix(rt.Pattern, "/v1/internal/")
		if internal != rt.Internal {
			t.Errorf("%s has Internal = %t, want %t", key, rt.Internal, internal)
		}
		if !internal && rt.Role == "" && !rt.Open {
			t.Errorf("%s has no role, want one unless it is open or internal", key)
		}
		if internal && (rt.Role != "" || rt.Open) {
			t.Errorf("%s is internal and has a role or is open, want neither", key)
		}
		if rt.Open && rt.Pattern != "/v1/health" && rt.Pattern != "/v1/sign-in" && rt.Pattern != "/v1/sign-in/links/{code}" {
			t.Errorf("%s is open, want only health and sign-in open", key)
		}
		if rt.Kind != 0 && (rt.Kind.Proposer() != fsm.ByOperator || rt.Role != rt.Kind.Role()) {
			t.Errorf("%s has the role %q, want an operator's command with its role %q", key, rt.Role, rt.Kind.Role())
		}
		if rt.Summary == "" || rt.Status == 0 {
			t.Errorf("%s lacks a summary or a status, want both", key)
		}
	}
}

func TestUnknownPathsAndMethodsAreRejected(t *testing.T) {
	synctest.Test(t, testUnknownPathsAndMethodsAreRejected)
}

func testUnknownPathsAndMethodsAreRejected(t *testing.T) {
	r := newTestCluster(t)
	for _, path := range []string{
		"/", "/v1", "/v1/", "/v1/nope", "/v1/nodes/alpha/explode", "/metrics/x", "/debug/pprof/", "/v1/internal/apply",
	} {
		got := r.admin(request{method: http.MethodGet, path: path})
		if got.status != http.StatusNotFound || got.problem(t).Code != api.CodeNotFound {
			t.Errorf("GET %s = %d %s, want 404", path, got.status, got.body)
		}
	}
	got := r.admin(request{method: http.MethodDelete, path: "/v1/status"})
	if got.status != http.StatusMethodNotAllowed || got.header.Get("Allow") != "GET" {
		t.Errorf("DELETE /v1/status = %d with Allow %q, want 405 with GET", got.status, got.header.Get("Allow"))
	}
	if p := got.problem(t); p.Code != api.CodeMethod {
		t.Errorf("DELETE /v1/status has the code %q, want %q", p.Code, api.CodeMethod)
	}
}

func TestDenialsNameTheRoleButRevealNoTokens(t *testing.T) {
	synctest.Test(t, testDenialsNameTheRoleButRevealNoTokens)
}

func testDenialsNameTheRoleButRevealNoTokens(t *testing.T) {
	r := newTestCluster(t)
	got := r.overTCP(n1, request{method: http.MethodPost, path: "/v1/tasks/sales/run", token: r.tok.Viewer})
	p := got.problem(t)
	if got.status != http.StatusForbidden || p.Code != api.CodeDenied || !strings.Contains(p.Detail, "operator") || p.Next == "" {
		t.Errorf("running a task as a viewer = %d %s, want 403 that names the role operator", got.status, got.body)
	}
	for _, tok := range []string{"", r.tok.Unknown, r.tok.Revoked} {
		got := r.overTCP(n1, request{method: http.MethodGet, path: "/v1/status", token: tok})
		if got.status != http.StatusUnauthorized || got.header.Get("WWW-Authenticate") == "" ||
			got.problem(t).Code != api.CodeUnauthenticated {
			t.Errorf("GET /v1/status with the token %.8q = %d %v, want 401 with WWW-Authenticate", tok, got.status, got.header)
		}
	}
	// An attacker learns nothing: an unknown ID and a wrong secret look the same.
	wrong := statetest.ForgeToken(t, r.tok.Admin)
	a := r.overTCP(n1, request{method: http.MethodGet, path: "/v1/status", token: wrong})
	b := r.overTCP(n1, request{method: http.MethodGet, path: "/v1/status", token: r.tok.Unknown})
	if string(a.body) != string(b.body) {
		t.Errorf("the responses differ, want them equal\nwrong secret: %s\nunknown ID:   %s", a.body, b.body)
	}
}

func ExampleDuration() {
	fmt.Println(api.Duration(90*60*1e9), api.Duration(30*1e9))
	// Output: 1h30m 30s
}

// accessRule is what a route requires.
type accessRule struct {
	role   string // the roles that may use it; "" for open and internal routes
	scoped bool   // scoped tokens may use it too
	local  bool   // it is available only on the agent's own machine
	noDoor bool   // it is refused at a door
	open   bool   // it needs no credentials
	peers  string // only agents of these classes may use it
}

// The expected permissions are listed independently of the route table, to document them and to detect accidental changes.
const (
	anyone     = "viewer runner operator scheduler license author admin"
	runners    = "runner operator scheduler admin"
	operators  = "operator admin"
	schedulers = "scheduler admin"
	licensers  = "license admin"
	authors    = "author admin"
	admins     = "admin"
)

func accessTable() map[string]accessRule {
	return map[string]accessRule{
		"GET /v1/status":               {role: anyone},
		"GET /v1/cluster":              {role: anyone},
		"GET /v1/figures":              {role: anyone},
		"GET /v1/figures/runs":         {role: anyone, scoped: true},
		"POST /v1/cluster/rename":      {role: admins},
		"POST /v1/recovery-key/rotate": {role: admins},

		"GET /v1/certificates":               {role: anyone},
		"POST /v1/certificates":              {role: admins},
		"POST /v1/certificates/{name}/renew": {role: operators},
		"DELETE /v1/certificates/{name}":     {role: admins},

		"GET /v1/apps":                         {role: anyone, scoped: true},
		"GET /v1/apps/{app}":                   {role: anyone, scoped: true},
		"GET /v1/apps/{app}/log":               {role: "operator author admin", scoped: true},
		"POST /v1/apps/{app}/trial":            {role: "operator author admin", scoped: true},
		"POST /v1/apps/{app}/deploy":           {role: authors, scoped: true},
		"POST /v1/apps/{app}/rollback":         {role: authors, scoped: true},
		"POST /v1/apps/{app}/remove":           {role: authors, scoped: true},
		"GET /v1/apps/{app}/secrets":           {role: authors, scoped: true},
		"PUT /v1/apps/{app}/secrets/{name}":    {role: authors, scoped: true},
		"DELETE /v1/apps/{app}/secrets/{name}": {role: authors, scoped: true},
		"POST /v1/internal/apps":               {peers: "server"},
		"POST /v1/internal/pause":              {peers: "server"},
		"POST /v1/internal/app-data":           {peers: "server"},

		"GET /v1/central":       {role: anyone},
		"POST /v1/central/move": {role: operators},
		"GET /v1/whoami":        {role: anyone, scoped: true},
		"GET /v1/audit":         {role: operators},
		"GET /v1/audit/export":  {role: operators},
		"POST /v1/audit/verify": {role: operators},
		"GET /v1/ca":            {role: anyone},
		"POST /v1/ca/rotate":    {role: admins},

		"GET /v1/ca/doors":                {role: anyone},
		"POST /v1/ca/doors/{name}":        {role: admins},
		"POST /v1/ca/doors/{name}/rotate": {role: admins},
		"POST /v1/internal/relay":         {peers: "server"},

		"GET /v1/nodes":                    {role: anyone, scoped: true},
		"GET /v1/nodes/{id}":               {role: anyone, scoped: true},
		"PATCH /v1/nodes/{id}":             {role: admins},
		"POST /v1/nodes/{id}/restart":      {role: operators, scoped: true},
		"POST /v1/nodes/{id}/installation": {role: operators, scoped: true},
		"POST /v1/nodes/{id}/removal":      {role: operators},
		"POST /v1/internal/sole-files":     {peers: "server"},
		"POST /v1/nodes/{id}/drain":        {role: operators, scoped: true},
		"POST /v1/nodes/{id}/activate":     {role: operators, scoped: true},
		"POST /v1/nodes/{id}/standby":      {role: operators, scoped: true},
		"DELETE /v1/nodes/{id}":            {role: admins},
		"GET /v1/engines":                  {role: anyone},
		"GET /v1/engines/{node}/{engine}":  {role: anyone, scoped: true},

		"PATCH /v1/engines/{node}/{engine}":           {role: operators, scoped: true},
		"DELETE /v1/engines/{node}/{engine}/sessions": {role: operators},
		"POST /v1/engines/{node}/{engine}/drain":      {role: operators, scoped: true},
		"POST /v1/engines/{node}/{engine}/activate":   {role: operators, scoped: true},

		"GET /v1/nodes/{id}/log":     {role: operators},
		"POST /v1/nodes/{id}/doctor": {role: operators},
		"GET /v1/snapshots":          {role: anyone},
		"GET /v1/seats/days":         {role: anyone},
		"GET /v1/turned-away":        {role: anyone},
		"GET /v1/audit/access":       {role: operators},
		"POST /v1/tasks/preview":     {role: anyone, scoped: true},

		"GET /v1/sessions":         {role: anyone, scoped: true},
		"GET /v1/sessions/{id}":    {role: anyone, scoped: true},
		"DELETE /v1/sessions/{id}": {role: operators, scoped: true},

		"POST /v1/sessions/{id}/move": {role: operators, scoped: true},
		"GET /v1/documents":           {role: anyone, scoped: true},
		"GET /v1/documents/{key}/log": {role: operators, scoped: true},
		"GET /v1/application-status":  {role: anyone},
		"GET /v1/documents/{key}":     {role: anyone, scoped: true},

		"GET /v1/settings":               {role: anyone},
		"GET /v1/settings/{key}":         {role: anyone},
		"PUT /v1/settings/{key}":         {role: admins},
		"DELETE /v1/settings/{key}":      {role: admins},
		"GET /v1/settings/{key}/history": {role: anyone},
		"GET /v1/settings-history":       {role: anyone},
		"GET /v1/cluster/export":         {role: admins},
		"POST /v1/cluster/apply":         {role: admins},
		"GET /v1/settings/export":        {role: anyone},
		"POST /v1/settings/import":       {role: admins},

		"GET /v1/applications":                 {role: anyone},
		"GET /v1/applications/{name}":          {role: anyone},
		"GET /v1/applications/{name}/audience": {role: anyone},
		"GET /v1/applications/{name}/user":     {role: anyone},
		"PUT /v1/applications/{name}":          {role: admins},
		"DELETE /v1/applications/{name}":       {role: admins},
		"GET /v1/providers":                    {role: anyone},
		"GET /v1/providers/{name}":             {role: anyone},
		"GET /v1/providers/{name}/metadata":    {role: anyone},
		"PUT /v1/providers/{name}":             {role: admins},
		"DELETE /v1/providers/{name}":          {role: admins},
		"POST /v1/providers/{name}/use":        {role: admins},
		"POST /v1/providers/{name}/test":       {role: admins},
		"POST /v1/users/{user}/sign-out":       {role: admins},
		"GET /v1/user-tokens":                  {role: admins},
		"POST /v1/user-tokens":                 {role: admins},
		"DELETE /v1/user-tokens/{id}":          {role: admins},
		"GET /v1/users":                        {role: anyone},
		"GET /v1/users/{user}":                 {role: anyone},
		"GET /v1/users/{user}/access":          {role: anyone},
		"PUT /v1/users/{user}":                 {role: admins},
		"DELETE /v1/users/{user}":              {role: admins},

		"GET /v1/grants":           {role: anyone},
		"GET /v1/grants/{name}":    {role: anyone},
		"PUT /v1/grants/{name}":    {role: admins},
		"DELETE /v1/grants/{name}": {role: admins},

		"GET /v1/catalogue":               {role: anyone},
		"GET /v1/catalogue/{document}":    {role: anyone},
		"PUT /v1/catalogue/{document}":    {role: operators},
		"DELETE /v1/catalogue/{document}": {role: operators},

		"GET /v1/rules":           {role: anyone},
		"GET /v1/rules/{name}":    {role: anyone},
		"PUT /v1/rules/{name}":    {role: admins},
		"DELETE /v1/rules/{name}": {role: admins},
		"POST /v1/rules/test":     {role: anyone},
		"GET /v1/route":           {role: anyone},

		"GET /v1/warnings":              {role: anyone},
		"POST /v1/warnings/acknowledge": {role: operators},
		"POST /v1/warnings/silence":     {role: operators},
		"POST /v1/warnings/test":        {role: operators},
		"GET /v1/receivers":             {role: anyone},
		"GET /v1/receivers/{name}":      {role: anyone},
		"PUT /v1/receivers/{name}":      {role: admins},
		"DELETE /v1/receivers/{name}":   {role: admins},

		"GET /v1/tasks":                    {role: anyone, scoped: true},
		"GET /v1/tasks/{name}":             {role: anyone, scoped: true},
		"PUT /v1/tasks/{name}":             {role: schedulers, scoped: true},
		"DELETE /v1/tasks/{name}":          {role: schedulers, scoped: true},
		"POST /v1/tasks/{name}/run":        {role: runners, scoped: true},
		"POST /v1/tasks/{name}/pause":      {role: schedulers, scoped: true},
		"POST /v1/tasks/{name}/resume":     {role: schedulers, scoped: true},
		"GET /v1/tasks/{name}/occurrences": {role: anyone, scoped: true},
		"GET /v1/occurrences":              {role: anyone, scoped: true},
		"GET /v1/occurrences/{id}":         {role: anyone, scoped: true},
		"GET /v1/occurrences/{id}/output":  {role: anyone, scoped: true},
		"POST /v1/tasks/{name}/trigger":    {role: runners, scoped: true},
		"GET /v1/secrets":                  {role: schedulers},
		"PUT /v1/secrets/{name}":           {role: schedulers},
		"DELETE /v1/secrets/{name}":        {role: schedulers},
		"POST /v1/occurrences/{id}/cancel": {role: runners, scoped: true},

		"GET /v1/license":    {role: anyone},
		"PUT /v1/license":    {role: licensers},
		"DELETE /v1/license": {role: licensers},
		// The check needs this role, because it reveals whether a control number is correct.
		"POST /v1/license/check":                {role: licensers},
		"GET /v1/license/history":               {role: anyone},
		"GET /v1/license/file":                  {role: anyone}, // without the control number, unless the caller has the license role
		"GET /v1/seats":                         {role: anyone},
		"POST /v1/seats":                        {role: licensers},
		"POST /v1/seats/list":                   {role: licensers},
		"GET /v1/seats/groups":                  {role: anyone},
		"PUT /v1/seats/groups/{group}":          {role: licensers},
		"DELETE /v1/seats/groups/{group}":       {role: licensers},
		"DELETE /v1/seats/users/{user}":         {role: licensers},
		"DELETE /v1/seats/documents/{document}": {role: licensers},

		"GET /v1/libraries":                             {role: anyone},
		"GET /v1/libraries/{name}":                      {role: anyone},
		"PUT /v1/libraries/{name}":                      {role: admins},
		"DELETE /v1/libraries/{name}":                   {role: admins},
		"POST /v1/libraries/{name}/clean":               {role: admins},
		"POST /v1/libraries/{name}/confirm":             {role: admins, noDoor: true},
		"GET /v1/libraries/{name}/folder":               {role: operators},
		"GET /v1/libraries/{name}/files":                {role: anyone, scoped: true},
		"GET /v1/libraries/{name}/browse":               {role: anyone, scoped: true},
		"GET /v1/libraries/{name}/unpublished":          {role: authors, scoped: true},
		"GET /v1/libraries/{name}/held":                 {role: anyone, scoped: true},
		"GET /v1/libraries/{name}/missing":              {role: anyone, scoped: true},
		"GET /v1/libraries/{name}/files/{path...}":      {role: anyone, scoped: true},
		"GET /v1/libraries/{name}/content/{path...}":    {role: authors, scoped: true},
		"PUT /v1/libraries/{name}/content/{path...}":    {role: authors, scoped: true},
		"DELETE /v1/libraries/{name}/content/{path...}": {role: authors, scoped: true},
		"POST /v1/libraries/{name}/uploads":             {role: authors, scoped: true},
		"POST /v1/libraries/{name}/changes":             {role: authors, scoped: true},

		"GET /v1/join-tokens":           {role: admins},
		"POST /v1/join-tokens":          {role: admins},
		"DELETE /v1/join-tokens/{id}":   {role: admins},
		"GET /v1/tokens":                {role: admins},
		"GET /v1/tokens/{id}":           {role: admins},
		"POST /v1/tokens":               {role: admins},
		"POST /v1/tokens/{id}/rotate":   {role: admins},
		"POST /v1/tokens/{id}/sign-out": {role: anyone, scoped: true}, // only for the caller's own token, unless it is an admin
		"DELETE /v1/tokens/{id}":        {role: admins},

		"GET /v1/sign-in": {open: true},

		"POST /v1/sign-in/terminal": {role: anyone},
		"POST /v1/sign-in":          {open: true}, // It is open because the token comes in the body.
		"DELETE /v1/sign-in":        {open: true}, // It is open because it signs out only the calling browser.

		"POST /v1/sign-in/links":        {role: anyone, scoped: true},
		"GET /v1/sign-in/links/{code}":  {open: true}, // It is open because the link's code is the credential.
		"POST /v1/sign-in/links/{code}": {open: true}, // It is open for the same reason.

		"POST /v1/reload":          {role: admins, noDoor: true},
		"POST /v1/doctor":          {role: operators},
		"GET /v1/debug/config":     {role: admins, local: true},
		"GET /v1/debug/machine":    {role: admins, local: true},
		"GET /v1/debug/logs":       {role: admins, local: true},
		"GET /v1/debug/goroutines": {role: admins, local: true},
		"GET /v1/debug/heap":       {role: admins, local: true},
		"GET /v1/debug/cpu":        {role: admins, local: true},

		"GET /v1/health":             {open: true},
		"GET /v1/snapshot":           {role: admins},
		"GET /v1/events":             {role: anyone},
		"GET /v1/openapi.json":       {role: anyone},
		"GET /metrics":               {role: anyone},
		"GET /v1/prometheus/targets": {role: anyone},

		"POST /v1/internal/apply":                       {peers: "server edge"},
		"POST /v1/internal/move":                        {peers: "server"},
		"POST /v1/internal/join":                        {peers: "server"},
		"POST /v1/internal/dialback":                    {peers: "server"},
		"GET /v1/internal/boot":                         {peers: "server"},
		"POST /v1/internal/fork":                        {peers: "server"},
		"POST /v1/internal/archive-logs":                {peers: "server"},
		"POST /v1/internal/forget":                      {peers: "server"},
		"GET /v1/internal/clock":                        {peers: "server"},
		"GET /v1/internal/audit":                        {peers: "server"},
		"POST /v1/internal/try-engines":                 {peers: "server"},
		"POST /v1/internal/reach":                       {peers: "server"},
		"GET /v1/internal/local":                        {peers: "server"},
		"GET /v1/internal/alerts":                       {peers: "server"},
		"GET /v1/internal/output":                       {peers: "server"},
		"GET /v1/internal/figures":                      {peers: "server"},
		"GET /v1/internal/log":                          {peers: "server"},
		"POST /v1/internal/installation":                {peers: "server"},
		"POST /v1/internal/doctor":                      {peers: "server"},
		"GET /v1/internal/snapshots":                    {peers: "server"},
		"GET /v1/internal/listed-documents":             {peers: "server"},
		"GET /v1/internal/loaded-documents":             {peers: "server"},
		"GET /v1/internal/document-log":                 {peers: "server"},
		"GET /v1/internal/turned-away":                  {peers: "server"},
		"GET /v1/internal/access":                       {peers: "server"},
		"GET /v1/internal/sessions":                     {peers: "server"},
		"DELETE /v1/internal/sessions/{id}":             {peers: "server"},
		"DELETE /v1/internal/engines/{engine}/sessions": {peers: "server"},

		"POST /v1/internal/sessions/{id}/move": {peers: "server"},
	}
}

// routes returns the public routes.
func routes() []rest.Route {
	return slices.DeleteFunc(allRoutes(), func(r rest.Route) bool { return r.Internal })
}

// allRoutes returns the public and the internal routes.
func allRoutes() []rest.Route {
	return slices.DeleteFunc(slices.Clone(New(Config{}).Routes()), func(r rest.Route) bool { return !r.Public() && !r.Internal })
}

func TestEveryPutRouteAcceptsAWildcardIfMatchHeader(t *testing.T) {
	for _, rt := range allRoutes() {
		if rt.Method != http.MethodPut || rt.Kind == fsm.KindPutSeatGroup {
			continue
		}
		runInBubble(t, rt.Pattern, func(t *testing.T) {
			r := newTestCluster(t)
			r.seedLibrary()
			q := r.sampleRequest(rt)
			q.body = strings.Replace(q.body, `"password": "x"`, `"password": "long enough to be accepted"`, 1)
			for _, q.header = range []map[string]string{nil, {"If-Match": "*"}} {
				if got := r.admin(q); got.status >= http.StatusMultipleChoices {
					t.Fatalf("PUT with the headers %v = %d %s, want success", q.header, got.status, got.body)
				}
			}
		})
	}
}
