package clustertest

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"time"

	"software.sslmate.com/src/go-pkcs12"

	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
)

// A safeguardCase is a request, written as METHOD PATH BODY, to a node whose only engine belongs to the application wiki.
type safeguardCase struct {
	given   []string // requests that must succeed first, with consent to everything
	request string
	outcome safeguardOutcome
	text    string
}

// A safeguardOutcome says how the API treats a request with api.HeaderAsk, and the same one without.
type safeguardOutcome string

const (
	passesSilently safeguardOutcome = "passes silently"
	warns          safeguardOutcome = "warns"
	asksPerson     safeguardOutcome = "asks a person"
	asksAlways     safeguardOutcome = "asks always"
	refuses        safeguardOutcome = "refuses"
	conflicts      safeguardOutcome = "refuses as a conflict"
	refusesIfAsked safeguardOutcome = "refuses only a caller who takes questions"
	needsAccept    safeguardOutcome = "refuses unless the request accepts it"
	asksToWiden    safeguardOutcome = "asks a person about wider access"
	needsWiden     safeguardOutcome = "refuses as wider access"
)

// wikiWith returns the request that stores the application wiki with more fields.
func wikiWith(fields string) string {
	return `PUT /v1/applications/wiki {"hosts": ["wiki.internal"], "engines": ["builtin"]` + fields + "}"
}

// serverAs returns the request that stores an application for a server on loopback, with its settings.
func serverAs(name, url, settings string) string {
	return fmt.Sprintf(`PUT /v1/applications/%s?accept=engine_unreachable {"hosts": ["%[1]s.internal"], "engine_urls": [%q], "settings": {%s}}`,
		name, url, settings)
}

// grantTo returns the request that stores a grant. place is a JSON field.
func grantTo(name, application, place, who string) string {
	return fmt.Sprintf(`PUT /v1/grants/%s {"application": %q, %s, "to": [%q]}`, name, application, place, who)
}

const (
	wholeApplication = `"document": "*"`
	loopbackServer   = "http://127.0.0.1:3000"
	byProxy          = `"user.source": "header", "user.header": "X-User"`
)

var (
	givenHTTPS  = []string{wikiWith(`, "settings": {"door.https": "true"}`)}
	givenSignIn = append(slices.Clip(givenHTTPS), `PUT /v1/users/ada {"password": "a long password"}`,
		`PUT /v1/providers/local {"kind": "local"}`, "POST /v1/providers/local/use {}")
	givenGrant     = []string{grantTo("staff", "wiki", wholeApplication, "group:staff")}
	givenPathGrant = append(slices.Clip(givenGrant), grantTo("hr", "wiki", `"path": "/hr/*"`, "group:hr"))
	givenReserved  = []string{serverAs("pay", loopbackServer, byProxy), grantTo("pay", "pay", wholeApplication, "user:ada")}
	givenAppData   = []string{
		"PUT /v1/libraries/apps {}", `PUT /v1/libraries/app-data {"mode": "folder", "one_writer": ["*"]}`,
		"PUT /v1/libraries/apps/content/guests/index.html Hello", "PUT /v1/libraries/app-data/content/guests/list.csv Ada",
	}
)

