package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// safeguard is a question that the command or the console adds to what the API returns, with a cell for each of the three ways to the same
// change. What depends on the cluster's state belongs in the API instead, and in TestSafeguards in agent/clustertest.
type safeguard struct {
	name                   string
	from                   string // the functions that give it, as PACKAGE.FUNCTION
	given                  []siteAction
	command, console, file safeguardCell
}

// A safeguardCell either tries one way and says what the administrator must see, or says why nothing is tried.
type safeguardCell struct {
	do     siteAction
	want   []string
	reason string
}

func shows(do siteAction, want ...string) safeguardCell { return safeguardCell{do: do, want: want} }
func because(reason string) safeguardCell               { return safeguardCell{reason: reason} }

// The reasons that recur.
var (
	ownGuard = because("this way gives the safeguard, and its own tests cover that")
	noForm   = because("the console cannot make this change")
	notFiled = because("a cluster file cannot make this change")
	harmless = because("no one loses work or access, and nothing opens")
)

const (
	wikiEntry   = "applications: {wiki: {hosts: [wiki.internal], engines: [builtin]"
	wikiHosts   = "hosts=wiki.internal"
	wikiEngines = "engines=builtin"
	secretsFlag = "--secrets $DIR/secrets"
	asksFirst   = "[y/N]"
	consentBox  = `name="needs_consent"`
	mayEnd      = `name="ends_pages"`
	pagesEnd    = "ends 1 open page"
	succeeded   = "exit 0"
	saysDone    = "Done."
)

// The states in which the safeguards apply.
var (
	withHTTPS     = []siteAction{mustRun("application set wiki --https --yes")}
	withSignIn    = append(slices.Clip(withHTTPS), mustRun("user add ada --password-file $DIR/long"), mustRun("provider use local"))
	withLeaver    = append(slices.Clip(withSignIn), mustRun("token create ada --role admin"))
	withGrant     = []siteAction{mustRun("grant add staff --application wiki --to group:staff --yes")}
	withFiles     = []siteAction{mustRun("library add share"), mustRun("file put $DIR/long share/")}
	withSeats     = []siteAction{mustRun("application set wiki --seats")}
	inMaintenance = []siteAction{mustRun("application set wiki --maintenance soon")}
	withApp       = []siteAction{mustRun("library add apps"), written("index.html", "Hello"), mustRun("file put $DIR/index.html apps/hello/")}
)

func applicationSafeguards() []safeguard {
	return []safeguard{{
		name: "an application is removed", from: "applications.applicationRemove console.deleteApplicationDialog",
		command: shows(typed("application remove wiki"), "remove application wiki", asksFirst),
		console: shows(opened("applications/wiki/delete"), "Delete the application wiki?"),
		file:    shows(applied("applications: {}", "--prune", "--dry-run"), "- applications/wiki"),
	}, {
		name: "anyone can open a new application", from: "applications.PrintAudience",
		command: shows(script("application add docs --host docs.internal --engines docs"), "who can open application docs: anyone"),
		console: shows(opened("applications"), "anyone"),
		file:    shows(applied(`applications: {docs: {hosts: [docs.internal], engine_urls: ["http://127.0.0.1:3000"]}}`), "needs no sign-in"),
	}, {
		name: "the terms of Let's Encrypt", from: "applications.acceptTerms console.putApplication",
		command: shows(script("application set wiki --host wiki.example.com --https"), "--accept-terms", "exit 2"),
		console: shows(opened("applications/wiki/edit"), `name="terms"`),
		file:    because("nothing is ordered unless the file itself sets acme.accept_terms"),
	}, {
		name: "a private CA replaces a certificate, or gets a new root",
		from: "applications.PrepareCertificates applications.findRoot applications.Await applications.ConfirmNewRoot applications.createRoot " +
			"applications.prepareWiderRoot cluster.rotatePrivateCAs cluster.privateRoots",
		command: ownGuard, console: noForm, file: notFiled,
	}, {
		name: "a certificate or a private CA is deleted", from: "cluster.certificateRemove console.deleteCertificateDialog", given: withHTTPS,
		command: shows(typed("cluster certificate remove wiki.internal"), "delete certificate", asksFirst),
		console: shows(opened("certificates/wiki.internal/delete"), "Browsers refuse its hosts"),
		file:    notFiled,
	}}
}

