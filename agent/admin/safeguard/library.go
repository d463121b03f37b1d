package safeguard

import (
	"maps"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/fsm"
)

// AppNames returns the names of the deployed apps, sorted.
func AppNames(v fsm.View) []string {
	found := map[string]bool{}
	if l := v.Library(api.AppsLibrary); l != nil {
		for row := range v.FilesBelow(l.ID(), "", "") {
			name, _, below := strings.Cut(row.Path, "/")
			if _, isPresent := row.Present(); below && isPresent {
				found[name] = true
			}
		}
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(found)), func(name string) bool { return apps.CheckName(name) != nil })
}

// appsWithData returns the deployed apps whose data a library replicates.
func appsWithData(v fsm.View, l *fsm.Library) []string {
	if len(v.OneWriterPatterns(l.ID())) == 0 {
		return nil
	}

	return slices.DeleteFunc(AppNames(v), func(app string) bool {
		for row := range v.FilesBelow(l.ID(), app+"/", "") {
			// A folder with another capitalization is another app's.
			if _, isPresent := row.Present(); isPresent && strings.HasPrefix(row.Path, app+"/") {
				return !library.HasOneWriter(v, l.ID(), app)
			}
		}
		return true
	})
}

// usedLibrary refuses to remove a library on which something depends.
func (t Trial) usedLibrary() *Refusal {
	for _, remove := range commandsOf[*fsm.RemoveLibrary](t) {
		why, next := t.useOf(t.Before.Library(remove.Name))
		if why == "" {
			continue
		}

		r := &Refusal{
			Section: "libraries", Name: remove.Name, Text: "cannot remove library " + remove.Name + ": " + why, Next: next, IsConflict: true,
		}
		if t.archivesLogsIn(remove.Name) {
			r.Actions = &[]api.Action{{Command: "setting unset", Name: string(fsm.LogArchive)}}
		}
		return r
	}
	return nil
}

func (t Trial) archivesLogsIn(name string) bool {
	return name == fsm.LogLibrary && t.Before.ArchivedLogs() != nil && fsm.LogArchive.In(t.After)
}

// useOf says what depends on a library, and how to end that. It returns "" if nothing does.
func (t Trial) useOf(l *fsm.Library) (why, next string) {
	if t.archivesLogsIn(l.Name) {
		return "nodes archive their logs in it", "first run usher setting unset log.archive"
	}

	// The engines would keep serving the apps from their folders, although no command lists them any more.
	if names := AppNames(t.Before); l.Name == api.AppsLibrary && len(names) > 0 {
		return "it holds these apps: " + excerpt.List(names, 5, ", "), "first remove each with usher app remove"
	}

	// The apps would go on saving to one disk each.
	if names := appsWithData(t.Before, l); len(names) > 0 {
		return "it holds the data of these apps: " + excerpt.List(names, 5, ", "), "first remove each with usher app remove"
	}

	for _, a := range t.After.Applications() {
		if name, _ := a.Library(); name == l.Name {
			return "application " + a.Name + " serves its files", "remove the application first, or change its --engine"
		}
	}

	for _, task := range t.After.Tasks() {
		files := orZero(t.After.TaskFiles(task.Name))
		switch {
		case !slices.ContainsFunc(files.Writes, func(w string) bool { return strings.HasPrefix(w, l.Name+"/") }):
		case files.App != "":
			return "task " + task.Name + " writes to it", "remove app " + files.App + " first"
		default:
			return "task " + task.Name + " writes to it", "remove the task first, or change its --writes"
		}
	}
	return "", ""
}

// unreplicatedApps returns the apps whose data a library replicates before the change, but not after it. Their saves would be confirmed,
// and later be set aside.
func (t Trial) unreplicatedApps(name string) []string {
	old, next := t.Before.Library(name), t.After.Library(name)
	if old == nil || next == nil || old == next {
		return nil
	}
	return slices.DeleteFunc(appsWithData(t.Before, old), func(app string) bool {
		return next.Mode == fsm.ModeFolder && library.HasOneWriter(t.After, next.ID(), app)
	})
}

// endOfReplication refuses a change of a library that ends the replication of an app's data.
func (t Trial) endOfReplication() *Refusal {
	for _, l := range t.After.Libraries() {
		names := t.unreplicatedApps(l.Name)
		if len(names) == 0 || t.IsRestore {
			continue
		}

		next := "keep --mode folder and --one-writer '*', or first remove each with usher app remove"
		if t.IsFile {
			next = `add the lines "mode: folder" and "one_writer: ['*']", and ignore no app's folder`
		}
		return &Refusal{Section: "libraries", Name: l.Name, Text: t.lostSaves(l.Name, names), Next: next, IsConflict: true}
	}
	return nil
}

func (t Trial) lostSaves(name string, lost []string) string {
	return t.T("library %s would no longer replicate what these apps save: %s", name, excerpt.List(lost, 5, ", "))
}

// Losses returns the cautions for what the cluster loses with a node's tags or with a library's replica.
func (t Trial) Losses(texts []string) (out []api.Caution) {
	if t.IsScoped { // The texts name tasks and rules.
		return nil
	}
	for _, text := range texts {
		out = append(out, question(text)...)
	}
	return out
}

// SavedFiles asks before a deployment adds data: true to an app that has saved files in some folders, because its data folder will not
// have them. Without that key, it warns that such saves fail or are lost, because an author's token may not read the cluster's warnings.
func SavedFiles(l locale.Locale, app string, hasData bool, folders []string) []api.Caution {
	switch {
	case len(folders) == 0:
		return nil
	case !hasData:
		return Warning(l.T(`%s has saved files beside its code, for which it needs the key data; to keep them, add "data: true" to `+
			`usher-app.yaml, or else "data: false"`, app))
	}
	return lockout(l.T("with data: true, %s starts without the files that it has saved so far; these folders keep them for a week, and "+
		"those with * appear when the app stops: %s; to continue with one of them, an administrator runs this on its node, before users "+
		"save more: usher file put FOLDER %s", app, strings.Join(folders, ", "), hint.POSIX().Quote(api.AppDataLibrary+"/"+app)))
}
