package api

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// Audit is a row of the audit log: one action that a user or program requested.
type Audit struct {
	Revision uint64        `json:"revision"`
	At       time.Time     `json:"at"`
	Actor    string        `json:"actor"`          // token:ID, user:PROVIDER/NAME or local:USER
	From     string        `json:"from,omitempty"` // the caller's address; absent on the socket
	Via      Ref           `json:"via"`            // the node that received the request
	Action   string        `json:"action"`         // such as setting.set
	Target   string        `json:"target"`         // key, name or ID of the affected object
	Name     string        `json:"target_name,omitempty"`
	Detail   string        `json:"detail"`
	Changes  []AuditChange `json:"changes,omitempty"`
	Result   string        `json:"result"`         // done or refused
	Code     string        `json:"code,omitempty"` // why it was refused

	ActorName string `json:"actor_name,omitempty"` // the name of the actor's token, while the cluster stores that token
}

// Values of Audit.Result.
const (
	AuditDone    = "done"
	AuditRefused = "refused"
)

// AuditChange is one changed field, formatted for display.
type AuditChange struct {
	Field  string `json:"field,omitempty"` // absent for a setting, which has only one value
	Before string `json:"before"`          // "" if the field had no value
	After  string `json:"after"`
}

// AuditCheck is the result of comparing the nodes' copies of the audit log.
type AuditCheck struct {
	Meta
	Result string `json:"result"` // same, different or incomplete
	From   uint64 `json:"from"`   // From and To are the range of revisions that was compared
	To     uint64 `json:"to"`
	// Differ is the revision of the first row in which copies differ; 0 when none do.
	Differ uint64      `json:"differ,omitempty"`
	Copies []AuditCopy `json:"copies"` // sorted by node name
}

// AuditCopy describes one node's copy of the audit log.
type AuditCopy struct {
	Node   Ref    `json:"node"`
	Result string `json:"result"` // same, different or missing
	Rows   int    `json:"rows"`
	First  uint64 `json:"first"` // revisions of the first and the last row that were compared
	Last   uint64 `json:"last"`
	SHA256 string `json:"sha256,omitempty"` // hash of the rows, in hexadecimal
	Error  string `json:"error,omitempty"`  // why it is missing
}

// Results of comparing copies of the audit log.
const (
	AuditSame       = "same"
	AuditDifferent  = "different"
	AuditIncomplete = "incomplete" // the copies received are equal, but some nodes did not respond
	AuditMissing    = "missing"
)

// AuditEnd is the last line of an export: without it, rows may be missing.
type AuditEnd struct {
	End uint64 `json:"end"` // the last revision that the export covers
}

// AuditFilter narrows an audit list; empty fields match all.
type AuditFilter struct {
	Action string // such as setting.set
	Actor  string // such as token:abcdefgh
	Target string // a key, name or ID
	Since  string // see ParseSince

	Search   string // words, in any case, that must all occur in the entry's target, name, details or changes
	Variants bool   // Action also matches the actions that do the same in another way, as token.issue does for token.create
}

func (f AuditFilter) options() []Option {
	all := []Option{
		param("action", f.Action), param("actor", f.Actor), param("target", f.Target), param("since", f.Since), param("search", f.Search),
	}
	if f.Variants {
		all = append(all, param("variants", "true"))
	}
	return all
}

// Audit lists the audit log, newest first.
func (c *Client) Audit(ctx context.Context, f AuditFilter, opts ...Option) (List[Audit], error) {
	return c.get[List[Audit]](ctx, "/v1/audit", append(opts[:len(opts):len(opts)], f.options()...))
}

// ExportAudit calls each for every audit row after the given revision, oldest first, including rows in the responding node's
// archive. It returns the revision up to which the export is complete. To resume, pass that revision or that of the last row
// received. The only time limits are ctx and SnapshotIdle.
func (c *Client) ExportAudit(ctx context.Context, f AuditFilter, after uint64, each func(Audit) error, opts ...Option) (uint64, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	q := newQuery(append(append(opts[:len(opts):len(opts)], f.options()...), param("after", strconv.FormatUint(after, 10))))
	idle := time.AfterFunc(q.wait+SnapshotIdle, func() { cancel(context.DeadlineExceeded) })
	defer idle.Stop()
	resp, err := c.send(ctx, http.MethodGet, "/v1/audit/export", nil, q)
	if err != nil && ctx.Err() != nil {
		return 0, context.Cause(ctx)
	}
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return 0, c.refusal(resp)
	}
	for dec := json.NewDecoder(&watched{resp.Body, idle}); ; {
		var line struct {
			Audit
			AuditEnd
		}
		if err := dec.Decode(&line); err != nil {
			if ctx.Err() != nil {
				return 0, context.Cause(ctx)
			}
			return 0, fmt.Errorf("%w: the export ended early: %w", ErrUnreachable, err)
		}
		if line.End > 0 {
			return line.End, nil
		}
		if err := each(line.Audit); err != nil {
			return 0, err
		}
	}
}

// VerifyAudit compares the nodes' copies of the audit log.
func (c *Client) VerifyAudit(ctx context.Context, opts ...Option) (AuditCheck, error) {
	return c.exchange[AuditCheck](ctx, http.MethodPost, "/v1/audit/verify", nil, opts)
}

// ParseSince parses a time in RFC 3339 format, or a duration before now such as 2h or 30d. It returns the zero time for "".
func ParseSince(text string, now time.Time) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	if d, err := peer.ParseDuration(text); err == nil && d >= 0 {
		return now.Add(-d), nil
	}
	at, err := time.Parse(time.RFC3339, text)
	if err != nil {
		return time.Time{}, fmt.Errorf("%.64q is neither a time such as 2030-01-02T03:04:05Z nor a duration such as 2h", text)
	}
	return at, nil
}
