package fsm

import (
	"crypto/sha256"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// Audit is an audit log entry: one command requested by a person or by a program with a token.
type Audit struct {
	Revision uint64
	At       Stamp
	Actor    string
	Via      peer.ID
	Action   string // name of the command, such as "setting.set"
	Target   string
	Detail   string // never a secret
	Code     Code   // empty on success

	// The fields below were added at feature level 3.
	From    string   // the caller's address; empty for the local socket
	Changes []Change // the command's changes to user-visible rows
}

// Change describes, in human-readable form, one field that a command changed.
type Change struct {
	Field  string // empty if the row has only one value
	Before string // empty if there was no value
	After  string
}

// Audit iterates over the audit rows at or after a revision, oldest first.
func (v View) Audit(from uint64) iter.Seq[*Audit] { return v.log.from(from) }

// AuditBefore iterates over the audit rows before a revision, newest first.
func (v View) AuditBefore(rev uint64) iter.Seq[*Audit] { return v.log.before(rev) }

// journal holds the audit rows, oldest first. Rows are appended in revision order, dropped from the front and never modified, so a
// slice is enough and no tree is needed. A journal value is immutable, but values share their backing array, so add may be called
// only on the newest one.
type journal struct{ rows []*Audit }

// add appends a row. Dropped rows are freed when append next reallocates the array.
func (j journal) add(row *Audit) journal { return journal{append(j.rows, row)} }

// drop removes the oldest row and returns it.
func (j journal) drop() (journal, *Audit) { return journal{j.rows[1:]}, j.rows[0] }

func (j journal) size() int { return len(j.rows) }

// first returns the revision of the oldest row, or 0 if there are no rows.
func (j journal) first() uint64 {
	if len(j.rows) == 0 {
		return 0
	}
	return j.rows[0].Revision
}

// last returns the revision of the newest row, or 0 if there are no rows.
func (j journal) last() uint64 {
	if len(j.rows) == 0 {
		return 0
	}
	return j.rows[len(j.rows)-1].Revision
}

// from iterates over the rows at or after rev, oldest first.
func (j journal) from(rev uint64) iter.Seq[*Audit] {
	return slices.Values(j.rows[j.find(rev):])
}

// before iterates over the rows before rev, newest first.
func (j journal) before(rev uint64) iter.Seq[*Audit] {
	return func(yield func(*Audit) bool) {
		for _, row := range slices.Backward(j.rows[:j.find(rev)]) {
			if !yield(row) {
				return
			}
		}
	}
}

// find returns the index of the first row at or after rev.
func (j journal) find(rev uint64) int {
	i, _ := slices.BinarySearchFunc(j.rows, rev, func(a *Audit, rev uint64) int {
		switch {
		case a.Revision < rev:
			return -1
		case a.Revision > rev:
			return 1
		}
		return 0
	})
	return i
}

// AuditDigest summarizes a range of one node's audit rows, for comparison with other nodes.
type AuditDigest struct {
	Since uint64 // the node has all rows from this revision on; 0 if it has never dropped a row
	First uint64 // First and Last are the revisions of the first and last row in the range; 0 if it is empty
	Last  uint64
	Rows  int
	Sum   [sha256.Size]byte // hash of the rows in the range, encoded as in a snapshot
}

// AuditDigest summarizes the audit rows with revisions in [from, to]. Two nodes that both hold that whole range return the same
// sum, unless the rows of one differ from what was committed.
func (v View) AuditDigest(from, to uint64) AuditDigest {
	var d AuditDigest
	if v.log.size() >= MaxAudit {
		d.Since = v.log.first()
	}
	h := sha256.New()
	w := newRowWriter(h)
	for row := range v.log.from(from) {
		if row.Revision > to {
			break
		}
		if d.Rows == 0 {
			d.First = row.Revision
		}
		d.Last = row.Revision
		d.Rows++
		w.row(0, row) // the table number is irrelevant, because all rows are audit rows
	}
	if w.err != nil {
		panic(w.err) // encoding a row that was decoded here cannot fail
	}
	h.Sum(d.Sum[:0])
	return d
}

// Limits on the changes recorded in one audit row.
const (
	maxChanges     = 32
	maxChangeBytes = 256 // per value
)

// auditField is one field of a row in human-readable form.
type auditField struct{ field, value string }

// auditedRow is a row whose changes appear in the audit log. auditFields must always return the same fields in the same order, and
// must never include a secret or its hash.
type auditedRow interface{ auditFields() []auditField }

func (c *Cluster) auditFields() []auditField { return []auditField{{"name", c.Name}} }
func (s *Setting) auditFields() []auditField {
	return []auditField{{"", settingAuditText(s.Key, s.Value)}}
}

func (n *Node) auditFields() []auditField {
	return []auditField{
		{"name", n.Name}, {"state", string(n.State)}, {"until", stampText(n.StateUntil)}, {"reason", n.StateReason},
		{"weight", strconv.Itoa(n.Weight)}, {"priority", strconv.Itoa(n.Priority)}, {"tags", strings.Join(n.Tags, ",")}, {"public_name", n.PublicName},
	}
}

func (d *Drain) auditFields() []auditField { return []auditField{{"then", string(d.Then)}} }

func (j *JoinToken) auditFields() []auditField {
	return []auditField{
		{"uses", strconv.Itoa(j.Uses)}, {"expires", stampText(j.Expires)}, {"replace", j.Replace}, {"revoked", stampText(j.Revoked)},
	}
}

func (t *Token) auditFields() []auditField {
	return []auditField{
		{"name", t.Name}, {"role", string(t.Role)}, {"documents", strings.Join(t.Documents, ",")}, {"tags", strings.Join(t.Tags, ",")},
		{"tasks", strings.Join(t.Tasks, ",")}, {"expires", stampText(t.Expires)}, {"revoked", stampText(t.Revoked)}, {"signed_out", stampText(t.SignedOut)},
		{"suspended", strconv.FormatBool(t.SuspendedWith != 0)},
	}
}

func (t *Task) auditFields() []auditField {
	return []auditField{
		{"document", t.Document}, {"engine", t.Engine}, {"tag", t.Tag}, {"cron", t.Cron}, {"every", spanText(t.Every)}, {"zone", t.Zone},
		{"start", stampText(t.Start)}, {"attempts", strconv.Itoa(t.Attempts)}, {"timeout", spanText(t.Timeout)}, {"catch_up", spanText(t.CatchUp)},
		{"paused", strconv.FormatBool(t.Paused)}, {"reason", t.Reason}, {"overlap", string(t.Overlap)}, {"missed", string(t.Missed)},
		{"triggers", joined(t.Triggers, func(g Trigger) string { return g.String() })}, {"work", t.nonDefaultWork()}, {"spread", string(t.Spread)},
		{"priority", strconv.Itoa(t.Priority)}, {"labels", strings.Join(t.Labels, ",")}, {"not_while", joined(t.NotWhile, Window.String)},
		{"retry_delay", spanText(t.RetryDelay)},
	}
}

// nonDefaultWork describes the task's action, or returns "" for the default action of reloading a document.
func (t *Task) nonDefaultWork() string {
	if t.Action == ActionReload {
		return ""
	}
	return t.Work()
}

func (r *Rule) auditFields() []auditField {
	return []auditField{
		{"resource", r.Resource}, {"condition", r.Condition}, {"priority", strconv.Itoa(r.Priority)},
		{"comment", r.Comment}, {"action", string(r.Action)},
	}
}

func (a *Authority) auditFields() []auditField { return []auditField{{"phase", string(a.Phase)}} }

func (l *License) auditFields() []auditField {
	out := []auditField{{"serial", l.Serial}, {"signer", l.Signer}, {"until", stampText(l.Until)}}
	for _, k := range append(SeatKinds(), CountNodes, CountTokens) {
		n := 0
		for _, t := range l.Terms {
			if t.Kind == k {
				n += t.Count
			}
		}
		out = append(out, auditField{string(k), strconv.Itoa(n)})
	}
	return out
}

func (a *Assignment) auditFields() []auditField {
	return []auditField{
		{"user", a.User}, {"document", a.Document}, {"by", a.By}, {"released", stampText(a.Released)}, {"free", stampText(a.Free)},
	}
}

// settingAuditText formats a setting's value for the audit log. An image is reduced to its type, a short hash and its size.
func settingAuditText(key, value string) string {
	if spec, _ := SchemaOf(key); spec.Type != TypePicture || value == "" {
		return value
	}
	kind, text, _ := strings.Cut(strings.TrimPrefix(value, "data:"), ";base64,")
	mark := sha256.Sum256([]byte(text))
	return fmt.Sprintf("%s %x (%d bytes)", kind, mark[:4], len(text)*3/4-strings.Count(text, "="))
}

func joined[T any](all []T, text func(T) string) string {
	out := make([]string, len(all))
	for i, v := range all {
		out[i] = text(v)
	}
	return strings.Join(out, "; ")
}

func stampText(s Stamp) string {
	if s == 0 {
		return ""
	}
	return s.Time().Format(time.RFC3339)
}

func spanText(d time.Duration) string {
	if d == 0 {
		return ""
	}
	return shortDuration(d)
}

// addChanges adds the fields that differ between two versions of a row; nil is a row that does not exist.
// For a new or deleted row, fields that are empty, "0" or "false" are left out.
func (t *tx) addChanges(before, after auditedRow) {
	was, is := auditFieldsOf(before), auditFieldsOf(after)
	for i := range max(len(was), len(is)) {
		var c Change
		if i < len(was) {
			c.Field, c.Before = was[i].field, was[i].value
		}
		if i < len(is) {
			c.Field, c.After = is[i].field, is[i].value
		}
		// A new or deleted row would otherwise list all of its unused fields.
		unused := len(was) == 0 && isZeroText(c.After) || len(is) == 0 && isZeroText(c.Before)
		if c.Before == c.After || len(t.changes) == maxChanges || unused {
			continue
		}
		c.Before, c.After = clip(c.Before, maxChangeBytes), clip(c.After, maxChangeBytes)
		t.changes = append(t.changes, c)
	}
}

func isZeroText(value string) bool { return value == "" || value == "0" || value == "false" }

func auditFieldsOf(row auditedRow) []auditField {
	if row == nil {
		return nil
	}
	return row.auditFields()
}

var (
	_ auditedRow = (*Cluster)(nil)
	_ auditedRow = (*Setting)(nil)
	_ auditedRow = (*Node)(nil)
	_ auditedRow = (*Drain)(nil)
	_ auditedRow = (*JoinToken)(nil)
	_ auditedRow = (*Token)(nil)
	_ auditedRow = (*Task)(nil)
	_ auditedRow = (*Rule)(nil)
	_ auditedRow = (*Authority)(nil)
	_ auditedRow = (*License)(nil)
	_ auditedRow = (*Assignment)(nil)
)

// ReadLog records in the audit log that a caller read a node's log. It changes nothing else.
type ReadLog struct{ Node peer.ID }

func (*ReadLog) kind() Kind                       { return KindReadLog }
func (c *ReadLog) auditSummary() (string, string) { return string(c.Node), "" }

func (c *ReadLog) apply(t *tx) *Error {
	// The log of a removed node can still be read from the archive.
	if levelIn(t.txn) >= levelLogArchive && get[*Removed](t.txn, tableRemoved, string(c.Node)) != nil {
		return nil
	}
	if get[*Node](t.txn, tableNodes, string(c.Node)) == nil {
		return t.noNode(string(c.Node))
	}
	return nil
}

// MoveSession records in the audit log that a caller moved a session to another engine. It changes nothing else, because sessions
// are not part of the state.
type MoveSession struct {
	Session string // the first half of the ID, as in logs; the full ID is a credential
	User    string // empty if the user is anonymous
	From    string // NODE/ENGINE, using the node's name
	To      string // same format as From
}

func (*MoveSession) kind() Kind { return KindMoveSession }

func (c *MoveSession) auditSummary() (string, string) {
	who := ""
	if c.User != "" {
		who = "of " + clip(c.User, maxUserBytes) + " "
	}
	return clip(c.Session, maxSessionName), who + "from " + clip(c.From, maxEngineName) + " to " + clip(c.To, maxEngineName)
}

// CloseSession records in the audit log that a caller ended a session. Its fields are those of MoveSession.
type CloseSession struct {
	Session string
	User    string
}

func (*CloseSession) kind() Kind { return KindCloseSession }

func (c *CloseSession) auditSummary() (string, string) {
	if c.User == "" {
		return clip(c.Session, maxSessionName), ""
	}
	return clip(c.Session, maxSessionName), "of " + clip(c.User, maxUserBytes)
}

func (c *CloseSession) apply(*tx) *Error {
	if c.Session == "" || len(c.Session) > maxSessionName {
		return refuse(CodeInvalid, "name the session in 1 to %d digits", maxSessionName)
	}
	return nil
}

// Limits on MoveSession.
const (
	maxSessionName = 32
	maxEngineName  = 2*63 + 1
)

func (c *MoveSession) apply(*tx) *Error {
	if !peer.ValidName(c.Session) || len(c.Session) > maxSessionName || len(c.User) > maxUserBytes {
		return refuse(CodeInvalid, "name the session in 1 to %d digits, and its user in at most %d bytes", maxSessionName, maxUserBytes)
	}
	for _, name := range []string{c.From, c.To} {
		if node, engine, _ := strings.Cut(name, "/"); !peer.ValidName(node) || !peer.ValidName(engine) {
			return refuse(CodeInvalid, "%q is not a valid engine; use NODE/ENGINE", clip(name, 64))
		}
	}
	return nil
}
