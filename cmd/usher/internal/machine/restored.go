package machine

import (
	"cmp"
	"context"
	"path/filepath"
	"slices"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// PlanRestoredStart checks that the service can start with a restored node, and returns the function that starts it. That is nil if
// there is no service. hasApps says whether the cluster has apps, for which it may set the flag --apps.
func (h *Host) PlanRestoredStart(c *cli.Context, cfg config.Config, hasApps bool) (func(context.Context) error, error) {
	if !h.isService(c) && !c.Bool("apps") {
		return nil, nil
	}

	// The node's own file, if it has been brought back, says whether this machine ran apps.
	ranApps := slices.Contains(cfg.Engines, appsEntry) || hasApps && len(cfg.Engines) == 0
	holdsApps := c.Bool("drill") && !c.Bool("apps")
	if ranApps && !c.IsSet("apps") && !h.Facts.Windows {
		_ = c.Set("apps", "true") // The command has this flag.
	}

	s, err := h.planStart(c, cfg, true)
	if err != nil {
		return nil, err
	}
	if !holdsApps || !hasAppsEngine(s.nodeFile.new) || h.Facts.Windows {
		return s.run, nil
	}

	// Apps would act with the original's secrets. Their engine stays in the node's file, because only a node with an engine gets libraries.
	s.withApps = false
	_ = c.Set("apps", "false")
	return func(ctx context.Context) error {
		// An earlier cluster on this machine may have left the engine running.
		if err := cmp.Or(h.Manage(ctx, "disable", appsUnit), h.Manage(ctx, "stop", appsUnit)); err != nil {
			return err
		}
		return s.run(ctx)
	}, nil
}

// PrintRestored prints the cluster that usher restore has created, and what remains to be done.
func (h *Host) PrintRestored(o *output.Printer, c *cli.Context, a InitResult) {
	printClusterFacts(o, a)
	if !h.isService(c) {
		o.Line("")
		h.printStartCommand(o, c, "Start this node")
	}

	if !a.Drill {
		o.Line("\nNo backup has the files of the machines. Bring back your copies of these, if the old nodes had any:\n")
		o.Line("  %s", h.DefaultConfig)
		if !h.Facts.Windows {
			o.Line("  %s\n  %s", h.AppsConfig, filepath.Join(h.DropIns, "*.conf"))
		}
		o.Line("  the programs and scripts of tasks")

		line := hint.For(h.Facts.Windows).Sudo + joinWords([]string{a.ClusterAddr}, h.isService(c))
		if c.Bool("apps") {
			line += " --apps"
		}
		h.printJoining(o, line, a.JoinToken, a.JoinUses, a.JoinExpires)
	}
	printAfterRestore(o, a)

	if a.Drill && c.IsSet("apps") && !c.Bool("apps") {
		o.Line("\nThe engine for apps is stopped, because apps would use the original's secrets. To start it:\n")
		o.Line("  sudo usher service start --apps")
	}
}
