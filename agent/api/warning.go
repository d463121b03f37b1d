package api

import (
	"context"
	"net/http"
	"strings"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// Warning is a problem that needs an operator's attention.
type Warning struct {
	Meta
	ID       string        `json:"id"`       // code and object, such as task_failed/load; stable while the warning lasts
	Code     string        `json:"code"`     // one of the Warn constants
	Severity string        `json:"severity"` // critical or warning
	Object   WarningObject `json:"object"`
	Text     string        `json:"text"`
	Reason   string        `json:"reason,omitempty"`  // for task_failed: the cause alone, without the task's name and time
	Next     string        `json:"next,omitempty"`    // what to do
	Actions  []Action      `json:"actions,omitempty"` // steps of Next, for the console's buttons
	Since    time.Time     `json:"since,omitzero"`    // when it began, if known
	// Event means that the warning reports a past event. It stays until it is acknowledged or a later attempt succeeds.
	Event bool `json:"event,omitempty"`
	// Acknowledged is set if an operator has acknowledged the warning since the event happened.
	Acknowledged *Acknowledgement `json:"acknowledged,omitempty"`
	Silenced     *Silence         `json:"silenced,omitempty"` // set while the warning is silenced

	// Causes tells apart the problems that share this ID. It is empty if there is only one. Only agents use it.
	Causes peer.Causes `json:"-"`
}

// Action is a step that advice suggests: either a command or a page of the manual.
type Action struct {
	Command string `json:"command,omitempty"` // without usher and its arguments, such as "node remove"
	Name    string `json:"name,omitempty"`    // the object or setting that the command is about
	Page    string `json:"page,omitempty"`    // such as docs/operate/runbook.md#new-users-are-refused
}

// Advice describes a problem that a response points out, although the request has succeeded.
type Advice struct {
	Text    string   `json:"text"`
	Next    string   `json:"next,omitempty"` // what to do about it, unless Text says so
	Actions []Action `json:"actions,omitempty"`
}

// String returns the text together with what to do.
func (a Advice) String() string { return Warning{Text: a.Text, Next: a.Next}.String() }

// StrandsFilesOn reports whether the warning is about files that only the node with this name has.
func (w Warning) StrandsFilesOn(node string) bool {
	return (w.Code == WarnLibraryUnpublished || w.Code == WarnLibrarySetAside) &&
		strings.HasPrefix(w.ID+"/", w.Code+"/"+w.Object.Name+"/"+node+"/")
}

// WarningObject is what a warning is about.
type WarningObject struct {
	// Kind is cluster, node, engine, edge, document, task, library, application, grant, certificate, receiver, license or token.
	Kind string `json:"kind"`
	Name string `json:"name,omitempty"`
}

// Acknowledgement says who has seen a warning.
type Acknowledgement struct {
	By   string    `json:"by"`
	At   time.Time `json:"at"`
	Note string    `json:"note,omitempty"`
}

// AcknowledgeWarning is the body of POST /v1/warnings/acknowledge.
type AcknowledgeWarning struct {
	ID   string `json:"id"`
	Note string `json:"note,omitempty"`
}

// Silence says who has silenced a warning, for how long, and why.
type Silence struct {
	By     string    `json:"by"`
	At     time.Time `json:"at"`
	Until  time.Time `json:"until,omitzero"` // if absent, the silence lasts until the warning is resolved
	Reason string    `json:"reason,omitempty"`
}

// SilenceWarning is the body of POST /v1/warnings/silence.
type SilenceWarning struct {
	ID     string   `json:"id"`
	For    Duration `json:"for,omitempty"` // if absent, the silence lasts until the warning is resolved
	Reason string   `json:"reason,omitempty"`
	End    bool     `json:"end,omitempty"` // end the silence
}

// TestAlarm is the body of POST /v1/warnings/test.
type TestAlarm struct {
	For Duration `json:"for,omitempty"` // 10m by default
	End bool     `json:"end,omitempty"`
}

// AlarmTest describes a test alarm, which checks that alarms reach their recipients.
type AlarmTest struct {
	Meta
	Node  Ref       `json:"node"`           // the responding node
	Until time.Time `json:"until,omitzero"` // absent if the test has ended
	// MetricsRead is the last scrape of that node's metrics. If it is absent, the node has not been scraped since it started, so it
	// cannot trigger any alarm.
	MetricsRead *TokenUse `json:"metrics_read,omitempty"`
	// Receivers is absent if there are no receivers. It is a pointer so that AlarmTest stays comparable.
	Receivers *[]Delivery `json:"receivers,omitempty"`
}

// Deliveries returns the result for each receiver.
func (t AlarmTest) Deliveries() []Delivery {
	if t.Receivers == nil {
		return nil
	}
	return *t.Receivers
}

// Values of Warning.Severity.
const (
	SeverityCritical = "critical" // users are locked out, no changes are possible, or data is at risk
	SeverityWarning  = "warning"
)

// Values of Warning.Code.
const (
	WarnNewUsersRefused = "new_users_refused" // at least one door refuses new sessions
	WarnNoState         = "no_state"          // this node has no state yet
	WarnNoQuorum        = "no_quorum"
	WarnElection        = "election"          // a central node is being elected
	WarnQuorumAtRisk    = "quorum_at_risk"    // losing one more voter would lose the quorum
	WarnSiteHoldsQuorum = "site_holds_quorum" // losing one site would lose the quorum
	WarnStatesDiffer    = "states_differ"     // the replicated state differs between nodes
	WarnNodeFailed      = "node_failed"
	WarnNodeSilent      = "node_silent" // a node has not responded recently
	WarnNodeSlow        = "node_slow"   // a node is running, but its agent stalls repeatedly
	WarnEngineUnhealthy = "engine_unhealthy"
	WarnDocumentFailed  = "document_failed"  // the newest version of a document cannot be served, or has crashed
	WarnAppWrites       = "app_writes"       // an app writes files into its copy, and has not declared whether they must last
	WarnAppStale        = "app_stale"        // users do not get the newest output of an app's script, or its newest code has none
	WarnEngineSaturated = "engine_saturated" // an engine has been saturated for at least half a minute
	WarnCAWaits         = "ca_waits"         // the replacement of the certificate authority waits for a node
	WarnTaskImpossible  = "task_impossible"
	WarnTaskFailed      = "task_failed"  // a run has failed, and no later one has made up for it
	WarnTaskSkipped     = "task_skipped" // a task's last due time was skipped, because its previous run had not ended
	WarnSchedulePaused  = "schedule_paused"
	WarnTasksHeld       = "tasks_held"
	WarnVersionsDiffer  = "versions_differ"
	WarnLibraryQuota    = "library_quota"    // a library has used most of its quota, or the cluster most of its limit on files
	WarnLibraryMissing  = "library_missing"  // no reachable replica has all files
	WarnBackupOverdue   = "backup_overdue"   // a node has not completed its scheduled backup
	WarnLicense         = "license"          // the license expires soon, has expired, or is too small
	WarnCertificateEnds = "certificate_ends" // a door's or an engine's certificate expires soon or has expired
	WarnReceiverFailing = "receiver_failing" // a receiver has not accepted its notifications for five minutes
	WarnTokenEnds       = "token_ends"
	WarnTest            = "test"           // a test alarm; nothing is wrong
	WarnNobodyGranted   = "nobody_granted" // an application requires grants, but none gives any user access
	WarnNotice          = "notice"         // a problem that only the responding node can see
)

// WarnCertificateFailed is the code of the warning that the last ACME order for a host failed.
const WarnCertificateFailed = "certificate_failed"

// WarnClusterHeld is the code of the warning that cluster.hold is set, as in a restore drill.
const WarnClusterHeld = "cluster_held"

// WarnEngineFailing is the code of the warning that a healthy engine fails its users.
const WarnEngineFailing = "engine_failing"

// WarnDirectInterrupted is the code of the warning that direct programs or apps wait for a node that may have their unpublished work.
const WarnDirectInterrupted = "direct_interrupted"

// WarnEdgeUnreachable is the code of the warning that no door is connected to an edge.
const WarnEdgeUnreachable = "edge_unreachable"

// WarnApplicationUnavailable is the code of the warning that an application has lost its last engine that accepts new sessions.
const WarnApplicationUnavailable = "application_unavailable"

// Codes of warnings about applications.
const (
	WarnNoEngine       = "no_engine"        // the patterns of an application match no engine
	WarnEnginesClosed  = "engines_closed"   // the setting engine.closed keeps all users from some engines
	WarnGrantsNoEffect = "grants_no_effect" // the grants of an application are ignored, or one can never match
	WarnLinkBroken     = "link_broken"      // two running voters cannot reach each other
	WarnGrantsBypassed = "grants_bypassed"  // an application opens a server to users whom another application refuses there
	WarnGrantReach     = "grant_reach"      // a grant for paths also opens other addresses, and no operator has confirmed that
	WarnSingleRoute    = "single_route"     // only one node forwards to a server without an agent
	WarnPublicOnly     = "public_only"      // an application's grants open only public paths, so users are refused everywhere else
)

// Codes of warnings about HTTPS and the host at which users sign in.
const (
	WarnHTTPSPending      = "https_pending"       // an application stays on plain HTTP until it has certificates
	WarnSignInUnreachable = "sign_in_unreachable" // an application requires sign-in, but its users cannot complete it
	WarnSignInShared      = "sign_in_shared"      // the password form shares its host with apps, whose scripts can read it
	WarnRootExposed       = "root_exposed"        // a removed node knows the key of a private CA
)

// WarningCodes returns the codes of all warnings.
func WarningCodes() []string {
	return []string{
		WarnNewUsersRefused, WarnNoState, WarnNoQuorum, WarnElection, WarnQuorumAtRisk,
		WarnSiteHoldsQuorum, WarnStatesDiffer, WarnNodeFailed, WarnNodeSlow,
		WarnNodeSilent, WarnEngineUnhealthy, WarnEngineSaturated, WarnDocumentFailed, WarnCAWaits, WarnTaskImpossible, WarnTaskFailed,
		WarnSchedulePaused, WarnTasksHeld, WarnVersionsDiffer, WarnLibraryQuota, WarnLibraryMissing, WarnLicense,
		WarnCertificateEnds, WarnReceiverFailing, WarnTokenEnds, WarnTest, WarnNobodyGranted, WarnNotice, WarnNoEngine, WarnBackupOverdue,
		WarnCertificateFailed, WarnEdgeUnreachable, WarnClusterHeld, WarnEngineFailing,
		WarnEnginesClosed, WarnGrantsNoEffect, WarnGrantsBypassed, WarnLinkBroken,
		WarnLibraryUnpublished, WarnLibraryBehind, WarnLibrarySetAside,
		WarnLibraryEmptied, WarnLibraryOldInput, WarnLibraryHomeLost, WarnLibraryScope, WarnAppWrites, WarnTaskSkipped,
		WarnHTTPSPending, WarnSignInUnreachable, WarnSignInShared, WarnRootExposed, WarnGrantReach, WarnPublicOnly, WarnSingleRoute,
		WarnAppStale, WarnApplicationUnavailable, WarnDirectInterrupted,
	}
}

// String returns the warning's text, followed by its advice.
func (w Warning) String() string {
	if w.Next == "" {
		return w.Text
	}
	return w.Text + "; " + w.Next
}

// Warnings lists all warnings, including acknowledged ones.
func (c *Client) Warnings(ctx context.Context, opts ...Option) (List[Warning], error) {
	return c.get[List[Warning]](ctx, "/v1/warnings", opts)
}

// AcknowledgeWarning marks a warning about a past event as seen. It fails for other warnings, which end when their cause is fixed.
func (c *Client) AcknowledgeWarning(ctx context.Context, in AcknowledgeWarning, opts ...Option) (Warning, error) {
	return c.exchange[Warning](ctx, http.MethodPost, "/v1/warnings/acknowledge", in, opts)
}

// SilenceWarning hides a warning from all users for a period or until it is resolved. With End, it shows the warning again.
func (c *Client) SilenceWarning(ctx context.Context, in SilenceWarning, opts ...Option) (Warning, error) {
	return c.exchange[Warning](ctx, http.MethodPost, "/v1/warnings/silence", in, opts)
}

// TestAlarm raises a temporary test alarm, so that operators can check that they are notified.
func (c *Client) TestAlarm(ctx context.Context, in TestAlarm, opts ...Option) (AlarmTest, error) {
	return c.exchange[AlarmTest](ctx, http.MethodPost, "/v1/warnings/test", in, opts)
}
