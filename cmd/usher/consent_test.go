package main

import (
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/ushercluster/usher/agent/api"
)

// refusingAgent refuses a change until the caller has accepted its cautions.
func refusingAgent(cautions []api.Caution, done any) func(*http.Request) answer {
	return func(r *http.Request) answer {
		isAccepted := map[api.Code]bool{
			api.CodeNeedsConsent:      r.Header.Get(api.HeaderAsk) == "",
			api.CodeWidensAccess:      r.Header.Get(api.HeaderWiden) == api.WidenAllow,
			api.CodeFilesStranded:     r.Header.Get(api.HeaderFiles) == api.FilesAbandon,
			api.CodeEngineUnreachable: strings.Contains(r.FormValue("accept"), string(api.CodeEngineUnreachable)),
			api.CodeExceedsLicense:    strings.Contains(r.FormValue("accept"), string(api.CodeExceedsLicense)),
		}
		open := slices.DeleteFunc(slices.Clone(cautions), func(c api.Caution) bool { return isAccepted[c.Kind] })
		if len(open) == 0 {
			return answer{status: http.StatusOK, body: done}
		}

		return refusedFor(open...)
	}
}

func TestCommandAsksOnceAndLeavesToFlagsWhatOnlyTheyAccept(t *testing.T) {
	var (
		unreachable = api.Caution{Kind: api.CodeEngineUnreachable, Text: "it is down", Ask: api.AskAlways}
		license     = api.Caution{Kind: api.CodeExceedsLicense, Text: "it exceeds", Ask: api.AskAlways}
		named       = api.Caution{Kind: api.CodeWidensAccess, Text: "it opens", Ask: api.AskPerson}
		stranded    = api.Caution{Kind: api.CodeFilesStranded, Text: "it strands", Ask: api.AskAlways}
		question    = api.Caution{Kind: api.CodeNeedsConsent, Text: "a new safeguard asks", Ask: api.AskPerson}
	)
	const add, put = "application add docs --host docs.example --engines docs", "PUT /v1/applications/docs"
	type cautions = []api.Caution

	for _, tt := range []struct {
		line, route string
		cautions    cautions
		isTerminal  bool
		code        int
		questions   int // how often a person is asked
	}{
		{add, put, cautions{license, named, question}, true, 0, 1},
		{add, put, cautions{named, question}, false, 0, 0},
		{add, put, cautions{license, question}, false, 2, 0},
		{add + " --yes", put, cautions{license, named, question}, false, 0, 0},
		{add, put, cautions{unreachable, question}, true, 1, 0},
		{add + " --yes", put, cautions{unreachable, question}, false, 1, 0},
		{add + " --force", put, cautions{unreachable, question}, true, 0, 1},
		{add + " --yes", put, cautions{stranded, question}, true, 1, 0},

		// This command has no code for any question.
		{"task add load --document a --every 1h", "PUT /v1/tasks/load", cautions{question}, true, 0, 1},
	} {
		f, server := newFixture(t), newFakeAPI(t)
		server.fill()
		server.answers[tt.route] = refusingAgent(tt.cautions, struct{}{})
		f.Vars["USHER_ADDRESS"] = server.URL
		f.Terminal.In, f.Stdin = tt.isTerminal, iotest.OneByteReader(strings.NewReader("y\ny\ny\n"))

		code, _, said := f.Do(strings.Fields(tt.line)...)
		if code != tt.code || strings.Count(said, "[y/N]") != tt.questions || !strings.Contains(said, question.Text) {
			t.Errorf("%s exits with %d, want %d after %d questions:\n%s", tt.line, code, tt.code, tt.questions, said)
		}
	}
}

func TestNewRulesReachTheCommandTheConsoleAndTheFile(t *testing.T) {
	const public = `grants: {all: {application: wiki, document: "*", to: [anyone]}}`
	const slashed = `grants: {hr: {application: wiki, path: /hr/, to: ["group:hr"]}}`
	onlyAda := append(slices.Clip(withSignIn), mustRun("grant add ada --application wiki --to user:ada --yes"), mustRun("user remove ada --yes"))
	timesWarned := func(s *adminSite) string {
		return strings.Repeat("warned ", strings.Count(opened("applications/wiki")(s), "its grants name nobody"))
	}

	expectCells(t, map[string]siteCase{
		"a person opens it to anyone":   {withGrant, shows(typed("grant add all --application wiki --to anyone"), "not signed in", asksFirst)},
		"a script opens it to anyone":   {withGrant, shows(script("grant add all --application wiki --to anyone"), "not signed in", succeeded)},
		"a file opens it to anyone":     {withGrant, shows(applied(public), "add --widen", "exit 1")},
		"the first apps are public":     {nil, shows(typed("application add apps --host apps.internal --engines apps"), "anyone who reaches", asksFirst)},
		"a command has a slash":         {withGrant, shows(script("grant add --application wiki --path /hr/ --to group:hr --yes"), "/hr/* for", "exit 1")},
		"a file has a slash":            {withGrant, shows(applied(slashed), "line 1", "/hr/* for", "exit 1")},
		"a file has a query":            {withGrant, shows(applied(strings.Replace(slashed, "/hr/", `"/a?b=c"`, 1)), "line 1", "exit 1")},
		"a file needs a root":           {nil, shows(applied(wikiEntry+", settings: {door.https: true}}}"), "new private CA", succeeded)},
		"a file omits a user":           {withSignIn, shows(applied("users: {}"), "kept: users/ada", "0 differences", "keeps 1 object", succeeded)},
		"so does its JSON":              {withSignIn, shows(applied("users: {}", "--output json"), `"kept"`, `"name": "ada"`, succeeded)},
		"it changes something else":     {withSignIn, shows(applied("{users: {}, rules: {a: {resource: '*', condition: 'true'}}}"), "done: 1 change; the cluster keeps")},
		"the console omits a user":      {withSignIn, shows(submitted("apply-cluster", "file=users: {}"), "which the file omits: users/ada")},
		"the last granted user is gone": {onlyAda, shows(opened("applications/wiki"), "its grants name nobody", "no: user.source so that")},
		"that is said once":             {onlyAda, shows(timesWarned, "warned ", "no: warned warned")},
	})
}
