package main

import (
	"encoding/json"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
	"github.com/ushercluster/usher/fsm/peer"
)

// runCommand runs a command line against the API and returns its transcript.
func runCommand(t *testing.T, f *fixture, api *fakeAPI, args ...string) string {
	t.Helper()
	f.Vars["USHER_ADDRESS"] = api.URL
	code, out, err := f.Do(args...)
	return strings.ReplaceAll(transcript(args, code, out, err, api.requests()), api.URL, "http://API")
}

func TestEveryAPICommandSendsExpectedRequestsAndPrintsTheResult(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	imports := filepath.Join(t.TempDir(), "settings.yaml")
	testkit.OK(t, os.WriteFile(imports, []byte("settings:\n  log.level: debug\n  engine.max_sessions: 12\n  door.show_node: yes\n"), 0o600))
	tests := append(commandLines(imports), licenseLines()...)
	covered := map[string]bool{}
	for _, tt := range tests {
		covered[strings.Join(tt.args[:min(2, len(tt.args))], " ")] = true
		t.Run(tt.name, func(t *testing.T) {
			f, api := newFixture(t), newFakeAPI(t)
			api.fill()
			asText := runCommand(t, f, api, tt.args...)
			api.fill() // reset the fake, because some responses are sequences
			programs := runCommand(t, f, api, append(tt.args, "--output", "json")...)
			if out := f.Out.String(); !json.Valid([]byte(out)) {
				t.Errorf("--output json printed no JSON:\n%s", out)
			}
			commandtest.Golden(t, filepath.Join("commands", tt.name+".txt"),
				strings.ReplaceAll(asText+"\n"+programs, imports, "settings.yaml"))
		})
	}
	// Every command must be tested.
	f := newFixture(t)
	// These commands have their own tests.
	elsewhere := map[string]bool{"setting watch": true, "demo env": true, "app deploy": true, "app rollback": true,
		"demo keep": true, "demo license": true, "audit export": true,
		"library prepare": true, "library backup": true, "library restore": true, "snapshot save": true,
		"snapshot inspect": true, "snapshot restore": true, "import qlikview": true, "import qliksense": true,
		"demo fill": true, "node restart": true, "service start": true,
		"license keygen": true, "license sign": true, "service install": true, "service uninstall": true}
	for _, c := range f.Commands() {
		for _, sub := range c.Subcommands {
			if name := c.Name + " " + sub.Name; !covered[name] && !elsewhere[name] {
				t.Errorf("usher %s has no golden file", name)
			}
		}
	}
}

// commandLine is a test case that runs against a healthy cluster.
type commandLine struct {
	name string
	args []string
}

