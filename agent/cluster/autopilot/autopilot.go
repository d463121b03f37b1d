// Package autopilot runs on the leader and maintains the cluster's standby nodes, voters and keys.
//
// It activates standby nodes to replace lost ones, keeps Raft's membership in line with the node table, chooses voters, gives every
// Raft member a copy of the data keys, and raises the feature level once all members support it. It merges seats that now have the
// same holder and removes unused library data. It also rotates keys: cookie, sign-in and assertion keys on a schedule, data keys
// after a node is removed, and the CA on request.
//
//	every 500 ms: state, gossip, Raft --> the first step that is due --> one command or one Raft membership change
//	a node's status changes, or a step succeeds --> the same at once, but only to reach three voters
//
// It takes one step at a time, each based on the current state, so a new leader can resume after any step.
package autopilot

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/auth/user"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/vault"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	stepEvery = 500 * time.Millisecond
	// firstRecheck is the first pause after an event. The pauses double up to stepEvery, because no event reports that a node has caught up.
	firstRecheck = 5 * time.Millisecond
	// A node has caught up when its log has stayed within caughtUpLag entries of the leader's for caughtUpHold.
	caughtUpLag  = 100
	caughtUpHold = 2 * time.Second
	queryTimeout = time.Second
	voterGrace   = time.Minute
	// RemovalGrace is how long a removed node stays connected, so that it can learn of its removal and exit instead of retrying
	// forever.
	RemovalGrace = 1500 * time.Millisecond
)

// Nodes provides the status of other nodes without calling their agents.
type Nodes interface {
	Peer(peer.ID) peer.Peer                // gossip's view of the node, with its last load report
	Reachable(peer.ID) bool                // alive, and no dial has failed recently
	Refused(context.Context, peer.ID) bool // its machine is up, but no agent is listening
}

// Config holds the dependencies of Run.
type Config struct {
	Node    *node.Node
	Store   *consensus.Store
	Vault   *vault.Vault
	Nodes   Nodes
	Started time.Time // when this agent started
	// StatusChanged receives a value when the gossip status of any node has changed.
	StatusChanged <-chan struct{}
	// LongestSession returns the maximum session lifetime. A retired cookie key must be kept for that long.
	LongestSession func(fsm.View) time.Duration
	// SavedAtLevel reports whether there is a snapshot with which the cluster could return to a feature level. It must not block.
	SavedAtLevel func(uint32) bool
	// Reach asks a node to open a new connection to this one. back is the error of that attempt, and err the error of the call.
	Reach func(context.Context, peer.ID) (back, err error)
}

// Autopilot holds the autopilot's state for one leadership term.
type Autopilot struct {
	*node.Node
	store          *consensus.Store
	vault          *vault.Vault
	nodes          Nodes
	started        time.Time
	longestSession func(fsm.View) time.Duration
	savedAtLevel   func(uint32) bool
	reach          func(context.Context, peer.ID) (back, err error)

	caughtUpSince map[peer.ID]time.Time // when each non-voter came within caughtUpLag
	removedSince  map[peer.ID]time.Time // when each removed node was first found to be still in Raft
	drainingSince map[peer.ID]time.Time // when each node was first seen draining
	refusingSince map[peer.ID]time.Time // when each node's machine began to refuse connections
	engines       map[peer.ID]map[string]engineHistory
	restartedAt   map[peer.ID]time.Time // when each node with a planned restart was first seen down or started again

	reachChecked time.Time // when yieldIfUnreachable last queried the voters
	unreached    bool      // they could not connect to this node then

	filesChecked time.Time // when expireFiles last found nothing to do
	seatsChecked time.Time // when mergeSeats last checked
	seatsMerged  uint64    // the revision at which mergeSeats last found nothing to do
}

