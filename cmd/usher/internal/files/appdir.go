package files

import (
	"bytes"
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

// DeployDir makes the files of a directory the whole content of an app, and uploads those that the library lacks. Unlike usher file
// put, it changes nothing if a file cannot be read, because the app would be incomplete. Before it uploads anything, it calls describe
// with the paths of the app's files and directories.
func DeployDir(c *command.Call, dir, app string, describe func(files, dirs []string) (apps.Record, error)) (none api.Published, _ error) {
	p, dirs, err := planApp(c, dir, app)
	if err != nil {
		return none, err
	}
	all, paths := make([]*localFile, len(p.files)), make([]string, len(p.files))
	for i := range p.files {
		all[i], paths[i] = &p.files[i], strings.TrimPrefix(p.files[i].own, app+"/")
	}
	record, err := describe(paths, dirs)
	if err != nil {
		return none, err
	}
	if err := markUnchanged(c, p); err != nil {
		return none, err
	}
	if err := uploadAll(c, p, all); err != nil {
		return none, err
	}
	var content []api.FileChange
	for i, f := range all {
		f.path = paths[i]
		content = append(content, f.change().changes...)
	}
	if text := record.Encode(); text != nil {
		up, err := c.API.Upload(c.Ctx, api.AppsLibrary, bytes.NewReader(text), int64(len(text)))
		if err != nil {
			return none, err
		}
		content = append(content, api.FileChange{Path: apps.RecordFile, Content: up.Content, Size: up.Size})
	}
	if c.API.SettleDeployment(c.Ctx, app) {
		fmt.Fprintln(c.Stderr, "undid the failed deployment first, so that a rollback skips it")
	}
	// This has no --timeout, because copying to other nodes may take longer.
	done, err := c.Guarded(func(ctx context.Context) (api.Published, error) {
		m := newMeter(c.Program, "copying to other nodes:", len(content), 0)
		defer m.done()
		return c.API.DeployApp(ctx, app, content, m.set)
	})
	return done, command.ExplainInterrupt(err, "either all files were deployed, or none", "usher app list shows the last deployment")
}

// planApp lists the files and directories that a deployment of dir includes.
func planApp(c *command.Call, dir, app string) (none uploadPlan, dirs []string, _ error) {
	l, err := c.InvokeWith(c.API.Library, api.AppsLibrary)
	if err == nil {
		l, err = awaitFolders(c, l) // The library may just have been created.
	}
	if err != nil && !command.IsCode(err, api.CodeDenied) { // A token for one app may not read the library's settings.
		return none, nil, err
	}
	existing, err := findCurrent(c, location{library: api.AppsLibrary, path: app})
	if err != nil {
		return none, nil, err
	}
	if len(existing.files) > 0 && (existing.path != app || !existing.folder) {
		return none, nil, command.Failed("choose another name with --name", "the library already has %s", existing.location)
	}
	p, w, err := planDir(c, dir, existing, l, true)
	if err != nil {
		return none, nil, err
	}
	// A downloaded app has the record of its last deployment, and the output of its script.
	p.files = slices.DeleteFunc(p.files, func(f localFile) bool {
		return f.own == path.Join(app, apps.RecordFile) || f.own == path.Join(app, fsm.OutputFile)
	})
	if len(p.files) == 0 {
		return none, nil, command.Failed("specify the app's directory", "%s has no files to deploy", dir)
	}
	p.dir = "" // This makes an unreadable file an error.
	return p, w.dirs, nil
}

// warnOfLeftSecrets warns if a folder that is about to move is an app with secrets, because they belong to its name.
func warnOfLeftSecrets(c *command.Call, from location) {
	if from.library != api.AppsLibrary || apps.CheckName(from.path) != nil {
		return
	}

	secrets, _ := c.ListAll(command.WithFilter(c.API.AppSecrets, from.path)) // An error only costs the warning.
	if n := len(secrets.Items); n > 0 {
		c.Warn("the name %s keeps its %s, so set them for the new name too; usher secret list --app %s lists them",
			from.path, output.Plural(n, "secret"), output.ShellQuote(from.path))
	}
}
