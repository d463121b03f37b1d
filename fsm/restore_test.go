package fsm

import (
	"fmt"
	"reflect"
	"runtime/debug"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm/peer"
)

// fate is what a restore or a recovery does with the rows of a table.
type fate int

const (
	rowsKept    fate = iota // all rows stay as they are
	rowsDeleted             // the table is empty afterward
	rowsChanged             // checkRestored or checkRecovered compares the table
)

// fates has an entry for every table, so that a new table forces the decision.
func fates() map[string]struct{ restore, recovery fate } {
	all := map[string]struct{ restore, recovery fate }{}
	add := func(restore, recovery fate, names ...string) {
		for _, name := range names {
			all[name] = struct{ restore, recovery fate }{restore, recovery}
		}
	}

	add(rowsKept, rowsKept,
		tableOccurrences, tableFailures, tableRules, tableLicense, tablePasses, tableClock, tableAcknowledgements, tableKeyed, tableFiles,
		tableTaskFiles, tableOneWriter, tableHomes, tableDeployments, tableApplications, tableProviders, tableSignOuts, tableGrants,
		tableUsers, tableUserTokens, tableLogouts, tableTransactions, tableSilences, tableAlarmTest, tableReceivers, tableAlerts,
		tableCatalogue, tableSeatGroups, tableCertificates, tableConsoleSignOuts)
	add(rowsChanged, rowsKept,
		tableCluster, tableSettings, tableJoinTokens, tableTokens, tableSecrets, tableTasks, tableSeatCount, tableAssignments, tableHeldSeats)
	add(rowsChanged, rowsChanged, tableNodes, tableDataKeys, tableAudit, tableLibraries, tableRetention, tableEngines, tableFormerNodes)
	add(rowsDeleted, rowsKept, tableUses, tableAuthority, tableTwins, tableSeats, tableSeatLeases)
	add(rowsDeleted, rowsChanged, tableRemoved, tableDrains, tableRestarts, tableCredentials, tableCarriers, tableInterruptions)
	add(rowsDeleted, rowsDeleted, tableStaged)
	return all
}

// TestEveryReachableStateCanBeRestoredAndRecovered makes random states of all feature levels, with commands of every kind.
func TestEveryReachableStateCanBeRestoredAndRecovered(t *testing.T) {
	g := newStateGenerator(t)
	for kind := range registry {
		if len(g.examples[kind]) == 0 {
			t.Fatalf("the generator has no command %s: send one that succeeds in the test of its level", kind)
		}
	}
	for _, table := range tables() {
		if _, ok := fates()[table.name]; !ok {
			t.Fatalf("decide what a restore and a recovery do with the table %s, and add it to fates", table.name)
		}
	}

	missing, walks := wantedTraits(), 0
	check := func(name string, seed, stream uint64, onlyIfNew bool, start func() *replica) {
		t.Run(fmt.Sprintf("%s-%d", name, seed), func(t *testing.T) {
			defer func() {
				if cause := recover(); cause != nil {
					t.Errorf("panic: %v\n%s", cause, debug.Stack())
				}
			}()

			g.reseed(t, seed, stream)
			r := start()
			g.walk(r, oneOf(g.Rand, 0, 10, 40, 40))
			walks++

			traits, before := traitsOf(r.f.View()), len(missing)
			missing = slices.DeleteFunc(missing, func(trait string) bool { return slices.Contains(traits, trait) })
			if onlyIfNew && len(missing) == before {
				return
			}

			saved := g.throughSnapshot(r.f).View()
			checkRestored(g, saved, g.IntN(2) == 0)
			checkRecovered(g, saved)
		})
	}

	// Further seeds only search for the traits that are still missing, so that a change of the logs cannot fail the test by chance.
	seeds := uint64(testtier.Size(1, 20))
	for seed := uint64(0); seed < seeds || len(missing) > 0 && seed < 50; seed++ {
		for _, v := range g.ends {
			level := v.FeatureLevel()
			check(fmt.Sprint("level-", level), seed, 1<<32+uint64(level), seed >= seeds, func() *replica { return g.startAt(v) })
		}
		for _, kind := range g.kinds {
			check(kind.String(), seed, uint64(kind), seed >= seeds, func() *replica { return g.startWith(kind) })
		}
	}
	if t.Failed() || walks < len(g.kinds) { // A failure or -run has cut the walks short.
		return
	}

	for _, kind := range g.kinds {
		if g.succeeded[kind] == 0 {
			t.Errorf("no command %s succeeded in a walk", kind)
		}
	}
	if len(missing) > 0 {
		t.Errorf("no state had any of %q, want each in some state", missing)
	}
}