func applicationSafeguards() map[string]safeguardCase {
	const secondHost = `PUT /v1/applications/wiki {"hosts": ["wiki.internal", "docs.internal"], "engines": ["builtin"], ` +
		`"settings": {"door.https": "true"}}`
	const otherHost = `PUT /v1/applications/wiki {"hosts": ["docs.wiki.internal"], "engines": ["builtin"], "settings": {"door.https": "true"}}`
	const docs = `PUT /v1/applications/docs {"hosts": ["docs.internal"], "engines": ["docs"]`
	const apps = `PUT /v1/applications/apps {"hosts": ["apps.internal"], "engines": ["apps"]}`
	const securedApps = `PUT /v1/applications/apps {"hosts": ["apps.wiki.internal"], "engines": ["apps"], "settings": {"door.https": "true"}}`
	const bypass = "to users whom application pay refuses there"
	twoNames := []string{serverAs("pay", loopbackServer, byProxy), serverAs("docs", loopbackServer, byProxy)}

	return map[string]safeguardCase{
		"HTTPS ends although users sign in": {givenSignIn, wikiWith(""), asksAlways, "locks out the users of application wiki"},
		"HTTPS ends without sign-in":        {givenHTTPS, wikiWith(""), passesSilently, ""},
		"HTTPS needs a new root":            {nil, givenHTTPS[0], asksPerson, "browsers will refuse wiki.internal"},
		"a new host needs another root":     {givenHTTPS, secondHost, asksPerson, "refuse docs.internal until"},
		"a new application needs a root":    {nil, docs + `, "settings": {"door.https": "true"}}`, asksPerson, "refuse docs.internal until"},
		"a new application lacks HTTPS":     {givenSignIn, docs + "}", asksPerson, "refuse docs.internal until"},
		"its host can get no certificate":   {givenSignIn, strings.Replace(docs, ".internal", ".example.com", 1) + "}", warns, "until it has HTTPS"},
		"the first apps are public":         {nil, apps, asksPerson, "anyone who reaches the doors can use apps"},
		"the first apps need a sign-in":     {givenSignIn, securedApps, passesSilently, ""},
		"an engine does not respond":        {nil, strings.Replace(serverAs("pay", loopbackServer, byProxy), "?accept=engine_unreachable", "", 1), needsAccept, "no node can reach"},
		"the sign-in host is given up":      {givenSignIn, otherHost, warns, "users still sign in at https://wiki.internal"},
		"the console gets a host":           {givenSignIn, `PUT /v1/settings/api.host {"value": "usher.wiki.internal"}`, warns, "--url https://usher."},
		"a removal deletes grants":          {givenPathGrant, "DELETE /v1/applications/wiki", warns, "does not have them: hr, staff"},
		"a removal leaves catalog entries": {
			[]string{`PUT /v1/catalogue/wiki:pay {"title": "Pay"}`}, "DELETE /v1/applications/wiki", warns, "such as wiki:pay",
		},

		"a second application opens a server":  {givenReserved, serverAs("docs", loopbackServer, byProxy), needsWiden, bypass},
		"it spells the server differently":     {givenReserved, serverAs("docs", "http://LOCALHOST:3000/", byProxy), needsWiden, bypass},
		"it admits no one":                     {givenReserved, serverAs("docs", loopbackServer, `"sign_in.access": "granted"`), warns, "pay opens"},
		"it has another server":                {givenReserved, serverAs("docs", "http://127.0.0.1:3001", byProxy), passesSilently, ""},
		"it is as strict":                      {twoNames[:1], twoNames[1], passesSilently, ""},
		"the grant comes after the second one": {twoNames, givenReserved[1], asksAlways, bypass},
	}
}

