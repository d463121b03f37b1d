package safeguard

import (
	"slices"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/fsm"
)

// A Bypass is a server that two applications define as their engine, and that one of them opens to users whom the other refuses.
type Bypass struct {
	Strict, Open string // the names of the applications
	URL          string
}

// Text describes the bypass.
func (b Bypass) Text(l locale.Locale) string {
	return l.T("application %s opens %s to users whom application %s refuses there", b.Open, b.URL, b.Strict)
}

// Bypasses returns at most one bypass for each ordered pair of applications.
func Bypasses(v fsm.View) (out []Bypass) {
	owners := map[string][]*fsm.Application{}
	for _, a := range v.Applications() {
		for _, url := range a.EngineURLs {
			owners[engine.ServerOf(url)] = append(owners[engine.ServerOf(url)], a)
		}
	}

	for _, open := range v.Applications() {
		compared := map[*fsm.Application]bool{open: true}
		for _, url := range open.EngineURLs {
			for _, strict := range owners[engine.ServerOf(url)] {
				if compared[strict] || !haveServer(v, url, strict, open) {
					continue
				}

				compared[strict] = true
				if grant.AdmitsMore(v, open, strict) {
					out = append(out, Bypass{strict.Name, open.Name, url})
				}
			}
		}
	}
	return out
}

// haveServer reports whether all of some applications, which may be nil, reach the same server at a URL.
func haveServer(v fsm.View, url string, all ...*fsm.Application) bool {
	isSame := func(other string) bool { return engine.ServerOf(other) == engine.ServerOf(url) }
	if slices.ContainsFunc(all, func(a *fsm.Application) bool { return a == nil || !slices.ContainsFunc(a.EngineURLs, isSame) }) {
		return false
	}

	// On loopback, each node has its own server.
	u, err := engine.ParseURL(url)
	runsAll := func(n *fsm.Node) bool {
		return !slices.ContainsFunc(all, func(a *fsm.Application) bool { return !a.Selects(n) })
	}
	return err == nil && (!engine.IsLoopback(u) || slices.ContainsFunc(v.Nodes(), runsAll))
}

// opens reports whether the change gives the open application a server that the strict one was protecting already.
func (t Trial) opens(b Bypass) bool {
	strict, open := t.Before.Application(b.Strict), t.Before.Application(b.Open)
	return haveServer(t.Before, b.URL, strict) && !haveServer(t.Before, b.URL, strict, open)
}

// changedBypasses returns the bypasses that the change creates.
func (t Trial) changedBypasses() []Bypass {
	all := Bypasses(t.After)
	if len(all) == 0 {
		return nil
	}

	known := Bypasses(t.Before)
	return slices.DeleteFunc(all, func(b Bypass) bool { return slices.Contains(known, b) })
}

func (t Trial) newBypasses() (out []api.Widening) {
	for _, b := range t.changedBypasses() {
		if t.opens(b) {
			out = append(out, api.Widening{Text: b.Text(t.Locale)})
		}
	}
	return out
}

// lateBypasses warns of a restriction that misses another application of the same server. It does not ask, because it opens nothing.
func (t Trial) lateBypasses() (out []api.Caution) {
	for _, b := range t.changedBypasses() {
		if !t.opens(b) {
			out = append(out, warning(b.Text(t.Locale))...)
		}
	}
	return out
}
