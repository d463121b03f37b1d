package history

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// Check reads the history file and runs all checks on it.
func Check(in Input) Report {
	ops, cut, err := ReadFile(in.Path)
	h := verdict{Verdict{Name: VerdictHistory, Checked: len(ops)}}
	if err != nil {
		h.violation(err.Error())
	}
	if cut {
		h.violation("the last line is not whole: the recorder was not closed")
	}
	r := Judge(ops, in)
	r.Verdicts = append([]Verdict{h.done(in)}, r.Verdicts...)
	return r
}

// Judge is like Check for operations that are already in memory. It ignores Input.Path, omits VerdictHistory, and does not modify
// ops.
func Judge(ops []Op, in Input) Report {
	e := newEvidence(ops, in)
	r := Report{Counts: map[Kind]map[Outcome]int{}}
	for i := range ops {
		o := &ops[i]
		if o.Kind == Lost || o.Kind == Back {
			continue
		}
		if r.Counts[o.Kind] == nil {
			r.Counts[o.Kind] = map[Outcome]int{}
		}
		r.Counts[o.Kind][o.Outcome]++
	}
	requests, failures := e.requests()
	moves, figures := e.moves()
	for _, v := range []verdict{
		e.linearizability(), e.refusals(), e.acknowledged(), e.stale(), e.convergence(), e.hashes(),
		e.leaders(), e.occurrences(), e.attempts(), requests, moves,
	} {
		r.Verdicts = append(r.Verdicts, v.done(in))
	}
	for _, v := range e.files() {
		r.Verdicts = append(r.Verdicts, v.done(in))
	}
	r.Failures = failures
	r.Outages = e.outages()
	r.Figures = append(e.figures(), figures...)
	return r
}

// done finalizes a verdict, noting if there was nothing to check.
func (v verdict) done(in Input) Verdict {
	v.Without = v.Checked == 0 && slices.Contains(in.Without, v.Name)
	if v.Checked == 0 && !v.Without && v.Violations == 0 {
		v.Evidence = append(v.Evidence, "there was nothing to check")
	}
	return v.Verdict
}

// evidence is a run's history, indexed for the checks.
type evidence struct {
	in        Input
	end       time.Duration    // of the last operation
	ops       []*Op            // excluding the Lost and Back markers
	registers []*register      // by key
	sessions  [][]*Op          // each session's requests and messages, sorted by start time
	sockets   map[string][]*Op // each session's WebSocket handshakes, sorted by start time
	losses    []Loss
}

func newEvidence(ops []Op, in Input) *evidence {
	e := &evidence{in: in, losses: in.Losses, sockets: map[string][]*Op{}}
	e.in.Limits = in.Limits.filled()
	if e.losses == nil {
		e.losses = lossesOf(ops)
	}
	keys, sessions := map[string][]*Op{}, map[string][]*Op{}
	for i := range ops {
		o := &ops[i]
		e.end = max(e.end, o.End)
		switch o.Kind {
		case Lost, Back:
			continue
		case Write, CompareAndSet, Read, StaleRead:
			keys[o.Key] = append(keys[o.Key], o)
		case Request, Message:
			sessions[o.Key] = append(sessions[o.Key], o)
		}
		e.ops = append(e.ops, o)
	}
	for _, k := range sortedKeys(keys) {
		e.registers = append(e.registers, newRegister(k, keys[k], in.Nodes))
	}
	for _, k := range sortedKeys(sessions) {
		s := sessions[k]
		slices.SortStableFunc(s, func(a, b *Op) int { return compareTimes(a.Begin, b.Begin, a.End, b.End) })
		e.sessions = append(e.sessions, s)
		for _, o := range s {
			if o.Kind == Message && o.Outcome == OK && o.Detail == Opened {
				e.sockets[k] = append(e.sockets[k], o)
			}
		}
	}
	return e
}

// filled returns the limits with defaults in place of zero fields.
func (l Limits) filled() Limits {
	set := func(d *time.Duration, to time.Duration) {
		if *d == 0 {
			*d = to
		}
	}
	set(&l.Move, 2*time.Second)
	set(&l.MoveHung, 2*time.Second)
	set(&l.Detect, 2*time.Second)
	set(&l.Settle, 2*time.Second)
	set(&l.Solve, time.Minute)
	return l
}

// lossesOf derives the node losses from the Lost and Back markers.
func lossesOf(ops []Op) []Loss {
	var out []Loss
	open := map[string]int{}
	for i := range ops {
		o := &ops[i]
		at, isOpen := open[o.Node]
		switch {
		case o.Kind == Lost && !isOpen:
			open[o.Node] = len(out)
			out = append(out, Loss{Node: o.Node, Kind: LossUnknown, At: o.Begin})
		case o.Kind == Back && isOpen:
			out[at].Back = o.Begin
			delete(open, o.Node)
		}
	}
	return out
}

