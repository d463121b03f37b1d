package night

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/scripts/lab/fault"
	"github.com/ushercluster/usher/scripts/lab/history"
	"github.com/ushercluster/usher/scripts/lab/plan"
	"github.com/ushercluster/usher/scripts/lab/world"
)

// skipped is the minimum jump in revisions after a recovery.
const skipped = 1_000_000

// majority loses two of three disks, and recovers from a random survivor that has every entry it received.
func majority(ctx context.Context, s *rehearsal) error {
	survivor := s.w.Nodes[s.rng.IntN(3)]
	fresh := []*world.Node{s.w.Spare[0], s.w.Others(survivor)[s.rng.IntN(2)]} // a new machine, and an old one with a new disk
	if err := s.disksLost(ctx, s.w.Others(survivor)...); err != nil {
		return err
	}
	s.abandon(ctx)
	if err := s.withoutMajority(ctx, survivor); err != nil {
		return err
	}
	if err := s.recovers(ctx, survivor, nil); err != nil {
		return err
	}
	return s.threeAgain(ctx, survivor, fresh...)
}

// majorityBehind is like majority, but the survivor was cut off beforehand and lacks many acknowledged writes.
func majorityBehind(ctx context.Context, s *rehearsal) error {
	leader, err := s.w.Leader(ctx)
	if err != nil {
		return err
	}
	followers := s.w.Others(leader)
	survivor, fresh := followers[s.rng.IntN(len(followers))], s.w.Spare
	heal, err := s.cutOff(ctx, survivor)
	if err != nil {
		return err
	}
	if err := errors.Join(s.wait(ctx, 3*time.Second), s.disksLost(ctx, s.w.Others(survivor)...)); err != nil {
		return errors.Join(err, heal())
	}
	s.abandon(ctx)
	if err := heal(); err != nil {
		return err
	}
	if err := s.withoutMajority(ctx, survivor); err != nil {
		return err
	}
	if err := s.recovers(ctx, survivor, nil); err != nil {
		return err
	}
	s.mustLose = true
	return s.threeAgain(ctx, survivor, fresh...)
}

// majorityOfFive loses three of five disks. One of the two survivors was cut off beforehand, and usher recover must refuse to run
// on it.
func majorityOfFive(ctx context.Context, s *rehearsal) error {
	leader, err := s.w.Leader(ctx)
	if err != nil {
		return err
	}
	two := s.w.Others(leader)
	s.rng.Shuffle(len(two), func(i, j int) { two[i], two[j] = two[j], two[i] })
	old, newest, fresh := two[0], two[1], s.w.Spare[0]
	heal, err := s.cutOff(ctx, old)
	if err != nil {
		return err
	}
	if err := errors.Join(s.wait(ctx, 3*time.Second), s.disksLost(ctx, s.w.Others(old, newest)...)); err != nil {
		return errors.Join(err, heal())
	}
	s.abandon(ctx)
	if err := heal(); err != nil {
		return err
	}
	if err := s.withoutMajority(ctx, newest); err != nil {
		return err
	}
	if err := s.theNewest(ctx, newest, old); err != nil {
		return err
	}
	if err := s.recovers(ctx, newest, old); err != nil {
		return err
	}
	if err := s.cleared(ctx, old); err != nil {
		return err
	}
	return s.threeAgain(ctx, newest, old, fresh)
}

// cutOff cuts a node off from the others, and returns how to undo that.
func (s *rehearsal) cutOff(ctx context.Context, n *world.Node) (func() error, error) {
	f, err := fault.Open(fault.Env{
		World: s.w, Use: plan.Use{Fault: "isolate", Role: plan.Follower, Pick: 1}, Victim: n, Rand: s.rng, Lost: s.lost, Back: s.back,
	})
	if err != nil {
		return nil, err
	}
	heal := func() error { return f.Heal(context.WithoutCancel(ctx)) }
	if err := f.Healthy(ctx); err != nil {
		return nil, err
	}
	if err := f.Inject(ctx); err != nil {
		return nil, errors.Join(err, heal())
	}
	if err := f.Verify(ctx); err != nil {
		return nil, errors.Join(err, heal())
	}
	return heal, nil
}

