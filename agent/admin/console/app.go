package console

import (
	"archive/zip"
	"bytes"
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/fsm"
)

const (
	appLogLines = 200
	trialWait   = 20 * time.Second // how long a form waits for an app to start

	// Limits of an uploaded app. maxForm limits the zip file itself.
	maxZipFiles = 2_000
	maxZipBytes = 256 << 20
)

func listApps(v *request) (*pageModel, error) {
	l, err := v.api.Apps(v.ctx())
	if err != nil {
		return nil, err
	}
	v.calls.gathered = true
	t := table{
		Title: v.T("Apps"), Of: v.T("App"), Head: []string{v.T("State"), v.T("Address"), v.T("Access"), v.T("Published")},
		None: v.T("No app has been deployed yet. Deploy one with usher app deploy."),
	}
	for _, a := range l.Items {
		var sum api.AppNode
		for _, n := range a.Nodes {
			sum.Processes, sum.Users, sum.Bytes, sum.Error = sum.Processes+n.Processes, sum.Users+n.Users, sum.Bytes+n.Bytes, cmp.Or(sum.Error, n.Error)
		}
		state, address, last := v.appState(sum), cell{Text: a.URL}, a.Deployments[0]
		if len(a.Nodes) == 0 {
			state = cell{Badge: badge{"bad", "bad", v.T("failed")}, More: v.T("No node runs an engine for apps.")}
		}
		if isWebAddress(a.URL) {
			address.Href = a.URL
		}
		t.Rows = append(t.Rows, row{Name: a.Name, Href: at("apps", a.Name), Cells: []cell{
			state, address, {Text: v.AudienceText(a.OpenTo)}, {Text: v.When(last.At), More: v.Who(last.By)},
		}})
	}
	page := &pageModel{Title: v.T("Apps"), Lead: v.T("Shiny, Streamlit and other apps that usher starts when a user opens them.")}
	return v.tables(page, v.withRefreshes([]table{t}, l.Items...)...), nil
}

func isWebAddress(url string) bool {
	return strings.HasPrefix(url, "http://") || strings.HasPrefix(url, "https://")
}

func (v *request) appState(n api.AppNode) cell {
	switch {
	case n.Error != "":
		return cell{Badge: badge{"bad", "bad", v.T("failed")}, More: n.Error}
	case n.Processes > 0:
		return cell{Badge: badge{"on", "on", v.Running(api.Document{Processes: n.Processes, Users: n.Users, Bytes: n.Bytes})}}
	}
	return cell{Badge: badge{"", "off", v.T("starts on demand")}}
}

// appPage shows an app's state on each node, its deployments and its log.
type appPage struct {
	tablesPage
	ShowsLog bool
	Log      []api.DocumentLine
}

func showApp(v *request) (*pageModel, error) {
	a, err := v.api.App(v.ctx(), v.r.PathValue("app"))
	if err != nil {
		return nil, err
	}
	v.calls.gathered = true
	p := &appPage{tablesPage: tablesPage{&v.view, []table{v.appAccess(a), v.appNodes(a), v.appVersions(a), v.appDeployments(a)}}, ShowsLog: v.May("author") || v.May("operator")}
	p.Tables = v.withRefreshes(p.Tables, a)
	s := &pageModel{Title: a.Name, Lead: a.URL, Up: &link{v.T("Apps"), at("apps")}, Parts: []string{"app-log", "tables"}, Data: p}
	all := []button{{Name: v.T("Open app"), Href: a.URL, Page: true, Off: !isWebAddress(a.URL)}}
	if p.ShowsLog {
		l, err := v.api.AppLog(v.ctx(), a.Name, api.Page(appLogLines, ""))
		if err != nil {
			return nil, err
		}
		p.Log, all = l.Items, append(all, button{Name: v.T("Restart"), Href: at("apps", a.Name, "restart")})
	}
	s.Buttons = v.buttons(append(all,
		button{Name: v.T("Roll back"), Href: at("apps", a.Name, "rollback"), Needs: "author", Off: len(a.Deployments) < 2},
		button{Name: v.T("Upload new version"), Href: at("apps", a.Name, "upload"), Needs: "author", Class: "main"},
	)...)
	return s, nil
}

// appAccess says who can open an app, and leads to its grants.
func (v *request) appAccess(a api.App) table {
	application, _, named := strings.Cut(a.Document, ":")
	if !named {
		application = fsm.DefaultApplication
	}
	return table{
		Title: v.T("Access"), None: v.T("Who can open it: %s.", cmp.Or(v.AudienceText(a.OpenTo), v.T("no one"))),
		Buttons: v.buttons(
			button{Name: v.T("Grants"), Href: at("people") + "?" + url.Values{"search": {a.Name}}.Encode(), Page: true, Needs: "admin"},
			button{
				Name: v.T("Grant access"), Needs: "admin",
				Href: at("new-grant") + "?" + url.Values{"application": {application}, "document": {a.Name}}.Encode(),
			},
		),
	}
}

