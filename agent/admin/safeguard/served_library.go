package safeguard

import (
	"cmp"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/glob"
	libraries "github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/agent/projection"
	"github.com/ushercluster/usher/fsm"
)

// The writers of a served library publish to its users, and their scripts run in the same origin as everything else on its host.

// Library returns a library as the change leaves it, or nil. The preview of a single command lacks the libraries that it does not concern.
func (t Trial) Library(name string) *fsm.Library {
	return cmp.Or(t.After.Library(name), t.Before.Library(name))
}

// unfitLibrary refuses to serve a library that does not exist, or that has the data of apps under a name of the operator's choice.
func (t Trial) unfitLibrary() *Refusal {
	for _, put := range commandsOf[*fsm.PutApplication](t) {
		name, _ := put.Application.Library()
		refusal := &Refusal{Section: "applications", Name: put.Application.Name}

		switch l := t.Library(name); {
		case name == "" || t.IsRestore:
			continue
		case l == nil:
			refusal.Text, refusal.Next = "there is no library "+name, "first run usher library add "+name
		case strings.HasPrefix(l.By, "node:") || len(appsWithData(t.Before, l)) > 0:
			refusal.Text, refusal.Next = "usher manages library "+name+", which has the data of apps", "copy the files to another library"
		default:
			continue
		}
		return refusal
	}
	return nil
}

// servedLibraries asks before an application serves other files than before, or begins to share its host with something else.
func (t Trial) servedLibraries() (out []api.Caution) {
	for _, a := range t.After.Applications() {
		name, folder := a.Library()
		if name == "" || t.Library(name) == nil {
			continue
		}

		old, neighbors := t.Before.Application(a.Name), t.neighborsOf(t.After, a)
		isKnown := old != nil && slices.Equal(old.EngineURLs, a.EngineURLs)
		isNew := func(neighbor string) bool { return !slices.Contains(t.neighborsOf(t.Before, old), neighbor) }
		if isKnown && !slices.ContainsFunc(neighbors, isNew) {
			continue
		}

		text := t.T("application %s serves every file in %s, now and later; these can write there: %s", a.Name, name+"/"+folder,
			excerpt.List(t.writersOf(t.Library(name), folder), 20, ", "))
		if len(neighbors) == 0 {
			text += "; " + t.T("it shares its host with nothing else")
		} else {
			text += "; " + t.T("their scripts can act as any user of what shares its host: %s", excerpt.List(neighbors, 20, ", "))
		}
		out = slices.Concat(out, lockout(text), t.emptyFolder(name, folder))
	}
	return out
}

// emptyFolder warns if a stored library has no file in a folder, which is then probably misspelled.
func (t Trial) emptyFolder(library, folder string) []api.Caution {
	l := t.Before.Library(library)
	if l == nil || folder == "" {
		return nil
	}

	stored := libraries.PathOf(library, folder)
	for f := range t.Before.FilesBelow(l.ID(), stored, "") {
		if _, isPresent := f.Present(); isPresent && strings.HasPrefix(f.Path, stored) {
			return nil
		}
	}
	return Warning(t.T("there is no file in %s yet; the folder's name must match exactly, including case", library+"/"+folder))
}

// writersOf describes who can change the files in a folder of a library.
func (t Trial) writersOf(l *fsm.Library, folder string) []string {
	out := []string{t.T("administrators")}
	if l.Mode == fsm.ModeFolder {
		out = append(out, t.T("everyone who can write the library's folder on a node"))
	}

	operators, _ := grant.Operators(fsm.TextKey(fsm.SignInRoles).In(t.After)) // The setting has been validated.
	for _, o := range operators {
		if o.Role == fsm.RoleAuthor {
			out = append(out, strings.TrimSuffix(o.Text, "="+string(fsm.RoleAuthor)))
		}
	}

	reaches := func(pattern string) bool {
		return glob.Overlap(strings.ToLower(pattern), strings.ToLower(l.Name+"/"+folder+"*"))
	}
	for _, k := range t.Before.Tokens() {
		isValid := k.Revoked == 0 && (k.Expires == 0 || t.Now.Before(k.Expires.Time()))
		isInScope := !k.Scoped() || slices.ContainsFunc(k.Documents, reaches)
		if isValid && isInScope && k.Role == fsm.RoleAuthor {
			out = append(out, t.T("token %s", k.Name))
		}
	}

	// A route's preview has no tasks, and a cluster file may add some.
	for _, v := range []fsm.View{t.Before, t.After} {
		for _, task := range v.Tasks() {
			text := t.T("task %s", task.Name)
			if slices.ContainsFunc(orZero(v.TaskFiles(task.Name)).Writes, reaches) && !slices.Contains(out, text) {
				out = append(out, text)
			}
		}
	}
	return out
}

// neighborsOf describes what else browsers find at an application's hosts. They do not keep paths apart.
func (t Trial) neighborsOf(v fsm.View, a *fsm.Application) (out []string) {
	for _, other := range v.Applications() {
		if other.Name != a.Name && shareHost(a, other) {
			out = append(out, t.T("application %s", other.Name))
		}
	}

	// The default application has the rest of a host, unless another one has all of it.
	leavesRest := func(address string) bool {
		host, _, hasPath := strings.Cut(address, "/")
		hasWhole := func(other *fsm.Application) bool { return slices.Contains(other.Hosts, host) }
		return hasPath && !slices.ContainsFunc(v.Applications(), hasWhole)
	}
	if slices.ContainsFunc(a.Hosts, leavesRest) && !grant.DefaultUnused(v) {
		out = append(out, t.T("application %s", fsm.DefaultApplication))
	}

	if projection.ServesHost(v, a, signInHost(v)) {
		out = append(out, t.T("the sign-in pages"))
	}
	return out
}

// shareHost reports whether one host may lead to both applications. Of two whole hosts, the more specific one takes all requests.
func shareHost(a, b *fsm.Application) bool {
	for _, x := range a.Hosts {
		for _, y := range b.Hosts {
			one, _, hasPath := strings.Cut(x, "/")
			other, _, otherHasPath := strings.Cut(y, "/")
			areNames := one != fsm.AnyHost && other != fsm.AnyHost
			overlap := one == other || areNames && glob.Overlap(one, other)
			if overlap && (hasPath || otherHasPath) {
				return true
			}
		}
	}
	return false
}
