package api

import (
	"context"
	"net/http"
	"time"
)

// Doctor holds the results of a node's checks of itself and of its connections to and from other nodes.
type Doctor struct {
	Meta
	Node   Ref       `json:"node"` // the responding node
	At     time.Time `json:"at"`
	Checks []Line    `json:"checks"`
}

// Verdict is the result of a check.
type Verdict string

// Verdicts. VerdictFailed means that the node or its users cannot work, now or after the next restart. VerdictWarning means that
// something should be fixed.
const (
	VerdictOK      Verdict = "ok"
	VerdictWarning Verdict = "warning"
	VerdictFailed  Verdict = "failed"
	VerdictSkipped Verdict = "skipped"
)

// Line is the outcome of one check.
type Line struct {
	Check   string  `json:"check"` // name of the check; unique within a node's results
	Verdict Verdict `json:"verdict"`
	Seen    string  `json:"seen"`           // what was found
	Next    string  `json:"next,omitempty"` // what to do; "" if nothing is wrong
	// Actions are the steps that Next suggests. It is a pointer so that lines can be compared with ==.
	Actions *[]Action `json:"actions,omitempty"`
}

// With returns a copy of the line with the given actions. A line without advice gets none.
func (l Line) With(actions ...Action) Line {
	if l.Next != "" {
		l.Actions = &actions
	}
	return l
}

// As returns a copy of the line with the given verdict and advice.
func (l Line) As(v Verdict, next string) Line {
	l.Verdict, l.Next = v, next
	return l
}

// Tally counts the lines of each verdict.
func Tally(lines []Line) map[Verdict]int {
	out := map[Verdict]int{}
	for _, l := range lines {
		out[l.Verdict]++
	}
	return out
}

// DoctorOf is like Doctor, but has the request forwarded to another node, given by name or ID.
func (c *Client) DoctorOf(ctx context.Context, node string, opts ...Option) (Doctor, error) {
	return c.exchange[Doctor](ctx, http.MethodPost, "/v1/nodes/"+segment(node)+"/doctor", nil, opts)
}

// Doctor runs the checks on the responding node. The deadline of ctx should allow a little more than ten seconds.
func (c *Client) Doctor(ctx context.Context, opts ...Option) (Doctor, error) {
	return c.exchange[Doctor](ctx, http.MethodPost, "/v1/doctor", nil, opts)
}
