package console

import (
	"cmp"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/yamlfile"
	"github.com/ushercluster/usher/agent/door/ending"
)

// auditPage shows the audit log.
type auditPage struct {
	*view
	Filter api.AuditFilter
	Rows   []api.Audit
	More   string // URL of the page with older rows
}

func audit(v *request) (*pageModel, error) {
	since, problem := v.since()
	p := &auditPage{
		view: &v.view, Filter: api.AuditFilter{
			Action: v.Query("action"), Variants: true, Actor: v.actorOf(v.Query("actor")), Search: v.Query("target"), Since: since,
		},
	}
	l, err := v.api.Audit(v.ctx(), p.Filter, api.Page(pageSize, v.Query("before")))
	if err != nil {
		return nil, err
	}
	p.Rows = l.Items
	if l.Next != "" {
		p.More = v.With("before", l.Next)
	}

	lead := v.T("Changes requested by users and API clients. Requests that lacked the required role appear only in the node's log.")
	return &pageModel{
		Title: v.T("Audit log"), Lead: cmp.Or(problem, lead),
		Parts: []string{"audit-filter", "audit"}, Data: p,
		Buttons: v.buttons(
			v.signInLogButton(), button{Name: v.T("Verify"), Href: at("compare-audits"), Needs: "operator"},
			button{Name: v.T("Download"), Href: "/v1/audit/export", Page: true, File: v.fileName("audit", ".jsonl")},
		),
	}, nil
}

// since returns the page's filter "since" for the API. A date is read in the page's time zone. An invalid value is ignored, so that the
// form stays on the page, and problem says so.
func (v *request) since() (since, problem string) {
	text := strings.TrimSpace(v.Query("since"))
	if local, _, err := yamlfile.ParseTime(text, v.Location); err == nil {
		return local.Format(time.RFC3339Nano), ""
	}
	if _, err := api.ParseSince(text, v.Now); err != nil {
		return "", v.T("%q is not a valid time, so it is ignored. Enter a date such as 2030-01-31, or a duration such as 24h.", text)
	}
	return text, ""
}

// actorOf converts an actor as Who shows it to the API's form.
func (v *request) actorOf(shown string) string {
	shown = strings.TrimSpace(shown)
	for _, kind := range []string{"token", "user", "node"} {
		if name, ok := strings.CutPrefix(shown, v.word(kind)+" "); ok {
			return kind + ":" + name
		}
	}
	return shown
}

// Actor is like Who for an audit entry, which names its token even to callers who may not view tokens.
func (v *view) Actor(a api.Audit) string {
	if a.ActorName != "" {
		return v.word("token") + " " + a.ActorName
	}
	return v.Who(a.Actor)
}

// auditText is an audit entry formatted for display.
type auditText struct {
	Action, Name, Detail string
	Href                 string // URL of the changed object; empty if it has no page or was deleted
}

// byteCount matches the size of a file in an audit entry.
var byteCount = regexp.MustCompile(`\b\d{4,18} bytes`)

// Change formats an audit entry. most limits the number of changed fields that are listed.
func (v *view) Change(a api.Audit, most int) auditText {
	out := auditText{Action: cmp.Or(v.actionLabels()[a.Action], v.Words(a.Action)), Name: cmp.Or(a.Name, a.Target), Detail: a.Detail}
	if isSize(a.Target) {
		out.Detail = exactSize(a.Detail)
	}
	switch kind, did, _ := strings.Cut(a.Action, "."); {
	case strings.TrimSuffix(out.Name, "s") == kind && (kind == "license" || kind == "setting"): // the label already says so
		out.Name = ""
	case out.Name == "" || did == "remove" || did == "delete":
	case a.Action == "setting.set" || a.Action == "setting.unset":
		out.Href = settingAt(a.Target)
	case kind == "node" && a.Name != "":
		out.Href = at("nodes", a.Name)
	case kind == "task" && strings.HasPrefix(did, "put"):
		out.Href = at("tasks", a.Target)
	case a.Action == "application.put" && a.Code == "":
		out.Href = at("applications", a.Target)
	}
	var parts []string
	for _, c := range a.Changes[:min(most, len(a.Changes))] {
		if isSize(cmp.Or(c.Field, a.Target)) {
			c.Before, c.After = exactSize(c.Before), exactSize(c.After)
		}
		text := v.T("%s, now %s", c.Before, c.After)
		switch {
		case c.Before == "":
			text = c.After
		case c.After == "":
			text = v.T("no longer %s", c.Before)
		}
		if c.Field != "" {
			text = c.Field + ": " + text
		}
		parts = append(parts, text)
	}
	if len(a.Changes) > most {
		parts = append(parts, "…")
	}
	if len(parts) > 0 {
		out.Detail = strings.Join(parts, "; ")
	}
	out.Detail = byteCount.ReplaceAllStringFunc(out.Detail, func(count string) string {
		n, _ := strconv.ParseInt(strings.TrimSuffix(count, " bytes"), 10, 64) // the pattern admits only numbers that fit
		return v.Size(n)
	})
	return out
}

