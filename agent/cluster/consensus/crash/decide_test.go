package crash

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestVotersAreRankedByLogThenID(t *testing.T) {
	now := time.Unix(1000, 0)
	five := []peer.ID{"a", "b", "c", "d", "l"}
	say := func(term, index uint64) Statement {
		return Statement{"l", 7, disk.Position{Index: index, Term: term}, now}
	}
	of := func(st Statement, change func(*Statement)) Statement { change(&st); return st }
	same := say(7, 10)
	three := []peer.ID{"a", "b", "l"}
	by := func(st Statement, ids ...peer.ID) map[peer.ID]Statement {
		said := map[peer.ID]Statement{}
		for _, id := range ids {
			said[id] = st
		}
		return said
	}
	with := func(said map[peer.ID]Statement, id peer.ID, st Statement) map[peer.ID]Statement {
		said[id] = st
		return said
	}
	other := of(same, func(s *Statement) { s.Leader = "a" })
	past := of(same, func(s *Statement) { s.Term = 6 })
	old := of(same, func(s *Statement) { s.heard = now.Add(-5 * time.Second) })
	mixed := map[peer.ID]Statement{"a": say(7, 8), "b": say(7, 9), "c": say(6, 99), "d": say(7, 10)}
	for _, c := range []struct {
		name   string
		self   peer.ID
		voters []peer.ID
		said   map[peer.ID]Statement
		lost   []peer.ID // voters without a pulse connection
		rank   int
		all    bool
		ok     bool
	}{
		{"no statements", "a", five, nil, nil, 0, false, false},
		{"two of five", "a", five, by(same, "a", "b"), nil, 0, false, false},
		{"three of five, and one to come", "a", five, by(same, "a", "b", "c"), nil, 0, false, true},
		{"three of five, and one that is lost", "a", five, by(same, "a", "b", "c"), []peer.ID{"d"}, 0, true, true},
		{"four of five, the leader seems to be reached", "a", five, by(same, "a", "b", "c", "d"), nil, 0, true, true},
		{"one to come is of another term", "a", five, with(by(same, "a", "b", "c"), "d", past), nil, 0, false, true},
		{"by ID if all else is equal", "c", five, by(same, "a", "b", "c", "d"), nil, 2, true, true},
		{"a voter without a statement is not ranked", "c", five, by(same, "b", "c", "d"), nil, 1, false, true},
		{"a majority without us", "d", five, by(same, "a", "b", "c"), nil, 0, false, false},
		{"one alone of three", "a", three, by(same, "a"), nil, 0, false, false},
		{"one alone of three, all else lost", "a", three, by(same, "a"), []peer.ID{"b", "l"}, 0, false, false},
		{"half of four is none", "a", []peer.ID{"a", "b", "c", "l"}, by(same, "a", "b"), []peer.ID{"c"}, 0, false, false},
		{"the leader's own does not count", "a", three, by(same, "a", "l"), nil, 0, false, false},
		{"nor that of a non-voter", "a", three, by(same, "a", "x"), nil, 0, false, false},
		{"nor one of another leader", "a", three, with(by(same, "a"), "b", other), nil, 0, false, false},
		{"nor one of another term", "a", three, with(by(same, "a"), "b", past), nil, 0, false, false},
		{"nor an old one", "a", three, with(by(same, "a"), "b", old), nil, 0, false, false},
		{"nor our own, old one", "a", three, with(by(same, "b"), "a", old), nil, 0, false, false},
		{"the longest log is first", "d", five, mixed, nil, 0, true, true},
		{"a shorter one is second", "b", five, mixed, nil, 1, true, true},
		{"a lower ID does not make up for it", "a", five, mixed, nil, 2, true, true},
		{"an older term is last, however long", "c", five, mixed, nil, 3, true, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := tally{self: c.self, leader: "l", term: 7, voters: c.voters, statements: c.said, now: now,
				reached: func(id peer.ID) bool { return !slices.Contains(c.lost, id) }}
			rank, all, ok := p.rank()
			if rank != c.rank || all != c.all || ok != c.ok {
				t.Errorf("rank() = %d, %v, %v, want %d, %v, %v", rank, all, ok, c.rank, c.all, c.ok)
			}
		})
	}
}

