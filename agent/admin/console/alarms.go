package console

import (
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// alarm is a warning prepared for display, with the suggested next step.
type alarm struct {
	api.Warning
	Line, Step string // Line says what happened; Step gives the cause or what to do
	Bad        bool
	Buttons    []button
}

// isBad reports whether a warning describes an actual failure rather than an impending one.
func isBad(w api.Warning) bool {
	return w.Severity == api.SeverityCritical || w.Code == api.WarnTaskFailed || w.Code == api.WarnNodeFailed
}

func (v *view) alarm(w api.Warning) alarm {
	a := alarm{Warning: w, Line: sentence(w.Text), Step: sentence(w.Next), Bad: isBad(w)}
	// Reword a failed task's warning, because the API's text shows the time in UTC. The cause takes the place of the advice, which
	// the buttons make unnecessary.
	if w.Code == api.WarnTaskFailed && w.Reason != "" {
		a.Line = v.T("%s failed %s at %s.", w.Object.Name, v.Day(w.Since), w.Since.In(v.Location).Format("15:04"))
		a.Step = sentence(w.Reason)
	}
	details := button{Name: v.T("Details"), Page: true}
	switch w.Object.Kind {
	case "node", "engine":
		node, _, _ := strings.Cut(w.Object.Name, "/")
		details.Href = at("nodes", node)
	case "edge":
		details.Href = at("nodes")
	case "task":
		details.Name, details.Href = v.T("Details"), at("tasks", w.Object.Name)
	case "document":
		details.Href = at("documents", w.Object.Name)
	case "license":
		details.Href = at("license")
	case "application":
		details.Href = at("applications", w.Object.Name)
	case "grant":
		details.Href = at("people", "grants", w.Object.Name)
	case "certificate":
		details.Href = at("applications")
	case "library":
		details.Href = at("libraries")
	case "receiver":
		details.Href = at("alarms", "receivers")
	case "token":
		details.Href, details.Needs = at("access"), "admin"
	}
	var all []button
	if details.Href != "" && details.Href != v.r.URL.EscapedPath() {
		all = append(all, details)
	}
	if w.Event && w.Acknowledged == nil {
		all = append(all, button{Name: v.T("Acknowledge"), Href: at("alarms", w.ID, "acknowledge"), Needs: "operator"})
	}
	if w.Code == api.WarnLicense {
		all = append(all, button{Name: v.T("Update license"), Href: at("apply-license"), Needs: "license"})
	}
	if w.Code == api.WarnTest {
		all = append(all, button{Name: v.T("End test"), Href: at("end-alarm-test"), Needs: "operator"})
	}
	if w.Code == api.WarnTaskFailed {
		all = append(all, button{Name: v.T("Run again"), Href: at("tasks", w.Object.Name, "run"), Needs: "runner", Class: "main"})
	}
	a.Buttons = v.buttons(all...)
	for _, b := range v.actionButtons(w.Actions) {
		if !slices.ContainsFunc(all, func(other button) bool { return other.Href == b.Href }) {
			a.Buttons = append(a.Buttons, b)
		}
	}
	return a
}

// alarmsPage lists the active, acknowledged and silenced alarms.
type alarmsPage struct {
	*view
	Open, Seen, Silent []alarm
	Finder             *finder // pagination, based on the longest of the three lists
}

func alarms(v *request) (*pageModel, error) {
	all, err := v.api.Warnings(v.ctx(), api.Page(api.MaxPage, ""))
	if err != nil {
		return nil, err
	}
	p := &alarmsPage{view: &v.view}
	for _, w := range v.Alarms {
		a := v.alarm(w)
		if w.Code != api.WarnTest {
			a.Buttons = append(a.Buttons,
				v.buttons(button{Name: v.T("Silence"), Href: at("alarms", w.ID, "silence"), Needs: "operator"})...)
		}
		p.Open = append(p.Open, a)
	}
	for _, w := range all.Items {
		switch {
		case w.Silenced != nil:
			p.Silent = append(p.Silent, v.silenced(w, v.alarm(w).Line))
		case w.Acknowledged != nil:
			p.Seen = append(p.Seen, v.alarm(w))
		}
	}
	for _, w := range v.Cluster.IdleSilences {
		p.Silent = append(p.Silent, v.silenced(w, v.T("%s is not active now, and stays hidden if it occurs.", w.ID)))
	}

	s := &pageModel{
		Title: v.T("No problems"), Parts: []string{"alarms", "silent-alarms", "seen-alarms"}, Data: p,
		Buttons: v.buttons(
			button{Name: v.T("Receivers"), Href: at("alarms", "receivers"), Page: true},
			button{Name: v.T("Send test warning"), Href: at("test-alarms"), Needs: "operator"},
		),
	}
	if len(p.Open) > 0 {
		s.Title = v.needs(len(p.Open))
	}
	p.Finder = v.first(max(len(p.Open), len(p.Seen), len(p.Silent)))
	for _, list := range []*[]alarm{&p.Open, &p.Seen, &p.Silent} {
		*list = (*list)[:min(len(*list), p.Finder.Shown)]
	}
	return s, nil
}

func (v *request) silenced(w api.Warning, line string) alarm {
	end := button{Name: v.T("Unsilence"), Href: at("alarms", w.ID, "show"), Needs: "operator", Class: "quiet"}
	return alarm{Warning: w, Line: line, Buttons: v.buttons(end)}
}

func acknowledgeDialog(v *request) (*dialog, error) {
	id := v.r.PathValue("alarm")
	q := &dialog{
		Title: v.T("Acknowledge this warning?"), Text: []string{v.T("The warning is cleared for everyone until it occurs again.")},
		Fields:  []field{{Name: "note", Label: v.T("Note"), Hint: v.T("The data source was down")}},
		Command: command("usher", "warning", "acknowledge", id), Do: v.T("Acknowledge"), Back: at("alarms"),
	}
	for _, w := range v.Alarms {
		if w.ID == id {
			q.Text = append([]string{sentence(w.Text)}, q.Text...)
		}
	}
	return q, nil
}

func acknowledge(v *request, form url.Values) (*pageModel, error) {
	_, err := v.api.AcknowledgeWarning(v.ctx(), api.AcknowledgeWarning{ID: v.r.PathValue("alarm"), Note: form.Get("note")})
	return redirectTo(at("alarms")), err
}

// SilentFor describes when a silence ends.
func (v *view) SilentFor(s *api.Silence) string {
	if s.Until.IsZero() {
		return v.T("until resolved")
	}
	return v.T("until %s", v.When(s.Until))
}

func silenceDialog(v *request) (*dialog, error) {
	id := v.r.PathValue("alarm")
	q := &dialog{
		Title: v.T("Silence this warning?"),
		Text: []string{v.T("The warning is hidden on all nodes and listed under Silenced. " +
			"Receivers are not notified of it.")},
		Fields: []field{
			{Name: "for", Label: v.T("Duration"), Kind: "select", Value: "8h", Options: []option{
				{"1h", v.T("1 hour")}, {"8h", v.T("8 hours")}, {"24h", v.T("1 day")}, {"168h", v.T("1 week")}, {"720h", v.T("30 days")},
				{"0s", v.T("until resolved")},
			}},
			{Name: "reason", Label: v.T("Reason"), Hint: v.T("Moving to another rack")},
		},
		Command: command("usher", "warning", "silence", id, "--for", "8h"), Do: v.T("Silence"), Back: at("alarms"),
	}
	for _, w := range v.Alarms {
		if w.ID == id {
			q.Text = append([]string{sentence(w.Text)}, q.Text...)
		}
	}
	return q, nil
}

func silence(v *request, form url.Values) (*pageModel, error) {
	d, err := time.ParseDuration(form.Get("for"))
	if err != nil {
		return nil, &fieldError{"for", v.T("Select one of the options.")}
	}
	_, err = v.api.SilenceWarning(v.ctx(), api.SilenceWarning{
		ID: v.r.PathValue("alarm"), For: api.Duration(d), Reason: strings.TrimSpace(form.Get("reason")),
	})
	return redirectTo(at("alarms")), err
}

func unsilenceDialog(v *request) (*dialog, error) {
	id := v.r.PathValue("alarm")
	return &dialog{
		Title: v.T("Unsilence this warning?"), Text: []string{v.T("The warning will be visible to everyone again until it is resolved.")},
		Command: command("usher", "warning", "silence", id, "--end"), Do: v.T("Unsilence"), Back: at("alarms"),
	}, nil
}

func unsilence(v *request, _ url.Values) (*pageModel, error) {
	_, err := v.api.SilenceWarning(v.ctx(), api.SilenceWarning{ID: v.r.PathValue("alarm"), End: true})
	return redirectTo(at("alarms")), err
}

func testAlarmsDialog(v *request) (*dialog, error) {
	return &dialog{
		Title: v.T("Send a test warning?"),
		Text: []string{
			v.T("This raises a test warning for ten minutes. " +
				"Receivers should be notified within minutes, so let their readers know beforehand."),
			v.T("Every receiver is notified, whatever its filters. Prometheus sees the warning too."),
		},
		Command: command("usher", "warning", "test"), Do: v.T("Start test"), Back: at("alarms"),
	}, nil
}

func testAlarms(v *request, _ url.Values) (*pageModel, error) {
	got, err := v.api.TestAlarm(v.ctx(), api.TestAlarm{})
	if err != nil {
		return nil, err
	}
	q, err := testAlarmsDialog(v)
	if err != nil {
		return nil, err
	}
	q.Title, q.Do, q.CancelLabel = v.T("The test warning is active until %s", v.When(got.Until)), v.T("Restart test"), v.T("Back")
	q.Text = []string{v.T("Check that the receivers were notified.")}
	if r := got.MetricsRead; r != nil {
		q.Preview = []string{v.T("The metrics of %s were last scraped at %s by %s.", got.Node.Name, v.Second(r.At), r.From)}
	} else {
		q.Preview = []string{v.T("The metrics of %s have not been scraped since it started, so Prometheus will not see the warning.",
			got.Node.Name)}
	}
	for _, d := range got.Deliveries() {
		if d.Delivered {
			q.Text = append(q.Text, v.T("Accepted by %s.", d.Receiver))
		} else {
			q.Text = append(q.Text, v.T("Not delivered to %s: %s.", d.Receiver, d.Failure))
		}
	}
	return v.dialogModel(q), nil
}

func endTestDialog(v *request) (*dialog, error) {
	return &dialog{
		Title:   v.T("End the test warning?"),
		Text:    []string{v.T("If the receivers were not notified, check that Prometheus scrapes this cluster's metrics.")},
		Command: command("usher", "warning", "test", "--end"), Do: v.T("End test"), Back: at("alarms"),
	}, nil
}

func endTest(v *request, _ url.Values) (*pageModel, error) {
	_, err := v.api.TestAlarm(v.ctx(), api.TestAlarm{End: true})
	return redirectTo(at("alarms")), err
}
