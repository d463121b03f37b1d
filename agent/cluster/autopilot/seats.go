package autopilot

import (
	"context"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/auth/user"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/fsm"
)

// mergeEvery is how often seats are looked through, if any has changed. One may be taken by an old spelling for as long
// as some door has the old settings.
const mergeEvery = 10 * time.Second

// mergeSeats has seats merged that belong to one user, or are for one document, under several spellings: from before a
// change of user.ignore_case or document.ignore_case, or from a version that knew names by more spellings.
func (a *Autopilot) mergeSeats(ctx context.Context, view fsm.View) (bool, error) {
	changed := view.LastChange(fsm.InSeats | fsm.InSettings)
	if view.Cluster().FeatureLevel < fsm.KindMergeSeats.Level() || changed <= a.seatsMerged || a.Now().Sub(a.seatsSeen) < mergeEvery {
		return false, nil
	}
	a.seatsSeen = a.Now()
	cmd := oldSpellings(view)
	if cmd == nil {
		a.seatsMerged = changed
		return false, nil
	}
	a.Log.Info().Int("users", len(cmd.Users)).Int("documents", len(cmd.Documents)).Msg("merging seats that were taken under another spelling")
	_, err := a.Propose(ctx, cmd)
	if err == nil {
		a.seatsSeen = time.Time{} // there may be more
	}
	return true, err
}

// maxMergedBytes bounds the names of one command.
const maxMergedBytes = fsm.MaxCommandBytes / 4

// oldSpellings are the names in seats that would be others now, as many as one command takes; nil for none.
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
	look := func(holder, name string) {
		add(&cmd.Users, holder, user.Canonical(holder, ignoreCase))
		add(&cmd.Documents, name, names.Key(name))
	}
	for s := range v.Assignments() {
		look(s.User, s.Document)
	}
	for s := range v.Seats() {
		look(s.User, s.Document)
	}
	for p := range v.Passes() {
		look(p.User, p.Document)
	}
	if len(cmd.Users)+len(cmd.Documents) == 0 {
		return nil
	}
	return cmd
}
