package safeguard

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/engine/apps"
)

// ReplacedApp returns a question if a deployment by the actor looks like another project than the app's last one. Two projects may simply
// have the same name, and the second would get the users and the data of the first. earlier begins with that last deployment.
func ReplacedApp(l locale.Locale, app string, earlier []api.Deployment, actor string, old, next apps.Identity) []api.Caution {
	var signs []string
	last := earlier[0]
	if last.By != actor {
		by := cmp.Or(last.ByName, last.By, l.T("someone else"))
		signs = append(signs, l.T("it was last deployed by %s at %s", by, last.At.UTC().Format(time.DateTime+"Z")))
	}

	// If no upload has been an app yet, there is nothing to compare.
	if old.Kind == "" {
		next.Title, next.Kind, next.File = old.Title, old.Kind, old.File
	}
	if old.Title != next.Title {
		signs = append(signs, l.T("its title changes from %.80q to %.80q", old.Title, next.Title))
	}
	if old.Kind != next.Kind {
		signs = append(signs, l.T("its kind changes from %.80q to %.80q", old.Kind, next.Kind))
	}
	if old.File != next.File {
		signs = append(signs, l.T("its main file changes from %.80q to %.80q", old.File, next.File))
	}
	if len(signs) == 0 {
		return nil
	}

	text := l.T("this replaces app %s and keeps its users and data, but %s; give a different project another name",
		app, strings.Join(signs, ", "))

	// A pipeline routinely gets a new token, gives its app a new title, or deploys after someone's rollback. If that stopped it, it would
	// get --yes permanently, which also waives the questions about the app's data.
	isStranger := last.By != "" && !slices.ContainsFunc(earlier, func(d api.Deployment) bool { return d.By == actor })
	if isStranger && old != next {
		return lockout(text)
	}
	return question(text)
}

// LostAbilityToSave refuses a deployment without the key data if it would make the folder of an app read-only that has saved files there.
// No consent waives this, because a pipeline must fail while the working version still serves.
func LostAbilityToSave(l locale.Locale, app string, hasKey, needsData bool) *Refusal {
	if hasKey || !needsData {
		return nil
	}
	return &Refusal{
		Text: l.T("nothing was deployed, because app %s has saved files beside its code, and the new version's folder would be read-only", app),
		Next: l.T("add the line data: true to usher-app.yaml to keep such files, or data: false if they are disposable"),
	}
}