// wantedTraits lists what some of the states must have, in the words of traitsOf.
func wantedTraits() []string {
	traits := []string{
		"a session on a named seat", "a session on a document seat", "a session on a session seat", "a session on a usage seat",
		"a released named seat in use", "a released document seat in use", "a named seat in quarantine", "a document seat in quarantine",
		"a seat of a deleted document", "a pending run", "a claimed run", "a started run", "a failed run",
	}
	for _, table := range tables() {
		if table.name != tableFormerNodes { // Only a restore or a recovery fills it.
			traits = append(traits, "rows in "+table.name)
		}
	}
	return traits
}

// comparison compares the states before and after a restore or a recovery.
type comparison struct {
	t             *testing.T
	before, after View
	saved         uint64 // the snapshot's revision; later ones count as equal
}

func (c comparison) equal(table string, want, got any, ignore ...cmp.Option) {
	c.t.Helper()
	if reflect.DeepEqual(want, got) { // much faster than cmp
		return
	}

	revisions := cmp.Comparer(func(a, b Meta) bool {
		later := c.saved + 1
		return min(a.Created, later) == min(b.Created, later) && min(a.Modified, later) == min(b.Modified, later)
	})
	if d := cmp.Diff(want, got, append(ignore, revisions, cmpopts.EquateEmpty())...); d != "" {
		c.t.Errorf("%s (-want +got):\n%s", table, d)
	}
}

// keeps checks that a table has exactly the earlier rows that stay, apart from the named fields.
func keeps[R any](c comparison, table string, stays func(*R) bool, changed ...string) {
	c.t.Helper()
	want := slices.DeleteFunc(all[*R](c.before.txn, table), func(row *R) bool { return stays != nil && !stays(row) })
	c.equal(table, want, all[*R](c.after.txn, table), cmpopts.IgnoreFields(*new(R), changed...))
}

// checkCommon compares the tables that are kept or emptied, and those that a restore and a recovery change in the same way.
func (c comparison) checkCommon(fateOf func(table string) fate) {
	for _, table := range tables() {
		got := slices.Collect(c.after.rows(table))
		switch fateOf(table.name) {
		case rowsKept:
			c.equal(table.name, slices.Collect(c.before.rows(table)), got)
		case rowsDeleted:
			c.equal(table.name, []any(nil), got)
		case rowsChanged:
		}
	}

	c.equal(tableAudit, c.before.log.rows, c.after.log.rows[:c.before.log.size()])
	keeps(c, tableEngines, func(e *EngineWish) bool { return c.before.Node(e.ID.Node()) == nil || c.after.Node(e.ID.Node()) != nil })
	keeps[Library](c, tableLibraries, nil, "Restored", "Until")
	for _, l := range c.after.Libraries() {
		c.equal("the last revision that a library has kept", c.saved, l.Until)
		want := c.before.Retention(l)
		if c.after.FeatureLevel() >= levelHistory {
			want.Paused = c.after.now.Add(expiryPause)
		}
		c.equal(tableRetention, want, c.after.Retention(l), cmpopts.IgnoreFields(want, "Meta"))
	}

	for _, n := range c.before.Nodes() {
		isRecorded := slices.ContainsFunc(c.after.FormerNodes(), func(f *FormerNode) bool { return f.Node.ID == n.ID })
		if c.after.Node(n.ID) == nil && c.after.FeatureLevel() >= levelRestarts && !isRecorded {
			c.t.Errorf("node %s is gone, want it among the former nodes", n.Name)
		}
	}
}

// upgraded returns the state that a cluster has after an upgrade to this version.
func upgraded(t *testing.T, v View) View {
	r := &replica{t: t, f: copyOf(v), now: v.At(), next: 1 << 63}
	txn := r.f.db.Txn(true)
	for _, n := range v.Nodes() {
		row := *n
		row.FeatureLevel = FeatureLevel
		testkit.OK(t, txn.Insert(tableNodes, &row))
	}
	txn.Commit()

	if v.FeatureLevel() < FeatureLevel {
		item := r.item(&RaiseFeatureLevel{To: FeatureLevel})
		item.Actor = Actor{}
		testkit.OK(t, r.apply(item)[0].Err())
	}
	return r.f.View()
}

