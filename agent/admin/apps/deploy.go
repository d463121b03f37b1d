package apps

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/files"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	appengine "github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/fsm"
)

// A deployment replaces an app's whole folder in one publication. See ADR 0082.

func (h *Service) deployRoutes() []rest.Route {
	return []rest.Route{
		files.TransferRoute(http.MethodPost, "/v1/apps/{app}/deploy", "Replace all files of an app; streams the progress as JSON lines",
			changeApp(h.deployApp), files.WithDiscard),
		files.TransferRoute(http.MethodPost, "/v1/apps/{app}/rollback",
			"Return to an earlier deployment of an app; streams the progress as JSON lines", changeApp(h.rollBackApp), files.WithDiscard),
		files.TransferRoute(http.MethodPost, "/v1/apps/{app}/remove",
			"Delete an app's files, data, secrets, grants and tokens; streams the progress as JSON lines", changeApp(h.removeApp)),
	}
}

// appFolder is an app's folder in one view of the state.
type appFolder struct {
	view    fsm.View
	library *fsm.Library
	name    string
	rows    []*fsm.File // including those of deleted files, but not that of a script's output
	newest  uint64      // the revision of the last change
}

// folderIn returns an app's folder in the library of its code or of its data.
func folderIn(v fsm.View, library, name string) appFolder {
	f := appFolder{view: v, library: v.Library(library), name: name}
	if f.library == nil {
		return f
	}
	for row := range v.FilesBelow(f.library.ID(), name+"/", "") {
		if library == api.AppsLibrary && isOutput(row.Path) {
			continue
		}
		if strings.HasPrefix(row.Path, name+"/") { // A folder with another capitalization is another app, with its own tokens.
			f.rows, f.newest = append(f.rows, row), max(f.newest, row.Modified)
		}
	}
	return f
}

func appFolderIn(v fsm.View, name string) appFolder {
	f := folderIn(v, api.AppsLibrary, name)
	if all := v.Deployments(name); len(all) > 0 { // Cleaning may have removed the files that the last change has deleted.
		f.newest = all[0].Code.Revision
	}
	return f
}

func isPresent(row *fsm.File) bool {
	_, there := row.Present()
	return there
}

// overtaken returns the problem for a request that another change of the same app has overtaken.
func overtaken(app string) *api.Problem {
	return rest.NewProblem(http.StatusConflict, api.CodeConflict, "another deployment has changed app "+app+" in the meantime",
		"usher app list shows who made it; repeat yours if it should be the one that runs")
}

// publication makes a change that has been checked.
type publication = func(files.ProgressFunc) (api.Published, error)

// changeApp returns a handler that streams the progress of what prepare returns.
func changeApp(prepare func(*rest.Call, appFolder) (publication, error)) func(*rest.Call) {
	return func(c *rest.Call) {
		f, err := requestedFolder(c)
		var publish publication
		if err == nil {
			publish, err = prepare(c, f)
		}
		if err != nil {
			c.Fail(err)
			return
		}
		files.StreamPublication(c, publish)
	}
}

func (h *Service) deployApp(c *rest.Call, f appFolder) (publication, error) {
	want, err := deployedFiles(c, f)
	if _, says := h.declaredData(c, f.name, want); err == nil && !says && h.hasData(c, f) {
		err = rest.NewProblem(http.StatusConflict, api.CodeDetachesData,
			"nothing was deployed, because the new version lacks data: true, so app "+f.name+" would no longer see what it has saved",
			"add that line to "+appSettings+", or the line data: false if that is intended")
	}
	if err != nil {
		return nil, err
	}

	history, err := h.resumedHistory(c, f, want)
	if err != nil {
		return nil, err
	}

	c.Caution(h.replacementCautions(c, f, want)...)
	if err := h.checkSavedFiles(c, f, want); err != nil {
		return nil, err
	}

	want, err = h.withReadOnlyMark(c, f, slices.Concat(want, history))
	if err != nil {
		return nil, err
	}
	return func(report files.ProgressFunc) (api.Published, error) { return h.switchCode(c, f, want, report) }, h.requireConsent(c, f, want)
}

// requireConsent asks everything about replacing an app's code at once, before the app is stopped.
func (h *Service) requireConsent(c *rest.Call, f appFolder, want []fsm.FileChange) error {
	if err := h.checkHistories(c, f.changesTo(want)); err != nil {
		return err
	}
	return c.RequireConsent()
}