func TestVotersComputeDistinctRanksFromSameCrashReports(t *testing.T) {
	now := time.Unix(1000, 0)
	r := rand.New(rand.NewPCG(1, 2))
	voters := []peer.ID{"a", "b", "c", "d", "l"}
	for range 1000 {
		said := map[peer.ID]Statement{}
		for _, id := range voters[:4] {
			said[id] = Statement{"l", 7, disk.Position{Index: r.Uint64N(3), Term: 5 + r.Uint64N(3)}, now}
		}
		ranks := map[int]peer.ID{}
		for _, id := range voters[:4] {
			p := tally{self: id, leader: "l", term: 7, voters: voters, statements: said, now: now,
				reached: func(peer.ID) bool { return true }}
			rank, all, ok := p.rank()
			if !all || !ok {
				t.Fatalf("%s: rank() reports complete = %v, majority = %v, want both true", id, all, ok)
			}
			ranks[rank] = id
		}
		if len(ranks) != 4 {
			t.Fatalf("statements %v give the ranks %v, want four distinct ranks", said, ranks)
		}
		if said[ranks[0]].LogEnd.Compare(said[ranks[3]].LogEnd) < 0 {
			t.Fatalf("statements %v rank %s first, want the newest log", said, ranks[0])
		}
	}
}

func TestBackoffIsShortIfCandidateProbablyLost(t *testing.T) {
	own := disk.Position{Index: 10, Term: 7}
	for _, c := range []struct {
		name  string
		asked voteRequest
		rank  int
		want  time.Duration
	}{
		{"it has our log", voteRequest{logEnd: own}, 0, voteDelay},
		{"it has our log, and we are third", voteRequest{logEnd: own}, 2, voteDelay + 2*rankDelay},
		{"it has a longer log", voteRequest{logEnd: disk.Position{Index: 11, Term: 7}}, 1, voteDelay + rankDelay},
		{"it has a later entry", voteRequest{logEnd: disk.Position{Index: 1, Term: 8}}, 1, voteDelay + rankDelay},
		{"it has a shorter log", voteRequest{logEnd: disk.Position{Index: 9, Term: 7}}, 1, lossDelay},
		{"it has an older entry", voteRequest{logEnd: disk.Position{Index: 99, Term: 6}}, 2, 2 * lossDelay},
		{"it has a shorter log, and we were first", voteRequest{logEnd: disk.Position{Index: 9, Term: 7}}, 0, lossDelay},
		{"two stand at once", voteRequest{logEnd: own, contested: true}, 2, 2 * lossDelay},
	} {
		t.Run(c.name, func(t *testing.T) {
			if got := backoff(c.asked, own, c.rank); got != c.want {
				t.Errorf("backoff = %v, want %v", got, c.want)
			}
		})
	}
}

func TestVoteRequestWithHighestTermIsKeptAndRivalsAreNoted(t *testing.T) {
	one := voteRequest{term: 3, candidate: "a"}
	both := voteRequest{term: 3, candidate: "a", contested: true}
	for _, c := range []struct {
		name      string
		last, req voteRequest
		want      voteRequest
		fresh     bool
	}{
		{"the first", voteRequest{}, one, one, true},
		{"one of an older term", one, voteRequest{term: 2, candidate: "b"}, one, false},
		{"the same again", one, one, one, true},
		{"another candidate in its term", one, voteRequest{term: 3, candidate: "b"}, both, true},
		{"the first one again", both, one, both, true},
		{"one of a later term", both, voteRequest{term: 4, candidate: "b"}, voteRequest{term: 4, candidate: "b"}, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			if got, fresh := latestRequest(c.last, c.req); got != c.want || fresh != c.fresh {
				t.Errorf("latestRequest = %+v, %v, want %+v, %v", got, fresh, c.want, c.fresh)
			}
		})
	}
}

func TestDelayBetweenCandidatesScalesWithElectionTimeout(t *testing.T) {
	const ms = time.Millisecond
	for election, want := range map[time.Duration]time.Duration{200 * ms: 50 * ms, 400 * ms: 100 * ms, 1500 * ms: 650 * ms} {
		if got := scaled(rankDelay, election); got != want {
			t.Errorf("with a timeout of %v, ranks are %v apart, want %v", election, got, want)
		}
	}
}