func commandLines(imports string) []commandLine {
	return []commandLine{
		{"status", []string{"status"}},
		{"cluster-ca", []string{"cluster", "ca"}},
		{"ca-show", []string{"ca", "show"}},
		{"ca-rotate", []string{"ca", "rotate", "--yes"}},
		{"node-list", []string{"node", "list"}},
		{"node-show", []string{"node", "show", "bi-1"}},
		{"node-set", []string{"node", "set", "bi-1", "--weight", "50", "--tags=a,b", "--public-name", ""}},
		{"node-drain", []string{"node", "drain", "bi-1", "--deadline", "30m", "--reason", "update"}},
		{"node-drain-detach", []string{"node", "drain", "--detach", "bi-1"}},
		{"node-drain-detach-then", []string{"node", "drain", "--detach", "--then-standby", "bi-1"}},
		{"node-drain-self", []string{"node", "drain", "--self", "--then-standby"}},
		{"node-activate", []string{"node", "activate", "bi-1"}},
		{"status-day", []string{"status", "--day"}},
		{"node-show-day", []string{"node", "show", "bi-1", "--day"}},
		{"node-log", []string{"node", "log", "bi-1", "--level", "warn", "--since", "2h", "--search", "probe", "--lines", "50"}},
		{"node-reload", []string{"node", "reload"}},
		{"node-doctor", []string{"node", "doctor", "bi-1"}},
		{"node-drain-engine", []string{"node", "drain", "bi-1", "--engine", "shiny", "--reason", "upgrade"}},
		{"node-drain-engine-detach", []string{"node", "drain", "bi-1", "--engine", "shiny", "--detach"}},
		{"node-activate-engine", []string{"node", "activate", "bi-1", "--engine", "shiny"}},
		{"node-set-engine", []string{"node", "set", "bi-1", "--engine", "shiny", "--weight", "50"}},
		{"snapshot-list", []string{"snapshot", "list"}},
		{"snapshot-key-show", []string{"snapshot", "key", "show"}},
		{"license-turned-away", []string{"license", "turned-away"}},
		{"license-days", []string{"license", "days"}},
		{"session-list-search", []string{"session", "list", "--search", "ada sales", "--sort=-requests"}},
		{"task-list-runs", []string{"task", "list", "--runs", "--search", "sales", "--sort", "attention", "--state", "failed"}},
		{"task-run-node", []string{"task", "run", "nightly", "--node", "bi-2"}},
		{"node-activate-self", []string{"node", "activate", "--self"}},
		{"node-standby", []string{"node", "standby", "bi-1", "--reason", "spare"}},
		{"node-remove", []string{"node", "remove", "bi-1", "--yes", "--force"}},
		{"central-show", []string{"central", "show"}},
		{"central-move", []string{"central", "move", "bi-3"}},
		{"cluster-export", []string{"cluster", "export"}},
		{"cluster-apply", []string{"cluster", "apply", imports, "--dry-run"}},
		{"cluster-rename", []string{"cluster", "rename", "new"}},
		{"session-list", []string{"session", "list", "--node", "bi-1", "--document", "sales", "--user", "ada"}},
		{"session-show", []string{"session", "show", sid1}},
		{"session-show-page", []string{"session", "show", "E8DE93A0C2168E61"}},
		{"session-move", []string{"session", "move", sid1, "--to", "bi-3", "--yes"}},
		{"session-close", []string{"session", "close", sid1}},
		{"session-close-page", []string{"session", "close", "e8de93a0"}},
		{"document-list", []string{"document", "list"}},
		{"app-list", []string{"app", "list"}},
		{"app-show", []string{"app", "show", "sales"}},
		{"app-remove", []string{"app", "remove", "sales", "--yes"}},
		{"app-log", []string{"app", "log", "sales", "--lines", "5"}},
		{"document-log", []string{"document", "log", "sales", "--lines", "5"}},
		{"document-show", []string{"document", "show", "sales"}},
		{"setting-list", []string{"setting", "list"}},
		{"setting-list-changed", []string{"setting", "list", "--changed"}},
		{"setting-get", []string{"setting", "get", "door.show_node"}},
		{"setting-set", []string{"setting", "set", "door.show_node", "true"}},
		{"setting-unset", []string{"setting", "unset", "door.trusted_networks"}},
		{"setting-export", []string{"setting", "export"}},
		{"setting-import", []string{"setting", "import", imports}},
		{"setting-set-logo", []string{"setting", "set", "site.logo", "--file", "testdata/logo.png"}},
		{"setting-set-access", []string{"setting", "set", "sign_in.access", "granted"}},
		{"setting-import-none", []string{"setting", "import", "testdata/settings-none.yaml"}},
		{"setting-import-reset", []string{"setting", "import", "testdata/settings-none.yaml", "--reset", "--yes"}},
		{"setting-history", []string{"setting", "history", "--limit", "2"}},
		{"setting-history-key", []string{"setting", "history", "log.level"}},
		{"audit-list", []string{"audit", "list", "--since", "24h", "--actor", "token:abc", "--object", "bi-2", "--action", "node.set"}},
		{"audit-access", []string{"audit", "access", "--since", "30d"}},
		{"audit-access-csv", []string{"--output", "csv", "audit", "access"}},
		{"audit-verify", []string{"audit", "verify"}},
		{"rule-add", []string{"rule", "add", "--resource", "App_*", "--condition", "node.is_central == false", "--priority", "0"}},
		{"rule-replace", []string{"rule", "add", "app", "--condition", "true", "--replace"}},
		{"rule-list", []string{"rule", "list"}},
		{"warning-list", []string{"warning", "list"}},
		{"warning-silence", []string{"warning", "silence", "no_quorum", "--for", "2d", "--reason", "we move"}},
		{"warning-test", []string{"warning", "test"}},
		{"warning-receiver-add", []string{"warning", "receiver", "add", "chat", "--url", "https://hooks.example/a", "--code", "task_failed"}},
		{"warning-receiver-set", []string{"warning", "receiver", "set", "chat", "--code", "", "--email", "ops@example.com"}},
		{"warning-receiver-list", []string{"warning", "receiver", "list"}},
		{"warning-receiver-remove", []string{"warning", "receiver", "remove", "chat", "--yes"}},
		{"warning-acknowledge", []string{"warning", "acknowledge", "task_failed/nightly", "--note", "known"}},
		{"rule-show", []string{"rule", "show", "app"}},
		{"rule-set", []string{"rule", "set", "app", "--priority", "5"}},
		{"rule-test", []string{"rule", "test", "app", "--document", "App_1", "--user", "ada"}},
		{"rule-test-new", []string{"rule", "test", "--condition", "node.tags[0] == 'fast'"}},
		{"rule-add-run", []string{"rule", "add", "batch", "--action", "run", "--resource", "nightly*", "--condition", "'batch' in node.tags"}},
		{"rule-remove", []string{"rule", "remove", "app", "--yes"}},
		{"route-explain", []string{"route", "explain", "--document", "App_1", "--user", "ada"}},
		{"route-explain-session", []string{"route", "explain", "--session", "E8DE93A0C2168E61"}},
		{"task-add", []string{"task", "add", "nightly", "--document", "sales", "--cron", "30 2 * * *", "--zone", "Europe/Berlin", "--attempt-timeout", "10m"}},
		{"task-replace", []string{"task", "add", "nightly", "--document", "sales", "--every", "90s", "--start", "2030-01-01T00:00:00Z", "--replace"}},
		{"task-list", []string{"task", "list"}},
		{"task-show", []string{"task", "show", "nightly"}},
		{"task-set", []string{"task", "set", "nightly", "--attempts", "5"}},
		{"task-set-post", []string{"task", "set", "nightly", "--url", "https://example.com/hook", "--body", "{}", "--retry-delay", "10m"}},
		{"task-run", []string{"task", "run", "nightly"}},
		{"task-run-external", []string{"task", "run", "nightly", "--external", "--value", "region=north"}},
		{"task-run-follow", []string{"task", "run", "--follow", "nightly"}},
		{"task-add-call", []string{
			"task", "add", "nightly", "--url", "https://example.com/hook", "--header",
			"Authorization: Bearer ${secret:hook}", "--body", "{}", "--status", "202",
			"--trigger", "after load failed", "--trigger", "cron 0,30 * * * *", "--not-while",
			"0 22 * * sat for 6h", "--priority", "5", "--label", "night",
		}},
		{"task-add-program", []string{"task", "add", "nightly", "--program", "backup", "--every", "1h", "--spread", "in-turn"}},
		{"task-output", []string{"task", "output", "nightly@2030-01-02T02:30:00Z"}},
		{"task-output-follow", []string{"task", "output", "nightly@2030-01-02T02:30:00Z", "--follow", "--attempt", "1"}},
		{"task-graph", []string{"task", "graph"}},
		{"task-graph-dot", []string{"task", "graph", "--dot"}},
		{"task-history-failed", []string{"task", "history", "--failed", "--since", "24h"}},
		{"secret-set", []string{"secret", "set", "hook", "--file", "testdata/secret.txt"}},
		{"secret-list", []string{"secret", "list"}},
		{"secret-remove", []string{"secret", "remove", "hook", "--yes"}},
		{"certificate-list", []string{"cluster", "certificate", "list"}},
		{"certificate-add", []string{"cluster", "certificate", "add", "testdata/secret.txt", "testdata/secret.txt"}},
		{"certificate-renew", []string{"cluster", "certificate", "renew", "bi.example"}},
		{"certificate-remove", []string{"cluster", "certificate", "remove", "bi.example", "--yes"}},
		{"application-add", []string{"application", "add", "grafana", "--host", "grafana.example", "--engines", "grafana*", "--preset", "grafana", "--setting", "session.idle_timeout=1h"}},
		{"application-set", []string{"application", "set", "grafana", "--maintenance", "Back at noon.", "--request-header", "X-Tenant: bi", "--request-header", "X-Debug:", "--unset", "session.scope"}},
		{"application-set-preset", []string{"application", "set", "grafana", "--preset", "qlikview"}},
		{"application-set-look", []string{"application", "set", "grafana", "--title", "Reports & more", "--logo", "testdata/logo.png", "--colour", "1a6b8c", "--notice", "Call 4711"}},
		{"engine-list", []string{"engine", "list"}},
		{"application-list", []string{"application", "list"}},
		{"application-show", []string{"application", "show", "grafana"}},
		{"application-identity", []string{"application", "set", "grafana", "--identity", "grafana", "--identity-name", `{domain}\{name}`, "--identity-domain", "corp.example=CORP", "--identity-domain", "b.example=B"}},
		{"application-user", []string{"application", "show", "grafana", "--user", "ada@corp.example"}},
		{"application-user-unknown", []string{"application", "show", "default", "--user", "ada"}},
		{"provider-add", []string{"provider", "add", "corp", "--issuer", "https://login.corp.example", "--client-id", "usher", "--allow", "group:analysts"}},
		{"provider-set", []string{"provider", "set", "corp", "--allow", "everybody", "--name-claim", "email"}},
		{"provider-set-no-groups", []string{"provider", "set", "corp", "--allow", "everybody", "--groups-claim", ""}},
		{"provider-list", []string{"provider", "list"}},
		{"provider-show", []string{"provider", "show", "corp"}},
		{"provider-use", []string{"provider", "use", "corp", "--url", "https://bi.example"}},
		{"provider-test", []string{"provider", "test", "corp"}},
		{"provider-add-directory", []string{"provider", "add", "directory", "--kind", "ldap", "--url", "ldaps://dc1.corp.example", "--url", "ldaps://dc2.corp.example", "--bind-user", "usher@corp.example", "--allow", "group:analysts"}},
		{"provider-show-directory", []string{"provider", "show", "directory"}},
		{"provider-test-directory", []string{"provider", "test", "directory", "--user", "ada"}},
		{"provider-remove", []string{"provider", "remove", "corp", "--yes"}},
		{"provider-add-saml", []string{"provider", "add", "adfs", "--saml", "https://login.corp.example/metadata.xml", "--allow", "group:analysts"}},
		{"provider-metadata", []string{"provider", "metadata", "adfs"}},
		{"provider-add-own", []string{"provider", "add", "own", "--kind", "local"}},
		{"user-add", []string{"user", "add", "night", "--password-file", "testdata/password.txt", "--group", "guests"}},
		{"user-set", []string{"user", "set", "night", "--group", "guests", "--group", "finance"}},
		{"user-set-role", []string{"user", "set", "night", "--role", "author"}},
		{"user-password", []string{"user", "password", "night", "--password-file", "testdata/password.txt"}},
		{"user-show", []string{"user", "show", "night"}},
		{"user-list", []string{"user", "list"}},
		{"user-disable", []string{"user", "disable", "night"}},
		{"user-enable", []string{"user", "enable", "night"}},
		{"user-remove", []string{"user", "remove", "night", "--yes"}},
		{"user-sign-out", []string{"user", "sign-out", "ada@corp.example", "--yes"}},
		{"user-token-create", []string{"user-token", "create", "ada@corp.example", "--group", "finance", "--note", "nightly export", "--ttl", "30d"}},
		{"user-token-list", []string{"user-token", "list"}},
		{"user-token-revoke", []string{"user-token", "revoke", "k7qm2xwa"}},
		{"grant-add", []string{"grant", "add", "--document", "Finance*", "--to", "group:finance", "--to", "user:ben"}},
		{"grant-set", []string{"grant", "set", "finance", "--to", "signed-in"}},
		{"grant-set-reach", []string{"grant", "set", "finance", "--path", "/finance/*", "--reach", "application"}},
		{"grant-list", []string{"grant", "list"}},
		{"grant-list-search", []string{"grant", "list", "--search", "Finance2026"}},
		{"grant-show", []string{"grant", "show", "finance"}},
		{"catalogue-list", []string{"catalogue", "list"}},
		{"catalogue-set", []string{"catalogue", "set", "sales", "--category", "Finance", "--picture", "", "--hidden"}},
		{"catalogue-import", []string{"catalogue", "import", filepath.Join("testdata", "catalogue.json")}},
		{"catalogue-remove", []string{"catalogue", "remove", "sales"}},
		{"grant-remove", []string{"grant", "remove", "finance", "--yes"}},
		{"application-remove", []string{"application", "remove", "grafana", "--yes"}},
		{"route-explain-host", []string{"route", "explain", "--host", "grafana.example"}},
		{"library-add", []string{"library", "add", "documents", "--quota", "10GiB", "--tag", "big"}},
		{"library-set", []string{"library", "set", "documents", "--copies", "3", "--tag="}},
		{"library-list", []string{"library", "list"}},
		{"library-show", []string{"library", "show", "documents"}},
		{"library-status", []string{"library", "status", "documents"}},
		{"library-confirm", []string{"library", "confirm", "documents", "--yes"}},
		{"library-clean", []string{"library", "clean", "documents", "--older", "30d", "--yes"}},
		{"library-remove", []string{"library", "remove", "documents", "--yes"}},
		{"file-list", []string{"file", "list", "documents"}},
		{"file-list-folders", []string{"file", "list", "documents", "--folders"}},
		{"file-list-deleted", []string{"file", "list", "documents/2030/", "--deleted"}},
		{"file-history", []string{"file", "history", "documents/sales.qvw"}},
		{"file-get", []string{"file", "get", "documents", "absent", "--dry-run"}},
		{"file-put", []string{"file", "put", "-", "documents/new.csv"}},
		{"file-copy", []string{"file", "copy", "documents/sales.qvw", "documents/old/"}},
		{"file-move", []string{"file", "move", "documents/2030", "documents/2031"}},
		{"file-move-dry-run", []string{"file", "move", "documents/2030", "documents/2031", "--dry-run"}},
		{"file-restore", []string{"file", "restore", "documents/sales.qvw@780"}},
		{"file-remove", []string{"file", "remove", "documents/2030", "documents/sales.qvw", "--recursive", "--yes"}},
		{"task-run-wait", []string{"task", "run", "--wait", "nightly"}},
		{"task-export", []string{"task", "export"}},
		{"task-import-dry-run", []string{"task", "import", "testdata/tasks.yaml", "--dry-run", "--remove"}},
		{"task-import", []string{"task", "import", "testdata/tasks.yaml", "--yes"}},
		{"task-next", []string{"task", "next", "--count", "2"}},
		{"task-next-one", []string{"task", "next", "nightly"}},
		{"task-explain", []string{"task", "explain", "nightly@2030-01-02T03:30:00Z"}},
		{"task-cancel", []string{"task", "cancel", "nightly", "--reason", "month end"}},
		{"task-cancel-one", []string{"task", "cancel", "nightly@2030-01-02T02:30:00Z"}},
		{"task-pause", []string{"task", "pause", "nightly", "--reason", "month end"}},
		{"task-pause-all", []string{"task", "pause", "--all", "--reason", "month end"}},
		{"task-resume-all", []string{"task", "resume", "--all"}},
		{"task-resume", []string{"task", "resume", "nightly"}},
		{"task-remove", []string{"task", "remove", "nightly", "--yes"}},
		{"task-history", []string{"task", "history", "nightly"}},
		{"join-token-create", []string{"join-token", "create", "--uses", "2", "--ttl", "1h", "--replace", "bi-2"}},
		{"join-token-quiet", []string{"join-token", "create", "--quiet"}},
		{"join-token-list", []string{"join-token", "list"}},
		{"join-token-revoke", []string{"join-token", "revoke", "jjjjjjjj"}},
		{"token-create", []string{"token", "create", "ci", "--role", "operator"}},
		{"token-create-limited", []string{"token", "create", "ci", "--role", "runner", "--document", "sales*", "--document", "hr", "--tag", "night", "--ttl", "30d"}},
		{"whoami", []string{"whoami"}},
		{"console", []string{"console", "--no-browser"}},
		{"token-create-endless", []string{"token", "create", "ci", "--ttl", "never"}},
		{"token-list", []string{"token", "list"}},
		{"token-show", []string{"token", "show", "tttttttt"}},
		{"token-rotate", []string{"token", "rotate", "tttttttt"}},
		{"token-rotate-at-once", []string{"token", "rotate", "tttttttt", "--overlap", "0s", "--quiet"}},
		{"token-sign-out", []string{"token", "sign-out", "tttttttt"}},
		{"token-revoke", []string{"token", "revoke", "tttttttt"}},
	}
}