func accessSafeguards() []safeguard {
	return []safeguard{{
		name: "a grant is removed", from: "access.grantRemove console.removeGrantDialog", given: withGrant,
		command: shows(typed("grant remove staff"), "remove grant staff", asksFirst),
		console: shows(opened("grants/staff/remove"), "These users lose access"),
		file:    shows(applied("grants: {}", "--prune", "--dry-run"), "- grants/staff"),
	}, {
		name: "a rule is removed", from: "sessions.ruleRemove console.deleteRuleDialog",
		given:   []siteAction{mustRun("rule add pay --resource wiki:pay --condition false")},
		command: shows(typed("rule remove pay"), "remove rule pay", asksFirst),
		console: shows(submitted("rules/pay/delete"), "widens access"),
		file:    shows(applied("rules: {}", "--prune"), "add --widen", "exit 1"),
	}, {
		name: "a user is removed or disabled", from: "access.userRemove console.removeUserDialog console.disableUserDialog", given: withLeaver,
		command: shows(typed("user remove ada"), "revokes the API token ada", "remove user ada", asksFirst),
		console: shows(opened("users/ada/remove"), "revokes the API token ada", "Remove the user ada?"),
		file:    shows(applied("users: {}", "--prune", "--dry-run"), "revokes the API token ada", "- users/ada"),
	}, {
		name: "a user's groups are replaced", from: "access.nextGroups",
		given:   slices.Concat(withLeaver, []siteAction{mustRun("user set ada --add-group audit")}),
		command: shows(typed("user set ada --group other"), "take ada out of", asksFirst),
		console: because("the form shows the present groups"), file: because("the plan shows the present groups"),
	}, {
		name: "a user is signed out", from: "access.userSignOut console.signUserOut console.signUserOutDialog", given: withLeaver,
		command: shows(script("user sign-out ada --yes"), "usher token revoke", "no session has the user name", succeeded),
		console: shows(submitted("sign-user-out", "user=ada"), "usher token revoke", "no open session had this user name"),
		file:    notFiled,
	}, {
		name: "a provider is removed", from: "access.providerRemove console.removeProviderDialog",
		given:   []siteAction{mustRun("provider add own --kind local")},
		command: shows(typed("provider remove own"), "with its secret", asksFirst),
		console: shows(opened("providers/own/remove"), "Its secret will be deleted"),
		file:    shows(applied("providers: {}", "--prune", "--dry-run"), "- providers/own"),
	}, {
		name: "a provider has no allowed users", from: "console.putProvider",
		command: shows(script("provider add corp --issuer https://corp.internal --client-id usher"), "allow", "no: "+succeeded),
		console: shows(submitted("new-provider", "name=corp", "issuer=https://corp.internal", "client=usher"), "Specify who may sign in"),
		file:    shows(applied(`providers: {corp: {issuer: "https://corp.internal", client_id: usher}}`), "specify who may sign in", "exit 1"),
	}, {
		name:    "a token is revoked",
		from:    "access.userTokenRevoke console.revokeDialog console.revokeJoinDialog console.revokeUserTokenDialog",
		command: because("a revocation never asks, so that scripts keep succeeding"), console: ownGuard, file: notFiled,
	}, {
		name: "a token for apps has a scope that excludes them", from: "console.newToken",
		command: shows(script("token create ci --role author --app hello --tag big"), "no: "+succeeded),
		console: shows(submitted("new-token", "name=ci", "role=author", "ttl=24h", "apps=hello", "tags=big"), "cannot access apps"),
		file:    notFiled,
	}, {
		name: "a terminal signs in", from: "access.loginRun access.acceptRoot access.warnOfExpiry console.terminalDialog",
		command: ownGuard, console: ownGuard, file: notFiled,
	}}
}