func (v *request) appNodes(a api.App) table {
	t := table{
		Title: v.T("Nodes"), Of: v.T("Node"), Head: []string{v.T("State"), v.T("Version"), v.T("Isolation")},
		None: v.T("No node runs an engine for apps."),
	}
	for _, n := range a.Nodes {
		t.Rows = append(t.Rows, row{
			Key: n.Node.Name + "/" + n.Engine, Name: n.Node.Name, Cells: []cell{v.appState(n), {Text: n.Version, Code: true}, {Text: n.Isolation}},
		})
	}
	for _, n := range a.Missing {
		t.Rows = append(t.Rows, row{Name: n.Name, Cells: []cell{{Badge: badge{"warn", "wait", v.T("does not respond")}}, {}, {}}})
	}
	return t
}

func (v *request) appVersions(a api.App) table {
	t := table{
		Title: v.T("Running versions"), Of: v.T("Version"), Head: []string{v.T("Node"), v.T("State"), v.T("Users"), v.T("Started")},
		None: v.T("No engine reports a running version."),
	}
	if a.Refresh != nil {
		t.Head = append(t.Head, v.T("Serves data of"))
	}

	for _, n := range a.Nodes {
		for _, running := range n.Running {
			state := badge{"on", "on", v.T("current")}
			if running.Outdated {
				state = badge{"", "wait", v.T("outdated")}
			}

			cells := []cell{{Text: n.Node.Name}, {Badge: state}, {Text: v.Number(running.Users)}, {Text: v.When(running.Started)}}
			if a.Refresh != nil {
				cells = append(cells, cell{Text: v.whenOrNone(running.Data)})
			}
			t.Rows = append(t.Rows, row{
				Key: fmt.Sprint(n.Node.Name, "/", n.Engine, "/", running.Version, "/", running.Outdated), Name: running.Version, Cells: cells,
			})
		}
	}
	return t
}

func (v *request) appDeployments(a api.App) table {
	t := table{Title: v.T("Deployments"), Of: v.T("Published"), Head: []string{v.T("Number"), v.T("By"), v.T("Result"), v.T("Revision")}}
	results := map[string]badge{fsm.DeploymentStarted: {"on", "on", v.T("started")}, fsm.DeploymentFailed: {"bad", "bad", v.T("failed")}}
	for i, d := range a.Deployments {
		r := row{Key: strconv.FormatUint(d.Revision, 10), Name: v.When(d.At)}
		if r.Cells = []cell{{}, {Text: v.Who(d.By)}, {Badge: results[d.Result]}, {Text: r.Key}}; d.Number != 0 {
			r.Cells[0].Text = strconv.Itoa(d.Number)
			r.Buttons = v.buttons(button{
				Name: v.T("Return to this"), Href: at("apps", a.Name, "rollback") + "?to=" + r.Cells[0].Text, Needs: "author", Class: "quiet", Off: i == 0,
			})
		}
		t.Rows = append(t.Rows, r)
	}
	return t
}

// appButtons returns a link to the page of the app that a document is, if any.
func (v *request) appButtons(d api.Document) []button {
	if d.Title == "" { // Only documents that an engine lists have a title.
		return nil
	}
	l, _ := v.api.Apps(v.ctx()) // After an error, the page only lacks the link.
	i := slices.IndexFunc(l.Items, func(a api.App) bool { return a.Document == d.Key })
	if i < 0 {
		return nil
	}
	return []button{{Name: v.T("Manage app"), Href: at("apps", l.Items[i].Name), Page: true}}
}

func restartAppDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("app")
	return &dialog{
		Title: v.T("Restart %s?", name), Do: v.T("Restart"), Back: at("apps", name),
		Text: []string{v.T("New users get a new process once it is ready. Open pages keep theirs until they are reloaded.")},
	}, nil
}

func restartApp(v *request, _ url.Values) (*pageModel, error) {
	a, err := v.api.App(v.ctx(), v.r.PathValue("app"))
	if err != nil {
		return nil, err
	}
	return v.startApp(a.Name, a.Deployments[0].Revision)
}

