package console

import (
	"cmp"
	"io/fs"
	"net/http"
	"net/url"
	"strings"

	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/fsm"
)

// This file has the console's side of the questions and warnings that the command gives. Package safeguard decides when they apply.

// lockout returns the problem that makes a form ask whether users may be locked out for these reasons. It returns nil if there are none,
// or if the user has agreed.
func lockout(form url.Values, reasons ...string) error {
	if len(reasons) == 0 || form.Get(string(codeLocksOut)) != "" {
		return nil
	}
	return &api.Problem{Status: http.StatusConflict, Code: codeLocksOut, Detail: strings.Join(reasons, " ")}
}

// confirmApplication asks before a change to an application locks its users out.
func (v *request) confirmApplication(form url.Values, was, next api.ApplicationSpec) error {
	cluster, err := v.api.ExportSettings(v.ctx(), false)
	have, haveErr := api.All(v.ctx(), v.api.Certificates)
	if err = cmp.Or(err, haveErr); err != nil {
		return err
	}

	var reasons []string
	if safeguard.EndsHTTPSOfSignIn(was.Settings, next.Settings, cluster.Settings[string(fsm.UserSource)]) {
		reasons = append(reasons, v.T("Signing in requires HTTPS, so this locks the application's users out unless something else serves it."))
	}
	if hosts := safeguard.HostsNeedingRoot(was, next, have.Items, cluster.Settings["acme.directory"]); len(hosts) > 0 {
		reasons = append(reasons, v.T("Browsers will refuse %s until they have the root of a new private CA, which the page /usher/ca offers.",
			strings.Join(hosts, ", ")))
	}
	return lockout(form, reasons...)
}

// exposedEntries returns a sentence if the removal of an application leaves its catalog entries to other users, and otherwise none.
func (v *request) exposedEntries(application string) []string {
	entries, _ := api.All(v.ctx(), v.api.Catalogue) // An error only costs the warning.
	for _, e := range entries.Items {
		if safeguard.ExposesEntry(application, e.Document, e.Hidden) {
			return []string{v.T("Users of the default application may see its portal details, such as those of %s.", e.Document)}
		}
	}
	return nil
}

// confirmSignInHost asks before users are sent to sign in at an address that may be mistyped.
func (v *request) confirmSignInHost(form url.Values, address string) error {
	roots, rootsErr := api.All(v.ctx(), v.api.PrivateCAs)
	cluster, clusterErr := v.api.ExportSettings(v.ctx(), false)
	applications, err := api.All(v.ctx(), v.api.Applications)
	if err = cmp.Or(rootsErr, clusterErr, err); err != nil {
		return err
	}

	host := safeguard.HostOf(address)
	if !safeguard.IsUnknownSignInHost(host, roots.Items, cluster.Settings, applications.Items) {
		return nil
	}
	return lockout(form, v.T("Neither the console nor an application has the host %s. If it is mistyped, no one can sign in.", host))
}

// remainingTokens returns a sentence that names the tokens which a user may hold after a sign-out or a removal, or none.
func (v *request) remainingTokens(user string) []string {
	tokens, err := api.All(v.ctx(), v.api.Tokens)
	userTokens, userErr := api.All(v.ctx(), v.api.UserTokens)
	if err != nil || userErr != nil { // The user's access must end even then.
		return []string{v.T("The user's tokens could not be listed. Check the page Credentials.")}
	}

	var names []string
	own, ofPrograms := grant.TokensOf(user, tokens.Items, userTokens.Items)
	for _, t := range own {
		names = append(names, t.Name+" ("+t.ID+")")
	}
	for _, t := range ofPrograms {
		names = append(names, t.User+" ("+t.ID+")")
	}

	if len(names) == 0 {
		return nil
	}
	return []string{v.T("The user may hold these tokens, which stay valid until you revoke them: %s", strings.Join(names, ", "))}
}

// checkSavedFiles asks before an upload adds data: true to an app that has saved files. It returns a warning if the app goes on losing them.
func (v *request) checkSavedFiles(a api.App, upload fs.FS, form url.Values) (warning string, _ error) {
	fate := apps.FateOfWritten(upload)
	if fate == apps.WrittenIgnored || len(a.Deployments) == 0 || form.Get(string(codeLeavesFiles)) != "" {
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
	case fate == apps.WrittenLost && len(folders) > 0:
		return v.T("The app has saved files beside its code, which it loses whenever it stops. To keep them, add data: true to usher-app.yaml."), nil
	case fate == apps.WrittenLost: // An error has only cost the warning.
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