func newAutopilot(c Config) *Autopilot {
	return &Autopilot{
		Node: c.Node, store: c.Store, vault: c.Vault, nodes: c.Nodes, started: c.Started, longestSession: c.LongestSession,
		savedAtLevel:  c.SavedAtLevel,
		caughtUpSince: map[peer.ID]time.Time{}, removedSince: map[peer.ID]time.Time{}, drainingSince: map[peer.ID]time.Time{},
		engines: map[peer.ID]map[string]engineHistory{}, restartedAt: map[peer.ID]time.Time{}, reach: c.Reach,
	}
}

// Run maintains the cluster until ctx ends, which happens when this node loses leadership.
func Run(ctx context.Context, c Config) error {
	a := newAutopilot(c)
	tick := cadence.Next(stepEvery)
	steps, pause := a.allSteps, stepEvery
	for {
		acted, err := a.takeStep(ctx, steps)
		switch {
		case err != nil && ctx.Err() == nil:
			a.Log.Warn().Err(err).Msg("cluster maintenance failed; will retry")
			pause = stepEvery
		case acted:
			pause = firstRecheck
		}

		var recheck <-chan time.Time
		if pause < stepEvery {
			recheck = time.After(pause)
		}

		steps = a.urgentSteps
		select {
		case <-tick:
			tick = cadence.Next(stepEvery)
			steps = a.allSteps
		case <-c.StatusChanged:
			pause = firstRecheck
		case <-recheck:
			pause *= 2
		case <-ctx.Done():
			return nil
		}
	}
}

// A step does the next piece of one job, and reports whether there was any.
type step func(context.Context, fsm.View) (bool, error)

// urgentSteps returns the steps that also run between ticks, which are those that let a new cluster survive a failure. The others
// keep their pace, which limits the load from sweeps and gives all nodes time to learn of a new key before the old one is removed.
func (a *Autopilot) urgentSteps(fsm.View) []step {
	// While many agents join, every one of them is an event, and the leader is busy enough with admitting them.
	if len(a.store.Status().Voters) >= 3 {
		return nil
	}
	return []step{a.dropRemoved, a.addMembers, a.moveVoters}
}

// allSteps returns the steps of a tick, in order of priority.
func (a *Autopilot) allSteps(view fsm.View) []step {
	// Raising the level may need all that comes before it, because it needs a quorum and the report of every node.
	steps := []step{a.yieldIfUnreachable, a.fillFromStandby, a.dropRemoved, a.addMembers, a.moveVoters, a.copyDataKeys, a.raiseLevel}
	if view.FeatureLevel() >= fsm.StartLevel {
		steps = append(steps, a.rotatePassKeys, a.rotateCookieKeys, a.replaceDataKey, a.keepAssertionKeys, a.replaceCA, a.mergeSeats,
			a.sweepFiles, a.expireFiles, a.addLogLibrary)
	}
	return steps
}

// takeStep runs the steps in order, and stops at the first one that acts or fails.
func (a *Autopilot) takeStep(ctx context.Context, steps func(fsm.View) []step) (acted bool, err error) {
	view := a.store.View()
	if view.Cluster() == nil {
		return false, nil
	}

	for _, step := range steps(view) {
		if acted, err := step(ctx, view); acted || err != nil {
			return acted, err
		}
	}
	return false, nil
}

// dropRemoved removes Raft members that are no longer in the node table. They have normally been demoted already. If the leader
// itself was removed, it transfers leadership.
func (a *Autopilot) dropRemoved(ctx context.Context, _ fsm.View) (bool, error) {
	// A joining node gets its row before it becomes a member. The state is read last, or such a node could seem to be removed.
	st := a.store.Status()
	view := a.store.View()

	for _, id := range slices.Concat(st.Voters, st.Nonvoters) {
		if view.Node(id) != nil {
			continue
		}
		// The leader cannot remove itself. Remove transfers leadership instead, and the next leader removes it.
		if id == a.Self {
			if err := a.store.Remove(ctx, id); errors.Is(err, consensus.ErrNotLeader) {
				return true, nil
			}
			continue
		}
		if !a.graceIsOver(id) {
			continue
		}
		a.Log.Info().Str(logs.Peer, string(id)).Msg("removing node from raft")
		return true, a.store.Remove(ctx, id)
	}
	return false, nil
}