func grantSafeguards() map[string]safeguardCase {
	givenPublic := []string{grantTo("all", "wiki", wholeApplication, "anyone")}
	const list, expression = `"path": "/hr/*, /pay/*"`, `"path": "/(fin|legal)/*"`
	return map[string]safeguardCase{
		"a new pattern is a list":                 {givenGrant, grantTo("hr", "wiki", list, "group:hr"), refuses, "looks like a list"},
		"a stored pattern becomes a list":         {givenPathGrant, grantTo("hr", "wiki", list, "group:hr"), refuses, "looks like a list"},
		"a pattern is an expression":              {givenGrant, grantTo("hr", "wiki", expression, "group:hr"), refuses, "regular expression"},
		"wildcards stand in for syntax":           {givenGrant, grantTo("hr", "wiki", `"path": "/?a?b?/*"`, "group:hr"), passesSilently, ""},
		"a pattern has a query":                   {givenGrant, grantTo("hr", "wiki", `"path": "/page?title=Pay"`, "group:hr"), refusesIfAsked, "match no request"},
		"a document is a key":                     {givenGrant, grantTo("hr", "wiki", `"document": "wiki:pay"`, "group:hr"), refusesIfAsked, "the document pay"},
		"the application is omitted":              {nil, grantTo("hr", "", `"document": "pay"`, "group:hr"), refuses, "one of: wiki"},
		"the users are a list":                    {givenGrant, grantTo("hr", "wiki", wholeApplication, "group:hr,group:pay"), asksPerson, "is one name"},
		"the first grant locks users out":         {givenSignIn, givenGrant[0], asksAlways, "denies access to everyone except group:staff"},
		"it comes before a sign-in":               {nil, givenGrant[0], asksAlways, "locks everyone out"},
		"it is for one document":                  {givenSignIn, grantTo("a", "wiki", `"document": "a"`, "group:a"), asksAlways, "no one can open other documents"},
		"it is for one path":                      {givenSignIn, grantTo("a", "wiki", `"path": "/a/*"`, "group:a"), asksAlways, "everything else is closed"},
		"it is for a public path":                 {givenSignIn, grantTo("a", "wiki", `"path": "/a"`, "anyone"), asksAlways, "at all addresses except /a"},
		"a pattern has a fragment":                {givenGrant, grantTo("hr", "wiki", `"path": "/#/pay/*"`, "group:hr"), refusesIfAsked, "the fragment"},
		"a path ends in a slash":                  {givenGrant, grantTo("hr", "wiki", `"path": "/hr/"`, "group:hr"), refuses, "/hr/* for the folder and everything in it, or /hr for"},
		"a path is the root":                      {givenGrant, grantTo("hr", "wiki", `"path": "/"`, "group:hr"), passesSilently, ""},
		"a grant names the unused default":        {nil, grantTo("hr", "default", `"document": "pay"`, "group:hr"), refuses, "one of: wiki"},
		"anyone gets the application":             {givenGrant, grantTo("all", "wiki", wholeApplication, "anyone"), asksToWiden, "not signed in"},
		"anyone gets all its paths":               {givenGrant, grantTo("all", "wiki", `"path": "/*"`, "anyone"), asksToWiden, "not signed in"},
		"anyone gets one path":                    {givenGrant, grantTo("all", "wiki", `"path": "/health"`, "anyone"), passesSilently, ""},
		"anyone has it already":                   {givenPublic, grantTo("more", "wiki", wholeApplication, "anyone"), passesSilently, ""},
		"a grant opens what another one reserves": {slices.Concat(givenSignIn, givenPathGrant), grantTo("all", "wiki", `"path": "/h*"`, "group:all"), asksToWiden, "reserves"},
		"a grant is removed":                      {givenGrant, "DELETE /v1/grants/staff", passesSilently, ""},

		"a token goes to the unused default":  {nil, `POST /v1/user-tokens {"user": "ada"}`, warns, "one of: wiki"},
		"a rule goes to the unused default":   {nil, `PUT /v1/rules/pay {"resource": "pay", "condition": "false"}`, warns, "as in wiki:pay"},
		"an entry goes to the unused default": {nil, `PUT /v1/catalogue/pay {"title": "Pay"}`, warns, "has no effect"},
	}
}