// usher cluster ca must print nothing but the certificate, because other programs parse its output.
func TestClusterCAPrintsOnlyAPEMBlock(t *testing.T) {
	f, api := newFixture(t), newFakeAPI(t)
	api.fill()
	runCommand(t, f, api, "cluster", "ca")
	if block, rest := pem.Decode(f.Out.Bytes()); block == nil || len(rest) > 0 {
		t.Errorf("cluster ca printed:\n%s\nwant exactly one PEM block", f.Out.String())
	}
}

// errorCase is a command line together with the API responses that make it fail.
type errorCase struct {
	name string
	args []string
	fill func(*fakeAPI)
}

func TestFailedCommandsPrintTheReasonAndANextStep(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	for _, tt := range slices.Concat(apiErrors(), commandErrors(), licenseErrors(), fileErrors()) {
		t.Run(tt.name, func(t *testing.T) {
			f, api := newFixture(t), newFakeAPI(t)
			api.fill()
			tt.fill(api)
			commandtest.Golden(t, filepath.Join("errors", tt.name+".txt"), runCommand(t, f, api, tt.args...))
		})
	}
}

// fileErrors returns the error cases for libraries and files.
func fileErrors() []errorCase {
	const at = "/v1/libraries/documents"
	nothing := func(*fakeAPI) {}
	many := func(a *fakeAPI) {
		l := api.List[api.File]{}
		for i := range 10_001 {
			l.Items = append(l.Items, api.File{Path: fmt.Sprintf("old/%d.csv", i)})
		}
		a.on("GET "+at+"/files", l)
	}
	return []errorCase{
		{"library-exists", []string{"library", "add", "documents"}, func(a *fakeAPI) {
			a.on("PUT "+at, refused(412, api.CodePrecondition, "it exists", ""))
		}},
		{"library-quota", []string{"library", "add", "documents", "--quota", "much"}, nothing},
		{"library-set-nothing", []string{"library", "set", "documents"}, nothing},
		{"library-clean-without-age", []string{"library", "clean", "documents"}, nothing},
		{"library-clean-not-asked", []string{"library", "clean", "documents", "--older", "30d"}, nothing},
		{"library-remove-not-asked", []string{"library", "remove", "documents"}, nothing},
		{"file-not-there", []string{"file", "get", "documents/seles.qvw"}, func(a *fakeAPI) { a.on("GET "+at+"/files", api.List[api.File]{}) }},
		{"file-deleted", []string{"file", "get", "documents/sales.qvw"}, func(a *fakeAPI) {
			a.on("GET "+at+"/files", api.List[api.File]{})
			a.on("GET "+at+"/files/sales.qvw", api.FileVersions{
				Items: []api.File{{Path: "sales.qvw", Revision: 800, Deleted: true}, libraryFile("sales.qvw", 780, 5)},
			})
		}},
		{"file-folder-to-standard-output", []string{"file", "get", "documents", "-"}, nothing},
		{"file-no-such-version", []string{"file", "restore", "documents/sales.qvw@3"}, nothing},
		{"file-restore-which", []string{"file", "restore", "documents/sales.qvw"}, nothing},
		{"logo-no-picture", []string{"application", "set", "grafana", "--logo", "testdata/secret.txt"}, nothing},
		{"certificate-order-fails", []string{"cluster", "certificate", "renew", "wiki.example"}, nothing},
		{"acme-root-no-certificate", []string{"setting", "set", "acme.root", "--file", "testdata/secret.txt"}, nothing},
		{"logo-no-file", []string{"application", "set", "grafana", "--logo", "testdata/no.png"}, nothing},
		{"logo-as-a-value", []string{"setting", "set", "site.logo", "my logo.png"}, nothing},
		{"file-out-of-the-folder", []string{"file", "put", "testdata/secret.txt", "documents/../../etc/passwd"}, nothing},
		{"file-not-on-windows", []string{"file", "put", "testdata/secret.txt", `documents/a\b.txt`}, nothing},
		{"file-for-a-folder", []string{"file", "put", "testdata/secret.txt", "documents/2030"}, nothing},
		{"file-not-local", []string{"file", "put", "absent.txt", "documents/"}, nothing},
		{"file-without-name", []string{"file", "put", "-", "documents/"}, nothing},
		{"file-no-copy-here", []string{"file", "put", "-", "documents/a.csv"}, func(a *fakeAPI) {
			a.on("POST "+at+"/uploads",
				refused(421, api.CodeNotCarrier, "this node has no replica of the library", "use a node that has a replica: bi-1, bi-2"))
		}},
		{"file-disk-full", []string{"file", "put", "-", "documents/a.csv"}, func(a *fakeAPI) {
			a.on("POST "+at+"/uploads", refused(507, api.CodeNoSpace,
				"/srv/usher/documents has 7 bytes available, but the file needs 9: free some space, or move the library to another folder",
				""))
		}},
		{"file-ignored", []string{"file", "put", "testdata/secret.txt", "documents/secret.tmp"}, nothing},
		{"file-remove-folder", []string{"file", "remove", "documents/2030"}, nothing},
		{"file-remove-too-many", []string{"file", "remove", "documents/old", "--recursive", "--yes"}, many},
		{"file-two-libraries", []string{"file", "move", "documents/sales.qvw", "other/"}, nothing},
	}
}