func nodeSafeguards() []safeguard {
	const shared = "--engine http://192.0.2.1:3000 --force"
	onlyCopy := []siteAction{mustRun("node set n1 --tags big"), mustRun("library add share --tag big"), mustRun("file put $DIR/long share/"), addNode}
	return []safeguard{{
		name: "a drained server still takes users as another engine", from: "cluster.engineDrain",
		given:   []siteAction{mustRun("application add one --host one.internal " + shared), mustRun("application add two --host two.internal " + shared)},
		command: shows(script("node drain n1 --engine one"), "the same server still takes users as engine two"),
		console: shows(opened("nodes/n1/engines/one/drain"), "The same server still takes users as two"),
		file:    notFiled,
	}, {
		name: "a drain moves sessions", from: "cluster.newSessionMover cluster.moveAll", given: []siteAction{openPage},
		command: shows(script("node drain n1 --detach --deadline 1h"), "may end 1 open page"),
		console: shows(opened("nodes/n1/drain"), "Users lose unsaved work"),
		file:    notFiled,
	}, {
		name: "a session is moved or ended", from: "sessions.sessionMove sessions.sessionClose console.moveSessionDialog console.endSessionDialog",
		command: ownGuard, console: ownGuard, file: notFiled,
	}, {
		name: "a removed node has the only copy of files", given: onlyCopy,
		from:    "cluster.nodeRemove command.AnnounceRemoval command.AnnounceFiles machine.leave console.removeNodeDialog",
		command: shows(typed("node remove n1"), "only node n1 has"),
		console: shows(opened("nodes/n1/remove"), "Only node n1 has"),
		file:    notFiled,
	}, {
		name: "a replaced node has the only copy of files", from: "machine.joinTokenCreate command.AnnounceReplacement", given: onlyCopy,
		command: shows(script("join-token create --replace n1"), "its replacement does not get them", succeeded),
		console: shows(submitted("new-join-token", "uses=1", "replace=n1"), "Its replacement does not get these files"),
		file:    notFiled,
	}, {
		name: "a node loses the tag that a library needs", given: onlyCopy,
		command: shows(script("node set n1 --tags small"), "only node n1 has", "exit 1"),
		console: shows(submitted("nodes/n1/edit", "weight=100", "priority=0", "tags=small"), "library share", `type="checkbox"`),
		file:    shows(applied("nodes: {n1: {tags: [small]}}"), "only node n1 has", "exit 1"),
	}, {
		name: "the cluster's CA is replaced", from: "cluster.caRotate console.replaceAuthorityDialog",
		command: shows(typed("ca rotate"), "certificate authority", asksFirst),
		console: shows(opened("replace-authority"), "Rotate the certificate authority?"),
		file:    notFiled,
	}, {
		name: "nodes restart", from: "cluster.confirmRestarts cluster.announceRestarts cluster.checkSpare",
		command: ownGuard, console: noForm, file: notFiled,
	}, {
		name: "a machine is set up, joins, is purged or recovers",
		from: "machine.report machine.setUpDomain machine.joinRun machine.purgeOnly machine.recoverRun machine.checkPorts machine.await " +
			"machine.renameFolders service.adoptOldNode demo.recordKinds",
		command: ownGuard, console: noForm, file: notFiled,
	}, {
		name: "a snapshot is restored, or its key is replaced", from: "snapshots.keyRotate snapshots.applyChanges snapshots.createNode",
		command: ownGuard, console: noForm, file: notFiled,
	}, {
		name: "a license is removed although one is required", from: "licenses.licenseRemove console.removeLicenseDialog",
		given: []siteAction{
			written("license", "NUMBER_OF_CLUSTER_NODES;3\n"), mustRun("license apply $DIR/license"), mustRun("setting set license.required true"),
		},
		command: shows(typed("license remove"), "new sessions will be refused", asksFirst),
		console: shows(opened("remove-license"), "New sessions will be refused"),
		file:    notFiled,
	}, {
		name: "a new license takes something away", from: "licenses.confirmLosses console.applyLicense",
		given:   []siteAction{written("license", "NAMED_CALS;5\n")},
		command: shows(typed("license apply $DIR/license"), "LOST:", asksFirst),
		console: shows(submitted("apply-license", "text=NAMED_CALS;5\n"), `class="danger"`),
		file:    notFiled,
	}, {
		name: "a group loses its seats", from: "licenses.seatReleaseGroup", command: ownGuard, console: noForm, file: notFiled,
	}, {
		name: "a receiver is removed", from: "cluster.receiverRemove console.removeReceiverDialog",
		given:   []siteAction{mustRun("warning receiver add ops --url http://127.0.0.1:9/hook")},
		command: shows(typed("warning receiver remove ops"), "undelivered warnings", asksFirst),
		console: shows(opened("receivers/ops/remove"), "undelivered warnings"),
		file:    shows(applied("receivers: {}", "--prune", "--dry-run"), "- receivers/ops"),
	}}
}