// checkRestored restores a state into a new cluster, and compares that with an upgrade of the original.
func checkRestored(g *stateGenerator, saved View, drill bool) {
	first := &InitCluster{
		UUID: "other", Name: "again", Root: []byte("ca2"), Node: node(25),
		JoinToken: JoinToken{ID: "join2", Uses: 9, Hash: make([]byte, 32)},
		Token:     Token{ID: "restored", Name: "restored", Role: RoleAdmin, Hash: make([]byte, 32)},
		DataKey:   DataKey{ID: 1, Wraps: []Wrap{{Node: nodeID(25), Sealed: []byte("w")}}},
	}
	first.Node.Name, first.Node.FeatureLevel = oneOf(g.Rand, "new", saved.Nodes()[0].Name), FeatureLevel
	for _, s := range saved.Secrets("") {
		first.Secrets = append(first.Secrets, Secret{Name: s.Name, KeyID: 1, Sealed: s.Sealed})
	}
	var hold []string
	for _, task := range saved.Tasks() {
		if g.IntN(3) == 0 {
			hold = append(hold, task.Name)
		}
	}

	f := copyOf(saved)
	testkit.OK(g.t, f.MoveToNewCluster(first, saved.now, Actor{}, hold...))
	c := comparison{g.t, upgraded(g.t, saved), f.View(), saved.rev}
	fates := fates()
	c.checkCommon(func(table string) fate { return fates[table].restore })
	c.checkIdentity(first)
	c.checkSeats()

	keeps(c, tableSettings, func(s *Setting) bool {
		return s.Value != SealedValue || get[*Secret](saved.txn, tableSecrets, SettingSecret(s.Key)) != nil
	})
	keeps[Task](c, tableTasks, nil, "Meta", "Paused", "Reason")
	for _, task := range c.after.Tasks() {
		c.equal("the pause of "+task.Name, saved.Task(task.Name).Paused || slices.Contains(hold, task.Name), task.Paused)
	}

	if drill {
		testkit.OK(g.t, f.HoldForDrill(saved.now, Actor{}))
		if v := f.View(); !ClusterHold.In(v) || SchedulerPause.In(v) == "" {
			g.t.Error("the drill is not on hold, want cluster.hold and scheduler.pause")
		}
	}
	checkStillWorks(g, f)
}

// checkIdentity checks that the cluster has only the new identity, and still has the API tokens and the secrets.
func (c comparison) checkIdentity(first *InitCluster) {
	rows := c.after.Rows()
	c.equal(tableCluster, []any{first.UUID, uint32(FeatureLevel)}, []any{c.after.Cluster().UUID, c.after.FeatureLevel()})
	c.equal("nodes, join tokens and data keys", []int{1, 1, 1}, []int{rows[tableNodes], rows[tableJoinTokens], rows[tableDataKeys]})
	c.equal("the state of the first node", peer.StateActive, c.after.Node(first.Node.ID).State)

	keeps[Secret](c, tableSecrets, nil, "Meta", "KeyID", "At")
	earlier := slices.DeleteFunc(all[*Token](c.after.txn, tableTokens), func(t *Token) bool { return t.ID == first.Token.ID })
	c.equal(tableTokens, all[*Token](c.before.txn, tableTokens), earlier)
}

// checkSeats checks that all sessions have ended, and that no user has lost a seat.
func (c comparison) checkSeats() {
	// A released seat is free at once if its document is gone. Otherwise, the end of its session starts its quarantine.
	keeps(c, tableAssignments, func(a *Assignment) bool { return !a.Gone || a.Released == 0 }, "Meta", "Open", "Used", "Free")
	for a := range c.after.Assignments() {
		if a.Open != 0 || (a.Released != 0) != (a.Free != 0) {
			c.t.Errorf("%+v, want no sessions, and a quarantine exactly if it is released", a)
		}
	}

	earlier := slices.DeleteFunc(slices.Collect(c.after.HeldSeats()), func(h *HeldSeat) bool { return h.Created > c.saved })
	c.equal(tableHeldSeats, slices.Collect(c.before.HeldSeats()), earlier)
}

// checkRecovered recovers a state on one of its nodes.
func checkRecovered(g *stateGenerator, saved View) {
	f, self := copyOf(saved), oneOf(g.Rand, saved.Nodes()...).ID
	_, err := f.RecoverAlone(self, saved.now, Actor{})
	testkit.OK(g.t, err)

	c, fates := comparison{g.t, saved, f.View(), saved.rev}, fates()
	c.checkCommon(func(table string) fate { return fates[table].recovery })
	keeps(c, tableNodes, func(n *Node) bool { return n.ID == self })
	keeps(c, tableDrains, func(d *Drain) bool { return d.ID == self })
	keeps(c, tableRestarts, func(r *Restart) bool { return r.ID == self })
	keeps(c, tableInterruptions, func(i *Interruption) bool { return i.Node == self })
	keeps(c, tableCredentials, func(r *Credential) bool { return r.ID == self })
	keeps(c, tableCarriers, func(r *Carrier) bool { return r.Node == self })
	keeps[DataKey](c, tableDataKeys, nil, "Meta", "Wraps")
	c.equal(tableRemoved, saved.Rows()[tableRemoved]+len(saved.Nodes())-1, c.after.Rows()[tableRemoved])
	checkStillWorks(g, f)
}

// checkStillWorks checks that an agent can load a state and continue with it.
func checkStillWorks(g *stateGenerator, f *FSM) {
	r := &replica{t: g.t, f: g.throughSnapshot(f), now: f.View().At(), next: 1 << 61}
	r.counts()
	g.walk(r, 10)
	r.counts()
}
