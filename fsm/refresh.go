package fsm

import (
	"slices"
	"strings"
	"time"
)

// An app can declare a script that refreshes its data. The app then owns a task, whose runs publish the script's output as one file in
// the app's folder. See ADR 0122.
//
//	PublishApps --> puts or removes the task
//	any change of the app's code --> cancels the task's runs, and requests one
//	PublishRun --> replaces OutputFile, which is no deployment

// OutputFile is the file in an app's folder that holds the output of its script.
const OutputFile = ".app-output.tar"

// RefreshPrefix and an app's name make up the name of the app's task.
const RefreshPrefix = "refresh-"

// refreshCatchUp is long, because many apps refresh at the same hour, and a small node runs one task at a time.
const refreshCatchUp = 24 * time.Hour

// Refresh is the schedule of an app's script. Without Cron and Every, it says that the app has no script.
type Refresh struct {
	App      string
	Engine   string
	Cron     string
	Every    time.Duration
	Zone     string
	Attempts int
	Timeout  time.Duration
}

// IsOff reports whether the app has no script.
func (r Refresh) IsOff() bool { return r.Cron == "" && r.Every == 0 }

// Task returns the task that runs the script.
func (r Refresh) Task() Task {
	return Task{
		Name: RefreshPrefix + r.App, Document: r.App, Engine: r.Engine, Cron: r.Cron, Every: r.Every, Zone: r.Zone,
		Attempts: r.Attempts, Timeout: r.Timeout, CatchUp: refreshCatchUp, Overlap: OverlapQueue,
	}
}

// RefreshedApp returns the app that owns a task, or "".
func (v View) RefreshedApp(task string) string {
	if files := v.TaskFiles(task); files != nil {
		return files.App
	}
	return ""
}

// RefreshTask returns the task that an app owns, or nil.
func (v View) RefreshTask(app string) *Task {
	if v.RefreshedApp(RefreshPrefix+app) == "" {
		return nil
	}
	return v.Task(RefreshPrefix + app)
}

// AppOutput returns the row of an app's OutputFile, or nil.
func (v View) AppOutput(app string) *File {
	l := v.Library(appsLibrary)
	if l == nil {
		return nil
	}
	return v.File(l.ID(), app+"/"+OutputFile)
}

// AwaitsOutput reports whether an app has a script, and no output has been published with its newest deployment or since.
func (v View) AwaitsOutput(app string) bool {
	all := v.Deployments(app)
	if len(all) == 0 || v.RefreshTask(app) == nil {
		return false
	}

	output, there := v.AppOutput(app).Present()
	return !there || output.Revision < all[0].Code.Revision
}

// PublishApps is like PublishFiles for the library of apps. It also puts or removes the tasks of the apps whose settings it changes. The
// proposer has validated their schedules, as for PutTask.
type PublishApps struct {
	Publication
	Refreshes []Refresh
}

func (*PublishApps) kind() Kind { return KindPublishApps }
func (c *PublishApps) auditSummary() (string, string) {
	return (&PublishFiles{Library: appsLibrary, Publication: c.Publication}).auditSummary()
}

func (c *PublishApps) apply(t *tx) *Error {
	p, err := c.check(t)
	if err != nil {
		return err
	}

	v := viewOf(t.txn)
	var added []string
	for _, r := range c.Refreshes {
		old := v.RefreshTask(r.App)
		switch {
		case !r.IsOff():
			t.putRefresh(r)
			if old == nil {
				added = append(added, r.App)
			}
		case old != nil:
			t.cancelRuns(old.Name, "the app no longer has a script")
			t.deleteTask(old)
		}
	}

	t.putPublication(p, t.actor.String(), 0)
	for _, app := range added { // The publication may have changed no content.
		t.restartRefresh(app)
	}
	return nil
}

func (c *PublishApps) check(t *tx) (none checkedPublication, _ *Error) {
	l := get[*Library](t.txn, tableLibraries, appsLibrary)
	if l == nil {
		return none, noLibrary(appsLibrary)
	}
	if err := t.checkWriters(l.ID(), c.ID, false); err != nil {
		return none, err
	}
	p, err := t.checkPublication(l, c.Publication)
	if err != nil {
		return none, err
	}

	tasks := count(t.txn, tableTasks)
	for _, r := range c.Refreshes {
		if err := t.checkRefresh(r, p.changes); err != nil {
			return none, err
		}
		if !r.IsOff() && viewOf(t.txn).RefreshTask(r.App) == nil {
			tasks++
		}
	}
	if tasks > MaxTasks {
		return none, refuse(CodeLimit, "there are %d tasks, which is the limit", MaxTasks)
	}
	return p, nil
}

