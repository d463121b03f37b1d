package safeguard

import (
	"slices"
	"strings"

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
				admitsMore := grant.AdmitsMore(v, open, strict) || hasShiftedPaths(v, open, strict)
				if admitsMore && !areKeptApart(v, open, strict) {
					out = append(out, Bypass{strict.Name, open.Name, url})
				}
			}
		}
	}
	return out
}

// areKeptApart reports whether two applications have separate prefixes of the same hosts, which their server sees too. The door then
// refuses every spelling of a path that leads from open to strict.
func areKeptApart(v fsm.View, open, strict *fsm.Application) bool {
	changesPaths := func(a *fsm.Application) bool {
		library, _ := a.Library() // Its folder is at the prefix, even if that is not stripped.
		isStripped := fsm.DoorStripPrefix.In(v.For(a)) && !slices.Equal(fsm.PrefixesOf(a.Hosts), []string{""})
		return library != "" || isStripped || len(a.DocumentHosts()) > 0
	}
	if changesPaths(open) || changesPaths(strict) || folderOf(v, open) != folderOf(v, strict) {
		return false
	}

	for _, address := range open.Hosts {
		host, _, _ := strings.Cut(address, "/")
		for _, prefix := range fsm.PrefixesOf(strict.Hosts) {
			// A prefix within strict's takes a part of what that protects. Some servers ignore case.
			reserved := host + prefix + "/"
			isWithin := strings.HasPrefix(strings.ToLower(address+"/"), strings.ToLower(reserved))
			if isWithin || !slices.Contains(strict.Hosts, reserved) {
				return false
			}
		}
	}
	return true
}

// hasShiftedPaths reports whether two applications have grants for paths that are relative to different folders. Equal patterns then
// protect different files.
func hasShiftedPaths(v fsm.View, a, b *fsm.Application) bool {
	hasPaths := func(of *fsm.Application) bool {
		return slices.ContainsFunc(v.GrantsOf(of.Name), func(g *fsm.Grant) bool { return g.Path != "" })
	}
	return folderOf(v, a) != folderOf(v, b) && hasPaths(a) && hasPaths(b)
}

// haveServer reports whether all of some applications, which may be nil, reach the same server at a URL.
func haveServer(v fsm.View, url string, all ...*fsm.Application) bool {
	isSame := func(other string) bool { return engine.ServerOf(other) == engine.ServerOf(url) }
	if slices.ContainsFunc(all, func(a *fsm.Application) bool { return a == nil || !slices.ContainsFunc(a.EngineURLs, isSame) }) {
		return false
	}

	// Neither a library's folder nor door.engine_prefix lets users out, so applications in separate ones have nothing in common.
	for _, a := range all[1:] {
		first, other := folderOf(v, all[0]), folderOf(v, a)
		if !strings.HasPrefix(first, other) && !strings.HasPrefix(other, first) {
			return false
		}
	}

	// On loopback, each node has its own server.
	u, err := engine.ParseURL(url)
	runsAll := func(n *fsm.Node) bool {
		return !slices.ContainsFunc(all, func(a *fsm.Application) bool { return !a.Selects(n) })
	}
	return err == nil && (!engine.IsLoopback(u) || slices.ContainsFunc(v.Nodes(), runsAll))
}

// folderOf returns the part of its server or library to which an application is confined, in lowercase and between slashes.
func folderOf(v fsm.View, a *fsm.Application) string {
	_, folder := a.Library()
	return strings.ToLower(v.EnginePrefix(a) + "/" + folder) // Some servers ignore case.
}

// newBypasses returns the bypasses that the change creates: as widenings if they open a protected server, and as warnings if a restriction
// only misses the other application.
func (t Trial) newBypasses() (opened []api.Widening, missed []api.Caution) {
	all := Bypasses(t.After)
	if len(all) == 0 {
		return nil, nil
	}

	known := Bypasses(t.Before)
	for _, b := range all {
		strict, open := t.Before.Application(b.Strict), t.Before.Application(b.Open)
		switch {
		case slices.Contains(known, b):
		case haveServer(t.Before, b.URL, strict) && !haveServer(t.Before, b.URL, strict, open):
			opened = append(opened, api.Widening{Text: b.Text(t.Locale)})
		// To admit a user to both applications, a script has to begin with one of them.
		case t.writes(b.Open) && !t.writes(b.Strict):
			opened = append(opened, api.Widening{Text: b.Text(t.Locale), Named: true})
		default:
			missed = append(missed, Warning(b.Text(t.Locale))...)
		}
	}
	return opened, missed
}

// writes reports whether the change stores an application that remains, or one of its grants.
func (t Trial) writes(application string) bool {
	isWritten := func(g *fsm.Grant) bool { return g.Application == application && t.Before.Grant(g.Name) != g }
	return t.Before.Application(application) != t.After.Application(application) || slices.ContainsFunc(t.After.Grants(), isWritten)
}
