package files

import (
	"fmt"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
)

// DeployDir makes the files of a directory the whole content of an app, and uploads those that the library lacks. Unlike usher file
// put, it changes nothing if a file cannot be read, because the app would be incomplete.
func DeployDir(c *command.Call, dir, app string) (none api.Published, _ error) {
	l, err := command.InvokeWith(c, c.API.Library, api.AppsLibrary)
	if err == nil {
		l, err = awaitFolders(c, l) // The library may just have been created.
	}
	if err != nil && !command.IsCode(err, api.CodeDenied) { // A token for one app may not read the library's settings.
		return none, err
	}
	existing, err := findCurrent(c, location{library: api.AppsLibrary, path: app})
	if err != nil {
		return none, err
	}
	if len(existing.files) > 0 && (existing.path != app || !existing.folder) {
		return none, command.Failed("choose another name with --name", "the library already has %s", existing.location)
	}
	p, _, err := planDir(c, dir, existing, l)
	if err != nil {
		return none, err
	}
	if len(p.files) == 0 {
		return none, command.Failed("specify the app's directory", "%s has no files to deploy", dir)
	}
	p.dir = "" // This makes an unreadable file an error.
	if err := markUnchanged(c, p); err != nil {
		return none, err
	}
	all := make([]*localFile, len(p.files))
	for i := range p.files {
		all[i] = &p.files[i]
	}
	if err := uploadAll(c, p, all); err != nil {
		return none, err
	}
	var content []api.FileChange
	for _, f := range all {
		f.path = strings.TrimPrefix(f.own, app+"/")
		content = append(content, f.change().changes...)
	}
	if c.API.UndoFailedDeployment(c.Ctx, app) {
		fmt.Fprintln(c.Stderr, "undid the failed deployment first, so that a rollback skips it")
	}
	m := newMeter(c.Program, "copying to other nodes:", len(content), 0)
	defer m.done()
	done, err := c.API.DeployApp(c.Ctx, app, content, m.set)
	return done, command.ExplainInterrupt(err, "either all files were deployed, or none", "usher app list shows the last deployment")
}