func rollBackAppDialog(v *request) (*dialog, error) {
	a, err := v.api.App(v.ctx(), v.r.PathValue("app"))
	if err != nil {
		return nil, err
	}
	last := a.Deployments[0]
	d := &dialog{
		Title: v.T("Roll back %s?", a.Name), Do: v.T("Roll back"), Back: at("apps", a.Name),
		Text: []string{v.T("This undoes the last deployment (%s, %s). Deployments that have failed are skipped.",
			v.When(last.At), v.Who(last.By))},
		Fields:  []field{{Name: "revision", Kind: "hidden", Value: strconv.FormatUint(last.Revision, 10)}},
		Command: command("usher", "app", "rollback", a.Name),
	}
	if to, err := strconv.Atoi(v.r.FormValue("to")); err == nil {
		d.Text = []string{v.T("This deploys the files of deployment %d again. The app's data stays as it is.", to)}
		d.Fields = append(d.Fields, field{Name: "to", Kind: "hidden", Value: strconv.Itoa(to)})
		d.Command = command("usher", "app", "rollback", a.Name, "--to", strconv.Itoa(to))
	}
	return d, nil
}

func rollBackApp(v *request, form url.Values) (*pageModel, error) {
	name := v.r.PathValue("app")
	revision, _ := strconv.ParseUint(form.Get("revision"), 10, 64) // The API refuses 0.
	to, _ := strconv.Atoi(form.Get("to"))                          // It is absent if the last deployment is undone.
	done, err := v.api.RollBackAppTo(v.ctx(), name, api.RollbackSpec{Revision: revision, To: to}, nil)
	if err != nil {
		return nil, err
	}
	return v.startApp(name, done.At)
}

// startApp starts a deployment on all nodes. It returns a problem if that fails within trialWait, and otherwise leads to the app's page.
func (v *request) startApp(name string, revision uint64) (*pageModel, error) {
	spec, next := api.TrialSpec{ID: rand.Text(), Revision: revision}, at("apps", name)
	for range int(trialWait / time.Second) {
		l, err := v.api.TryApp(v.ctx(), name, spec)
		if err != nil {
			return nil, err
		}
		in := func(states ...string) int {
			return slices.IndexFunc(l.Items, func(t api.Trial) bool { return slices.Contains(states, t.State) })
		}
		switch failed, over := in(api.TrialFailed), in(api.TrialWaiting, api.TrialStarting) < 0; {
		case failed >= 0:
			return nil, &api.Problem{
				Status: http.StatusUnprocessableEntity, Next: v.T("The app's page shows its log."),
				Detail: v.T("The files are deployed, but the app did not start on %s: %s",
					l.Items[failed].Node.Name, l.Items[failed].Detail),
			}
		case over && in(api.TrialReady) < 0:
			return nil, &api.Problem{Status: http.StatusUnprocessableEntity, Detail: v.T("No node runs an engine for apps.")}
		case over:
			return redirectTo(next), nil
		}
		if err := cadence.Sleep(v.ctx(), time.Second); err != nil {
			return nil, err
		}
	}
	return redirectTo(next + "?done=started"), nil
}

func uploadAppDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("app")
	return &dialog{
		Title: v.T("Upload a new version of %s", name), Do: v.T("Deploy"), Back: at("apps", name),
		Text: []string{
			v.T("The content of the zip file replaces all files of the app. If it does not start, the previous version keeps serving."),
		},
		Fields: []field{{
			Name: "zip", Label: v.T("Zip file"), Kind: "file", Required: true, Reselect: true,
			Help: v.T("At most %s, with %s files and %s unpacked. For a larger app, use the command below.", v.Size(maxForm),
				v.Number(maxZipFiles), v.Size(maxZipBytes)),
		}},
		Command: command("usher", "app", "deploy", "DIR", "--name", name),
	}, nil
}

func uploadApp(v *request, form url.Values) (*pageModel, error) {
	a, err := v.api.App(v.ctx(), v.r.PathValue("app")) // This checks the token's scope before any work.
	if err != nil {
		return nil, err
	}
	folder, content, dirs, err := v.readZip(a.Name, form.Get("zip"))
	var record []byte
	if err == nil {
		record, err = recordOf(a, folder, content, dirs)
	}
	if err != nil {
		return nil, &fieldError{"zip", sentence(err.Error())}
	}

	for i := range content {
		f, err := folder.Open(content[i].Path)
		if err != nil {
			return nil, &fieldError{"zip", sentence(err.Error())}
		}
		// The reader of a zip file fails if an entry is longer than it has declared.
		up, err := v.api.Upload(v.ctx(), api.AppsLibrary, f, content[i].Size)
		if _ = f.Close(); err != nil {
			return nil, &fieldError{"zip", v.T("%s could not be stored: %s", content[i].Path, sentence(err.Error()))}
		}
		content[i].Content = up.Content
	}
	if record != nil {
		up, err := v.api.Upload(v.ctx(), api.AppsLibrary, bytes.NewReader(record), int64(len(record)))
		if err != nil {
			return nil, err
		}
		content = append(content, api.FileChange{Path: apps.RecordFile, Content: up.Content, Size: up.Size})
	}
	key := v.calls.key
	v.calls.key = "" // The key belongs to the deployment, which would otherwise count as a repeat of this rollback.
	v.api.SettleDeployment(v.ctx(), a.Name)
	v.calls.key = key
	done, err := v.api.DeployApp(v.ctx(), a.Name, content, nil)
	if err != nil {
		return nil, err
	}

	return v.startApp(a.Name, done.At)
}

