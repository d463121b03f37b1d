package autopilot

import (
	"context"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/auth/user"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/fsm"
)

// mergeEvery is the minimum interval between scans of the seats. Scans repeat after every change, because a door that still has the
// old settings may take a seat under an old spelling.
const mergeEvery = 10 * time.Second

// mergeSeats merges seats whose user or document names are different spellings of the same name. Such seats date from before a
// change of user.ignore_case or document.ignore_case, or from a version that normalized names less strictly.
func (a *Autopilot) mergeSeats(ctx context.Context, view fsm.View) (bool, error) {
	changed := view.LastChange(fsm.InSeats | fsm.InSettings)
	if view.Cluster().FeatureLevel < fsm.KindMergeSeats.Level() || changed <= a.seatsMerged || a.Now().Sub(a.seatsChecked) < mergeEvery {
		return false, nil
	}
	a.seatsChecked = a.Now()
	cmd := oldSpellings(view)
	if cmd == nil {
		a.seatsMerged = changed
		return false, nil
	}
	a.Log.Info().Int("users", len(cmd.Users)).Int("documents", len(cmd.Documents)).Msg("merging seats that were taken under another spelling")
	_, err := a.Propose(ctx, cmd)
	if err == nil {
		a.seatsChecked = time.Time{} // scan again immediately, because one command may not have covered all names
	}
	return true, err
}

// maxMergedBytes limits the total size of the names in one command.
const maxMergedBytes = fsm.MaxCommandBytes / 4

// oldSpellings returns a command that renames the seat holders and documents whose names are no longer canonical, or nil if there
// are none. It includes as many names as fit in one command.
func oldSpellings(v fsm.View) *fsm.MergeSeats {
	ignoreCase, names := v.Bool("user.ignore_case"), document.NamesIn(v)
	cmd, size := &fsm.MergeSeats{}, 0
	add := func(to *[]fsm.Pair, was, is string) {
		full := len(cmd.Users)+len(cmd.Documents) == fsm.MaxSeatItems || size > maxMergedBytes
		if was == is || is == "" || full || slices.ContainsFunc(*to, func(p fsm.Pair) bool { return p.Key == was }) {
			return
		}
		size += len(was) + len(is)
		*to = append(*to, fsm.Pair{Key: was, Value: is})
	}
	collect := func(holder, name string) {
		add(&cmd.Users, holder, user.Canonical(holder, ignoreCase))
		add(&cmd.Documents, name, names.Key(name))
	}
	for s := range v.Assignments() {
		collect(s.User, s.Document)
	}
	for s := range v.Seats() {
		collect(s.User, s.Document)
	}
	for p := range v.Passes() {
		collect(p.User, p.Document)
	}
	if len(cmd.Users)+len(cmd.Documents) == 0 {
		return nil
	}
	return cmd
}
