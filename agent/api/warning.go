package api

import (
	"context"
	"net/http"
	"time"
)

// Warning is something that needs somebody's attention.
type Warning struct {
	Meta
	ID       string        `json:"id"`       // code and object, as task_failed/load: the same for as long as it stands
	Code     string        `json:"code"`     // what kind of thing
	Severity string        `json:"severity"` // critical or warning
	Object   WarningObject `json:"object"`
	Text     string        `json:"text"`
	Reason   string        `json:"reason,omitempty"` // of task_failed: why, without the task's name and time that Text has
	Next     string        `json:"next,omitempty"`   // what to do
	Since    time.Time     `json:"since,omitzero"`   // where that is known
	Event    bool          `json:"event,omitempty"`  // it tells of something that is over, and stands until somebody acknowledges it or it goes well again
	// Acknowledged is there once somebody has; it happened before that.
	Acknowledged *Acknowledgement `json:"acknowledged,omitempty"`
	Silenced     *Silence         `json:"silenced,omitempty"` // nobody wants to hear of it for now
}

// WarningObject is what a warning is about.
type WarningObject struct {
	Kind string `json:"kind"` // cluster, node, engine, task, library, application, license or token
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

// Silence says for how long nobody wants to hear of a warning, and why.
type Silence struct {
	By     string    `json:"by"`
	At     time.Time `json:"at"`
	Until  time.Time `json:"until,omitzero"` // absent: until it is over
	Reason string    `json:"reason,omitempty"`
}

// SilenceWarning is the body of POST /v1/warnings/silence.
type SilenceWarning struct {
	ID     string   `json:"id"`
	For    Duration `json:"for,omitempty"` // absent: until it is over
	Reason string   `json:"reason,omitempty"`
	End    bool     `json:"end,omitempty"` // show it again
}

// TestAlarm is the body of POST /v1/warnings/test.
type TestAlarm struct {
	For Duration `json:"for,omitempty"` // 10m by default
	End bool     `json:"end,omitempty"`
}

// AlarmTest is a test of the way on which alarms reach people.
type AlarmTest struct {
	Meta
	Node  Ref       `json:"node"`           // who answers
	Until time.Time `json:"until,omitzero"` // absent: it has ended
	// MetricsRead says who read the metrics of that node last; absent: nobody has since it was started, so no alarm can
	// begin there.
	MetricsRead *TokenUse `json:"metrics_read,omitempty"`
}

// Severities.
const (
	SeverityCritical = "critical" // users are turned away, or nothing can be changed, or data is at risk
	SeverityWarning  = "warning"
)

// Codes of warnings.
const (
	WarnNewUsersRefused = "new_users_refused" // a user without a session would not get one now, at some door or all
	WarnNoState         = "no_state"          // this node has no state yet
	WarnNoQuorum        = "no_quorum"
	WarnQuorumAtRisk    = "quorum_at_risk" // the loss of one more server ends it
	WarnStatesDiffer    = "states_differ"  // servers that should have the same state do not
	WarnNodeFailed      = "node_failed"
	WarnNodeSilent      = "node_silent" // it has not answered recently
	WarnEngineUnhealthy = "engine_unhealthy"
	WarnEngineSaturated = "engine_saturated" // for half a minute or longer
	WarnCAWaits         = "ca_waits"         // the replacement of the certificate authority waits for a node
	WarnTaskImpossible  = "task_impossible"
	WarnTaskFailed      = "task_failed" // its last run did
	WarnSchedulePaused  = "schedule_paused"
	WarnTasksHeld       = "tasks_held"
	WarnVersionsDiffer  = "versions_differ"
	WarnLibraryQuota    = "library_quota"    // most of it is in use
	WarnLibraryMissing  = "library_missing"  // no copy has all files
	WarnLicense         = "license"          // it ends, has ended, or has too little
	WarnCertificateEnds = "certificate_ends" // a certificate of a door ends soon, or has ended
	WarnTokenEnds       = "token_ends"
	WarnTest            = "test"           // nothing is wrong: somebody tests who is told of alarms
	WarnNobodyGranted   = "nobody_granted" // an application is open only to those whom grants name, and has none
	WarnNotice          = "notice"         // something that only the answering node can see
)

// Codes of warnings about applications.
const (
	WarnNoEngine       = "no_engine"        // the patterns of an application match no engine
	WarnEnginesClosed  = "engines_closed"   // the setting engine.closed keeps all users from some engines
	WarnGrantsNoEffect = "grants_no_effect" // the grants of an application are ignored, or one can never match
)

// String is the warning in one sentence.
func (w Warning) String() string {
	if w.Next == "" {
		return w.Text
	}
	return w.Text + "; " + w.Next
}

// Warnings are what needs attention, also what has been acknowledged.
func (c *Client) Warnings(ctx context.Context, opts ...Option) (List[Warning], error) {
	return get[List[Warning]](ctx, c, "/v1/warnings", opts)
}

// AcknowledgeWarning says that the warning has been seen. It fails for one that ends by itself.
func (c *Client) AcknowledgeWarning(ctx context.Context, in AcknowledgeWarning, opts ...Option) (Warning, error) {
	return exchange[Warning](ctx, c, http.MethodPost, "/v1/warnings/acknowledge", in, opts)
}

// SilenceWarning keeps a warning from everybody for a time, or until it is over, or shows it again.
func (c *Client) SilenceWarning(ctx context.Context, in SilenceWarning, opts ...Option) (Warning, error) {
	return exchange[Warning](ctx, c, http.MethodPost, "/v1/warnings/silence", in, opts)
}

// TestAlarm has an alarm without a cause for a while, by which people see whether they are told.
func (c *Client) TestAlarm(ctx context.Context, in TestAlarm, opts ...Option) (AlarmTest, error) {
	return exchange[AlarmTest](ctx, c, http.MethodPost, "/v1/warnings/test", in, opts)
}