// graceIsOver reports whether a removed node is down or has had RemovalGrace to learn of its removal.
func (a *Autopilot) graceIsOver(id peer.ID) bool {
	since, ok := a.removedSince[id]
	if !ok {
		since = a.Now()
		a.removedSince[id] = since
	}
	return !a.alive(id) || a.Now().Sub(since) >= RemovalGrace
}

// addMembers adds a node that is in the node table but not yet in Raft as a non-voter.
func (a *Autopilot) addMembers(ctx context.Context, view fsm.View) (bool, error) {
	st := a.store.Status()
	n := firstNonmember(view.Nodes(), slices.Concat(st.Voters, st.Nonvoters))
	if n == nil {
		return false, nil
	}
	a.Log.Info().Str(logs.Peer, string(n.ID)).Msg("adding node to raft")
	return true, a.store.AddNonvoter(ctx, n.ID)
}

// firstNonmember returns a node that should be among Raft's members but is not, or nil.
func firstNonmember(nodes []*fsm.Node, members []peer.ID) *fsm.Node {
	known := make(map[peer.ID]bool, len(members))
	for _, id := range members {
		known[id] = true
	}
	for _, n := range nodes {
		if isServer(n) && !known[n.ID] {
			return n
		}
	}
	return nil
}

// moveVoters approaches the set of voters that placement.Voters selects. It promotes or demotes one node, or promotes the two that
// placement.FirstVoters returns.
func (a *Autopilot) moveVoters(ctx context.Context, view fsm.View) (bool, error) {
	st := a.store.Status()
	var servers []placement.Server
	for _, n := range view.Nodes() {
		if !isServer(n) {
			continue
		}
		since := a.nodes.Peer(n.ID).Since
		voter := slices.Contains(st.Voters, n.ID)
		servers = append(servers, placement.Server{
			ID: n.ID, Voter: voter, Leader: n.ID == a.Self, Since: since, Site: n.Site(),
			Silent: voter && n.ID != a.Self && !a.nodes.Reachable(n.ID),
			// A voter that gossip reports as down keeps its vote until isLost confirms that it is down.
			Alive: n.ID == a.Self || a.alive(n.ID) || voter && !a.isLost(ctx, n.ID),
		})
	}
	current := slices.Clone(st.Voters)
	slices.Sort(current)
	want := placement.Voters(servers)

	hasWholeLog := func(id peer.ID) bool {
		// A node becomes a member before its agent starts, so the first dials have failed and the next ones may be a second away.
		a.store.Redial(id)
		return a.hasLog(ctx, id, st.LastIndex, 0) // The whole log of a new cluster is shorter than caughtUpLag.
	}
	if first := placement.FirstVoters(current, want, hasWholeLog); first != nil {
		return true, a.promote(ctx, first...)
	}

	change, ok := placement.NextVoterChange(current, want, func(id peer.ID) bool { return a.caughtUp(ctx, id, st.LastIndex) })
	if !ok {
		return false, nil
	}
	if change.Promote {
		return true, a.promote(ctx, change.ID)
	}
	a.Log.Info().Str(logs.Peer, string(change.ID)).Msg("demoting voter")
	return true, a.store.Demote(ctx, change.ID)
}

// promote makes the nodes voters, one directly after the other. It stops at the first failure.
func (a *Autopilot) promote(ctx context.Context, ids ...peer.ID) error {
	for _, id := range ids {
		a.Log.Info().Str(logs.Peer, string(id)).Msg("promoting node to voter")
		if err := a.store.AddVoter(ctx, id); err != nil {
			return err
		}
	}
	return nil
}

func isServer(n *fsm.Node) bool { return n.Class == peer.ClassServer }

func (a *Autopilot) alive(id peer.ID) bool { return a.nodes.Peer(id).Status.Running() }

