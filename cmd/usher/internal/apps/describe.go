package apps

import (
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
