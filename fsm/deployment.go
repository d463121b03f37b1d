package fsm

import (
	"cmp"
	"slices"
	"strings"
)

const (
	// The libraries that have a folder for each app.
	appsLibrary, appDataLibrary = "apps", "app-data"

	keptDeployments = 5
)

// The results of a deployment. It has none until it has been tried.
const (
	DeploymentStarted = "started" // on at least one node
	DeploymentFailed  = "failed"  // on every node that has tried it
)

// Deployments lists an app's latest deployments. RecordDeployment creates the row, because a library named apps need not hold apps.
// From then on, each publication that changes the app's folder is a deployment. The row is deleted with the folder's last file.
type Deployments struct {
	Meta
	App string
	All []Deployment // newest first

	Keep int // the number of a deployment that the next one must not displace, or 0
}

// Deployment is one change of an app's folder.
type Deployment struct {
	Number int
	By     string
	Result string
	Code   Checkpoint
	Data   Checkpoint // from when it last served or, if it has failed, from when it was made; zero for the newest
}

// Checkpoint is a folder as it was at a revision. The histories of its files keep their versions of that revision.
type Checkpoint struct {
	Revision uint64
	At       Stamp
	Files    int // shows whether cleaning has deleted some of them
}

// Deployments returns an app's recorded deployments, newest first.
func (v View) Deployments(app string) []Deployment {
	if row := get[*Deployments](v.txn, tableDeployments, app); row != nil {
		return row.All
	}
	return nil
}

// FilesAt returns the changes that would write the files of a top-level folder as they were at a checkpoint's revision. l may be nil.
func (v View) FilesAt(l *Library, folder string, revision uint64) (out []FileChange) {
	if l == nil {
		return nil
	}
	for row := range v.FilesBelow(l.ID(), folder+"/", "") {
		all := row.Versions()
		if i := versionIn(all, revision); i >= 0 && !all[i].Deleted && strings.HasPrefix(row.Path, folder+"/") {
			x := &all[i]
			out = append(out, FileChange{Path: row.Path, Content: x.Content, Size: x.Size, Executable: x.Executable, Changed: x.Changed})
		}
	}
	return out
}

func versionIn(all []Version, revision uint64) int {
	return slices.IndexFunc(all, func(v Version) bool { return v.Revision <= revision })
}

// checkpointed returns the places in all, the versions of a file, that the recorded deployments need.
func (v View) checkpointed(l *Library, path string, all []Version) (places []int) {
	if l.Name != appsLibrary && l.Name != appDataLibrary {
		return nil
	}
	app, _, _ := strings.Cut(path, "/")
	for _, d := range v.Deployments(app) {
		at := d.Code
		if l.Name == appDataLibrary {
			at = d.Data
		}
		if i := versionIn(all, at.Revision); i >= 0 {
			places = append(places, i)
		}
	}
	return places
}

// isDeployed reports whether a file is code that a rollback may need, and therefore does not expire. Deleted data does.
func (v View) isDeployed(l *Library, f *File) bool {
	if l.Name != appsLibrary {
		return false
	}
	all := f.Versions()
	return slices.ContainsFunc(v.checkpointed(l, f.Path, all), func(i int) bool { return !all[i].Deleted })
}

func (t *tx) checkpoint(library, app string) Checkpoint {
	v := viewOf(t.txn)
	return Checkpoint{Revision: t.rev, At: t.now, Files: len(v.FilesAt(v.Library(library), app, t.rev))}
}

// recordDeployments adds a deployment to each recorded app whose files a publication has just changed.
func (t *tx) recordDeployments(p checkedPublication, by string) {
	if p.library.Name != appsLibrary {
		return
	}
	for i := range p.changes {
		app, _, _ := strings.Cut(p.changes[i].Path, "/")
		old := get[*Deployments](t.txn, tableDeployments, app)
		if old == nil || old.Modified == t.rev {
			continue
		}
		d := Deployment{Number: old.All[0].Number + 1, By: by, Code: t.checkpoint(appsLibrary, app)}
		if d.Code.Files == 0 {
			t.del(tableDeployments, old)
		} else {
			kept := old.followedBy(d, t.checkpoint(appDataLibrary, app), levelIn(t.txn))
			t.put(tableDeployments, &Deployments{Meta: t.changed(old.Meta), App: app, All: kept})
		}
	}
}

