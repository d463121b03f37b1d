package admin

import (
	"fmt"
	"net/http"
	"reflect"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// routes returns the route table of the public API.
func routes() []route {
	var all []route
	for _, part := range [][]route{clusterRoutes(), statisticsRoutes(), authorityRoutes(), auditRoutes(), nodeRoutes(), nodeRoutesRemote(), sessionRoutes(), settingRoutes(), applicationRoutes(), providerRoutes(), userRoutes(), userTokenRoutes(), grantRoutes(), catalogueRoutes(), ruleRoutes(), warningRoutes(), taskRoutes(), secretRoutes(), licenseRoutes(), libraryRoutes(), tokenRoutes(), signInRoutes(), doctorRoutes(), debugRoutes(), plainRoutes()} {
		all = append(all, part...)
	}
	return all
}

func clusterRoutes() []route {
	return []route{
		readRoute("/v1/status", fsm.RoleViewer, "Show the status of the cluster", status, withFallback),
		readRoute("/v1/cluster", fsm.RoleViewer, "Show the cluster's ID, name and CA certificates", showCluster, withTables(fsm.InCluster)),
		writeRoute(http.MethodPost, "/v1/cluster/rename", fsm.KindRenameCluster, "Rename the cluster", renameCluster),
		readRoute("/v1/central", fsm.RoleViewer, "Show the central node", showCentral, withFallback),
		actionRoute(http.MethodPost, "/v1/central/move", fsm.RoleOperator, "Make another voter the central node", moveCentral, withOptionalBody),
		readRoute("/v1/whoami", fsm.RoleViewer, "Show the caller's identity and permissions", whoami, withScope),
	}
}

func nodeRoutes() []route {
	return []route{
		readRoute("/v1/nodes", fsm.RoleViewer, "List the nodes", listNodes, withScope, withFallback, withFind("name", "state", "sessions", "cpu", "memory"),
			withQuery("day", "include the peak number of sessions for every ten minutes of the last 24 hours")),
		readRoute("/v1/nodes/{id}", fsm.RoleViewer, "Show a node, by name, ID or ID prefix", showNode, withScope, withFallback,
			withQuery("count", "query the node for its current number of sessions")),
		writeRoute(http.MethodPatch, "/v1/nodes/{id}", fsm.KindUpdateNode, "Change a node's weight, priority, tags or public name", updateNode, withCondition),
		writeRoute(http.MethodPost, "/v1/nodes/{id}/drain", fsm.KindSetNodeState, "Drain a node: it keeps its sessions and gets no new ones", drainNode, withScope, withCondition, withOptionalBody),
		writeRoute(http.MethodPost, "/v1/nodes/{id}/activate", fsm.KindSetNodeState, "Activate a node: it gets new sessions", activateNode, withScope, withCondition, withOptionalBody),
		writeRoute(http.MethodPost, "/v1/nodes/{id}/standby", fsm.KindSetNodeState, "Put a node on standby: it gets no sessions until it is activated", standbyNode, withScope, withCondition, withOptionalBody),
		writeRoute(http.MethodDelete, "/v1/nodes/{id}", fsm.KindRemoveNode, "Remove a node from the cluster permanently", removeNode,
			withQuery("force", "remove the node even if the remaining voters have no quorum")),
		readRoute("/v1/engines", fsm.RoleViewer, "List the engines of all nodes", listEngines, withFallback, withFind("name", "node", "health", "sessions")),
		readRoute("/v1/engines/{node}/{engine}", fsm.RoleViewer, "Show an engine, with details from its own agent", showEngine, withScope, withFallback),
		writeRoute(http.MethodPatch, "/v1/engines/{node}/{engine}", fsm.KindSetEngine, "Change an engine's weight relative to the other engines on its node", updateEngine, withScope, withCondition),
		writeRoute(http.MethodPost, "/v1/engines/{node}/{engine}/drain", fsm.KindSetEngine, "Drain one engine of a node: it keeps its sessions and gets no new ones", drainEngine, withScope, withCondition, withOptionalBody),
		writeRoute(http.MethodPost, "/v1/engines/{node}/{engine}/activate", fsm.KindSetEngine, "Activate a drained engine: it gets new sessions", activateEngine, withScope, withCondition, withOptionalBody),
	}
}

func sessionRoutes() []route {
	return []route{
		readRoute("/v1/sessions", fsm.RoleViewer, "List the sessions of all nodes", listSessions, withScope, withFallback, withFind("user", "document", "node", "created", "seen", "requests"),
			withQuery("node", "only sessions on this node"), withQuery("engine", "only sessions on this engine, given as NAME or NODE-ID/NAME"), withQuery("document", "only sessions that use this document"), withQuery("user", "only those of this user"), withSoon),
		readRoute("/v1/sessions/{id}", fsm.RoleViewer, "Show a session", showSession, withScope, withFallback),
		actionRoute(http.MethodDelete, "/v1/sessions/{id}", fsm.RoleOperator, "End a session", closeSession, withScope),
		writeRoute(http.MethodPost, "/v1/sessions/{id}/move", fsm.KindMoveSession, "Move a session to another engine; the user's state in the old engine is lost", moveSession, withScope, withOptionalBody),
		readRoute("/v1/documents", fsm.RoleViewer, "List the documents that engines have loaded or tasks reload", listDocuments, withScope, withFallback, withFind("key", "engines")),
		readRoute("/v1/documents/{key}", fsm.RoleViewer, "Show a document and its sessions", showDocument, withScope, withFallback, withSoon,
			withQuery("limit", "maximum number of sessions, 1 to 1000; 1000 by default")),
	}
}

func settingRoutes() []route {
	return []route{
		readRoute("/v1/settings", fsm.RoleViewer, "List all settings with their current values", listSettings, withTables(fsm.InSettings), withFind("key", "changed")),
		readRoute("/v1/settings/{key}", fsm.RoleViewer, "Show a setting", showSetting, withTables(fsm.InSettings)),
		writeRoute(http.MethodPut, "/v1/settings/{key}", fsm.KindSetSetting, "Change a setting", setSetting, withCondition),
		writeRoute(http.MethodDelete, "/v1/settings/{key}", fsm.KindUnsetSetting, "Reset a setting to its default", unsetSetting, withCondition),
		readRoute("/v1/settings/{key}/history", fsm.RoleViewer, "List the changes to a setting, newest first", settingHistory, withTables(fsm.InAudit|fsm.InNodes), withPages),
		readRoute("/v1/settings-history", fsm.RoleViewer, "List the changes to all settings, newest first", settingHistory, withTables(fsm.InAudit|fsm.InNodes), withPages),
		readRoute("/v1/settings/export", fsm.RoleViewer, "Export the settings that have been set, in the import format", exportSettings, withTables(fsm.InSettings),
			withQuery("all", "include settings that have their default values")),
		writeRoute(http.MethodPost, "/v1/settings/import", fsm.KindImportSettings, "Change several settings atomically", importSettings),
	}
}

func warningRoutes() []route {
	return []route{
		readRoute("/v1/warnings", fsm.RoleViewer, "List the warnings", listWarnings, withFallback, withPages),
		writeRoute(http.MethodPost, "/v1/warnings/acknowledge", fsm.KindAcknowledge, "Acknowledge a warning; it returns if the event happens again", acknowledgeWarning),
		writeRoute(http.MethodPost, "/v1/warnings/silence", fsm.KindSilenceWarning, "Silence a warning for a period or until it is resolved, or end a silence", silenceWarning),
		writeRoute(http.MethodPost, "/v1/warnings/test", fsm.KindTestAlarm, "Raise a temporary test alarm, to check that notifications arrive", testAlarm, withOptionalBody),
	}
}

func ruleRoutes() []route {
	return []route{
		readRoute("/v1/rules", fsm.RoleViewer, "List the rules for placing sessions and running tasks", listRules, withTables(fsm.InRules), withPages),
		readRoute("/v1/rules/{name}", fsm.RoleViewer, "Show a rule", showRule, withTables(fsm.InRules)),
		writeRoute(http.MethodPut, "/v1/rules/{name}", fsm.KindPutRule, "Create or update a rule", putRule, withCondition),
		writeRoute(http.MethodDelete, "/v1/rules/{name}", fsm.KindRemoveRule, "Delete a rule; open sessions are not affected", removeRule, withCondition),
		actionRoute(http.MethodPost, "/v1/rules/test", fsm.RoleViewer, "Test which engines a rule allows, or on which nodes a task may run", testRule),
		readRoute("/v1/route", fsm.RoleViewer, "Explain where this node's door would place a session", explainRoute, withFallback,
			withQuery("document", "key of the document"), withQuery("user", "name of the user"), withQuery("groups", "groups of the user, one per line"), withQuery("client", "address of the client"),
			withQuery("path", "path of the request"), withQuery("host", "host of the request, which selects the application"), withQuery("session", "ID of a session that is open"),
			withQuery("limit", "maximum number of engines, eligible ones first: 1 to 1000; all by default")),
	}
}

func taskRoutes() []route {
	const runs = fsm.InTasks | fsm.InOccurrences | fsm.InNodes
	const states, since = "only those in one of these states, separated by commas; open stands for pending, claimed and started", "only those due after this time (RFC 3339, or a duration before now such as 2h)"
	nextTimes := withQuery("next", fmt.Sprintf("number of upcoming due times per task, 1 to %d", maxNext))
	pastRuns := withQuery("runs", fmt.Sprintf("number of past runs per task, which also adds its typical duration: 0 to %d; by default 0 in lists and %d for a single task", api.MaxRuns, runsInShow))
	return []route{
		readRoute("/v1/tasks", fsm.RoleViewer, "List the tasks", listTasks, withScope, withTables(runs), withFind("name", "attention", "last", "next", "took"), nextTimes, pastRuns),
		readRoute("/v1/tasks/{name}", fsm.RoleViewer, "Show a task", showTask, withScope, withTables(runs), nextTimes, pastRuns),
		actionRoute(http.MethodPost, "/v1/tasks/preview", fsm.RoleViewer, "Preview when and on which nodes a task would run, without saving it", previewTask, withScope, nextTimes),
		writeRoute(http.MethodPut, "/v1/tasks/{name}", fsm.KindPutTask, "Create or update a task", putTask, withScope, withCondition),
		writeRoute(http.MethodDelete, "/v1/tasks/{name}", fsm.KindRemoveTask, "Delete a task, but keep its history", removeTask, withScope, withCondition),
		writeRoute(http.MethodPost, "/v1/tasks/{name}/run", fsm.KindRequestRun, "Run a task now", runTask, withScope, withCreated, withOptionalBody),
		writeRoute(http.MethodPost, "/v1/tasks/{name}/trigger", fsm.KindRequestRun, "Start a task by its external trigger", triggerTask, withScope, withCreated, withOptionalBody),
		writeRoute(http.MethodPost, "/v1/tasks/{name}/pause", fsm.KindPauseTask, "Pause a task", pauseTask, withScope, withCondition, withOptionalBody),
		writeRoute(http.MethodPost, "/v1/tasks/{name}/resume", fsm.KindPauseTask, "Resume a paused task", resumeTask, withScope, withCondition),
		readRoute("/v1/tasks/{name}/occurrences", fsm.RoleViewer, "List a task's occurrences, latest due time first", listTaskOccurrences, withScope, withTables(runs), withPages,
			withQuery("state", states), withQuery("since", since)),
		readRoute("/v1/occurrences", fsm.RoleViewer, "List the occurrences of all tasks, latest due time first", listOccurrences, withScope, withTables(runs), withPages,
			withQuery("task", "only those of this task"), withQuery("state", states), withQuery("since", since)),
		readRoute("/v1/occurrences/{id}", fsm.RoleViewer, "Show an occurrence", showOccurrence, withScope, withTables(runs)),
		readRoute("/v1/occurrences/{id}/output", fsm.RoleViewer, "Read the output of an occurrence's last attempt from the node that ran it", showOutput, withScope, withTables(runs),
			withQuery("from", "skip this many bytes"), withQuery("attempt", "the output of this attempt instead of the last")),
		writeRoute(http.MethodPost, "/v1/occurrences/{id}/cancel", fsm.KindCancelOccurrence, "Cancel an occurrence that has not ended", cancelOccurrence, withScope, withOptionalBody),
	}
}

func tokenRoutes() []route {
	return []route{
		readRoute("/v1/join-tokens", fsm.RoleAdmin, "List the join tokens", listJoinTokens, withTables(fsm.InJoinTokens), withPages),
		writeRoute(http.MethodPost, "/v1/join-tokens", fsm.KindCreateJoinToken, "Create a join token; its secret is shown once", createJoinToken, withOptionalBody, withCreated),
		writeRoute(http.MethodDelete, "/v1/join-tokens/{id}", fsm.KindRevokeJoinToken, "Revoke a join token", revokeJoinToken),
		readRoute("/v1/tokens", fsm.RoleAdmin, "List the API tokens", listTokens, withTables(fsm.InTokens), withPages),
		readRoute("/v1/tokens/{id}", fsm.RoleAdmin, "Show an API token", showToken, withTables(fsm.InTokens)),
		writeRoute(http.MethodPost, "/v1/tokens", fsm.KindIssueToken, "Create an API token; its secret is shown once", createToken, withCreated),
		writeRoute(http.MethodPost, "/v1/tokens/{id}/rotate", fsm.KindIssueToken, "Replace an API token with a new one that has the same name, role and scope", rotateToken, withOptionalBody, withCreated),
		writeRoute(http.MethodPost, "/v1/tokens/{id}/sign-out", fsm.KindSignOut, "Sign out the browsers that signed in with a token; the token remains valid", signOutToken, withScope),
		writeRoute(http.MethodDelete, "/v1/tokens/{id}", fsm.KindRevokeToken, "Revoke an API token", revokeToken),
	}
}

// plainRoutes returns the health check and the routes whose handlers write the response themselves.
func plainRoutes() []route {
	return []route{
		healthRoute(),
		snapshotRoute(),
		{method: http.MethodGet, pattern: "/v1/events", access: access{role: fsm.RoleViewer}, status: http.StatusOK, streams: true, handle: streamEvents,
			summary: "Stream changes to the state as server-sent events; resume with Last-Event-ID"},
		{method: http.MethodGet, pattern: "/v1/openapi.json", access: access{role: fsm.RoleViewer}, status: http.StatusOK, handle: serveOpenAPI,
			summary: "Download the OpenAPI description of this API"},
		{method: http.MethodGet, pattern: "/metrics", access: access{role: fsm.RoleViewer}, status: http.StatusOK, handle: serveMetrics,
			summary: "Read metrics in the Prometheus text format"},
	}
}

// route is one row of the route table. The mux, the authorization checks, the OpenAPI document and the tests all derive from that
// table.
type route struct {
	method  string
	pattern string // an http.ServeMux pattern without the method
	summary string
	access
	kind   fsm.Kind // the command it proposes; 0 for none
	status int      // HTTP status on success

	fallback    bool        // without a quorum, the read falls back to stale data
	conditional bool        // takes If-Match and If-None-Match
	optional    bool        // the body may be left out
	list        bool        // supports paging with ?limit and ?cursor
	columns     []string    // columns by which the list can be sorted
	tables      fsm.Tables  // tables whose changes end a wait for ?index
	streams     bool        // the response is an endless stream, which has no deadline and its own metrics
	query       []parameter // parameters in addition to the standard ones

	in, out reflect.Type // types of the request and response bodies; nil if there is no JSON body
	handle  func(*call)  // writes the response
}

// access says who may use a route.
type access struct {
	role  fsm.Role // the required role; "" only for open and internal routes
	open  bool     // no credentials are needed
	edges bool     // an internal route that nodes of class edge may use too
	local bool     // on this machine only: on the socket, or over TCP from loopback

	scoped bool // scoped tokens may use the route, because the handler respects their scope
}

// parameter is a query parameter.
type parameter struct{ name, help string }

// answer constrains the result of a JSON handler to types that embed api.Meta.
type answer[T any] interface {
	*T
	api.Answer
}

// attribute is an option that modifies a route.
type attribute func(*route)

func withFallback(r *route) { r.fallback = true }

func withCondition(r *route) { r.conditional = true }

func withOptionalBody(r *route) { r.optional = true }

func withPages(r *route) { r.list = true }

func withScope(r *route) { r.scoped = true }

// withTables declares the tables that the response depends on. ?index waits for changes to them.
func withTables(t fsm.Tables) attribute { return func(r *route) { r.tables = t } }

func withCreated(r *route) { r.status = http.StatusCreated }

func withQuery(name, help string) attribute {
	return func(r *route) { r.query = append(r.query, parameter{name, help}) }
}

// readRoute returns a GET route with a JSON response.
func readRoute[Out any, P answer[Out]](pattern string, role fsm.Role, summary string, h func(*call) (Out, error), as ...attribute) route {
	r := route{
		method: http.MethodGet, pattern: pattern, access: access{role: role}, summary: summary, status: http.StatusOK,
		out: reflect.TypeFor[Out](), tables: fsm.Everything,
		handle: func(c *call) {
			out, err := h(c)
			c.answer(P(&out), err)
		},
	}
	return r.with(as)
}

// writeRoute returns a route that proposes a command of the given kind and requires that command's role. The request and the
// response are JSON. If In is api.Nothing, the request has no body.
func writeRoute[In, Out any, P answer[Out]](method, pattern string, kind fsm.Kind, summary string, h func(*call, In) (Out, error), as ...attribute) route {
	r := route{
		method: method, pattern: pattern, access: access{role: kind.Role()}, kind: kind, summary: summary, status: http.StatusOK,
		in: reflect.TypeFor[In](), out: reflect.TypeFor[Out](),
	}
	if r.in == reflect.TypeFor[api.Nothing]() {
		r.in = nil
	}
	r.handle = func(c *call) {
		var in In
		if err := c.decode(&in); err != nil {
			c.fail(err)
			return
		}
		out, err := h(c, in)
		c.answer(P(&out), err)
	}
	return r.with(as)
}

// actionRoute is like writeRoute, but takes an explicit role because the route is not tied to a command.
func actionRoute[In, Out any, P answer[Out]](method, pattern string, role fsm.Role, summary string, h func(*call, In) (Out, error), as ...attribute) route {
	r := writeRoute[In, Out, P](method, pattern, 0, summary, h, as...)
	r.role = role
	return r
}

func (r route) with(as []attribute) route {
	for _, a := range as {
		a(&r)
	}
	return r
}

// healthRoute returns the health check, which needs no credentials.
func healthRoute() route {
	r := readRoute("/v1/health", "", "Check health, for load balancers: 200, or 503 without a quorum or cluster state", health)
	r.open = true
	return r
}

func auditRoutes() []route {
	filters := func(r *route) {
		r.query = append(r.query,
			parameter{"action", "only this action, such as setting.set"}, parameter{"actor", "only this actor, such as token:ID"},
			parameter{"target", "only changes to this key, name or ID"},
			parameter{"since", "only rows after this time (RFC 3339, or a duration before now such as 2h)"})
	}
	export := route{
		method: http.MethodGet, pattern: "/v1/audit/export", access: access{role: fsm.RoleOperator}, status: http.StatusOK, handle: exportAudit, tables: fsm.InAudit,
		summary: `Export the audit log as JSON lines, oldest first, with this node's archive; the last line is {"end": REVISION}`,
		query: []parameter{
			{"after", "only rows after this revision"}, {"stale", "use this node's local state, even if it may be out of date"},
			{"index", "block until there are rows after this revision, or until wait has elapsed"}, {"wait", "how long to block with index, at most 60s"},
		},
	}
	return []route{
		readRoute("/v1/audit", fsm.RoleOperator, "List the audit log of requested changes, newest first", listAudit, withTables(fsm.InAudit|fsm.InNodes), withPages, filters),
		export.with([]attribute{filters}),
		readRoute("/v1/audit/access", fsm.RoleOperator, "List sign-ins, opened documents and denied requests at all doors, newest first", listAccesses, withFallback, withPages, withSoon,
			withQuery("since", "start time, in RFC 3339 format or as a duration before now, such as 720h"), withQuery("until", "end time (exclusive), in the same formats as since"),
			withQuery("kind", "only opened, signed-in, refused or lost"), withQuery("user", "only this user"), withQuery("document", "only this document; a trailing * matches a prefix")),
		actionRoute(http.MethodPost, "/v1/audit/verify", fsm.RoleOperator, "Compare the nodes' copies of the audit log", verifyAudit, withFallback),
	}
}

func authorityRoutes() []route {
	return []route{
		readRoute("/v1/ca", fsm.RoleViewer, "Show the cluster's CA, the nodes' certificates, and the progress of a CA replacement", showAuthority, withTables(fsm.InAuthority|fsm.InCluster|fsm.InNodes)),
		writeRoute(http.MethodPost, "/v1/ca/rotate", fsm.KindReplaceCA, "Replace the CA in three phases, without interruption", rotateAuthority),
	}
}

// debugRoutes returns routes that only administrators on the agent's own machine may use. They could attach a debugger anyway.
func debugRoutes() []route {
	plain := func(pattern, summary string, handle func(*call), as ...attribute) route {
		r := route{
			method: http.MethodGet, pattern: "/v1/debug/" + pattern, summary: summary, status: http.StatusOK,
			access: access{role: fsm.RoleAdmin, local: true}, handle: handle,
		}
		return r.with(as)
	}
	return []route{
		plain("config", "Show the effective configuration as YAML, without secrets", debugConfig),
		plain("machine", "Describe the process and its machine", debugMachine),
		plain("logs", "Read the last lines of the log, one JSON object per line", debugLogs),
		plain("goroutines", "Dump the stacks of all goroutines", debugGoroutines),
		plain("heap", "Show a heap profile as text", debugHeap),
		plain("cpu", "Record a CPU profile in pprof format", debugCPU, withQuery("seconds", "how long to measure, 1 to 60, 1 by default")),
	}
}

func doctorRoutes() []route {
	return []route{
		actionRoute(http.MethodPost, "/v1/doctor", fsm.RoleOperator, "Check this node, its machine and its connections to other nodes", runDoctor, withOptionalBody),
	}
}

func licenseRoutes() []route {
	const seats = fsm.InLicense | fsm.InSeats | fsm.InNodes | fsm.InSettings
	return []route{
		readRoute("/v1/license", fsm.RoleViewer, "Show the license and its usage", showLicense, withFallback, withTables(seats)),
		writeRoute(http.MethodPut, "/v1/license", fsm.KindApplyLicense, "Apply a license", applyLicense, withCondition),
		writeRoute(http.MethodDelete, "/v1/license", fsm.KindApplyLicense, "Remove the license", removeLicense, withCondition),
		actionRoute(http.MethodPost, "/v1/license/check", fsm.RoleLicense, "Preview what a license would change, without applying it", checkLicense),
		readRoute("/v1/license/history", fsm.RoleViewer, "List the licenses that were applied, newest first", licenseHistory, withTables(fsm.InLicense), withPages),
		readRoute("/v1/license/file", fsm.RoleViewer, "Show the license file; the control number requires the license role", showLicenseFile, withTables(fsm.InLicense)),
		readRoute("/v1/seats", fsm.RoleViewer, "List the seats in use, by kind and user", listSeats, withFallback, withTables(seats), withPages,
			withQuery("user", "only those of this user"), withQuery("kind", "only named, document, session or usage"), withQuery("node", "only those with sessions on this node"),
			withQuery("document", "only those for this document"), withQuery("returning", "only those that were released, or whose session has ended")),
		readRoute("/v1/seats/days", fsm.RoleViewer, "Count the currently assigned seats by day of assignment, latest first", listSeatDays, withFallback, withTables(seats)),
		readRoute("/v1/turned-away", fsm.RoleViewer, "List the users who were denied a session in the last 24 hours, latest first", listTurnedAway, withFallback, withSoon,
			withQuery("limit", "maximum number of items, 1 to 1000; 1000 by default")),
		writeRoute(http.MethodPost, "/v1/seats", fsm.KindAssignSeat, "Assign a named seat or a document seat to a user", assignSeat, withCreated),
		writeRoute(http.MethodDelete, "/v1/seats/users/{user}", fsm.KindReleaseSeat, "Release a user's seat; open sessions continue", releaseSeat, withCondition,
			withQuery("document", "release the seat for this document instead of the named seat")),
		readRoute("/v1/seats/groups", fsm.RoleViewer, "List the groups whose members get named seats", listSeatGroups, withFallback, withTables(fsm.InLicense|fsm.InSeats), withPages),
		writeRoute(http.MethodPut, "/v1/seats/groups/{group}", fsm.KindPutSeatGroup, "Give members of a group named seats when they sign in", putSeatGroup),
		writeRoute(http.MethodDelete, "/v1/seats/groups/{group}", fsm.KindPutSeatGroup, "Stop giving seats to a group's members, and release the seats they got through it; open sessions continue", removeSeatGroup),
		writeRoute(http.MethodDelete, "/v1/seats/documents/{document}", fsm.KindFreeDocument, "Free all seats for a document that was deleted, without quarantine", freeDocument),
	}
}

func secretRoutes() []route {
	return []route{
		readRoute("/v1/secrets", fsm.RoleScheduler, "List the secrets for tasks, without their values", listSecrets, withPages),
		writeRoute(http.MethodPut, "/v1/secrets/{name}", fsm.KindSealTaskSecret, "Set a secret for tasks", putSecret, withCondition),
		writeRoute(http.MethodDelete, "/v1/secrets/{name}", fsm.KindForgetTaskSecret, "Delete a secret that no task uses", removeSecret, withCondition),
	}
}

// signInRoutes returns the routes for signing in and out. The open ones either carry their own credentials (a token or a link's
// code), only name the provider, or only end the caller's own sign-in. guardTCP blocks requests from pages of other sites.
func signInRoutes() []route {
	open := func(r *route) { r.open = true }
	return []route{
		readRoute("/v1/sign-in", "", "Show the identity provider that browsers can use instead of a token", signInOffer, open),
		actionRoute(http.MethodPost, "/v1/sign-in", "", "Sign in a browser with a token; the cookie expires after 8 hours, or 30 minutes of inactivity", signIn, open),
		actionRoute(http.MethodDelete, "/v1/sign-in", "", "Sign out this browser, or this terminal", signOut, open),
		terminalRoute(),
		actionRoute(http.MethodPost, "/v1/sign-in/links", fsm.RoleViewer, "Create a one-time link that signs a browser in as the caller; it is valid for two minutes on this node", makeSignInLink, withScope, withCreated),
		readRoute("/v1/sign-in/links/{code}", "", "Show the identity that a sign-in link gives", showSignInLink, open),
		actionRoute(http.MethodPost, "/v1/sign-in/links/{code}", "", "Sign in a browser with a link, which then becomes invalid", useSignInLink, open),
	}
}

func snapshotRoute() route {
	return route{
		method: http.MethodGet, pattern: "/v1/snapshot", access: access{role: fsm.RoleAdmin}, status: http.StatusOK, handle: serveSnapshot,
		query:   []parameter{{"stale", "use this node's local state, even if it may be out of date"}},
		summary: "Download the whole state with its secrets, encrypted to the recovery key",
	}
}
