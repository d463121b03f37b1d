package apps

import (
	"cmp"
	"context"
	"fmt"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

func remove(c *command.Call) error {
	name, spec := c.Arg(0), api.AppRemoval{KeepData: c.CLI.Bool("keep-data")}
	a, err := c.InvokeWith(c.API.App, name)
	question := "remove app %s, with its data, its secrets, its grants and its tokens"
	switch {
	case command.IsCode(err, api.CodeNotFound) && !spec.KeepData:
		question = "there is no app %s. Delete any data, secrets, grants, tokens and own host that are left of it"
	case err != nil:
		return err
	case spec.KeepData:
		question = "remove app %s, with its secrets"
	}

	announceStop(c, a)
	if !spec.KeepData && a.Refresh != nil && !a.Refresh.Newest.IsZero() {
		warn(c, "this deletes the output of the app's script. If the script is incremental, that is its history, which --keep-data keeps")
	}
	if err := c.Confirm(question, name); err != nil {
		return err
	}
	done, err := c.API.RemoveApp(c.Ctx, name, spec, nil)
	// An administrator can still delete what an author's removal has left.
	if err != nil && (a.Name != "" || !command.IsCode(err, api.CodeNotFound)) {
		return err
	}
	if done.Warning != "" {
		warn(c, done.Warning)
	}
	missing := err != nil
	switch err := removeSettings(c, name, a); {
	case command.IsCode(err, api.CodeDenied) && missing:
		return command.Failed("any secrets of this name that you may delete are deleted; "+listApps, "there is no app %s", name)
	case command.IsCode(err, api.CodeDenied):
		warn(c, "only an administrator can delete the app's own host, so a later app of this name would get it")
	case err != nil:
		return fmt.Errorf("app %s is removed, but not its secrets or its own host: %w", name, err)
	case missing:
		return command.Failed("any secrets and own host of this name are deleted; "+listApps, "there is no app %s", name)
	}
	return c.Print(done, func(o *output.Printer) {
		if a.Refresh != nil {
			o.Line("task %s is removed", a.Refresh.Task)
		}
		for _, grant := range done.Grants {
			o.Line("grant %s is removed; --keep-data would have kept it", grant)
		}
		o.Line("app %s is removed; tasks that name it stay", name)
	})
}

// removeSettings deletes an app's secrets and its own host.
func removeSettings(c *command.Call, name string, a api.App) error {
	secrets, err := c.ListAll(func(ctx context.Context, page ...api.Option) (api.List[api.Secret], error) {
		return c.API.AppSecrets(ctx, name, page...)
	})
	for _, s := range secrets.Items {
		if err == nil {
			err = c.Do(func(ctx context.Context) error { return c.API.RemoveAppSecret(ctx, name, s.Name) })
		}
	}
	if err == nil && (a.OwnHost != "" || a.Name == "") {
		if err = setOwnHost(c, api.App{Name: name, Document: cmp.Or(a.Document, application+":")}, ""); command.IsCode(err, api.CodeNotFound) {
			return nil
		}
	}
	return err
}

// announceStop says how many open pages end if the app stops.
func announceStop(c *command.Call, a api.App) {
	if a.Document != "" {
		c.AnnounceEnding(api.SessionFilter{Document: a.Document}, true) // A session's pages may also belong to other apps.
	}
}

const listApps = "usher app list shows the apps, and usher application list the applications"
