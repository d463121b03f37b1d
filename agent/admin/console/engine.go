package console

import (
	"context"
	"net/url"
	"strconv"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// EngineMark returns an engine's status badge. Health problems take precedence over the administrative state.
func (v *visit) EngineMark(e api.Engine) mark {
	switch {
	case e.Health == "":
		return mark{"", "wait", e.Name}
	case e.Health != peer.Healthy:
		return mark{"bad", "bad", e.Name + ", " + v.word(string(e.Health))}
	case e.State == peer.StateDraining:
		return mark{"", "pause", e.Name + ", " + v.T("draining")}
	}
	return mark{"", "ok", e.Name}
}

// UsageText is an engine's load with the signal that determined it, or "" if it is unknown.
func (v *visit) UsageText(u api.Usage) string {
	signal := string(u.Signal)
	switch u.Signal {
	case "":
		return ""
	case peer.SignalRequests:
		signal = v.T("requests")
	case peer.SignalProbe:
		signal = v.T("health probe")
	case peer.SignalProcess:
		signal = v.T("process")
	case peer.SignalMetrics:
		signal = v.T("metrics")
	case peer.SignalReport:
		signal = v.T("engine's report")
	case peer.SignalCPU:
		signal = v.T("CPU")
	case peer.SignalMemory:
		signal = v.T("memory")
	}
	if u.Saturated {
		return v.T("saturated") + " (" + signal + ")"
	}
	return v.Percent(u.Permille) + " (" + signal + ")"
}

// EngineActs returns the buttons for one of the node's engines.
func (p *nodePage) EngineActs(e api.Engine) []act {
	to := func(what string) string { return at("nodes", p.Node.Name, "engines", e.Name, what) }
	state := act{Name: p.T("Drain"), Href: to("drain"), Needs: "operator"}
	if e.State == peer.StateDraining {
		state.Name, state.Href = p.T("Activate"), to("activate")
	}
	return p.acts(state, act{Name: p.T("Weight"), Href: to("weigh"), Needs: "operator"})
}

// engineAsked fetches the engine identified by the URL path.
func (v *visit) engineAsked() (api.Engine, error) {
	return v.api.Engine(v.ctx(), peer.MakeEngineID(peer.ID(v.r.PathValue("node")), v.r.PathValue("engine")))
}

// engineCommand returns a "usher node" command line that is limited to one engine.
func engineCommand(do string, e api.Engine, more ...string) string {
	return command(append([]string{"usher", "node", do, e.Node.Name, "--engine", e.Name}, more...)...)
}

func askDrainEngine(v *visit) (*question, error) {
	e, err := v.engineAsked()
	if err != nil {
		return nil, err
	}
	q := &question{
		Title: v.T("Drain engine %s on %s?", e.Name, e.Node.Name), Text: []string{v.T("New sessions will go to other engines.")},
		Fields:  []field{{Name: "reason", Label: v.T("Reason"), Hint: v.T("Engine upgrade")}},
		Command: engineCommand("drain", e), Do: v.T("Drain"), Back: at("nodes", e.Node.Name),
	}
	if e.Sessions > 0 {
		q.Text = append(q.Text, v.Count(e.Sessions, "The open session continues until it ends.", "The %s open sessions continue until they end."))
	}
	if len(e.Runs) > 0 {
		q.Text = append(q.Text, v.T("These task runs continue until they finish: %s.", v.Some(e.Runs)))
	}
	return q, nil
}

func drainEngine(v *visit, form url.Values) (*sheet, error) {
	return v.setEngineState(form, v.api.DrainEngine)
}

func askActivateEngine(v *visit) (*question, error) {
	e, err := v.engineAsked()
	if err != nil {
		return nil, err
	}
	return &question{
		Title: v.T("Activate engine %s on %s?", e.Name, e.Node.Name), Text: []string{v.T("It starts accepting new sessions immediately.")},
		Command: engineCommand("activate", e), Do: v.T("Activate"), Back: at("nodes", e.Node.Name),
	}, nil
}

func activateEngine(v *visit, form url.Values) (*sheet, error) {
	return v.setEngineState(form, v.api.ActivateEngine)
}

func (v *visit) setEngineState(form url.Values, set func(context.Context, peer.EngineID, api.StateChange, ...api.Option) (api.Engine, error)) (*sheet, error) {
	node := v.r.PathValue("node")
	_, err := set(v.ctx(), peer.MakeEngineID(peer.ID(node), v.r.PathValue("engine")), api.StateChange{Reason: form.Get("reason")})
	return goTo(at("nodes", node)), err
}

func askWeighEngine(v *visit) (*question, error) {
	e, err := v.engineAsked()
	if err != nil {
		return nil, err
	}
	return &question{
		Title: v.T("Weight of engine %s on %s", e.Name, e.Node.Name), Command: engineCommand("set", e, "--weight", strconv.Itoa(e.Weight)),
		Fields: []field{{
			Name: "weight", Label: v.T("Weight"), Value: strconv.Itoa(e.Weight), Kind: "number",
			Help: v.T("Share of new sessions relative to the other engines on %s, from 1 to 1000. The default is 100.", e.Node.Name),
		}},
		Do: v.T("Save"), Back: at("nodes", e.Node.Name),
	}, nil
}

func weighEngine(v *visit, form url.Values) (*sheet, error) {
	weight, err := number(v, form, "weight")
	if err != nil {
		return nil, err
	}
	node := v.r.PathValue("node")
	_, err = v.api.UpdateEngine(v.ctx(), peer.MakeEngineID(peer.ID(node), v.r.PathValue("engine")), api.EngineUpdate{Weight: &weight})
	return goTo(at("nodes", node)), err
}