// over returns the time at which the node recovered, or maxTime if it never did.
func (l Loss) over() time.Duration {
	if l.Back == 0 {
		return maxTime
	}
	return l.Back
}

// overlaps reports whether [begin, end] overlaps the loss, extended by the duration after.
func (l Loss) overlaps(begin, end, after time.Duration) bool {
	return begin <= l.over()+after && end >= l.At
}

// is reports whether the loss has one of the kinds. An unknown loss matches any kind. A restart or power cut also counts as killed,
// starvation as paused, and a shaky link as cut.
func (l Loss) is(kinds ...LossKind) bool {
	return l.Kind == LossUnknown || l.Kind == "" || slices.Contains(kinds, l.Kind) ||
		(l.Kind == LossRestarted || l.Kind == LossPower) && slices.Contains(kinds, LossKilled) ||
		l.Kind == LossStarved && slices.Contains(kinds, LossPaused) ||
		l.Kind == LossShaky && slices.Contains(kinds, LossCut)
}

// beyondTolerance reports whether more nodes were lost during [begin, end] than the cluster tolerates (one of three, two of five), in which
// case users have no guarantees. It returns false if Input lists no nodes.
func (e *evidence) beyondTolerance(begin, end time.Duration) bool {
	lost := map[string]bool{}
	for _, l := range e.losses {
		if l.Kind != LossDrained && l.overlaps(begin, end, e.in.Limits.Settle) {
			lost[l.Node] = true
		}
	}
	n := len(e.in.Nodes)
	return n > 0 && len(lost) > (n-1)/2
}

// String describes the operation and its outcome.
func (o *Op) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s", o.Kind)
	for _, f := range []struct{ name, value string }{{"", o.Key}, {"=", o.Value}, {" at ", o.Node}, {" owned by ", o.Owner}} {
		switch {
		case f.value == "":
		case f.name == "":
			fmt.Fprintf(&b, " %s", f.value)
		default:
			fmt.Fprintf(&b, "%s%s", f.name, f.value)
		}
	}
	fmt.Fprintf(&b, " by %d from %.6f to %.6f s: %s", o.Client, o.Begin.Seconds(), o.End.Seconds(), o.Outcome)
	for _, f := range []struct {
		name  string
		value uint64
	}{{"expected", o.Expected}, {"revision", o.Revision}, {"index", o.Index}} {
		if f.value != 0 {
			fmt.Fprintf(&b, ", %s %d", f.name, f.value)
		}
	}
	if o.Detail != "" {
		fmt.Fprintf(&b, " (%s)", o.Detail)
	}
	return b.String()
}

// Report holds the verdicts of all checks, and the run's statistics.
type Report struct {
	Verdicts []Verdict                `json:"verdicts"` // in the order of Verdicts
	Counts   map[Kind]map[Outcome]int `json:"counts"`
	Outages  []Outage                 `json:"outages"` // the write outage for each loss
	Figures  []Figure                 `json:"figures"`
	Failures []Failure                `json:"failures"` // every request and message that failed, with its excuse
}

// Verdict is the result of one check.
type Verdict struct {
	Name       string   `json:"name"`
	Checked    int      `json:"checked"` // how many items were examined
	Violations int      `json:"violations"`
	Excused    int      `json:"excused"`            // would be violations but for a fault, or cannot be decided
	Without    bool     `json:"without,omitempty"`  // Input.Without declares that the run has no evidence for this check
	Evidence   []string `json:"evidence,omitempty"` // minimal examples of the first violations
}

// Passed reports whether something was checked and nothing was wrong.
func (v Verdict) Passed() bool { return v.Violations == 0 && (v.Checked > 0 || v.Without) }

// Passed reports whether the report has all verdicts and all of them passed.
func (r Report) Passed() bool {
	return len(r.Verdicts) == len(Verdicts()) && len(r.Failed()) == 0
}

// Failed returns the verdicts that did not pass.
func (r Report) Failed() []Verdict {
	return slices.DeleteFunc(slices.Clone(r.Verdicts), Verdict.Passed)
}

// Outage is how long no write was acknowledged around a loss.
type Outage struct {
	Loss
	Longest time.Duration `json:"longest"` // between two acknowledgments, by any client
	From    time.Duration `json:"from"`    // when that began
}

// Figure is a measured value that is reported but not checked.
type Figure struct {
	Name  string  `json:"name"`
	Unit  string  `json:"unit"`
	Value float64 `json:"value"`
}

// Failure is a request or message of a session that failed.
type Failure struct {
	Op
	Excuse string `json:"excuse,omitempty"` // the fault that explains the failure; empty if none does
}

// maxEvidence is the maximum number of examples in a verdict.
const maxEvidence = 5

// verdict collects the result of one check.
type verdict struct{ Verdict }

func (v *verdict) violation(evidence string) {
	v.Violations++
	if len(v.Evidence) < maxEvidence {
		v.Evidence = append(v.Evidence, evidence)
	}
}
