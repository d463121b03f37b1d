package apps

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/access"
	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/engine/inventory"
	"github.com/ushercluster/usher/fsm"
)

const unclaimedAdvice = "empty that folder on each node, and deploy the apps again; or, to serve them as they are to the users of " +
	"application default, run usher setting unset " + fsm.SettingClosed

// Warnings returns the source of warnings about documents that a closed engine holds, whose newest version an engine cannot serve, or
// whose files it discards.
func Warnings(in *inventory.Inventory) func(overview.State) []api.Warning {
	return func(s overview.State) (out []api.Warning) {
		var unclaimed []string
		for key, d := range in.Current().Documents(s.View) {
			if strings.HasPrefix(key, fsm.ClosedEngines+":") && s.View.BeforeFirstApp(fsm.AppsEngine) {
				unclaimed = append(unclaimed, d.Name)
			}
			if d.Error != "" {
				out = append(out, failedWarning(s.View, key, d))
			}
			out = append(out, staleWarning(s, key, d)...)
			if d.DiscardsOn != "" {
				out = append(out, writesWarning(s.View, key, d))
			}
		}

		slices.Sort(unclaimed)
		if len(unclaimed) > 0 && access.ClosedEngines(s) == "" { // Otherwise there is a warning about closed engines already.
			out = append(out, overview.ClusterWarning(api.WarnEnginesClosed, unclaimedAdvice,
				"engine %s serves no one, because no application has claimed it, but its folder holds these apps: %s", fsm.AppsEngine,
				excerpt.List(unclaimed, 10, ", "))...)
			out[len(out)-1].Actions = []api.Action{{Command: "setting unset", Name: fsm.SettingClosed}}
		}

		slices.SortFunc(out, func(a, b api.Warning) int { return cmp.Compare(a.ID, b.ID) })
		return out
	}
}

// failedWarning returns the warning about an app or another document whose newest version an engine cannot serve.
func failedWarning(v fsm.View, key string, d inventory.Document) api.Warning {
	noun, name := api.DescribeKey(key)
	text := fmt.Sprintf("%s %s failed on node %s: %s", noun, name, rest.RefOf(v, d.FailedOn).Name, d.Error)
	next := fmt.Sprintf("see its output with usher %s log %s", noun, hint.POSIX().Quote(name))
	return overview.NewWarning(api.WarnDocumentFailed, api.WarningObject{Kind: "document", Name: key}, text, next)
}

// writesWarning returns the warning about an app whose saves are refused or not replicated.
func writesWarning(v fsm.View, key string, d inventory.Document) api.Warning {
	about, node := api.WarningObject{Kind: "document", Name: key}, rest.RefOf(v, d.DiscardsOn).Name
	if d.Refused != "" {
		text := fmt.Sprintf("app %s cannot save on node %s: %s", d.Name, node, d.Refused)
		return overview.NewWarning(api.WarnAppWrites, about, text, "have its author deploy it with that line; usher app log shows the errors")
	}

	text := fmt.Sprintf("app %s has written files or bookmarks that are not replicated; node %s keeps the files for a week", d.Name, node)
	return overview.NewWarning(api.WarnAppWrites, about, text,
		"add the line data: true to its usher-app.yaml and upload those that it needs to app-data, or add data: false if they "+
			"are disposable; usher app log lists them, also those in HOME, which is never replicated: save those in USHER_APP_DATA instead")
}