func userSafeguards() map[string]safeguardCase {
	const ben, token = `PUT /v1/users/ben {"password": "a long password"`, `POST /v1/user-tokens {"application": "wiki", "user": `
	const removal, disabling = "DELETE /v1/users/ada", `PUT /v1/users/ada {"disabled": true}`
	signedIn := func(more ...string) []string { return slices.Concat(givenSignIn, more) }
	givenRole := []string{`PUT /v1/settings/sign_in.roles {"value": "local:ben=admin,group:staff=admin"}`}
	givenLeaver := signedIn(grantTo("pay", "wiki", wholeApplication, "user:ada"), `POST /v1/tokens {"name": "ada", "role": "admin"}`)
	givenSeat := signedIn(`PUT /v1/license {"text": "NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;5\nDOCUMENT_CALS;5\n"}`, `POST /v1/seats {"user": "ada"}`)
	givenDocumentSeat := append(slices.Clone(givenSeat[:len(givenSeat)-1]), `POST /v1/seats {"user": "ada", "document": "my sales"}`)

	return map[string]safeguardCase{
		"a user is added":                   {nil, ben + "}", passesSilently, ""},
		"a user's groups are a list":        {nil, ben + `, "groups": ["hr,pay"]}`, asksPerson, "is one name"},
		"a token's groups are a list":       {nil, token + `"ben", "groups": ["hr,pay"]}`, asksPerson, "is one name"},
		"a password is short":               {nil, `PUT /v1/users/ben {"password": "short"}`, warns, "easy to guess"},
		"a new user gets access by name":    {[]string{grantTo("pay", "wiki", wholeApplication, "user:ben")}, ben + "}", warns, "through grant pay"},
		"a new user gets a role by name":    {givenRole, ben + "}", warns, "through local:ben=admin"},
		"a group outranks a user's role":    {givenRole, ben + `, "groups": ["staff"], "role": "viewer"}`, warns, "has the role admin"},
		"a removed user has nothing":        {givenSignIn, removal, passesSilently, ""},
		"a removed user loses tokens":       {givenLeaver, removal, warns, "revokes the API token ada"},
		"a removed user empties a grant":    {givenLeaver, removal, warns, "name nobody: pay"},
		"a removed user's access is kept":   {givenLeaver, removal + "?keep_access=true", warns, "would get access through grant pay"},
		"a removed user keeps a seat":       {givenSeat, removal, warns, "usher license release ada"},
		"a removed user's seat is released": {append(slices.Clip(givenSeat), "DELETE /v1/seats/users/ada"), removal, passesSilently, ""},
		"a removed user keeps a document":   {givenDocumentSeat, removal, warns, "release ada --document 'my sales'"},
		"a disabled user has tokens":        {givenLeaver, disabling, warns, "suspends the API token ada"},
		"a signed-out user keeps tokens":    {givenLeaver, "POST /v1/users/ada/sign-out", warns, "usher token revoke"},
		"a grant admits a user token":       {givenLeaver, token + `"ada"}`, passesSilently, ""},
		"no grant admits a user token":      {givenLeaver, token + `"aad"}`, warns, "it opens nothing"},
		"a token's user is disabled":        {signedIn(disabling), token + `"ada"}`, warns, "is suspended"},
	}
}

func otherSafeguards() map[string]safeguardCase {
	givenProviders := append(slices.Clip(givenSignIn), `PUT /v1/providers/own {"kind": "local"}`)
	givenLicense := []string{`PUT /v1/license {"text": "NUMBER_OF_CLUSTER_NODES;3\n"}`, `PUT /v1/settings/license.required {"value": "true"}`}
	corpFor := func(who string) string {
		return fmt.Sprintf(`PUT /v1/providers/corp {"issuer": "https://id.example", "client_id": "usher", "allow": [%q]}`, who)
	}
	givenStaffOnly := []string{corpFor("group:staff"), `PUT /v1/settings/sign_in.provider {"value": "corp"}`}
	givenTaggedTask := []string{`PATCH /v1/nodes/n1 {"tags": ["big"]}`, `PUT /v1/tasks/load {"http": {"url": "https://hooks.example"}, "every": "1h", "tag": "big"}`}
	givenShare := []string{`PUT /v1/libraries/share {"mode": "folder"}`}

	return map[string]safeguardCase{
		"the sign-in host may be mistyped":   {givenSignIn, `POST /v1/providers/local/use {"url": "https://lgoin.wiki.internal"}`, asksPerson, "mistyped"},
		"the sign-in host stays":             {givenSignIn, `POST /v1/providers/local/use {"url": "https://wiki.internal"}`, passesSilently, ""},
		"another provider is used":           {givenProviders, "POST /v1/providers/own/use {}", asksToWiden, "signs everyone out"},
		"the last node is drained":           {nil, "POST /v1/nodes/n1/drain {}", warns, "until one is active: wiki"},
		"it is put on standby":               {nil, "POST /v1/nodes/n1/standby {}", warns, "until one is active: wiki"},
		"the last engine is drained":         {nil, "POST /v1/engines/n1/builtin/drain {}", warns, "until one is active: wiki"},
		"a required license is removed":      {givenLicense, "DELETE /v1/license", warns, "new sessions will be refused"},
		"a provider's users are a list":      {nil, corpFor("group:a, group:b"), asksPerson, "is one name"},
		"a provider opens to everybody":      {givenStaffOnly, corpFor("everybody"), asksPerson, "not only group:staff"},
		"a quota ends the replication":       {givenAppData, `PUT /v1/libraries/app-data {"quota": 1000000}`, conflicts, "what these apps save: guests"},
		"a pattern ends the replication":     {givenAppData, `PUT /v1/libraries/app-data {"mode": "folder", "one_writer": ["*.db"]}`, conflicts, "guests"},
		"a quota keeps the replication":      {givenAppData, `PUT /v1/libraries/app-data {"mode": "folder", "one_writer": ["*"], "quota": 1000000}`, passesSilently, ""},
		"the library of the apps is removed": {givenAppData, "DELETE /v1/libraries/apps", conflicts, "holds these apps: guests"},
		"a task loses its last node":         {givenTaggedTask, `PATCH /v1/nodes/n1 {"tags": ["small"]}`, asksPerson, "run these tasks: load"},
		"a library becomes writable":         {[]string{`PUT /v1/tasks/load {"program": "load", "every": "1h"}`}, givenShare[0], warns, "shares one node"},
		"a program joins the group":          {givenShare, `PUT /v1/tasks/load {"program": "load", "every": "1h"}`, warns, "shares one node"},
	}
}