func fileSafeguards() []safeguard {
	return []safeguard{{
		name: "the library of the apps is removed", given: withApp,
		command: shows(script("library remove apps --yes"), "holds these apps: hello", "usher app remove", "exit 1"),
		console: shows(submitted("libraries/apps/remove"), "holds these apps: hello"),
		file:    shows(applied("libraries: {}", "--prune"), "library apps is not pruned"),
	}, {
		name: "a library is removed", from: "files.libraryRemove console.removeLibraryDialog", given: withFiles,
		command: shows(typed("library remove share"), "leave its 1 file", asksFirst),
		console: shows(opened("libraries/share/remove"), "The files remain on the nodes"),
		file:    shows(applied("libraries: {}", "--prune"), "library share is not pruned"),
	}, {
		name: "the library of archived logs is removed", given: []siteAction{mustRun("setting set log.archive true"), awaitLogLibrary},
		command: shows(typed("library remove usher-logs"), "and delete its", asksFirst),
		console: shows(opened("libraries/usher-logs/remove"), "logs are deleted"),
		file:    notFiled,
	}, {
		name: "past versions are deleted", from: "files.libraryClean console.cleanDialog",
		command: ownGuard, console: ownGuard, file: notFiled,
	}, {
		name:    "files are deleted or restored",
		from:    "files.fileRemove files.putFiles files.planRollback files.restoreAt files.offerTheRest console.deleteFileDialog",
		command: ownGuard, console: because("it changes one file at a time, and asks for each"), file: notFiled,
	}, {
		name: "a database is uploaded with its journal", given: append(slices.Clip(withFiles), written("pay.db-wal", "changes")),
		command: shows(script("file put $DIR/pay.db-wal share/"), "belongs to a database", "exit 1"),
		console: shows(opened("libraries/share/upload"), "do not upload its journal"),
		file:    notFiled,
	}, {
		name: "an upload has permissions, links or other spellings", from: "files.warnOfPermissions files.planDir files.chooseSpellings files.warn",
		command: ownGuard, console: because("a browser sends neither folders nor permissions"), file: notFiled,
	}, {
		name: "a folder is confirmed, or backed up", from: "files.libraryConfirm files.warnOfUnpublished files.confirmReplacing",
		command: ownGuard, console: noForm, file: notFiled,
	}, {
		name: "a task cannot run as it was meant to", from: "tasks.taskAdd tasks.checkGlobalTimeout tasks.applyTaskFlags",
		command: ownGuard, console: harmless, file: harmless,
	}, {
		name:    "a task is removed or replaced",
		from:    "tasks.taskRemove tasks.taskImport console.deleteTaskDialog console.importTasks",
		given:   []siteAction{mustRun("task add load --document sales --every 1h")},
		command: shows(typed("task remove load"), "remove task load", asksFirst),
		console: shows(opened("tasks/load/delete"), `class="danger"`),
		file:    shows(applied("tasks: {}", "--prune", "--dry-run"), "- tasks/load"),
	}, {
		name: "a run is canceled", from: "console.cancelDialog",
		command: because("the command names the run, and released scripts pass no --yes"), console: ownGuard, file: notFiled,
	}, {
		name: "a task's secret is removed", from: "tasks.secretRemove console.deleteSecretDialog",
		given:   []siteAction{mustRun("secret set hook --file $DIR/long")},
		command: shows(typed("secret remove hook"), "delete secret hook", asksFirst),
		console: shows(opened("secrets/hook/delete"), "Delete the secret hook?"),
		file:    shows(applied("secrets: {}", "--prune", "--dry-run"), "- secrets/hook"),
	}, {
		name: "another product's configuration is imported", from: "migrate.importChanges migrate.importQlikViewTasks",
		command: ownGuard, console: noForm, file: notFiled,
	}, {
		name:    "a deployment serves all files, replaces another author's app, or has doubtful files",
		from:    "apps.deploy apps.describe apps.confirmReplacement apps.setUp apps.printResult apps.warn console.uploadApp",
		command: ownGuard, file: notFiled,
		console: because("it uploads only to an app whose page is open, which names its author, and refuses a folder without a program"),
	}, {
		name: "an app's open pages keep a secret that is changed or removed, or end with it",
		from: "tasks.noteOpenPages tasks.announceRestart tasks.secretSet", command: ownGuard, console: noForm, file: notFiled,
	}, {
		name: "a renamed app leaves its secrets behind", from: "files.warnOfLeftSecrets", command: ownGuard, console: noForm, file: notFiled,
	}, {
		name: "a rollback replaces an app's data", from: "apps.rollback", command: ownGuard, console: noForm, file: notFiled,
	}, {
		name: "an app is stopped or removed", from: "apps.remove apps.announceStop", command: ownGuard, console: noForm, file: notFiled,
	}}
}

