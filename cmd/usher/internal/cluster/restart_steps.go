package cluster

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

// stepsLevel is the feature level to which upgradeSteps leads. A cluster at that level has been upgraded.
const stepsLevel = 18

// upgradeStep is a row of docs/reference/upgrade-notes.md, with the objects that it concerns in one cluster.
type upgradeStep struct {
	ID      string   `json:"id"`
	Objects []object `json:"objects"`
	Change  string   `json:"change"`
	Next    string   `json:"next"`
}

func (s upgradeStep) names() []string {
	return collect(s.Objects, func(o object) (string, bool) { return o.String(), true })
}

// object is something that a step concerns. A token's name is its ID, so the detail tells people whose it is.
type object struct {
	Name   string `json:"name"`
	Detail string `json:"detail,omitempty"`
}

func (o object) String() string {
	if o.Detail == "" {
		return o.Name
	}
	return o.Name + " (" + o.Detail + ")"
}

// upgradeSteps returns all steps that the API of the previous release can decide, with those for before the upgrade first. Each release
// replaces this table, and the functions that it calls.
func upgradeSteps(f facts) []upgradeStep {
	return []upgradeStep{
		{"slow_start", collect(f.settings, hasDefaultSlowStart),
			"this setting has its default, which will change from 30s to 0s, so a newly started engine will get its full share at once",
			"if your servers need to warm up, run usher setting set placement.slow_start 30s"},
	}
}

// facts is what upgradeSteps knows of a cluster. A list that could not be read is empty.
type facts struct {
	settings []api.Setting
}

// collect returns what match makes of the items that it accepts.
func collect[T, R any](items []T, match func(T) (R, bool)) (out []R) {
	for _, item := range items {
		if r, ok := match(item); ok {
			out = append(out, r)
		}
	}
	return out
}

func hasDefaultSlowStart(s api.Setting) (object, bool) {
	return object{Name: s.Key}, s.Key == string(fsm.PlacementSlowStart) && s.Source == api.SourceDefault
}

// upgradeReport lists the steps that concern a cluster. It is what node restart --dry-run prints as JSON.
type upgradeReport struct {
	Upgraded  bool          `json:"upgraded"` // nothing was checked, because the upgrade is complete
	Steps     []upgradeStep `json:"steps"`
	Unchecked []string      `json:"unchecked"` // what could not be read, and why
}

// checkUpgrade finds the steps for a cluster at a feature level. It only reads, and a failure does not stop it, because a token that may
// restart nodes need not have the right to read everything.
func checkUpgrade(c *command.Call, level uint32) *upgradeReport {
	r := &upgradeReport{Upgraded: level >= stepsLevel, Steps: []upgradeStep{}, Unchecked: []string{}}
	if r.Upgraded {
		return r
	}

	f := facts{settings: r.read(c, "settings", c.API.Settings)}
	r.Steps = slices.DeleteFunc(upgradeSteps(f), func(s upgradeStep) bool { return len(s.Objects) == 0 })
	return r
}

// read fetches a whole list, or adds it to r.Unchecked.
func (r *upgradeReport) read[T any](c *command.Call, what string, list command.Lister[T]) []T {
	l, err := c.ListAll(list)
	if err != nil {
		r.Unchecked = append(r.Unchecked, "cannot check the "+what+": "+err.Error())
	}
	return l.Items
}

// print shortens no list of names, because the upgrade erases the evidence for some.
func (r *upgradeReport) print(o *output.Printer) {
	if r.Upgraded {
		o.Line("the cluster has been upgraded, so its steps can no longer be listed; see docs/reference/upgrade-notes.md")
		return
	}

	o.Line("found %s for this cluster\n", output.Plural(len(r.Steps), "upgrade step"))
	for _, s := range r.Steps {
		o.Line("%s:\n  %s\n  next: %s\n", s.Change, strings.Join(s.names(), ", "), s.Next)
	}
	o.Warnings(r.Unchecked)
	o.Line("for scripts, cluster files and whatever else this list cannot cover, see docs/reference/upgrade-notes.md")
}

// listUpgradeSteps implements node restart --dry-run. It does not check the installed binaries, so that it works before they are
// installed, and without systemd.
func listUpgradeSteps(c *command.Call) error {
	cluster, err := c.Invoke(c.API.Cluster)
	if err != nil {
		return err
	}

	r := checkUpgrade(c, cluster.FeatureLevel)
	err = c.Print(r, r.print)
	switch {
	case err == nil && cluster.FeatureLevel < fsm.StartLevel:
		return belowStartLevel(cluster.FeatureLevel, nil)
	case err == nil && len(r.Unchecked) > 0:
		return command.NewFailure(command.ExitIncomplete, fmt.Errorf("incomplete: %s", r.Unchecked[0]), "try again as an administrator")
	}
	return err
}
