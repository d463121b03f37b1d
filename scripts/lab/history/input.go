package history

import "time"

// Input is the data that Check examines. If a field is empty, its verdict fails for lack of evidence, unless Without names that
// verdict.
type Input struct {
	Path string // the file that a Recorder wrote

	Nodes       []NodeState // each node's final state, after all faults were healed
	Occurrences []Occurrence
	Schedules   []Schedule
	Chains      []Chain
	Counts      []Count // the engines' counters; see load.Load.Counts
	Leaders     []Leader
	// Losses lists the faults that affected nodes. If it is nil, they are derived from the history's markers, with kind
	// LossUnknown.
	Losses []Loss

	Limits Limits
	// Without names verdicts that this run has no evidence for, such as Occurrences in
	// a run without tasks.
	Without []string
}

// Each verdict is named after what it checks. Input.Without takes these names.
const (
	VerdictHistory         = "history"         // the file could be read
	VerdictLinearizability = "linearizability" // of settings, key by key
	VerdictRefusals        = "refusals"        // each rejected compare-and-set had a cause, and rejected writes never appear
	VerdictAcknowledged    = "acknowledged"    // acknowledged writes are there at the end
	VerdictStale           = "stale reads"     // stale reads are labeled, were once true, and never go backward on a node
	VerdictConvergence     = "convergence"     // all nodes end with the same revision and the same settings
	VerdictHashes          = "hashes"          // all nodes end with the same hash of the whole state
	VerdictLeaders         = "leaders"         // at most one leader per term
	VerdictOccurrences     = "occurrences"     // each scheduled, manual or triggered run has exactly one final record
	VerdictAttempts        = "attempts"        // none started twice; the engines' counters agree
	VerdictRequests        = "requests"        // only requests in flight to a lost node failed
	VerdictMoves           = "moves"           // sessions move only after a node loss, and within the time limit
	VerdictFiles           = "files"           // acknowledged versions of files are there, and in every folder at the end
	VerdictReturned        = "old files"       // what was deleted or replaced does not come back
	VerdictTogether        = "publications"    // files that are published together change together
	VerdictWhole           = "file contents"   // every read returns a complete, published version
)

// Verdicts returns the names of all verdicts, in the order of the report.
func Verdicts() []string {
	return []string{
		VerdictHistory, VerdictLinearizability, VerdictRefusals, VerdictAcknowledged, VerdictStale,
		VerdictConvergence, VerdictHashes, VerdictLeaders, VerdictOccurrences, VerdictAttempts, VerdictRequests, VerdictMoves,
		VerdictFiles, VerdictReturned, VerdictTogether, VerdictWhole,
	}
}

// VerdictsOnFiles returns the verdicts that do not apply to a run without a library.
func VerdictsOnFiles() []string {
	return []string{VerdictFiles, VerdictReturned, VerdictTogether, VerdictWhole}
}

// NodeState is a node's final state, read at a single revision.
type NodeState struct {
	Name     string             `json:"name"`
	Revision uint64             `json:"revision"`
	Hash     string             `json:"hash,omitempty"` // hash of the state; "" if it was not requested
	Settings map[string]Setting `json:"settings"`
	// Files describes the node's library folder by path. Value identifies the content on disk, and is empty for a deleted file;
	// Revision comes from the state. Files is nil if the node has no folder.
	Files map[string]Setting `json:"files,omitempty"`
}

// Setting is a value and its revision as a node reported them. The revision is 0 if the value was never set.
type Setting struct {
	Value    string `json:"value"`
	Revision uint64 `json:"revision"`
}

// Occurrence is the cluster's record of one scheduled, manual or triggered run of a task.
type Occurrence struct {
	ID       string         `json:"id"` // TASK@DUE, as api.Occurrence.ID
	Task     string         `json:"task"`
	Due      time.Time      `json:"due"`
	Manual   bool           `json:"manual,omitempty"`
	State    string         `json:"state"`
	Cause    string         `json:"cause,omitempty"`    // the trigger; empty for scheduled and manual runs
	By       string         `json:"by,omitempty"`       // the occurrence that started it
	Attempts []AttemptState `json:"attempts,omitempty"` // all attempts, oldest first
}

// AttemptState is the cluster's record of one attempt at an occurrence.
type AttemptState struct {
	Number  int    `json:"number"`
	Node    string `json:"node"` // the node's name
	Started bool   `json:"started"`
	State   string `json:"state"`
}

// Schedule is a task that ran at a fixed interval, with no change and no pause in it.
// All due times between its first and its last record must have records.
type Schedule struct {
	Task  string        `json:"task"`
	Every time.Duration `json:"every"`
}

// Chain describes a task that is triggered by every run of the task After, regardless of its result.
type Chain struct {
	Task  string `json:"task"`
	After string `json:"after"`
}

// Count is the number of times that one engine process started an attempt.
type Count struct {
	Node    string    `json:"node"`
	Life    string    `json:"life"` // opaque ID of the engine process
	Task    string    `json:"task"`
	Due     time.Time `json:"due"`
	Attempt int       `json:"attempt"`
	Started int64     `json:"started"`
}

// Leader says that a node was seen as the leader of a term.
type Leader struct {
	Term uint64 `json:"term"`
	Node string `json:"node"`
}

// LossKind is how a node was lost, which decides what may fail.
type LossKind string

// Kinds of losses:
//   - Killed: the node loses its memory. After a power cut, it also loses unsynced data.
//   - Paused: the node does not respond, but loses nothing.
//   - Cut: clients reach the node, but some other nodes do not.
//   - Drained: its sessions may move, but no request may fail.
//   - Restarted: the node stops gracefully, which takes a while, or exits repeatedly. Requests to it may fail throughout.
//   - Starved: the node responds late and sporadically. Doors take twice as long to declare it failed, or never do.
//   - Shaky: the node is cut off repeatedly, so connections to it may break throughout.
//   - Unknown: excuses everything that any other kind would.
const (
	LossKilled    LossKind = "killed"
	LossPower     LossKind = "without power"
	LossPaused    LossKind = "paused"
	LossCut       LossKind = "cut"
	LossShaky     LossKind = "shaky"
	LossStarved   LossKind = "starved"
	LossDrained   LossKind = "drained"
	LossRestarted LossKind = "restarted"
	LossUnknown   LossKind = "unknown"
)

// Loss is a period in which a fault affected one node. At is no later than the first effect. Back is no earlier than the last: the
// node had caught up, and its engine was healthy.
type Loss struct {
	Node string        `json:"node"`
	Kind LossKind      `json:"kind"`
	At   time.Duration `json:"at"`
	Back time.Duration `json:"back,omitempty"` // 0 if the node did not recover during this run
}

// Limits holds the checks' time limits. A zero field gets the default given in its comment.
type Limits struct {
	Move     time.Duration `json:"move,omitempty"`      // time until the session of a killed node is served again: 2 s
	MoveHung time.Duration `json:"move_hung,omitempty"` // like Move, for a node that was paused or cut off: 2 s
	Detect   time.Duration `json:"detect,omitempty"`    // how long after the loss of a node doors may still send to it: 2 s; 100 ms after a kill
	// Settle is how long after a node's recovery its loss still excuses a moved session or a failed request: 2 s.
	Settle time.Duration `json:"settle,omitempty"`
	Solve  time.Duration `json:"solve,omitempty"` // time to check the linearizability of one key: 60 s
}