// followedBy returns the deployments to keep once d has been made. Failed ones never displace the one that is still serving.
func (r *Deployments) followedBy(d Deployment, data Checkpoint, level uint32) []Deployment {
	all := append([]Deployment{d}, r.All...)
	all[1].Data = data
	serving := 1 + slices.IndexFunc(r.All, func(d Deployment) bool { return d.Result != DeploymentFailed })
	// The failed one takes the earlier data, which it may have damaged. Data that is about to be restored must keep its number.
	if level >= levelServedData && serving > 1 && all[serving].Number != r.Keep {
		all[1].Data, all[serving].Data = all[serving].Data, data
	}
	for i := len(all) - 1; len(all) > keptDeployments; i-- {
		if i != serving && all[i].Number != r.Keep {
			all = slices.Delete(all, i, i+1)
		}
	}
	return all
}

// dropDeployments deletes the records of all apps if their library is being removed.
func (t *tx) dropDeployments(l *Library) {
	for _, row := range all[*Deployments](t.txn, tableDeployments) {
		if l.Name == appsLibrary {
			t.del(tableDeployments, row)
		}
	}
}

// RecordDeployment sets the result of an app's newest deployment. If the app has no record yet, its current files become the first one.
type RecordDeployment struct {
	Node     string // the proposer
	App      string
	Revision uint64 // of the deployment
	Result   string // may be empty; a deployment that has started once keeps that result
	Keep     int    // the deployment whose data is about to be restored, so that this can be repeated if it fails; or 0
}

func (*RecordDeployment) kind() Kind { return KindRecordDeployment }
func (c *RecordDeployment) auditSummary() (string, string) {
	return clip(c.App, 256), clip(c.Result, 32)
}

// Sender implements NodeCommand.
func (c *RecordDeployment) Sender() string { return c.Node }

func (c *RecordDeployment) apply(t *tx) *Error {
	if c.Result != "" && c.Result != DeploymentStarted && c.Result != DeploymentFailed || strings.Contains(c.App, "/") {
		return refuse(CodeInvalid, "the record of a deployment is malformed")
	}
	row := Deployments{App: c.App}
	if old := get[*Deployments](t.txn, tableDeployments, c.App); old != nil {
		row.Meta, row.All, row.Keep = old.Meta, slices.Clone(old.All), old.Keep
	} else {
		row.All = []Deployment{t.firstDeployment(c.App)}
	}
	d := &row.All[0]
	if d.Code.Files == 0 || d.Code.Revision != c.Revision {
		return refuse(CodeConflict, "revision %d is not the newest deployment of app %s", c.Revision, printable(clip(c.App, 64)))
	}
	if d.Result != DeploymentStarted && c.Result != "" {
		d.Result = c.Result
	}
	row.Meta, row.Keep = t.changed(row.Meta), cmp.Or(c.Keep, row.Keep)
	t.put(tableDeployments, &row)
	return nil
}

// firstDeployment describes the latest change of an app's folder.
func (t *tx) firstDeployment(app string) Deployment {
	v, d := viewOf(t.txn), Deployment{Number: 1, Code: t.checkpoint(appsLibrary, app)}
	if d.Code.Revision = 0; d.Code.Files == 0 {
		return d
	}
	for row := range v.FilesBelow(v.Library(appsLibrary).ID(), app+"/", "") {
		if x, _ := row.Present(); strings.HasPrefix(row.Path, app+"/") && row.Modified > d.Code.Revision {
			d.Code.Revision, d.Code.At, d.By = row.Modified, x.At, x.By
		}
	}
	return d
}
