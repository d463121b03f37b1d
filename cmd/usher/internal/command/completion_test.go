package command

import (
	"io"
	"path/filepath"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// The tree is small, so that the golden files change with the scripts' logic and not with every new flag.
func TestCompletionScriptsOfferSubcommandsAndFlags(t *testing.T) {
	for _, shell := range []string{"bash", "zsh", "fish"} {
		var script strings.Builder
		p := &Program{Stdout: &script, Tree: func() []*cli.Command {
			return []*cli.Command{
				{Name: "node", Usage: "manage the cluster's nodes", Subcommands: []*cli.Command{
					{Name: "drain", Usage: "empty a node", Flags: []cli.Flag{&cli.BoolFlag{Name: "yes", Usage: "do not ask"}}},
				}},
				{Name: "secret", Hidden: true},
			}
		}}
		app := &cli.App{Writer: io.Discard, Commands: []*cli.Command{p.completionCommand()}}
		testkit.OK(t, app.Run([]string{"usher", "completion", shell}))
		testkit.Golden(t, filepath.Join("testdata", "completion", shell+".golden"), script.String())
	}
}