// recordOf returns the content of apps.RecordFile for an upload, or nil. It fails if the app certainly cannot run.
func recordOf(a api.App, folder fs.FS, content []api.FileChange, dirs []string) ([]byte, error) {
	var files []string
	for _, f := range content {
		files = append(files, f.Path)
	}
	r, err := apps.Describe(folder, files, dirs)
	if r.Unconfirmed {
		r.Kind, r.File, err = "", "", errors.New(`to serve all files as they are, add the line "kind: static" to usher-app.yaml`)
	}
	if slices.ContainsFunc(a.Nodes, func(n api.AppNode) bool { return !n.StandardKinds }) {
		err = nil
	}
	return r.Encode(), err
}

// readZip returns the app's folder in a zip file, and the files and directories that usher app deploy would take from it. The files
// have no content yet.
func (v *request) readZip(app, data string) (folder fs.FS, content []api.FileChange, dirs []string, err error) {
	refuse := func(text string) (fs.FS, []api.FileChange, []string, error) { return nil, nil, nil, errors.New(text) }
	z, err := zip.NewReader(strings.NewReader(data), int64(len(data)))
	// Long names are refused before the first Open, which builds an entry for each of their folders.
	if err != nil || slices.ContainsFunc(z.File, func(f *zip.File) bool {
		f.Name = strings.ReplaceAll(f.Name, `\`, "/") // Some programs on Windows write backslashes.
		return len(f.Name) > fsm.MaxPathBytes || !fs.ValidPath(strings.TrimSuffix(f.Name, "/"))
	}) {
		return refuse(v.T("This is not a zip file, or it has an invalid file name."))
	}
	size := uint64(0)
	for _, f := range z.File {
		size += min(f.UncompressedSize64, maxZipBytes+1)
	}
	if len(z.File) > maxZipFiles || size > maxZipBytes {
		return refuse(v.T("The zip file has too many files, or they are too large."))
	}
	folder = appRoot(z)
	excluder := glob.NewExcluder(folder)
	excluder.IsLocal = func(path string) bool { // The app may need such a file if it has it already.
		if !apps.IsPersonal(path) {
			return false
		}
		f, err := v.api.FileVersions(v.ctx(), api.AppsLibrary, app+"/"+path)
		return err != nil || len(f.Items) == 0 || f.Items[0].Deleted
	}
	err = fs.WalkDir(folder, ".", func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		why, err := excluder.Check(path, d.IsDir())
		switch skip := why != glob.Included || path == macFolder || path == apps.RecordFile || d.IsDir() && glob.Generated(path); {
		case err == nil && skip && d.IsDir():
			return fs.SkipDir
		case err == nil && d.IsDir():
			dirs = append(dirs, path)
			return nil
		case err != nil || skip || !d.Type().IsRegular():
			return err
		}
		info, err := d.Info()
		if err == nil {
			content = append(content, api.FileChange{Path: path, Size: info.Size(), Executable: info.Mode()&0o100 != 0})
		}
		return err
	})
	if err == nil && len(content) == 0 {
		return refuse(v.T("The zip file has no files."))
	}
	return folder, content, dirs, cmp.Or(err, apps.CheckSettings(folder))
}

// macFolder holds the file attributes in a zip file that macOS has made.
const macFolder = "__MACOSX"

// appRoot returns the only folder of a zip file that has nothing else, and otherwise the whole file.
func appRoot(z fs.FS) fs.FS {
	top, _ := fs.ReadDir(z, ".") // The walk reports an error.
	if top = slices.DeleteFunc(top, func(d fs.DirEntry) bool { return d.Name() == macFolder }); len(top) == 1 && top[0].IsDir() {
		if sub, err := fs.Sub(z, top[0].Name()); err == nil {
			return sub
		}
	}
	return z
}