// replaceCode makes want the only files of an app. With always, that is a deployment even if the app has these files already.
func (h *Service) replaceCode(
	c *rest.Call, f appFolder, want []fsm.FileChange, always bool, report files.ProgressFunc,
) (api.Published, error) {
	changes := f.changesTo(want)
	if len(changes) == 0 && !always {
		return f.refreshAgain(c)
	}
	// If this is the first deployment to be recorded, a rollback must find the one before it. A conflict shows below.
	if slices.ContainsFunc(f.rows, isPresent) {
		err := recordDeployment(c, f.view, fsm.RecordDeployment{App: f.name, Revision: f.newest})
		if err != nil && c.ProblemOf(err).Code != api.CodeConflict {
			return api.Published{}, err
		}
	}

	// A rollback brings its output along. That has no condition, because a run may publish at any time.
	changes = f.guarded(changes)
	if i := slices.IndexFunc(want, func(w fsm.FileChange) bool { return isOutput(w.Path) }); i >= 0 {
		changes = append(changes, want[i])
	}

	out, err := h.Publish(c, f.library, changes, report)
	if err == nil {
		out.Run = requestedRefresh(c.View, f.name, out.At)
	}

	// The conditions miss a change of other files by usher file put, and first deployments without a common file.
	lostToAnother := err != nil && appFolderIn(c.Backend().View(), f.name).newest != f.newest && !c.ProblemOf(err).MaybeDone
	mixedWithAnother := err == nil && len(appFolderIn(c.View, f.name).changesTo(want)) > 0
	if lostToAnother || mixedWithAnother {
		return out, overtaken(f.name)
	}
	return out, err
}

func requestedFolder(c *rest.Call) (none appFolder, _ error) {
	name := c.Request.PathValue("app")
	if err := appengine.CheckName(name); err != nil {
		return none, rest.Invalid(err.Error(), "")
	}
	if !c.Caller.Scope.IncludesApp(name) {
		return none, rest.OutOfScope(c.Caller.Scope, "app "+name)
	}
	v, err := c.Read()
	if err != nil {
		return none, err
	}
	_, err = files.FindLibrary(v, api.AppsLibrary)
	return appFolderIn(v, name), err
}

func deployedFiles(c *rest.Call, f appFolder) (out []fsm.FileChange, _ error) {
	var in api.FileChanges
	if err := c.DecodeLarge(&in, files.MaxChangesBody); err != nil {
		return nil, err
	}
	if n := len(in.Changes); n == 0 || n > fsm.MaxPublished {
		return nil, rest.Invalid(fmt.Sprintf("the app has %d files, but must have 1 to %d", n, fsm.MaxPublished), "")
	}
	for _, file := range in.Changes {
		if file.Path = f.name + "/" + file.Path; file.Delete || file.Etag != "" {
			return nil, rest.Invalid("a deployment lists the app's files, without delete and etag", "")
		}
		change, err := files.ChangeOf(c, f.view, f.library, file)
		if err != nil {
			return nil, err
		}
		if !isOutput(change.Path) { // A downloaded app has it.
			out = append(out, change)
		}
	}
	return out, nil
}

// previous returns the files that the folder had before its newest change.
func (f appFolder) previous() (out []fsm.FileChange, _ error) {
	kept, lost := false, false
	for _, row := range f.rows {
		all := row.Versions()
		if row.Modified == f.newest {
			all = all[1:]
			kept = kept || len(all) > 0
			lost = lost || len(all) == 0 && row.Created != f.newest
		}
		if len(all) > 0 && !all[0].Deleted {
			out = append(out, changeTo(row.Path, all[0]))
		}
	}

	// Cleaning leaves no trace of a deleted file. It goes by time, so it has spared this change only if one of its past versions is left.
	mayBeCleaned := !kept && f.library.Cleaned > f.newest
	if lost || mayBeCleaned || len(out) == 0 {
		return nil, rest.NewProblem(http.StatusConflict, api.CodeConflict,
			"app "+f.name+" has no previous deployment, or usher library clean has deleted some of its files",
			"deploy the earlier version from your own copy")
	}
	return out, nil
}

func changeTo(path string, x fsm.Version) fsm.FileChange {
	return fsm.FileChange{Path: path, Content: x.Content, Size: x.Size, Executable: x.Executable, Changed: x.Changed}
}

// changesTo returns the changes that leave exactly the wanted files in the folder.
func (f appFolder) changesTo(want []fsm.FileChange) (out []fsm.FileChange) {
	wanted := map[string]bool{}
	for _, w := range want {
		if f.library.Name == api.AppsLibrary && isOutput(w.Path) {
			continue
		}
		wanted[w.Path] = true
		is, there := f.view.File(f.library.ID(), w.Path).Present()
		isSame := there && is.Content == w.Content && is.Executable == w.Executable
		if w.Deleted && there || !w.Deleted && !isSame {
			out = append(out, w)
		}
	}
	for _, row := range f.rows {
		if !wanted[row.Path] && isPresent(row) && files.CheckNotIgnored(f.library, row.Path) == nil {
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
		if x, there := row.Present(); there && (same == nil || x.Size < same.Size) && files.CheckNotIgnored(f.library, row.Path) == nil {
			same = new(changeTo(row.Path, x))
		}
	}
	if same != nil && !slices.ContainsFunc(changes, func(c fsm.FileChange) bool { return c.Path == same.Path }) {
		changes = append(changes, *same)
	}
	for i := range changes {
		changes[i].If = conditionOf(f.view, f.library.ID(), changes[i].Path)
	}
	return changes
}