// safeguardAnswer holds the fields of a response and of a problem that the safeguards use.
type safeguardAnswer struct {
	Code     api.Code
	Detail   string
	Next     any // a task has its due times here
	Cautions []api.Caution
	Warnings []string
}

// sendLine sends a request of a safeguardCase. headers holds names and values in turn.
func sendLine(c *Cluster, line string, headers ...string) (a safeguardAnswer) {
	c.T.Helper()
	n, parts := c.Node(1), append(strings.SplitN(line, " ", 3), "")
	r, err := http.NewRequestWithContext(c.T.Context(), parts[0], "http://localhost"+parts[1], strings.NewReader(parts[2]))
	testkit.OK(c.T, err)
	r.Header.Set("Content-Type", "application/json")
	for pair := range slices.Chunk(headers, 2) {
		r.Header.Set(pair[0], pair[1])
	}

	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return n.Host.DialContext(ctx, "unix", n.Config.API.Socket)
	}
	response, err := (&http.Transport{DialContext: dial, DisableKeepAlives: true}).RoundTrip(r)
	testkit.OK(c.T, err)
	defer response.Body.Close()
	testkit.OK(c.T, json.NewDecoder(response.Body).Decode(&a))
	return a
}

// safeguardSite returns a cluster that has received the given requests of a safeguardCase.
func safeguardSite(t *testing.T, given ...string) *Cluster {
	t.Helper()
	c := New(t, 1)
	for _, line := range append([]string{wikiWith("")}, given...) {
		if a := sendLine(c, line, api.HeaderWiden, api.WidenAllow); a.Code != "" {
			t.Fatalf("%s: %+v", line, a)
		}
		time.Sleep(5 * time.Second) // Cluster.Settle would wait for the servers that no case starts.
	}
	return c
}

// outcomeOf sends a request with api.HeaderAsk and, if that is refused, without it. It returns everything that the API has said.
func outcomeOf(c *Cluster, request string) (safeguardOutcome, string) {
	version := c.Node(1).Agent.View().ConfigurationVersion()
	asked := sendLine(c, request, api.HeaderAsk, "true", api.HeaderWiden, api.WidenNever)
	said := fmt.Sprint(asked)
	switch {
	case asked.Code == "" && len(asked.Cautions) == 0:
		return passesSilently, said
	case asked.Code == "":
		return warns, said
	case c.Node(1).Agent.View().ConfigurationVersion() != version:
		return "changes something although it refuses", said
	}

	plain := sendLine(c, request)
	isAlways := func(caution api.Caution) bool { return caution.Ask == api.AskAlways }
	switch {
	case asked.Code == api.CodeInvalid && plain.Code == api.CodeInvalid:
		return refuses, said
	case asked.Code == api.CodeInvalid:
		return refusesIfAsked, said
	case asked.Code == api.CodeConflict && plain.Code == api.CodeConflict:
		return conflicts, said
	case asked.Code == api.CodeEngineUnreachable && plain.Code == asked.Code:
		return needsAccept, said
	case asked.Code == api.CodeWidensAccess && plain.Code == "":
		return asksToWiden, said
	case asked.Code == api.CodeWidensAccess && plain.Code == api.CodeWidensAccess:
		return needsWiden, said
	case asked.Code != api.CodeNeedsConsent || plain.Code != "" || !slices.Equal(asked.Cautions, plain.Cautions):
		return "does not turn its question into a warning", fmt.Sprint(asked, plain)
	case slices.ContainsFunc(asked.Cautions, isAlways):
		return asksAlways, said
	}
	return asksPerson, said
}