// disksLost destroys the nodes' disks at the same time.
func (s *rehearsal) disksLost(ctx context.Context, nodes ...*world.Node) error {
	var wg sync.WaitGroup
	errs := make([]error, len(nodes))
	for _, n := range nodes {
		s.lost(n, history.LossKilled)
	}
	for i, n := range nodes {
		wg.Go(func() { errs[i] = n.LoseDisk(ctx) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// withoutMajority checks the symptoms that an operator sees before turning to the runbook.
func (s *rehearsal) withoutMajority(ctx context.Context, survivor *world.Node) error {
	if err := s.status(ctx, survivor, "no quorum"); err != nil {
		return err
	}
	if _, err := s.runs(ctx, survivor, noQuorum, "setting", "set", "session.scope", "document"); err != nil {
		return err
	}
	if err := s.servesWithin(ctx, 10*time.Second, survivor); err != nil {
		return fmt.Errorf("without a quorum: %w", err)
	}
	s.saw("no quorum: the door of %s serves, changes exit with %d", survivor.Name, noQuorum)
	return nil
}

// indexOf returns the Raft index that usher status shows on a node.
func (s *rehearsal) indexOf(ctx context.Context, n *world.Node) (uint64, error) {
	a, err := s.runLine(ctx, n, done, lineStatus, nil)
	if err != nil {
		return 0, err
	}
	m := statusIndex.FindStringSubmatch(a.Out)
	if m == nil {
		return 0, fmt.Errorf("usher status on %s shows no index:\n%s", n.Name, a.Out)
	}
	return strconv.ParseUint(m[1], 10, 64)
}

// theNewest identifies the newer survivor as the runbook describes, and checks that recovery from the older one is refused.
func (s *rehearsal) theNewest(ctx context.Context, newest, old *world.Node) error {
	a, err := s.indexOf(ctx, newest)
	if err != nil {
		return err
	}
	b, err := s.indexOf(ctx, old)
	if err != nil {
		return err
	}
	if a <= b {
		return fmt.Errorf("%s is at index %d although it was cut off, want it behind %s at %d", old.Name, b, newest.Name, a)
	}
	if err := s.stops(ctx, old); err != nil {
		return err
	}
	refused, err := s.runLine(ctx, old, permanent, lineRecover, nil, "--yes", "--data-dir", old.Data())
	if err != nil {
		return err
	}
	if !strings.Contains(refused.Err, "newer state") {
		return fmt.Errorf("usher recover on the older survivor was refused for another reason:\n%s", refused.Err)
	}
	if err := s.stops(ctx, newest); err != nil {
		return err
	}
	var revisions []uint64
	for _, n := range []*world.Node{newest, old} {
		shown, err := s.runLine(ctx, n, asks, lineRecover, nil, "--data-dir", n.Data())
		if err != nil {
			return err
		}
		is, err := saidByRecover(shown.Err)
		if err != nil {
			return err
		}
		revisions = append(revisions, is.Revision)
	}
	if revisions[0] <= revisions[1] {
		return fmt.Errorf("usher recover shows revision %d on %s, and %d on %s, which was cut off",
			revisions[0], newest.Name, revisions[1], old.Name)
	}
	s.saw("%s is behind by %d revisions: usher recover shows it, and refuses there while %s answers",
		old.Name, revisions[0]-revisions[1], newest.Name)
	return errors.Join(s.starts(old), s.starts(newest))
}

// recovers turns the survivor into a single-node cluster, following the runbook. other, if not nil, is another node that is still
// reachable.
func (s *rehearsal) recovers(ctx context.Context, survivor, other *world.Node) error {
	if err := s.stops(ctx, survivor); err != nil {
		return err
	}
	own := []string{"--data-dir", survivor.Data()}
	before, err := s.runLine(ctx, survivor, asks, lineRecover, nil, own...)
	if err != nil {
		return err
	}
	if s.said, err = saidByRecover(before.Err); err != nil {
		return err
	}
	for _, cells := range cellsOf(before.Err, "OTHER SERVER") {
		if answers := other != nil && cells[0] == other.Name; len(cells) < 4 || (cells[3] == "yes") != answers {
			return fmt.Errorf("usher recover is wrong about whether another server answers: %q", cells)
		}
	}
	again, err := s.runLine(ctx, survivor, asks, lineRecover, nil, own...)
	if err != nil {
		return err
	}
	if same, err := saidByRecover(again.Err); err != nil || same != s.said {
		return fmt.Errorf("an unconfirmed usher recover changed what it reports: %+v, %+v, %w", s.said, same, err)
	}
	if _, err := s.runLine(ctx, survivor, done, lineRecover, nil, append(own, "--yes")...); err != nil {
		return err
	}
	if err := s.starts(survivor); err != nil {
		return err
	}
	s.w.Members(survivor)
	if err := s.status(ctx, survivor, "1 of 1 reachable", "1 of 1 healthy"); err != nil {
		return err
	}
	revision, err := revisionOf(ctx, survivor)
	if err != nil {
		return fmt.Errorf("the first write after the recovery: %w", err)
	}
	if revision < s.said.Revision+skipped {
		return fmt.Errorf("first revision after the recovery = %d, want at least %d above %d", revision, skipped, s.said.Revision)
	}
	s.saw("recovered from %s, which said: all after revision %d of %s is lost",
		survivor.Name, s.said.Revision, s.said.AsOf.Format(time.TimeOnly))
	return nil
}

// cleared wipes a survivor that was not chosen.
func (s *rehearsal) cleared(ctx context.Context, n *world.Node) error {
	defer n.Excuse()() // allow the agent to exit, which it does when it learns that it was removed
	if err := s.stops(ctx, n); err != nil {
		return err
	}
	_, err := s.runLine(ctx, n, done, linePurge, nil, "--yes", "--data-dir", n.Data())
	return err
}

// threeAgain joins the new machines and runs the runbook's final checks.
func (s *rehearsal) threeAgain(ctx context.Context, survivor *world.Node, fresh ...*world.Node) error {
	fresh = slices.Clone(fresh)
	token, err := s.runLine(ctx, survivor, done, lineJoinToken, nil)
	if err != nil {
		return err
	}
	if err := s.joins(token.Out, []*world.Node{survivor}, fresh...); err != nil {
		return err
	}
	if err := s.w.Whole(ctx, wholeWithin); err != nil {
		return err
	}
	if err := s.status(ctx, fresh[0], "3 of 3 reachable"); err != nil {
		return err
	}
	for _, line := range []string{lineHistory, lineTasks} {
		if _, err := s.runLine(ctx, survivor, done, line, nil); err != nil {
			return err
		}
	}
	s.saw("three nodes again: %s, %s and %s", survivor.Name, fresh[0].Name, fresh[1].Name)
	return nil
}
