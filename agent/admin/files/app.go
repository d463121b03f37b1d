package files

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/fsm"
)

// A deployment replaces an app's whole folder in one publication. See ADR 0082.

func (h *handlers) appRoutes() []rest.Route {
	return []rest.Route{
		fileRoute(http.MethodPost, "/v1/apps/{app}/deploy", "Replace all files of an app; streams the progress as JSON lines",
			h.replaceApp(deployedFiles)),
		fileRoute(http.MethodPost, "/v1/apps/{app}/rollback", "Undo an app's newest deployment; streams the progress as JSON lines",
			h.replaceApp(rolledBackFiles)),
	}
}

// appFolder is an app's folder in one view of the state.
type appFolder struct {
	view    fsm.View
	library *fsm.Library
	name    string
	rows    []*fsm.File // including those of deleted files
	newest  uint64      // the revision of the last change
}

func appFolderIn(v fsm.View, name string) appFolder {
	f := appFolder{view: v, library: v.Library(api.AppsLibrary), name: name}
	if f.library == nil {
		return f
	}
	for row := range v.FilesBelow(f.library.ID(), name+"/", "") {
		if strings.HasPrefix(row.Path, name+"/") { // A folder with another capitalization is another app, with its own tokens.
			f.rows, f.newest = append(f.rows, row), max(f.newest, row.Modified)
		}
	}
	return f
}

// AppNames returns the sorted names of the apps.
func AppNames(v fsm.View) []string {
	found := map[string]bool{}
	if l := v.Library(api.AppsLibrary); l != nil {
		for row := range v.FilesBelow(l.ID(), "", "") {
			if name, _, below := strings.Cut(row.Path, "/"); below && !found[name] && isPresent(row) {
				found[name] = true
			}
		}
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(found)), func(name string) bool { return apps.CheckName(name) != nil })
}

func isPresent(row *fsm.File) bool {
	_, there := row.Present()
	return there
}

// Deployments returns at most limit of the changes that the kept versions of an app's files record, newest first. It returns nil if
// there is no such app.
func Deployments(v fsm.View, app string, limit int) []api.Deployment {
	rows, all := appFolderIn(v, app).rows, map[uint64]api.Deployment{}
	if apps.CheckName(app) != nil || !slices.ContainsFunc(rows, isPresent) {
		return nil
	}
	for _, row := range rows {
		for _, x := range row.Versions() {
			all[x.Revision] = api.Deployment{Revision: x.Revision, At: x.At.Time(), By: x.By}
		}
	}
	out := slices.SortedFunc(maps.Values(all), func(a, b api.Deployment) int { return cmp.Compare(b.Revision, a.Revision) })
	return out[:min(len(out), limit)]
}

// Overtaken returns the problem for a request that another change of the same app has overtaken.
func Overtaken(app string) *api.Problem {
	return rest.NewProblem(http.StatusConflict, api.CodeConflict, "another deployment has changed app "+app+" in the meantime",
		"usher app list shows who made it; repeat yours if it should be the one that runs")
}

// replaceApp returns a handler that makes the result of content the only files of an app.
func (h *handlers) replaceApp(content func(*rest.Call, appFolder) ([]fsm.FileChange, error)) func(*rest.Call) {
	return func(c *rest.Call) {
		f, err := requestedApp(c)
		var want []fsm.FileChange
		if err == nil {
			want, err = content(c, f)
		}
		if err != nil {
			c.Fail(err)
			return
		}
		streamPublication(c, func(report progressFunc) (api.Published, error) {
			changes := f.changesTo(want)
			if len(changes) == 0 {
				return api.Published{At: f.newest, Nodes: []api.Ref{}}, nil
			}
			out, err := h.publish(c, f.library, f.guarded(changes), report)
			// The conditions miss a change of other files by usher file put, and first deployments without a common file.
			if err != nil && appFolderIn(c.Backend().View(), f.name).newest != f.newest && !c.ProblemOf(err).MaybeDone ||
				err == nil && len(appFolderIn(c.View, f.name).changesTo(want)) > 0 {
				return out, Overtaken(f.name)
			}
			return out, err
		})
	}
}

