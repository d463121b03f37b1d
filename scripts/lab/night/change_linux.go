package night

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/lab/world"
)

// restorable holds what restore --over restores: the explicitly set settings, and the tasks.
type restorable struct {
	Settings map[string]string
	Tasks    map[string]api.TaskSpec
}

func (s *rehearsal) restorable(ctx context.Context, n *world.Node) (restorable, error) {
	d := restorable{Tasks: map[string]api.TaskSpec{}}
	set, err := n.Client.ExportSettings(ctx, false)
	d.Settings = set.Settings
	return d, errors.Join(err, each(ctx, n.Client.Tasks, func(t api.Task) { d.Tasks[t.Name] = t.TaskSpec }))
}

// wrongChange makes mistaken changes to settings and tasks, and restores them from a snapshot. Clients keep creating tokens
// throughout.
func wrongChange(ctx context.Context, s *rehearsal) error {
	s.ledger.onlyTokens()
	n := s.w.Nodes[s.rng.IntN(3)]
	before, err := s.restorable(ctx, n)
	if err != nil {
		return err
	}
	key, err := s.keyFile()
	if err != nil {
		return err
	}
	means := map[string]string{"FILE": filepath.Join(s.w.Dir, "saved.usher-snapshot"), "KEY": key}
	if _, err := s.runLine(ctx, n, done, lineSave, means); err != nil {
		return err
	}
	changed, err := s.spoil(ctx, n, before)
	if err != nil {
		return err
	}
	shown, err := s.runLine(ctx, n, done, lineHistory, nil)
	if err != nil {
		return err
	}
	if !strings.Contains(shown.Out, "snapshot.keep") {
		return fmt.Errorf("usher setting history does not show the change:\n%s", shown.Out)
	}
	preview, err := s.runLine(ctx, n, asks, lineOver, means)
	if err != nil {
		return err
	}
	var listed []string
	for _, cells := range cellsOf(preview.Err, "WHAT") {
		if len(cells) == 4 {
			listed = append(listed, cells[0]+" "+cells[1])
		}
	}
	slices.Sort(listed)
	if d := cmp.Diff(changed, listed); d != "" {
		return fmt.Errorf("the restore's preview lists other changes than were made (-want +got):\n%s%s", d, preview.Err)
	}
	now, err := s.restorable(ctx, n)
	if err != nil {
		return err
	}
	if _, there := now.Tasks["wrong"]; !there || now.Settings["snapshot.keep"] != "3" {
		return errors.New("the restore was applied without confirmation")
	}
	if _, err := s.runLine(ctx, n, done, lineOver, means, "--yes"); err != nil {
		return err
	}
	after, err := s.restorable(ctx, s.w.Nodes[0])
	if err != nil {
		return err
	}
	if d := cmp.Diff(before, after); d != "" {
		return fmt.Errorf("settings and tasks are not as they were (-before +after):\n%s", d)
	}
	// The setting has its old value again, but with a new revision, so the ledger must know of it as another write.
	s.ledger.add(try{Kind: aSetting, Name: cluster.Setting(firstKey), Value: before.Settings[cluster.Setting(firstKey)]})
	s.saw("%d wrong changes were listed and taken back, no other", len(changed))
	return nil
}

// spoil makes the mistaken changes and returns their sorted names.
func (s *rehearsal) spoil(ctx context.Context, n *world.Node, before restorable) ([]string, error) {
	names := slices.Sorted(maps.Keys(before.Tasks))
	gone, other := names[0], names[1]
	set := cluster.Setting(firstKey) // the ledger has set this one, and the load does not read it
	for _, args := range [][]string{
		{"setting", "set", "snapshot.keep", "3"},
		{"setting", "unset", set},
		{"task", "remove", gone, "--yes"},
		{"task", "pause", other},
		{"task", "add", "wrong", "--document", world.Document, "--every", "48h"},
	} {
		if _, err := s.runs(ctx, n, done, args...); err != nil {
			return nil, err
		}
	}
	changed := []string{"setting snapshot.keep", "setting " + set, "task " + gone, "task " + other, "task wrong"}
	slices.Sort(changed)
	return changed, nil
}
