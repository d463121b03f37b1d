package snapshots

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/cmd/usher/internal/cluster"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/files"
	"github.com/ushercluster/usher/cmd/usher/internal/machine"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// scheduleResult is what usher backup --schedule prints as JSON.
type scheduleResult struct {
	Directory  string   `json:"directory"`
	Interval   string   `json:"interval"`
	Keep       string   `json:"keep"`
	Covered    []string `json:"covered,omitempty"`
	NoReplica  []string `json:"no_replica,omitempty"` // libraries of which this node has no replica
	Deselected []string `json:"deselected,omitempty"` // libraries that snapshot.libraries leaves out
}

func schedule(h *machine.Host, c *command.Call) error {
	dir, err := directoryArg(c.CLI)
	if err != nil {
		return err
	}
	if err := files.NotInLibrary(dir); err != nil {
		return err
	}
	plan, err := h.PlanBackups(c.CLI, dir)
	if err != nil {
		return err
	}
	out, err := coverageOf(c, plan.Node)
	if err != nil {
		return err
	}
	out.Directory = dir

	// An interrupted run may have written the files without restarting the node.
	apply, restart := func() error { return plan.Apply(c.Ctx) }, plan.NeedsRestart
	if !restart {
		reloaded, err := c.Invoke(c.API.ReloadConfig)
		if err != nil {
			return err
		}
		restart = slices.Contains(reloaded.NeedsRestart, "snapshot_dir")
	}
	if restart {
		err = cluster.RestartAfter(c, plan.Node, apply)
	} else {
		err = apply()
	}
	if err != nil {
		return err
	}
	return c.Print(out, out.print)
}

// coverageOf returns what a node's scheduled backups contain.
func coverageOf(c *command.Call, node peer.ID) (scheduleResult, error) {
	settings, err := c.ListAll(c.API.Settings)
	if err != nil {
		return scheduleResult{}, err
	}
	libraries, err := c.ListAll(c.API.Libraries)
	if err != nil {
		return scheduleResult{}, err
	}

	values := map[string]string{}
	for _, s := range settings.Items {
		values[s.Key] = s.Value
	}
	out := scheduleResult{Interval: values[string(fsm.SnapshotInterval)], Keep: values[string(fsm.SnapshotKeep)]}
	if out.Interval == "0s" {
		return out, command.Failed("run usher setting unset snapshot.interval first", "snapshot.interval is 0s, so no node saves backups")
	}

	patterns := strings.Split(values[string(fsm.SnapshotLibraries)], ",")
	for _, l := range libraries.Items {
		switch {
		case !slices.ContainsFunc(patterns, func(pattern string) bool { return glob.Matches(pattern, l.Name) }):
			out.Deselected = append(out.Deselected, l.Name)
		case !slices.ContainsFunc(l.Carriers, func(r api.Carrier) bool { return r.Node.ID == node }):
			out.NoReplica = append(out.NoReplica, l.Name)
		default:
			out.Covered = append(out.Covered, l.Name)
		}
	}
	return out, nil
}

func (s scheduleResult) print(o *output.Printer) {
	o.Facts("directory", s.Directory, "every", s.Interval, "keeps", s.Keep, "libraries", strings.Join(s.Covered, ", "))
	if len(s.NoReplica) > 0 {
		o.Line("\nNot covered, because this node has no replica: %s. Schedule backups on a node that has one, too.",
			strings.Join(s.NoReplica, ", "))
	}
	if len(s.Deselected) > 0 {
		o.Line("\nNot covered, because of the setting snapshot.libraries: %s.", strings.Join(s.Deselected, ", "))
	}
	o.Line("\nnext: usher snapshot list shows the first backup in about a minute; copy the directory off this machine every day")
}