func requestedApp(c *rest.Call) (none appFolder, _ error) {
	name := c.Request.PathValue("app")
	if err := apps.CheckName(name); err != nil {
		return none, rest.Invalid(err.Error(), "")
	}
	if !c.Caller.Scope.IncludesApp(name) {
		return none, rest.OutOfScope(c.Caller.Scope, "app "+name)
	}
	v, err := c.Read()
	if err != nil {
		return none, err
	}
	_, err = libraryIn(v, api.AppsLibrary)
	return appFolderIn(v, name), err
}

func deployedFiles(c *rest.Call, f appFolder) (out []fsm.FileChange, _ error) {
	var in api.FileChanges
	if err := c.DecodeLarge(&in, maxChangesBody); err != nil {
		return nil, err
	}
	if n := len(in.Changes); n == 0 || n > fsm.MaxPublished {
		return nil, rest.Invalid(fmt.Sprintf("the app has %d files, but must have 1 to %d", n, fsm.MaxPublished), "")
	}
	for _, file := range in.Changes {
		if file.Path = f.name + "/" + file.Path; file.Delete || file.Etag != "" {
			return nil, rest.Invalid("a deployment lists the app's files, without delete and etag", "")
		}
		change, err := changeOf(c, f.view, f.library, file)
		if err != nil {
			return nil, err
		}
		out = append(out, change)
	}
	return out, nil
}

func rolledBackFiles(c *rest.Call, f appFolder) ([]fsm.FileChange, error) {
	var in api.Rollback
	if err := c.DecodeLarge(&in, rest.MaxBody); err != nil {
		return nil, err
	}
	if in.Revision != f.newest {
		return nil, Overtaken(f.name)
	}
	return f.previous()
}

// previous returns the files that the folder had before its newest change.
func (f appFolder) previous() (out []fsm.FileChange, _ error) {
	kept, lost := false, false
	for _, row := range f.rows {
		all := row.Versions()
		if row.Modified == f.newest {
			all = all[1:]
			kept, lost = kept || len(all) > 0, lost || len(all) == 0 && row.Created != f.newest
		}
		if len(all) > 0 && !all[0].Deleted {
			x := all[0]
			out = append(out, fsm.FileChange{Path: row.Path, Content: x.Content, Size: x.Size, Executable: x.Executable, Changed: x.Changed})
		}
	}
	// Cleaning leaves no trace of a deleted file. It goes by time, so it has spared this change only if one of its past versions is left.
	if lost || len(out) == 0 || !kept && f.library.Cleaned > f.newest {
		return nil, rest.NewProblem(http.StatusConflict, api.CodeConflict,
			"app "+f.name+" has no previous deployment, or usher library clean has deleted some of its files",
			"deploy the earlier version from your own copy")
	}
	return out, nil
}

// changesTo returns the changes that leave exactly the wanted files in the folder.
func (f appFolder) changesTo(want []fsm.FileChange) (out []fsm.FileChange) {
	wanted := map[string]bool{}
	for _, w := range want {
		wanted[w.Path] = true
		if is, there := f.view.File(f.library.ID(), w.Path).Present(); !there || is.Content != w.Content || is.Executable != w.Executable {
			out = append(out, w)
		}
	}
	for _, row := range f.rows {
		if !wanted[row.Path] && isPresent(row) && ignored(f.library, row.Path) == nil {
			out = append(out, fsm.FileChange{Path: row.Path, Deleted: true})
		}
	}
	return out
}

// guarded adds conditions to changes, so that only one of two deployments that began with the same folder takes effect. They might
// change different files, so each also publishes the folder's smallest file again.
func (f appFolder) guarded(changes []fsm.FileChange) []fsm.FileChange {
	var same *fsm.FileChange
	for _, row := range f.rows {
		if x, there := row.Present(); there && (same == nil || x.Size < same.Size) && ignored(f.library, row.Path) == nil {
			same = &fsm.FileChange{Path: row.Path, Content: x.Content, Size: x.Size, Executable: x.Executable, Changed: x.Changed}
		}
	}
	if same != nil && !slices.ContainsFunc(changes, func(c fsm.FileChange) bool { return c.Path == same.Path }) {
		changes = append(changes, *same)
	}
	for i := range changes {
		changes[i].If = fsm.Absent
		if row := f.view.File(f.library.ID(), changes[i].Path); isPresent(row) {
			changes[i].If = fsm.Match(row.Modified)
		}
	}
	return changes
}