// passOn lists the functions that only show the API's questions and warnings, and pass on consent.
const passOn = "command.ask command.caution command.AnnounceEnding command.AnnounceEndingOf " +
	"cluster.Apply cluster.settingImport console.askConsent console.showCautions console.withCautions " +
	"console.afterSetting console.applyCluster console.planDialog console.importSettings console.addCertificate console.saveGrant " +
	"console.useProvider console.userSaved "

// notSafeguards lists the functions that print or refuse something without guarding a change.
const notSafeguards = passOn + "sessions.warnOfDefault access.grantAdd access.addLocalProvider console.putGrant " +
	"console.newUserToken console.removeDetailsDialog " +
	"command.Confirm command.Warn command.Run output.Warnings apps.follow cluster.printWarnings cluster.warningTest cluster.watchMembers " +
	"licenses.printNotes licenses.printUnknown licenses.licenseSign " +
	// These only check the syntax of a field.
	"console.applyTrusted " +
	"console.silence console.putApplicationSettings console.applicationSpec console.headers console.parseLifetime console.rotate " +
	"console.clean console.number console.drain console.repeatedValues console.taskSpec console.pauseAll console.readUploads " +
	"console.publishUploads console.serveChange"

func safeguards() []safeguard {
	return slices.Concat(applicationSafeguards(), accessSafeguards(), nodeSafeguards(), fileSafeguards())
}

func TestSafeguardsHoldOnEveryWayToTheSameChange(t *testing.T) {
	testtier.Cluster(t, "starts a cluster for each cell")
	for _, row := range safeguards() {
		for way, c := range map[string]safeguardCell{"command": row.command, "console": row.console, "file": row.file} {
			if c.do == nil {
				continue
			}
			t.Run(row.name+"/"+way, func(t *testing.T) {
				t.Parallel()
				inSite(t, row.given, func(s *adminSite) { expectShown(s.T, c.do(s), c.want) })
			})
		}
	}
}

// TestEveryQuestionAndWarningIsListed fails if a function asks or warns, but no safeguard names it. To add one, try the other two ways.
func TestEveryQuestionAndWarningIsListed(t *testing.T) {
	listed := strings.Fields(notSafeguards)
	for _, row := range safeguards() {
		listed = append(listed, strings.Fields(row.from)...)
		for _, c := range []safeguardCell{row.command, row.console, row.file} {
			if (c.reason == "") == (len(c.want) == 0) {
				t.Errorf("%s: each cell needs either an expected text or a reason", row.name)
			}
		}
	}

	found := slices.Concat(
		functionsWith(t, "internal/*/*.go", `\.(Confirm|Announce\w*|Warn)\([^)]|"(warning|note): `),
		functionsWith(t, "../../agent/admin/console/*.go", `\bDanger\b|v\.warned\(|&fieldError\{|return lockout\(`),
	)
	for _, name := range found {
		if !slices.Contains(listed, name) {
			t.Errorf("%s asks or warns, but no safeguard names it", name)
		}
	}
}

// functionsWith returns the functions in some files whose bodies match an expression, as PACKAGE.FUNCTION.
func functionsWith(t *testing.T, pattern, expression string) (names []string) {
	t.Helper()
	paths, err := filepath.Glob(pattern)
	if err != nil || len(paths) == 0 {
		t.Fatalf("Glob(%s) found no files (%v), want some", pattern, err)
	}

	wanted := regexp.MustCompile(expression)
	for _, path := range slices.DeleteFunc(paths, func(path string) bool { return strings.HasSuffix(path, "_test.go") }) {
		source, err := os.ReadFile(path)
		testkit.OK(t, err)
		file, err := parser.ParseFile(token.NewFileSet(), path, source, parser.SkipObjectResolution)
		testkit.OK(t, err)

		for _, declaration := range file.Decls {
			f, ok := declaration.(*ast.FuncDecl)
			if ok && f.Body != nil && wanted.Match(source[f.Body.Pos()-file.FileStart:f.Body.End()-file.FileStart]) {
				names = append(names, file.Name.Name+"."+f.Name.Name)
			}
		}
	}
	return names
}

// inUTF16 converts ASCII text as Windows PowerShell does.
func inUTF16(text string) string {
	return "\xff\xfe" + strings.Join(strings.Split(text, ""), "\x00") + "\x00"
}

