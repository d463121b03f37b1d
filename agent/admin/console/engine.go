package console

import (
	"context"
	"net/url"
	"strconv"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// EngineBadge returns an engine's status badge. Health problems take precedence over the administrative state.
func (v *request) EngineBadge(e api.Engine) badge {
	switch {
	case e.Health == "":
		return badge{"", "wait", e.Name}
	case e.Health != peer.Healthy:
		return badge{"bad", "bad", e.Name + ", " + v.word(string(e.Health))}
	case e.State == peer.StateDraining:
		return badge{"", "pause", e.Name + ", " + v.T("draining")}
	}
	return badge{"", "ok", e.Name}
}

// UsageText is an engine's load with the signal that determined it, or "" if it is unknown.
func (v *request) UsageText(u api.Usage) string {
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

// EngineButtons returns the buttons for one of the node's engines.
func (p *nodePage) EngineButtons(e api.Engine) []button {
	to := func(what string) string { return at("nodes", p.Node.Name, "engines", e.Name, what) }
	state := button{Name: p.T("Drain"), Href: to("drain"), Needs: "operator"}
	if e.State == peer.StateDraining {
		state.Name, state.Href = p.T("Activate"), to("activate")
	}
	return p.buttons(state, button{Name: p.T("Weight"), Href: to("weigh"), Needs: "operator"})
}

// requestedEngine fetches the engine identified by the URL path.
func (v *request) requestedEngine() (api.Engine, error) {
	return v.api.Engine(v.ctx(), peer.MakeEngineID(peer.ID(v.r.PathValue("node")), v.r.PathValue("engine")))
}

// engineCommand returns a "usher node" command line that is limited to one engine.
func engineCommand(do string, e api.Engine, more ...string) string {
	return command(append([]string{"usher", "node", do, e.Node.Name, "--engine", e.Name}, more...)...)
}

func drainEngineDialog(v *request) (*dialog, error) {
	e, err := v.requestedEngine()
	if err != nil {
		return nil, err
	}
	q := &dialog{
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

func drainEngine(v *request, form url.Values) (*pageModel, error) {
	return v.setEngineState(form, v.api.DrainEngine)
}

func activateEngineDialog(v *request) (*dialog, error) {
	e, err := v.requestedEngine()
	if err != nil {
		return nil, err
	}
	return &dialog{
		Title: v.T("Activate engine %s on %s?", e.Name, e.Node.Name), Text: []string{v.T("It starts accepting new sessions immediately.")},
		Command: engineCommand("activate", e), Do: v.T("Activate"), Back: at("nodes", e.Node.Name),
	}, nil
}

func activateEngine(v *request, form url.Values) (*pageModel, error) {
	return v.setEngineState(form, v.api.ActivateEngine)
}

func (v *request) setEngineState(form url.Values, set func(context.Context, peer.EngineID, api.StateChange, ...api.Option) (api.Engine, error)) (*pageModel, error) {
	node := v.r.PathValue("node")
	_, err := set(v.ctx(), peer.MakeEngineID(peer.ID(node), v.r.PathValue("engine")), api.StateChange{Reason: form.Get("reason")})
	return redirectTo(at("nodes", node)), err
}

func weighEngineDialog(v *request) (*dialog, error) {
	e, err := v.requestedEngine()
	if err != nil {
		return nil, err
	}
	return &dialog{
		Title: v.T("Weight of engine %s on %s", e.Name, e.Node.Name), Command: engineCommand("set", e, "--weight", strconv.Itoa(e.Weight)),
		Fields: []field{{
			Name: "weight", Label: v.T("Weight"), Value: strconv.Itoa(e.Weight), Kind: "number",
			Help: v.T("Share of new sessions relative to the other engines on %s, from 1 to 1000. The default is 100.", e.Node.Name),
		}},
		Do: v.T("Save"), Back: at("nodes", e.Node.Name),
	}, nil
}

func weighEngine(v *request, form url.Values) (*pageModel, error) {
	weight, err := number(v, form, "weight")
	if err != nil {
		return nil, err
	}
	node := v.r.PathValue("node")
	_, err = v.api.UpdateEngine(v.ctx(), peer.MakeEngineID(peer.ID(node), v.r.PathValue("engine")), api.EngineUpdate{Weight: &weight})
	return redirectTo(at("nodes", node)), err
}
