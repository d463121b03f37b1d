package console

import (
	"net/url"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// alarm is a warning with the step that comes next.
type alarm struct {
	api.Warning
	Line, Step string // what has happened; why, or what to do
	Bad        bool
	Acts       []act
}

// isBad reports whether something is broken, not only about to be.
func isBad(w api.Warning) bool {
	return w.Severity == api.SeverityCritical || w.Code == api.WarnTaskFailed || w.Code == api.WarnNodeFailed
}

func (v *visit) alarm(w api.Warning) alarm {
	a := alarm{Warning: w, Line: sentence(w.Text), Step: sentence(w.Next), Bad: isBad(w)}
	if w.Code == api.WarnTaskFailed && w.Reason != "" { // the API's sentence has a time in UTC, and the buttons are the next step
		a.Line, a.Step = v.T("%s failed %s at %s.", w.Object.Name, v.Day(w.Since), w.Since.In(v.Location).Format("15:04")), sentence(w.Reason)
	}
	look := act{Name: v.T("Look"), Page: true}
	switch w.Object.Kind {
	case "node", "engine":
		node, _, _ := strings.Cut(w.Object.Name, "/")
		look.Href = at("nodes", node)
	case "task":
		look.Name, look.Href = v.T("See why"), at("tasks", w.Object.Name)
	case "license":
		look.Href = at("license")
	case "application":
		look.Href = at("applications")
	case "library":
		look.Href = at("libraries")
	case "token":
		look.Href, look.Needs = at("access"), "admin"
	}
	var all []act
	if look.Href != "" {
		all = append(all, look)
	}
	if w.Event && w.Acknowledged == nil {
		all = append(all, act{Name: v.T("I have seen it"), Href: at("alarms", w.ID, "acknowledge"), Needs: "operator"})
	}
	if w.Code == api.WarnLicense {
		all = append(all, act{Name: v.T("Apply the next one"), Href: at("apply-license"), Needs: "license"})
	}
	if w.Code == api.WarnTest {
		all = append(all, act{Name: v.T("End the test"), Href: at("end-alarm-test"), Needs: "operator"})
	}
	if w.Code == api.WarnTaskFailed {
		all = append(all, act{Name: v.T("Run again"), Href: at("tasks", w.Object.Name, "run"), Needs: "runner", Colour: "main"})
	}
	a.Acts = v.acts(all...)
	return a
}

// alarmsPage lists what needs attention, also what somebody has seen.
type alarmsPage struct {
	*visit
	Open, Seen, Silent []alarm
	Finder             *finder // of the longest of them
}

func alarms(v *visit) (*sheet, error) {
	all, err := v.api.Warnings(v.ctx(), api.Page(api.MaxPage, ""))
	if err != nil {
		return nil, err
	}
	p := &alarmsPage{visit: v}
	for _, w := range v.Alarms {
		a := v.alarm(w)
		if w.Code != api.WarnTest {
			a.Acts = append(a.Acts, v.acts(act{Name: v.T("Silence"), Href: at("alarms", w.ID, "silence"), Needs: "operator"})...)
		}
		p.Open = append(p.Open, a)
	}
	for _, w := range all.Items {
		switch {
		case w.Silenced != nil:
			p.Silent = append(p.Silent, alarm{Warning: w, Line: v.alarm(w).Line, Acts: v.acts(act{Name: v.T("Show it again"), Href: at("alarms", w.ID, "show"), Needs: "operator", Colour: "quiet"})})
		case w.Acknowledged != nil:
			p.Seen = append(p.Seen, v.alarm(w))
		}
	}
	s := &sheet{
		Title: v.T("Nothing needs you"), Parts: []string{"alarms", "silent-alarms", "seen-alarms"}, Data: p,
		Acts: v.acts(act{Name: v.T("Test who is told"), Href: at("test-alarms"), Needs: "operator"}),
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

func askAcknowledge(v *visit) (*question, error) {
	id := v.r.PathValue("alarm")
	q := &question{
		Title: v.T("Have you seen it?"), Text: []string{v.T("It is no longer shown to anybody, until it happens again.")},
		Fields:  []field{{Name: "note", Label: v.T("What you found, for the others"), Hint: v.T("the source was down")}},
		Command: command("usher", "warning", "acknowledge", id), Do: v.T("I have seen it"), Leave: v.T("Leave it open"), Back: at("alarms"),
	}
	for _, w := range v.Alarms {
		if w.ID == id {
			q.Text = append([]string{sentence(w.Text)}, q.Text...)
		}
	}
	return q, nil
}

func acknowledge(v *visit, form url.Values) (*sheet, error) {
	_, err := v.api.AcknowledgeWarning(v.ctx(), api.AcknowledgeWarning{ID: v.r.PathValue("alarm"), Note: form.Get("note")})
	return goTo(at("alarms")), err
}

// SilentFor says how long nobody hears of a warning.
func (v *visit) SilentFor(s *api.Silence) string {
	if s.Until.IsZero() {
		return v.T("until it is over")
	}
	return v.T("until %s", v.When(s.Until))
}

func askSilence(v *visit) (*question, error) {
	id := v.r.PathValue("alarm")
	q := &question{
		Title: v.T("Keep this silent?"), Text: []string{v.T("Nobody sees it until then, on no node. This page lists it below the others. Prometheus goes on to alarm: silence it in Alertmanager, too.")},
		Fields: []field{
			{Name: "for", Label: v.T("For how long"), Kind: "select", Value: "8h", Options: []option{
				{"1h", v.T("an hour")}, {"8h", v.T("8 hours")}, {"24h", v.T("a day")}, {"168h", v.T("a week")}, {"720h", v.T("30 days")}, {"0s", v.T("until it is over")},
			}},
			{Name: "reason", Label: v.T("Reason, for the others"), Hint: v.T("it moves to another rack")},
		},
		Command: command("usher", "warning", "silence", id, "--for", "8h"), Do: v.T("Silence it"), Leave: v.T("Leave it open"), Back: at("alarms"),
	}
	for _, w := range v.Alarms {
		if w.ID == id {
			q.Text = append([]string{sentence(w.Text)}, q.Text...)
		}
	}
	return q, nil
}

func silence(v *visit, form url.Values) (*sheet, error) {
	d, err := time.ParseDuration(form.Get("for"))
	if err != nil {
		return nil, &fieldError{"for", v.T("Choose one of these.")}
	}
	_, err = v.api.SilenceWarning(v.ctx(), api.SilenceWarning{ID: v.r.PathValue("alarm"), For: api.Duration(d), Reason: strings.TrimSpace(form.Get("reason"))})
	return goTo(at("alarms")), err
}

func askShowAlarm(v *visit) (*question, error) {
	id := v.r.PathValue("alarm")
	return &question{
		Title: v.T("Show it again?"), Text: []string{v.T("Everybody sees it from now on, for as long as it stands.")},
		Command: command("usher", "warning", "silence", id, "--end"), Do: v.T("Show it"), Leave: v.T("Leave it silent"), Back: at("alarms"),
	}, nil
}

func showAlarm(v *visit, _ url.Values) (*sheet, error) {
	_, err := v.api.SilenceWarning(v.ctx(), api.SilenceWarning{ID: v.r.PathValue("alarm"), End: true})
	return goTo(at("alarms")), err
}

func askTestAlarms(v *visit) (*question, error) {
	return &question{
		Title: v.T("Test who is told of alarms?"),
		Text: []string{
			v.T("For ten minutes there is an alarm without a cause. Whoever is told of alarms should hear of it within minutes: say before that it is a test."),
			v.T("Alarms leave the cluster by Prometheus. It needs one for usher_agent_alarm_test."),
		},
		Command: command("usher", "warning", "test"), Do: v.T("Begin the test"), Back: at("alarms"),
	}, nil
}

func testAlarms(v *visit, _ url.Values) (*sheet, error) {
	got, err := v.api.TestAlarm(v.ctx(), api.TestAlarm{})
	if err != nil {
		return nil, err
	}
	q, err := askTestAlarms(v)
	if err != nil {
		return nil, err
	}
	q.Title, q.Do, q.Leave = v.T("The test goes on until %s", v.When(got.Until)), v.T("Begin anew"), v.T("Back")
	q.Text = []string{v.T("Ask those who should be told whether they were.")}
	if r := got.MetricsRead; r != nil {
		q.Tried = []string{v.T("The metrics of %s were read last at %s, from %s.", got.Node.Name, v.Second(r.At), r.From)}
	} else {
		q.Tried = []string{v.T("Nobody has read the metrics of %s since it was started, so Prometheus knows nothing of it.", got.Node.Name)}
	}
	return v.questionSheet(q), nil
}

func askEndTest(v *visit) (*question, error) {
	return &question{
		Title: v.T("End the test of alarms?"), Text: []string{v.T("Were those told who should be? If not, see whether Prometheus reads the metrics of this cluster.")},
		Command: command("usher", "warning", "test", "--end"), Do: v.T("End it"), Back: at("alarms"),
	}, nil
}

func endTest(v *visit, _ url.Values) (*sheet, error) {
	_, err := v.api.TestAlarm(v.ctx(), api.TestAlarm{End: true})
	return goTo(at("alarms")), err
}