func allSafeguards() map[string]safeguardCase {
	all := applicationSafeguards()
	for _, table := range []map[string]safeguardCase{grantSafeguards(), userSafeguards(), otherSafeguards(), siteSafeguards()} {
		maps.Copy(all, table)
	}
	return all
}

func TestSafeguards(t *testing.T) {
	testtier.Cluster(t, "starts a cluster for each case")
	for name, tt := range allSafeguards() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				outcome, said := outcomeOf(safeguardSite(t, tt.given...), tt.request)
				if outcome != tt.outcome || !strings.Contains(said, tt.text) {
					t.Errorf("the API %s, want that it %s with %q; it said: %s", outcome, tt.outcome, tt.text, said)
				}
			})
		})
	}
}

func TestPreviewGivesTheCautionsAndChangesNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := safeguardSite(t, append(slices.Clip(givenGrant), `PUT /v1/settings/license.required {"value": "true"}`)...)
		revision := c.Node(1).Agent.View().Revision()
		for _, line := range []string{
			"DELETE /v1/applications/wiki?preview", "POST /v1/nodes/n1/drain?preview {}", "POST /v1/engines/n1/builtin/drain?preview {}",
			"DELETE /v1/license?preview",
		} {
			if a := sendLine(c, line); a.Code != "" || len(a.Cautions) != 1 {
				t.Errorf("%s: %+v, want one caution", line, a)
			}
		}

		if a := sendLine(c, "DELETE /v1/grants/staff?preview"); a.Code != api.CodeInvalid {
			t.Errorf("a route without a preview responds with %+v, want a refusal", a)
		}
		if now := c.Node(1).Agent.View().Revision(); now != revision {
			t.Errorf("the revision went from %d to %d, want no change", revision, now)
		}
	})
}

// warningTexts returns the texts of the current warnings with a code.
func warningTexts(c *Cluster, code string) (texts []string) {
	c.T.Helper()
	all, err := api.All(c.T.Context(), c.Node(1).API().Warnings)
	testkit.OK(c.T, err)
	for _, w := range all.Items {
		if w.Code == code {
			texts = append(texts, w.Text)
		}
	}
	return texts
}

func TestBypassIsReportedUntilBothApplicationsAdmitTheSameUsers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := safeguardSite(t, append(slices.Clip(givenReserved), serverAs("docs", loopbackServer, `"sign_in.access": "granted"`))...)
		public := sendLine(c, grantTo("docs", "docs", wholeApplication, "anyone"), api.HeaderWiden, api.WidenNever)
		if public.Code != api.CodeWidensAccess || !strings.Contains(public.Detail, "application docs opens") {
			t.Errorf("opening the second application later: %+v, want that it widens access", public)
		}

		sendLine(c, serverAs("docs", loopbackServer, byProxy), api.HeaderWiden, api.WidenAllow)
		for _, step := range []struct{ request, open string }{
			{grantTo("docs", "docs", wholeApplication, "signed-in"), "docs"},
			{grantTo("docs", "docs", wholeApplication, "user:ada"), ""},
			{grantTo("board", "pay", `"path": "/board/*"`, "user:ada"), "docs"},
			{grantTo("board-too", "docs", `"path": "/board/*"`, "user:ada"), ""},
			{grantTo("more", "pay", wholeApplication, "user:ben"), "pay"},
		} {
			if a := sendLine(c, step.request, api.HeaderWiden, api.WidenAllow); a.Code != "" {
				t.Fatalf("%s: %+v", step.request, a)
			}
			time.Sleep(5 * time.Second)

			got := warningTexts(c, api.WarnGrantsBypassed)
			if len(got) != len(strings.Fields(step.open)) || len(got) > 0 && !strings.HasPrefix(got[0], "application "+step.open+" opens") {
				t.Errorf("after %s, the warnings are %q, want one only for %q", step.request, got, step.open)
			}
		}
	})
}

