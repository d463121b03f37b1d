package console

import (
	"io/fs"
	"net/http"
	"net/url"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/engine/apps"
)

// checkSavedFiles asks before an upload adds data: true to an app that has saved files. It returns a warning if the app lacks the key data.
func (v *request) checkSavedFiles(a api.App, upload fs.FS, form url.Values) (warning string, _ error) {
	keeps, says := apps.DataIn(upload)
	isDisposable := says && !keeps
	if isDisposable || len(a.Deployments) == 0 || form.Get(string(codeLeavesFiles)) != "" {
		return "", nil
	}

	key := v.calls.key
	v.calls.key = ""                                                                                 // The key belongs to the deployment.
	trials, err := v.api.TryApp(v.ctx(), a.Name, api.TrialSpec{Revision: a.Deployments[0].Revision}) // Without an ID, this starts nothing.
	v.calls.key = key

	var folders []string
	for _, t := range trials.Items {
		for _, folder := range t.Written {
			folders = append(folders, t.Node.Name+": "+folder)
		}
	}

	switch {
	case !says && len(folders) > 0:
		return v.T("The app has saved files beside its code, for which it needs the key data. To keep them, add data: true to usher-app.yaml."), nil
	case !says: // An error has only cost the warning.
		return "", nil
	case len(folders) > 0:
		return "", &api.Problem{
			Status: http.StatusConflict, Code: codeLeavesFiles,
			Detail: v.T("With data: true, the app starts without the files that it has saved so far. They stay for a week in %s. "+
				"To continue, select the zip file again.", strings.Join(folders, ", ")),
		}
	}
	return "", err
}
