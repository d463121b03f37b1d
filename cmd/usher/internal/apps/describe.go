package apps

import (
	"context"
	"fmt"
	"os"
	"slices"

	"github.com/ushercluster/usher/agent/api"
	engine "github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// This file has what a deployment says and asks before it uploads anything.

func warn(c *command.Call, text string) { fmt.Fprintln(c.Stderr, "warning: "+output.Printable(text)) }

// describe detects the kind of the app in dir, and warns about its files.
func describe(c *command.Call, dir string, files, dirs []string, engines []api.AppsEngine) (engine.Record, error) {
	r, err := engine.Describe(os.DirFS(dir), files, dirs)
	standard := !slices.ContainsFunc(engines, func(e api.AppsEngine) bool { return !e.StandardKinds })
	switch {
	case err != nil && standard:
		return r, command.Failed("then deploy again; nothing was uploaded", "%s: %w", dir, err)
	case err != nil: // A kind in the nodes' file may recognize the app. If none does, the engines give the same advice.
	case r.Unconfirmed && !standard: // The folder may be an app of such a kind. If it is not, the engines name the line to add.
		r.Kind, r.File = "", ""
	case r.Unconfirmed && !c.CLI.Bool("yes") && !c.Terminal.In:
		return r, command.Usage(`to serve all of its files as they are, add --yes, or the line "kind: static" to usher-app.yaml`,
			"%s has an index.html, but no program; nothing was uploaded", dir)
	case r.Unconfirmed:
		if err := c.Confirm("%s has an index.html, but no program. Serve its %s as they are", dir, output.Plural(len(files), "file")); err != nil {
			return r, err
		}
	}
	if r.Kind != "" {
		fmt.Fprintf(c.Stderr, "detected the kind %s, with the main file %s\n", r.Kind, output.Printable(r.File))
	}
	for _, text := range engine.Warnings(os.DirFS(dir), files) {
		warn(c, text)
	}
	return r, nil
}

// confirmNewData asks before a deployment adds data: true to an app that has saved files, because its data folder will not have them.
// Without that key, it warns that such saves fail or are lost, because an author's token may not read the cluster's warnings.
func confirmNewData(c *command.Call, all []api.App, dir, name string) error {
	i := slices.IndexFunc(all, func(a api.App) bool { return a.Name == name })
	keeps, says := engine.DataIn(os.DirFS(dir))
	if i < 0 || says && !keeps {
		return nil
	}

	trials, err := command.Request(c, func(ctx context.Context) (api.List[api.Trial], error) {
		return c.API.TryApp(ctx, name, api.TrialSpec{Revision: all[i].Deployments[0].Revision}) // Without an ID, this starts nothing.
	})
	hasWritten := slices.ContainsFunc(trials.Items, func(t api.Trial) bool { return len(t.Written) > 0 })
	if !says && hasWritten {
		warn(c, name+" has saved files beside its code, for which it needs the key data; "+
			`to keep them, add "data: true" to usher-app.yaml, or else "data: false"`)
	}
	if !says {
		return nil // An error has only cost the warning.
	}
	if err != nil || !hasWritten {
		return err
	}

	warn(c, "with data: true, "+name+" starts without the files that it has saved so far. These folders keep them for a week; "+
		"those with * appear when the app stops:")
	for _, t := range trials.Items {
		for _, folder := range t.Written {
			fmt.Fprintln(c.Stderr, output.Printable("  "+output.NodeName(t.Node)+": "+folder))
		}
	}
	fmt.Fprintf(c.Stderr, "to continue with one of them, an administrator runs this on its node, before users save more: "+
		"usher file put FOLDER %s\n", output.ShellQuote(api.AppDataLibrary+"/"+name))
	return c.Confirm("deploy %s without these files", name)
}
