package door

import (
	"strings"

	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/fsm/peer"
)

// Explanation says where a new session would go, and why.
type Explanation struct {
	Application string // "" is the default one
	Strategy    placement.Strategy
	Rules       []string // the rules that apply to the document; if there are none, every engine is allowed
	Engines     []ExplainedEngine
	Documents   []string // the documents that the path names, normalized as for grants
}

// ExplainedEngine is one engine as this door sees it.
type ExplainedEngine struct {
	placement.Explanation
	Rule string // the rule that excludes the engine, if Reason is RuledOut
}

// RuledOut means that a rule excludes an engine that could otherwise take the session.
const RuledOut placement.Reason = "rule"

// OtherApplication means that an engine belongs to another application.
const OtherApplication placement.Reason = "other-application"

// Explain ranks all engines for a request: first the eligible ones, best first, then the others with their reasons. It opens no
// session and queries no owner, so a real placement, which queries the best two, may differ. The application is chosen by host or,
// if host is "", by the document.
func (d *Door) Explain(host string, r balancer.FilterRequest) (Explanation, bool) {
	dir := d.cfg.Directory()
	if dir == nil {
		return Explanation{}, false
	}
	set := d.settings()
	if a := set.applications; a != nil {
		name, _, _ := strings.Cut(r.Document, ":")
		address := host
		if !strings.Contains(host, "/") {
			address += r.Path
		}
		if set = a.find(address); host == "" && a.named[name] != nil {
			set = a.named[name]
		}
		if p := a.pathAt([]byte(host), []byte(r.Path)); p != nil && set.Application.StripPrefix {
			r.Path = r.Path[len(p.path)-1:]
		}
		if prefix := set.Application.prefix; r.Document != "" && !strings.HasPrefix(r.Document, prefix) {
			r.Document = prefix + r.Document
		}
	}
	out := Explanation{Application: set.Application.Name, Strategy: placement.For(set.Place.Strategy, r.User, r.Document), Documents: set.documentsIn(r.Path)}
	all := d.balancer.Engines(dir, set.forBalancer(), r.Document)
	if out.Strategy.Needs().User {
		placement.Rendezvous([]byte("user\x00"+r.User), all)
	} else {
		placement.SlowStart(all, d.cfg.Now(), set.Place.SlowStart)
	}
	ruled := map[peer.EngineID]string{}
	if d.cfg.Rules != nil {
		out.Rules = d.cfg.Rules.Names(r.Document)
		for i := range all {
			if allowed, by := d.cfg.Rules.Narrow(r, all[i:i+1]); len(allowed) == 0 {
				ruled[all[i].Engine] = by
			}
		}
	}
	excluded := func(c *placement.Candidate) placement.Reason {
		switch eligible, _ := placement.Eligible(*c, placement.Request{}); {
		case !set.has(c.Engine):
			return OtherApplication
		case eligible && ruled[c.Engine] != "":
			return RuledOut
		}
		return ""
	}
	for _, l := range placement.Explain(out.Strategy, all, excluded) {
		e := ExplainedEngine{Explanation: l}
		if l.Reason == RuledOut {
			e.Rule = ruled[l.Engine]
		}
		out.Engines = append(out.Engines, e)
	}
	return out, true
}

// documentsIn returns the documents that a grant check would find in a request target.
func (s *Settings) documentsIn(address string) []string {
	path, query, _ := strings.Cut(address, "?")
	if path == "" || path[0] != '/' || !wellEscaped([]byte(path)) {
		return nil
	}
	r := &request{Request: &http1.Request{Path: []byte(path), Query: []byte(query)}, set: s}
	r.readAsked()
	var out []string
	for _, name := range r.asked.Documents {
		out = append(out, string(name))
	}
	return out
}
