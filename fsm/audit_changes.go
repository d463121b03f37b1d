package fsm

import (
	"crypto/sha256"
	"fmt"
	"strconv"
	"strings"
	"time"
)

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
	return []auditField{{"uses", strconv.Itoa(j.Uses)}, {"expires", stampText(j.Expires)}, {"replace", j.Replace}, {"revoked", stampText(j.Revoked)}}
}

func (t *Token) auditFields() []auditField {
	return []auditField{
		{"name", t.Name}, {"role", string(t.Role)}, {"documents", strings.Join(t.Documents, ",")}, {"tags", strings.Join(t.Tags, ",")},
		{"tasks", strings.Join(t.Tasks, ",")}, {"expires", stampText(t.Expires)}, {"revoked", stampText(t.Revoked)}, {"signed_out", stampText(t.SignedOut)},
	}
}

func (t *Task) auditFields() []auditField {
	return []auditField{
		{"document", t.Document}, {"engine", t.Engine}, {"tag", t.Tag}, {"cron", t.Cron}, {"every", spanText(t.Every)}, {"zone", t.Zone},
		{"start", stampText(t.Start)}, {"attempts", strconv.Itoa(t.Attempts)}, {"timeout", spanText(t.Timeout)}, {"catch_up", spanText(t.CatchUp)},
		{"paused", strconv.FormatBool(t.Paused)}, {"reason", t.Reason}, {"overlap", string(t.Overlap)}, {"missed", string(t.Missed)},
		{"triggers", joined(t.Triggers, func(g Trigger) string { return g.String() })}, {"work", t.nonDefaultWork()}, {"spread", string(t.Spread)},
		{"priority", strconv.Itoa(t.Priority)}, {"labels", strings.Join(t.Labels, ",")}, {"not_while", joined(t.NotWhile, Window.String)},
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
	return []auditField{{"resource", r.Resource}, {"condition", r.Condition}, {"priority", strconv.Itoa(r.Priority)}, {"comment", r.Comment}, {"action", string(r.Action)}}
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
	return []auditField{{"user", a.User}, {"document", a.Document}, {"by", a.By}, {"released", stampText(a.Released)}, {"free", stampText(a.Free)}}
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
		if c.Before == c.After || len(t.changes) == maxChanges || len(was) == 0 && isZeroText(c.After) || len(is) == 0 && isZeroText(c.Before) {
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