// apiErrors returns the cases for API errors that any command may receive.
func apiErrors() []errorCase {
	return []errorCase{
		{"no-quorum", []string{"setting", "set", "door.show_node", "true"}, func(a *fakeAPI) {
			a.on("PUT /v1/settings/door.show_node", refused(503, api.CodeNoQuorum, "no quorum: 1 of 3 servers reachable", ""))
		}},
		{"unauthenticated", []string{"status"}, func(a *fakeAPI) {
			a.on("GET /v1/status", refused(401, api.CodeUnauthenticated, "a token is needed", ""))
		}},
		{"denied", []string{"token", "list"}, func(a *fakeAPI) {
			a.on("GET /v1/tokens", refused(403, api.CodeDenied, "viewer may not list tokens", "ask an admin"))
		}},
		{"not-found", []string{"node", "show", "bi-9"}, func(*fakeAPI) {}},
		{"token-by-name", []string{"token", "revoke", "prometheus"}, func(a *fakeAPI) {
			a.on("DELETE /v1/tokens/prometheus", refused(404, api.CodeNotFound, "there is no token prometheus", ""))
		}},
		{"token-for-too-long", []string{"token", "create", "ci", "--ttl", "99999d"}, func(*fakeAPI) {}},
		{"ca-rotated-already", []string{"ca", "rotate", "--yes"}, func(a *fakeAPI) {
			a.on("POST /v1/ca/rotate", refused(409, "state", "the CA is being replaced already", ""))
		}},
		{"task-add-long-timeout", []string{"task", "add", "nightly", "--document", "sales", "--every", "1h", "--timeout", "4h"}, func(*fakeAPI) {}},
		{"task-set-long-timeout", []string{"task", "set", "nightly", "--timeout", "4h"}, func(*fakeAPI) {}},
		{"task-exists", []string{"task", "add", "nightly", "--document", "sales", "--every", "1h"}, func(a *fakeAPI) {
			a.on("PUT /v1/tasks/nightly", refused(412, api.CodePrecondition, "it exists", ""))
		}},
		{"rule-mistake", []string{"rule", "add", "app", "--condition", "node.moon"}, func(a *fakeAPI) {
			a.on("PUT /v1/rules/app", refused(422, api.CodeInvalid, "condition: line 1, column 6: unknown name",
				"correct the condition at the marked position:\nnode.moon\n     ^"))
		}},
		{"rule-exists", []string{"rule", "add", "app", "--condition", "true"}, func(a *fakeAPI) {
			a.on("PUT /v1/rules/app", refused(412, api.CodePrecondition, "it exists", ""))
		}},
		{"rule-allows-none", []string{"rule", "test", "app"}, func(a *fakeAPI) {
			a.on("POST /v1/rules/test", api.RuleTested{
				Fits: true, Engines: []api.RuleTestEngine{{Engine: peer.MakeEngineID(id1, "shiny"), Node: ref(id1, "bi-1")}},
			})
		}},
		{"rule-allows-no-node", []string{"rule", "test", "--action", "run", "--task", "nightly"}, func(a *fakeAPI) {
			a.on("POST /v1/rules/test", api.RuleTested{Action: api.RuleRuns, Fits: true, Engines: []api.RuleTestEngine{
				{Node: ref(id1, "bi-1"), Rule: "batch"}, {Engine: peer.MakeEngineID(id2, "shiny"), Node: ref(id2, "bi-2"), Rule: "newer", Error: "unknown name"},
			}})
		}},
		{"rule-test-nothing", []string{"rule", "test", "--action", "run"}, func(*fakeAPI) {}},
		{"rule-without-condition", []string{"rule", "add"}, func(*fakeAPI) {}},
		{"task-failed", []string{"task", "run", "nightly", "--wait"}, func(a *fakeAPI) {
			a.on("GET /v1/occurrences/nightly@2030-01-02T02:30:00Z", *occurrence("failed"))
		}},
		{"task-followed-to-a-lost-node", []string{"task", "run", "nightly", "--follow"}, func(a *fakeAPI) {
			a.on("GET /v1/occurrences/nightly@2030-01-02T02:30:00Z", *occurrence("started"), *occurrence("started"), *occurrence("failed"))
			a.on("GET /v1/occurrences/nightly@2030-01-02T02:30:00Z/output",
				refused(502, api.CodeUnreachable, "the output is on node bi-1, which does not respond", ""))
		}},
		{"refused-by-the-state", []string{"node", "remove", "bi-1", "--yes"}, func(a *fakeAPI) {
			a.on("DELETE /v1/nodes/"+string(id1), refused(409, "state", "only 1 of 2 voters would be alive", ""))
		}},
		{"remove-without-quorum", []string{"node", "remove", "bi-1", "--yes"}, func(a *fakeAPI) {
			a.on("DELETE /v1/nodes/"+string(id1),
				refused(503, api.CodeNoQuorum, "no quorum: 1 of 3 servers reachable", "bring a majority back"))
		}},
		{"remove-without-quorum-forced", []string{"node", "remove", "bi-1", "--yes", "--force"}, func(a *fakeAPI) {
			a.on("DELETE /v1/nodes/"+string(id1),
				refused(503, api.CodeNoQuorum, "no quorum: 1 of 3 servers reachable", "bring a majority back"))
		}},
		{"remove-forced-not-asked", []string{"node", "remove", "bi-1", "--force"}, func(a *fakeAPI) {
			dead := node1()
			dead.Status = peer.StatusFailed
			a.on("GET /v1/nodes/bi-1", dead)
		}},
		{"audit-differs", []string{"audit", "verify"}, func(a *fakeAPI) {
			v := auditCheck()
			v.Result, v.Differ, v.Copies[0].Result = api.AuditDifferent, 8, api.AuditDifferent
			a.on("POST /v1/audit/verify", v)
		}},
		{"audit-incomplete", []string{"audit", "verify"}, func(a *fakeAPI) {
			v := auditCheck()
			v.Result, v.Copies[1] = api.AuditIncomplete, api.AuditCopy{
				Node: ref(id2, "bi-2"), Result: api.AuditMissing, Error: "connection refused",
			}
			a.on("POST /v1/audit/verify", v)
		}},
		{"session-stays", []string{"session", "move", "e8de93a0", "--yes"}, func(a *fakeAPI) {
			a.on("POST /v1/sessions/"+sid1+"/move", refused(409, api.CodeConflict,
				"no other engine accepts the session: 2 draining", "the session continues on its current engine"))
		}},
		{"session-move-asks", []string{"session", "move", sid1}, func(*fakeAPI) {}},
		{"node-unreachable", []string{"session", "close", sid1}, func(a *fakeAPI) {
			a.on("DELETE /v1/sessions/"+sid1, refused(502, api.CodeUnreachable, "bi-2 did not answer", ""))
		}},
		{"unknown-outcome", []string{"cluster", "rename", "new"}, func(a *fakeAPI) {
			a.on("POST /v1/cluster/rename", refused(504, api.CodeUnknownOutcome, "the leader was lost", ""))
		}},
		{"something-else", []string{"status"}, func(a *fakeAPI) {
			a.on("GET /v1/status", answer{status: 502, body: "nginx"})
		}},
		{"remove-not-asked", []string{"node", "remove", "bi-1"}, func(*fakeAPI) {}},
		{"remove-with-unpublished-files", []string{"node", "remove", "bi-1"}, func(a *fakeAPI) {
			a.on("POST /v1/nodes/"+string(id1)+"/removal", api.Removal{
				Warnings: []string{"no node will be able to run these tasks: nightly"},
				Files: []api.SoleFiles{{
					Outlook: api.OutlookStranded, Text: "only node bi-1 has 2 unpublished changes of library data", Next: "correct these files",
				}},
			})
		}},
		{"remove-where-users-sign-in", []string{"node", "remove", "bi-1"}, func(a *fakeAPI) {
			a.on("GET /v1/settings/sign_in.provider", api.Setting{Value: "corp"})
			a.on("GET /v1/settings/log.archive", api.Setting{Value: "false"})
		}},
		{"task-remove-not-asked", []string{"task", "remove", "nightly"}, func(*fakeAPI) {}},
		{"leave-not-asked", []string{"leave"}, func(*fakeAPI) {}},
	}
}