func compareAuditsDialog(v *request) (*dialog, error) {
	return &dialog{
		Title:   v.T("Verify the audit log?"),
		Text:    []string{v.T("Each voter keeps a copy of the audit log. Comparing the copies shows whether one was tampered with.")},
		Command: command("usher", "audit", "verify"), Do: v.T("Verify"), Back: at("audit"),
	}, nil
}

func compareAudits(v *request, _ url.Values) (*pageModel, error) {
	got, err := v.api.VerifyAudit(v.ctx())
	if err != nil {
		return nil, err
	}
	title := map[string]string{
		api.AuditSame: v.T("All copies match"), api.AuditDifferent: v.T("Copies differ"),
		api.AuditIncomplete: v.T("Some nodes did not respond; all other copies match"),
	}[got.Result]
	t := table{Title: v.T("Copies"), Of: v.T("Node"), Head: []string{v.T("Result"), v.T("Entries"), v.T("Checksum")}}
	for _, c := range got.Copies {
		t.Rows = append(t.Rows, row{
			Name: c.Node.Name, NeedsAttention: c.Result == api.AuditDifferent,
			Cells: []cell{{Text: v.word(c.Result), More: c.Error}, {Text: v.Number(c.Rows)}, {Text: c.SHA256, Code: true}},
		})
	}
	return v.tables(&pageModel{Title: title, Up: &link{v.T("Audit log"), at("audit")}}, t), nil
}

// Who formats an actor that the API identifies as token:ID, user:PROVIDER/NAME or local:USER. It shows a token's name instead of
// its ID if the token still exists and the caller may view tokens.
func (v *view) Who(actor string) string {
	if actor == "none" { // the actor of a new cluster's initial state
		return v.T("the cluster")
	}
	kind, name, ok := strings.Cut(actor, ":")
	if !ok || kind == "local" {
		return strings.TrimPrefix(actor, "local:")
	}
	if kind == "token" && v.May("admin") {
		name = v.tokenName(name)
	}
	return v.word(kind) + " " + name
}

func (v *view) tokenName(id string) string {
	if name := v.tokens[id]; name != "" {
		return name
	}
	name := id
	if t, err := v.api.Token(v.ctx(), id); err == nil && t.Name != "" {
		name = t.Name
	}
	if v.tokens == nil {
		v.tokens = map[string]string{}
	}
	v.tokens[id] = name
	return name
}

// accessesPage is the sign-in log: sign-ins, opened documents and denials. Live updates stop once all nodes have responded, because
// each refresh makes every node read its log files.
type accessesPage struct {
	*view
	Filter   api.AccessFilter
	Rows     []api.Access
	Gathered gathered
	More     string // URL of the page with older rows
}

func accesses(v *request) (*pageModel, error) {
	since, problem := v.since()
	p := &accessesPage{
		view: &v.view, Filter: api.AccessFilter{
			Kind: v.Query("kind"), User: v.Query("user"), Document: v.Query("document"), Since: since,
		},
	}
	l, err := v.api.Accesses(v.ctx(), p.Filter, api.Page(pageSize, v.Query("before")), api.Soon())
	if err != nil {
		return nil, err
	}
	p.Rows, p.Gathered = l.Items, v.gatheredOf(l)
	// Say that the list is being refreshed. This text disappears when the refresh ends, and that change makes open pages update.
	if l.Renewing {
		p.Gathered.Summary += " " + v.T("Collecting data from the nodes.")
	}
	if l.Next != "" && !l.Gathering {
		p.More = v.With("before", l.Next)
	}

	lead := v.T("Sign-ins, opened documents, denied requests and disconnections at all doors, newest first.")
	return &pageModel{
		Title: v.T("Sign-in log"), Lead: cmp.Or(problem, lead), Up: &link{v.T("Audit log"), at("audit")},
		Static: !l.Gathering && !l.Renewing, Parts: []string{"accesses"}, Data: p,
	}, nil
}

func (v *request) signInLogButton() button {
	return button{Name: v.T("Sign-in log"), Href: at("audit", "access"), Needs: "operator", Page: true}
}

// Kinds returns the choices for the event filter.
func (p *accessesPage) Kinds() []option {
	all := []option{{"", p.T("All")}}
	for _, kind := range []string{api.AccessSignedIn, api.AccessOpened, api.AccessRefused, api.AccessEnded} {
		all = append(all, option{kind, p.KindBadge(kind).Text})
	}
	return all
}

// KindBadge returns the badge for a kind of event.
func (p *accessesPage) KindBadge(kind string) badge {
	switch kind {
	case api.AccessSignedIn:
		return badge{"", "ok", p.T("signed in")}
	case api.AccessOpened:
		return badge{"", "ok", p.T("opened")}
	case api.AccessRefused:
		return badge{"warn", "warn", p.T("denied")}
	case api.AccessEnded:
		return badge{"warn", "warn", p.T("disconnected")}
	}
	return badge{"warn", "warn", p.word(kind)}
}

// Why returns the reason of an event.
func (p *accessesPage) Why(a api.Access) string {
	if a.Kind == api.AccessEnded {
		return ending.Text(a.Reason, p.Locale)
	}
	return a.Reason
}
