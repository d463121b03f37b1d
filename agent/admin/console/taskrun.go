package console

import (
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

func isRunning(state string) bool { return state == "started" || state == "claimed" }

// Why describes what triggered a run.
func (v *request) Why(o api.Occurrence) string {
	switch {
	case o.Cause == "after", o.Cause == "all-of":
		by := o.By
		if at := strings.LastIndexByte(by, '@'); at > 0 { // By is the ID of the preceding run, or a list of task names
			by = by[:at]
		}
		return v.T("after %s", by)
	case o.Cause == "external":
		return v.T("triggered by %s", v.Who(o.By))
	case o.Cause == "continuous":
		return v.T("continuous")
	case o.Manual && o.By != "":
		return v.T("started by %s", v.Who(o.By))
	case o.Manual:
		return v.T("manual")
	}
	return v.T("schedule")
}

// step is an event in a run's timeline.
type step struct {
	At         time.Time
	Icon       string
	Bad        bool
	What, More string
	Href       string // URL of the attempt's output
}

// Steps returns the timeline of the displayed run, oldest first.
func (p *taskPage) Steps() []step {
	o := p.Last
	due := step{At: o.Due, Icon: "wait", What: p.T("Due")}
	if o.Manual { // a scheduled run needs no explanation
		due.More = p.Why(*o)
	}
	out := []step{due}
	for _, a := range o.History {
		out = append(out, step{At: a.Ended, Icon: "bad", Bad: true, What: p.T("Attempt %d %s", a.Number, p.word(a.State)), More: p.onNode(a.Name, a.Error), Href: runAt(o.Task, o.ID) + "&attempt=" + strconv.Itoa(a.Number)})
	}
	if !o.Claimed.IsZero() && o.Node != nil {
		out = append(out, step{At: o.Claimed, Icon: "run", What: p.T("Assigned to %s", o.Node.Name)})
	}
	switch m := p.RunBadge(*o); {
	case !o.Ended.IsZero():
		more := o.Error
		if more == "" && o.Took > 0 {
			more = p.T("Duration: %s.", p.Took(o.Took.D()))
		}
		out = append(out, step{At: o.Ended, Icon: m.Icon, Bad: m.Class == "bad", What: capital(m.Text), More: more})
	case o.Waits != "":
		out = append(out, step{At: p.Now, Icon: "wait", What: p.T("Waiting"), More: o.Waits})
	case !o.Started.IsZero():
		out = append(out, step{At: o.Started, Icon: "run", What: p.T("Started")})
	}
	slices.SortStableFunc(out, func(a, b step) int { return a.At.Compare(b.At) }) // each attempt assigns the run again
	return out
}

func (p *taskPage) onNode(name, text string) string {
	if name == "" {
		return text
	}
	return text + " (" + p.T("on %s", name) + ")"
}

func cancelDialog(v *request) (*dialog, error) {
	o, err := v.api.Occurrence(v.ctx(), v.r.PathValue("run"))
	if err != nil {
		return nil, err
	}
	return &dialog{
		Title: v.T("Cancel this run of %s?", o.Task), Text: []string{v.T("The run stops within a second and is not retried. Future runs are not affected.")},
		Fields:  []field{{Name: "reason", Label: v.T("Reason")}},
		Command: command("usher", "task", "cancel", o.ID), Do: v.T("Cancel run"), CancelLabel: v.T("Keep running"), Danger: true, Back: at("tasks", o.Task),
	}, nil
}

func cancelRun(v *request, form url.Values) (*pageModel, error) {
	o, err := v.api.CancelOccurrence(v.ctx(), v.r.PathValue("run"), form.Get("reason"))
	return redirectTo(at("tasks", o.Task)), err
}