func TestStoredExpressionIsReportedAndItsUsersCanChange(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := safeguardSite(t, givenGrant...)
		const restored = `grants: {fin: {application: wiki, path: "/(fin|legal)/*", reach: path, to: ["group:fin"]}}`
		_, err := c.Node(1).API().ApplyCluster(t.Context(), api.ClusterApply{File: []byte(restored), KeepSecrets: true})
		testkit.OK(t, err)
		c.Settle()
		if got := warningTexts(c, api.WarnGrantsNoEffect); len(got) != 1 || !strings.Contains(got[0], "regular expression") {
			t.Errorf("the warnings are %q, want one about the expression", got)
		}

		if a := sendLine(c, grantTo("fin", "wiki", `"path": "/(fin|legal)/*"`, "group:board"), api.HeaderAsk, "true"); a.Code != "" {
			t.Errorf("changing its users: %+v, want success", a)
		}
	})
}

func TestApplicationWithTheSignInHostGetsHTTPSAgainAfterItsRemoval(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := safeguardSite(t, append(slices.Clip(givenSignIn), "DELETE /v1/applications/wiki", wikiWith(""))...)
		if v := c.Node(1).Agent.View(); !v.HTTPS(v.Application("wiki")) {
			t.Error("the new application has no HTTPS, so no one can sign in")
		}
	})
}

func TestCertificateAsksOnlyIfItReplacesAnAutomaticOne(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := safeguardSite(t, givenHTTPS...)
		for host, asks := range map[string]bool{"wiki.internal": true, "docs.internal": false} {
			pair, _ := testkit.Certificate(t, time.Now().AddDate(1, 0, 0), host)
			pfx, err := pkcs12.Modern.Encode(pair.PrivateKey, pair.Leaf, nil, "")
			testkit.OK(t, err)

			_, err = c.Node(1).API().AddCertificate(t.Context(), api.CertificateFiles{Certificate: pfx}, api.WithQuestions())
			if got := err != nil && strings.Contains(err.Error(), "automatic certificates of "+host); got != asks || !asks && err != nil {
				t.Errorf("a certificate for %s: %v, want a question: %t", host, err, asks)
			}
		}
	})
}

func TestChangeAsksOnlyIfItRemovesEnginesWithSessions(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := safeguardSite(t, serverAs("pay", loopbackServer, "")).Node(1)
		before := n.Agent.View()
		nodes := []api.Node{{ID: n.Agent.ID(), Engines: []api.Engine{
			{Name: "pay", Application: "pay", Origin: api.OriginCluster, Sessions: 2},
			{Name: "pay-own", Application: "pay", Origin: api.OriginFile, Sessions: 7},
		}}}

		for name, tt := range map[string]struct {
			urls, tags []string
			asks       bool
		}{
			"another URL":   {[]string{"http://127.0.0.1:3001"}, nil, true},
			"other nodes":   {[]string{loopbackServer}, []string{"big"}, true},
			"a further URL": {[]string{"http://127.0.0.1:3001", loopbackServer}, nil, false},
		} {
			row := fsm.Application{Name: "pay", Hosts: []string{"pay.internal"}, EngineURLs: tt.urls, EngineTags: tt.tags}
			after, err := before.Preview(&fsm.PutApplication{Application: row})
			testkit.OK(t, err)

			got := safeguard.Trial{Before: before, After: after}.RemovedEngines(nodes)
			if strings.Contains(fmt.Sprint(got), "with 2 sessions") != tt.asks || !tt.asks && got != nil {
				t.Errorf("%s: the cautions are %v, want a question: %t", name, got, tt.asks)
			}
		}
	})
}