func (t *tx) checkRefresh(r Refresh, changes []FileChange) *Error {
	v, task := viewOf(t.txn), r.Task()
	isOwned := v.RefreshTask(r.App) != nil

	if r.IsOff() {
		if after := t.downstream(task.Name); isOwned && len(after) > 0 {
			return refuse(CodeState, "task %s: other tasks depend on it: %s; change or remove them first", task.Name, clip(strings.Join(after, ", "), 256))
		}
		_, hasOutput := v.AppOutput(r.App).Present()
		deletesOutput := slices.ContainsFunc(changes, func(c FileChange) bool { return c.Deleted && c.Path == r.App+"/"+OutputFile })
		if hasOutput && !deletesOutput {
			return refuse(CodeConflict, "the script of app %s has just published its output: try again", clip(r.App, 64))
		}
		return nil
	}

	writesApp := func(c FileChange) bool { return !c.Deleted && strings.HasPrefix(c.Path, r.App+"/") }
	switch {
	case strings.Contains(r.App, "/") || !slices.ContainsFunc(changes, writesApp):
		return refuse(CodeInvalid, "the publication has no file of app %q", clip(r.App, 64))
	case !isOwned && v.Task(task.Name) != nil:
		return refuse(CodeExists, "app %s needs the name of task %s for its script: remove that task, or choose another name for the app",
			r.App, task.Name)
	}
	return checkTask(&task)
}

// putRefresh creates or updates the task of an app. checkRefresh has accepted r.
func (t *tx) putRefresh(r Refresh) {
	task := r.Task()
	t.storeTask(&task, []string{appsLibrary + "/" + r.App + "/" + OutputFile})

	files := *t.taskFiles(task.Name)
	if files.App == "" {
		files.App = r.App
		t.put(tableTaskFiles, &files)
	}
}

// checkUnowned refuses to change or remove the task of an app.
func (t *tx) checkUnowned(task string) *Error {
	if app := viewOf(t.txn).RefreshedApp(task); app != "" {
		return refuse(CodeInvalid, "task %s belongs to app %s: change refresh in its usher-app.yaml, and deploy it", task, app)
	}
	return nil
}

// isOutput reports whether a change in a library concerns the output of an app's script.
func (t *tx) isOutput(l *Library, c FileChange) bool {
	_, name, _ := strings.Cut(c.Path, "/")
	return l.Name == appsLibrary && name == OutputFile && levelIn(t.txn) >= LevelRefresh
}

// restartRefreshes runs the scripts of the apps whose code a publication has just changed.
func (t *tx) restartRefreshes(p checkedPublication) {
	if p.library.Name != appsLibrary {
		return
	}
	for i := range p.changes {
		app, _, _ := strings.Cut(p.changes[i].Path, "/")
		t.restartRefresh(app)
	}
}

// restartRefresh replaces the runs of an app's task, if it has one, because they would produce the output of earlier code. It acts once in
// a command.
func (t *tx) restartRefresh(app string) {
	v := viewOf(t.txn)
	task := v.RefreshTask(app)
	if task == nil || slices.ContainsFunc(openOf(t.txn, task.Name), func(o *Occurrence) bool { return o.Asked == t.rev }) {
		return
	}

	// Without a record, the output would count as the latest deployment.
	if v.Deployments(app) == nil {
		t.put(tableDeployments, &Deployments{Meta: t.fresh(), App: app, All: []Deployment{t.firstDeployment(app)}})
	}

	t.cancelRuns(task.Name, "a deployment has replaced the app's code")
	t.put(tableOccurrences, t.newUnscheduled(task.Name, t.now))
}

func (t *tx) cancelRuns(task, why string) {
	for _, o := range openOf(t.txn, task) {
		if o.Cancel == "" {
			_ = (&CancelOccurrence{OccurrenceID: o.ID(), Reason: why}).apply(t) // An open run can always be canceled.
		}
	}
}

// reopenDeployment withdraws the failure of a deployment that is about to get its first output, because it has not been tried with one.
func (t *tx) reopenDeployment(app string) {
	old := get[*Deployments](t.txn, tableDeployments, app)
	if !viewOf(t.txn).AwaitsOutput(app) || old.All[0].Result != DeploymentFailed {
		return
	}

	row := *old
	row.Meta = t.changed(old.Meta)
	row.All = slices.Clone(old.All)
	row.All[0].Result = ""
	t.put(tableDeployments, &row)
}