// isLost reports whether a voter may be demoted: gossip has not seen it for voterGrace, and it does not respond to a direct call
// either. Gossip alone is not enough, because it lags when nodes restart quickly, and the leader could then demote healthy
// followers.
func (a *Autopilot) isLost(ctx context.Context, id peer.ID) bool {
	since := a.nodes.Peer(id).Since
	// This agent knows nothing about the time before its own start, so the grace period begins no earlier than that.
	if since.Before(a.started) {
		since = a.started
	}
	if a.alive(id) || a.Now().Sub(since) < voterGrace {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	_, err := a.store.Progress(ctx, id)
	return err != nil
}

// hasLog asks a node for its last log index, and reports whether that is at most lag entries behind the index last.
func (a *Autopilot) hasLog(ctx context.Context, id peer.ID, last, lag uint64) bool {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	index, err := a.store.Progress(ctx, id)
	return err == nil && index+lag >= last
}

// caughtUp reports whether a node has stayed within caughtUpLag entries of the index last for the duration caughtUpHold.
func (a *Autopilot) caughtUp(ctx context.Context, id peer.ID, last uint64) bool {
	if !a.hasLog(ctx, id, last, caughtUpLag) {
		delete(a.caughtUpSince, id)
		return false
	}
	if _, ok := a.caughtUpSince[id]; !ok {
		a.caughtUpSince[id] = a.Now()
	}
	return a.Now().Sub(a.caughtUpSince[id]) >= caughtUpHold
}

// raiseLevel raises the feature level, which enables newer commands, once every Raft member supports it and a snapshot is saved.
func (a *Autopilot) raiseLevel(ctx context.Context, view fsm.View) (bool, error) {
	level := uint32(fsm.FeatureLevel)
	for _, n := range view.Nodes() {
		if n.Class == peer.ClassServer {
			level = min(level, n.FeatureLevel)
		}
	}
	if current := view.FeatureLevel(); level <= current || !a.savedAtLevel(current) {
		return false, nil
	}
	_, err := a.Propose(ctx, &fsm.RaiseFeatureLevel{To: level})
	return true, err
}

// addLogLibrary creates the library that log.archive needs. If that is impossible, the nodes warn.
func (a *Autopilot) addLogLibrary(ctx context.Context, view fsm.View) (bool, error) {
	if !fsm.LogArchive.In(view) || view.Library(fsm.LogLibrary) != nil || len(view.Libraries()) >= fsm.MaxLibraries {
		return false, nil
	}
	_, err := a.Propose(ctx, &fsm.AddLogLibrary{})
	return true, err
}

// sweepFiles removes abandoned publications and the files of deleted libraries, one batch at a time.
func (a *Autopilot) sweepFiles(ctx context.Context, view fsm.View) (bool, error) {
	if !view.NeedsSweep(fsm.StampOf(a.store.Now())) {
		return false, nil
	}
	_, err := a.Propose(ctx, &fsm.SweepFiles{})
	return true, err
}

// mergeEvery is the minimum interval between scans of the seats. Scans repeat after every change, because a door that still has the
// old settings may take a seat under an old spelling.
const mergeEvery = 10 * time.Second

// mergeSeats merges seats whose user or document names are different spellings of the same name. Such seats date from before a
// change of user.ignore_case or document.ignore_case, or from a version that normalized names less strictly.
func (a *Autopilot) mergeSeats(ctx context.Context, view fsm.View) (bool, error) {
	changed := view.LastChange(fsm.InSeats | fsm.InSettings)
	if changed <= a.seatsMerged || a.Now().Sub(a.seatsChecked) < mergeEvery {
		return false, nil
	}
	a.seatsChecked = a.Now()
	cmd := oldSpellings(view)
	if cmd == nil {
		a.seatsMerged = changed
		return false, nil
	}
	a.Log.Info().Int("users", len(cmd.Users)).Int("documents", len(cmd.Documents)).
		Msg("merging seats that were taken under another spelling")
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
	ignoreCase, names := fsm.UserIgnoreCase.In(v), document.NamesIn(v)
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