// commandErrors returns the cases for errors that the drain, session and import commands detect themselves.
func commandErrors() []errorCase {
	return []errorCase{
		{"warning-test-undelivered", []string{"warning", "test"}, func(a *fakeAPI) {
			failed := &[]api.Delivery{{Receiver: "chat", Failure: "no response yet"}}
			a.on("POST /v1/warnings/test", api.AlarmTest{Node: ref(id1, "bi-1"), Until: commandtest.Ago(-time.Minute), Receivers: failed})
		}},
		{"warning-test-no-receiver", []string{"warning", "test"}, func(a *fakeAPI) {
			a.on("POST /v1/warnings/test", api.AlarmTest{Node: ref(id1, "bi-1"), Until: commandtest.Ago(-time.Minute)})
		}},
		{"drain-undone", []string{"node", "drain", "bi-1"}, func(a *fakeAPI) {
			undone := node1()
			undone.Modified = drainedAt + 1
			a.on("GET /v1/nodes/"+string(id1), undone)
		}},
		{"drain-lost", []string{"node", "drain", "bi-1"}, func(a *fakeAPI) {
			lost := drained(nil)
			lost.Status = peer.StatusFailed
			a.on("GET /v1/nodes/"+string(id1), drained(nil), lost)
		}},
		{"drain-behind", []string{"node", "drain", "bi-1"}, func(a *fakeAPI) {
			a.on("GET /v1/nodes/"+string(id1), node1()) // the node's state from before the drain
		}},
		{"drain-unheard", []string{"node", "drain", "bi-1"}, func(a *fakeAPI) {
			a.on("GET /v1/nodes/"+string(id1), drained(&api.Count{Revision: drainedAt - 1}))
		}},
		{"drain-silent", []string{"node", "drain", "bi-1"}, func(a *fakeAPI) {
			a.on("GET /v1/nodes/"+string(id1), drained(nil))
		}},
		{"session-ambiguous", []string{"session", "show", "e8de93a0"}, func(a *fakeAPI) {
			l := sampleSessions()
			l.Items = append(l.Items, l.Items[0], l.Items[0]) // one session is listed twice, as it is during a move
			l.Items[1].ID = sid2
			a.on("GET /v1/sessions", l)
		}},
		{"session-absent", []string{"session", "close", "0123456789abcdef"}, func(a *fakeAPI) {
			l := sampleSessions()
			l.Missing = nil
			a.on("GET /v1/sessions", l)
		}},
		{"session-on-a-silent-node", []string{"session", "close", "0123456789abcdef"}, func(*fakeAPI) {}},
		{"no-such-engine", []string{"session", "list", "--engine", "nope"}, func(a *fakeAPI) {
			a.on("GET /v1/sessions", api.List[api.Session]{})
		}},
		{"reset-all-not-asked", []string{"setting", "import", "testdata/settings-none.yaml", "--reset"}, func(*fakeAPI) {}},
		{"import-empty", []string{"setting", "import", "testdata/settings-empty.yaml", "--reset", "--yes"}, func(*fakeAPI) {}},
		{"import-null", []string{"setting", "import", "testdata/settings-null.yaml"}, func(*fakeAPI) {}},
		{"import-twice", []string{"setting", "import", "testdata/settings-twice.yaml"}, func(*fakeAPI) {}},
		{"reset-not-asked", []string{"setting", "import", "testdata/settings.json", "--reset"}, func(*fakeAPI) {}},
		{"import-shape", []string{"setting", "import", "testdata/settings-bad.yaml"}, func(*fakeAPI) {}},
		{"import-absent", []string{"setting", "import", "testdata/absent.yaml"}, func(*fakeAPI) {}},
		{"catalogue-import-other", []string{"catalogue", "import", "testdata/settings.json"}, func(*fakeAPI) {}},
		{"catalogue-import-refused", []string{"catalogue", "import", "testdata/catalogue.json"}, func(a *fakeAPI) {
			a.on("PUT /v1/catalogue/sales", refused(422, api.CodeInvalid, "sales: the title is one line of at most 200 bytes", ""))
		}},
		{"catalogue-no-picture", []string{"catalogue", "set", "sales", "--picture", "testdata/settings.json"}, func(*fakeAPI) {}},
	}
}