// TestSafeguardsLetIntendedChangesThrough covers the users who would be worse off if a safeguard were too broad.
func TestSafeguardsLetIntendedChangesThrough(t *testing.T) {
	const silent = "no: warning"
	const closing = "settings: {door.allow_networks: 192.0.2.0/24}"
	saveKey := func(s *adminSite) string { return written("key", s.Recovery.Reveal())(s) }
	storedList := append(slices.Clip(withGrant), storeListGrant)
	defaultHTTPS := []siteAction{mustRun("setting set door.https true")}

	expectCells(t, map[string]siteCase{
		"a file ends HTTPS with --widen":        {withHTTPS, shows(applied(wikiEntry+"}}", "--widen"), succeeded)},
		"a file ends HTTPS explicitly":          {withHTTPS, shows(applied(wikiEntry+", settings: {door.https: false}}}"), silent, succeeded)},
		"a file keeps HTTPS":                    {withSignIn, shows(applied(wikiEntry+", maintenance: soon, settings: {door.https: true}}}"), silent, succeeded)},
		"a file ends seats explicitly":          {withSeats, shows(applied(wikiEntry+", seats: false}}"), "seats: true -> (none)", succeeded)},
		"a file ends maintenance explicitly":    {inMaintenance, shows(applied(wikiEntry+`, maintenance: ""}}`), "maintenance: ", succeeded)},
		"a file names the unused default":       {nil, shows(applied(`grants: {a: {application: default, document: a, to: [anyone]}}`), succeeded)},
		"a file prunes an HTTPS application":    {withHTTPS, shows(applied("applications: {}", "--prune"), succeeded)},
		"a file does not list the application":  {withHTTPS, shows(applied("settings: {session.idle_timeout: 1h}"), succeeded)},
		"a file ends the default's HTTPS":       {defaultHTTPS, shows(applied("settings: {door.https: false}"), succeeded)},
		"but not by pruning it":                 {defaultHTTPS, shows(applied("settings: {}", "--prune"), "omits door.https", "exit 1")},
		"a script ends HTTPS without sign-in":   {withHTTPS, shows(script("application set wiki --https=false"), succeeded)},
		"the console ends HTTPS without it":     {withHTTPS, shows(submitted("applications/wiki/edit", wikiHosts, wikiEngines), saysDone)},
		"the console keeps HTTPS":               {withSignIn, shows(submitted("applications/wiki/edit", wikiHosts, wikiEngines, "https=yes"), saysDone)},
		"the console keeps the sign-in address": {withSignIn, shows(submitted("providers/local/use", "url=https://wiki.internal"), "Users now sign in")},
		"the console ends pages with consent": {
			[]siteAction{openPage}, shows(submitted("settings/door.allow_networks/set", "value=192.0.2.0/24", "ends_pages=yes"), saysDone),
		},
		"the console changes what ends no page": {[]siteAction{openPage}, shows(submitted("settings/log.level/set", "value=debug"), saysDone)},
		"a stored list gets other users":        {storedList, shows(script("grant set hr --to group:board"), succeeded)},
		"a stored list is removed":              {storedList, shows(script("grant remove hr --yes"), succeeded)},
		"a snapshot restores a list": {
			append(slices.Clip(storedList), saveKey, mustRun("snapshot save $DIR/snapshot"), mustRun("grant remove hr --yes")),
			shows(script("snapshot restore $DIR/snapshot --over --only grants --recovery-key-file $DIR/key --yes --widen"), "grants/hr", succeeded),
		},
		"the console asks again for a file in UTF-16": {
			[]siteAction{openPage}, shows(submitted("import-settings", "file="+inUTF16(closing)), mayEnd, `type="file"`),
		},
		"a file keeps a stored list": {
			storedList, shows(applied(`grants: {hr: {application: wiki, path: "/hr/*, /pay/*", reach: path, to: ["group:board"]}}`), succeeded),
		},
		"a folder has a comma and a space": {withGrant, shows(script(`grant add --application wiki --path "/Pay, 2030/*" --to group:hr`), succeeded)},
		"a file adds a user with a grant": {withSignIn, shows(applied(`{users: {ben: {password: "${secret:long}"}}, `+
			`grants: {pay: {application: wiki, document: "*", to: ["user:ben"]}}}`, secretsFlag), "no: gets access through", succeeded)},
		"the library of the apps is empty": {
			append(slices.Clip(withApp), mustRun("app remove hello --yes")), shows(script("library remove apps --yes"), succeeded),
		},
	})
}