func TestOutputWithoutQuorumWarnsThatItIsStale(t *testing.T) {
	for name, args := range map[string][]string{"status": {"status"}, "node-list": {"node", "list"}, "session-list": {"session", "list"}} {
		t.Run(name, func(t *testing.T) {
			f, api := newFixture(t), newFakeAPI(t)
			api.on("GET /v1/status", stale(statusAlone()))
			api.on("GET /v1/nodes", stale(nodes()))
			api.on("GET /v1/sessions", stale(sampleSessions()))
			asText := runCommand(t, f, api, args...)
			if !strings.Contains(asText, "no quorum: 1 of 3 voters reachable; state as of index 812, 42 s old\n") {
				t.Errorf("output without a quorum:\n%s\nwant the notice that it is stale", asText)
			}
			programs := runCommand(t, f, api, append(args, "--output", "json")...)
			commandtest.Golden(t, filepath.Join("stale", name+".txt"), asText+"\n"+programs)
		})
	}
}

func TestStatusWithoutQuorumShowsTasksAsUnknown(t *testing.T) {
	f, api := newFixture(t), newFakeAPI(t)
	s := statusAlone()
	s.Counts.Tasks, s.Counts.TasksPaused, s.Counts.Running, s.Counts.TasksUnknown = 0, 0, 0, true
	api.on("GET /v1/status", s)
	api.on("GET /v1/nodes", nodes())
	if _, out, err := f.Do("status", "--address", api.URL); !strings.Contains(out, "tasks     not known until there is a quorum\n") {
		t.Errorf("status:\n%s%s\nwant the tasks to be shown as not known", out, err)
	}
}

func TestRouteExplainSaysWhyASessionMoved(t *testing.T) {
	f, fake := newFixture(t), newFakeAPI(t)
	fake.fill()
	fake.on("GET /v1/route", api.Route{Door: ref(id1, "bi-1"), Session: sid1, Moved: moved(), Verdict: "the session stays"})
	runCommand(t, f, fake, "route", "explain", "--session", sid1)
	if out := f.Out.String(); !strings.Contains(out, "from shiny on bi-2: node-lost") {
		t.Errorf("route explain:\n%s\nwant the session's former engine and why it moved", out)
	}
}
