package pulse

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
)

// ids returns the node ID for each letter.
func ids(letters string) (list []peer.ID) {
	for i := range len(letters) {
		list = append(list, nodeID(letters[i]))
	}
	return list
}

const way = 5 * time.Millisecond // one-way latency between nodes

func TestConfirmLeadershipNeedsMajorityOfVoters(t *testing.T) {
	cases := []struct {
		name   string
		n      int    // number of nodes; a runs the round
		down   string // nodes that are down from the start
		hang   string // nodes that become unreachable when the round begins
		terms  map[byte]uint64
		voters string
		want   error
		took   time.Duration
	}{
		{name: "alone", n: 1, voters: "a"},
		{name: "alone, and others do not vote", n: 3, voters: "a", hang: "bc"},
		{name: "no voters", n: 2, want: ErrDown},
		{name: "a majority of 2", n: 2, voters: "ab", took: 2 * way},
		{name: "no majority of 2", n: 2, voters: "ab", down: "b", want: ErrDown},
		{name: "3 of 3", n: 3, voters: "abc", took: 2 * way},
		{name: "2 of 3", n: 3, voters: "abc", down: "c", took: 2 * way},
		{name: "2 of 3, the first hangs", n: 3, voters: "abc", hang: "b", took: hedge + 2*way},
		{name: "2 of 3, the second hangs", n: 3, voters: "abc", hang: "c", took: 2 * way},
		{name: "1 of 3", n: 3, voters: "abc", down: "bc", want: ErrDown},
		{name: "1 of 3, one hangs", n: 3, voters: "abc", down: "b", hang: "c", want: context.DeadlineExceeded, took: time.Second},
		{name: "5 of 5", n: 5, voters: "abcde", took: 2 * way},
		{name: "3 of 5", n: 5, voters: "abcde", down: "b", hang: "e", took: 2 * way},
		{name: "2 of 5", n: 5, voters: "abcde", down: "bcd", want: ErrDown},
		{name: "2 of 5, others hang", n: 5, voters: "abcde", hang: "bcd", want: context.DeadlineExceeded, took: time.Second},
		{name: "2 of 4 are no majority", n: 4, voters: "abcd", down: "bc", want: ErrDown},
		{name: "a server that does not vote does not help", n: 4, voters: "abc", down: "bc", want: ErrDown},
		{name: "we do not vote, 2 of 3 do", n: 4, voters: "bcd", down: "d", took: 2 * way},
		{name: "we do not vote, 1 of 2 does", n: 3, voters: "bc", down: "c", want: ErrDown},
		{name: "we do not vote, the only one does", n: 2, voters: "b", took: 2 * way},
		{name: "we do not vote, the only one is down", n: 2, voters: "b", down: "b", want: ErrDown},
		{name: "one that is named twice", n: 3, voters: "abbbc", hang: "c", want: context.DeadlineExceeded, took: time.Second},
		{name: "a higher term", n: 3, voters: "abc", terms: map[byte]uint64{'b': 8}, hang: "c", want: ErrDeposed, took: 2 * way},
		{name: "a lower term", n: 3, voters: "abc", terms: map[byte]uint64{'b': 6}, hang: "c", took: 2 * way},
		{name: "we are in a higher term", n: 3, voters: "abc", terms: map[byte]uint64{'a': 8}, want: ErrDeposed},
		{name: "alone in a higher term", n: 1, voters: "a", terms: map[byte]uint64{'a': 8}, want: ErrDeposed},
		{name: "a higher term of one that does not vote", n: 3, voters: "ab", terms: map[byte]uint64{'c': 8}, took: 2 * way},
	}
	for _, tc := range cases {
		t.Run(tc.name, func(t *testing.T) {
			run(t, tc.n, func(l *testNetwork) {
				l.net.SetDelay(way)
				for _, s := range l.servers {
					s.setTerm(7)
					if in(tc.down, s) {
						s.ln.Close()
						continue
					}
					s.start()
				}
				time.Sleep(second / 2) // start the round midway between two beats
				for _, s := range l.servers {
					if in(tc.hang, s) {
						l.net.Isolate(s.host)
					}
					if term := tc.terms[s.id[0]]; term != 0 {
						s.setTerm(term) // no beat has reported this term yet
					}
				}
				began := time.Now()
				err := l.servers[0].hub.ConfirmLeadership(l.soon(time.Second), ids(tc.voters), 7)
				if !errors.Is(err, tc.want) {
					l.Errorf("ConfirmLeadership = %v, want %v", err, tc.want)
				}
				l.took(began, tc.took)
				if n := len(l.servers[0].hub.waiting); n != 0 {
					l.Errorf("%d queries are still pending, want 0", n)
				}
			})
		})
	}
}

func in(letters string, s *server) bool {
	for i := range len(letters) {
		if nodeID(letters[i]) == s.id {
			return true
		}
	}
	return false
}

// played starts a hub on node a, and returns the connections on which the test plays the other nodes.
func (l *testNetwork) played() (a *server, others []wire) {
	a = l.servers[0]
	a.setTerm(7)
	a.start()
	for _, s := range l.servers[1:] {
		others = append(others, s.accept())
	}
	return a, others
}

// round starts ConfirmLeadership with voters whose responses the test supplies.
func (s *server) round(voters string) (result func() error) {
	done := make(chan error, 1)
	ctx := s.network.soon(time.Second)
	go func() { done <- s.hub.ConfirmLeadership(ctx, ids(voters), 7) }()
	synctest.Wait()
	return func() error {
		synctest.Wait()
		select {
		case err := <-done:
			return err
		default:
			return errOpen
		}
	}
}

var errOpen = errors.New("not ended yet")

func answer(q frame) frame { return frame{kind: kindAnswer, nonce: q.nonce, State: State{Term: 7}} }

func TestConfirmLeadershipIgnoresResponsesToEarlierRounds(t *testing.T) {
	run(t, 3, func(l *testNetwork) {
		a, others := l.played()
		b := others[0]
		result := a.round("abc")
		early := b.next(kindAsk)
		time.Sleep(time.Second)
		if err := result(); !errors.Is(err, context.DeadlineExceeded) {
			l.Fatalf("ConfirmLeadership without responses = %v, want DeadlineExceeded", err)
		}
		result = a.round("abc")
		q := b.next(kindAsk)
		if q.nonce == early.nonce {
			l.Fatal("two rounds used the same nonce, want different ones")
		}
		b.send(answer(early), answer(frame{}), answer(frame{nonce: q.nonce + 1}))
		if err := result(); err != errOpen {
			l.Fatalf("ConfirmLeadership = %v after stale responses, want it still waiting", err)
		}
		b.send(answer(q))
		testkit.OK(l, result())
		closeAll(others)
	})
}

func TestConfirmLeadershipCountsEachVoterOnce(t *testing.T) {
	run(t, 5, func(l *testNetwork) {
		a, others := l.played()
		result := a.round("abcde")
		q := others[0].next(kindAsk)
		for range 10 { // more responses than the channel can buffer
			others[0].send(answer(q))
		}
		if err := result(); err != errOpen {
			l.Fatalf("ConfirmLeadership = %v after repeated responses of one voter, want it still waiting", err)
		}
		others[1].send(answer(q))
		testkit.OK(l, result())
		closeAll(others)
	})
}

func TestConfirmLeadershipCountsOnlyQueriedVoters(t *testing.T) {
	run(t, 4, func(l *testNetwork) {
		a, others := l.played()
		result := a.round("abc")
		q := others[0].next(kindAsk)
		others[2].send(answer(q)) // d knows the nonce but is not a voter
		if err := result(); err != errOpen {
			l.Fatalf("ConfirmLeadership = %v after a non-voter's response, want it still waiting", err)
		}
		d := answer(q)
		d.Term = 8
		others[2].send(d)
		if err := result(); err != errOpen {
			l.Fatalf("ConfirmLeadership = %v after a non-voter's higher term, want it still waiting", err)
		}
		others[1].send(answer(q)) // c is a voter but has not been queried yet
		if err := result(); err != errOpen {
			l.Fatalf("ConfirmLeadership = %v after a response of a voter that was not queried, want it still waiting", err)
		}
		others[0].send(answer(q))
		testkit.OK(l, result())
		closeAll(others)
	})
}

// TestConfirmLeadershipQueriesOnlyAsManyVotersAsNeeded checks that a round queries the voters that responded last time, and the others
// only if those are slow or lost.
func TestConfirmLeadershipQueriesOnlyAsManyVotersAsNeeded(t *testing.T) {
	run(t, 3, func(l *testNetwork) {
		a, others := l.played()
		b, c := others[0], others[1]
		result := a.round("abc")
		q := b.next(kindAsk)
		c.none(kindAsk)
		time.Sleep(hedge)
		if late := c.next(kindAsk); late.nonce != q.nonce {
			l.Fatal("the query to c has another nonce, want that of the query to b")
		}
		c.send(answer(q))
		testkit.OK(l, result())
		result = a.round("abc") // this round queries only c, which responded first in the last one
		q = c.next(kindAsk)
		b.none(kindAsk)
		c.Close() // losing c must make the round query b
		b.send(answer(b.next(kindAsk)))
		testkit.OK(l, result())
		closeAll(others[:1])
	})
}

func TestConfirmLeadershipIgnoresOtherFrameKinds(t *testing.T) {
	run(t, 2, func(l *testNetwork) {
		a, others := l.played()
		result := a.round("ab")
		q := others[0].next(kindAsk)
		for _, k := range []kind{kindLost, kindBeat, kindAsk, kindRevision, kindRefused, kindStand, 200} {
			f := answer(q)
			f.kind = k
			others[0].send(f)
			if err := result(); err != errOpen {
				l.Fatalf("after a frame of kind %d: ConfirmLeadership = %v, want it still waiting", k, err)
			}
		}
		others[0].send(answer(q))
		testkit.OK(l, result())
		closeAll(others)
	})
}

func TestConfirmLeadershipFailsOnceMajorityIsImpossible(t *testing.T) {
	run(t, 5, func(l *testNetwork) {
		a, others := l.played()
		result := a.round("abcde")
		for i, w := range others {
			if err := result(); err != errOpen {
				l.Fatalf("with %d voters disconnected: ConfirmLeadership = %v, want it still waiting", i, err)
			}
			w.Close()
			if i == 2 {
				break
			}
		}
		if err := result(); !errors.Is(err, ErrDown) {
			l.Fatalf("ConfirmLeadership = %v, want ErrDown", err)
		}
		closeAll(others)
	})
}

// A query fails if its connection is replaced, because the response cannot arrive on the new one.
func TestAskFailsWhenItsConnectionIsReplaced(t *testing.T) {
	run(t, 2, func(l *testNetwork) {
		a, b := l.servers[0], l.servers[1]
		b.start()
		first := a.call(b)
		first.send(frame{kind: kindBeat})
		done := make(chan error, 1)
		go func() {
			_, err := b.hub.Ask(l.soon(time.Second), a.id)
			done <- err
		}()
		q := first.next(kindAsk)
		began := time.Now()
		next := a.call(b)
		next.send(frame{kind: kindBeat}, answer(q))
		if err := <-done; !errors.Is(err, ErrDown) {
			l.Errorf("Ask = %v, want ErrDown", err)
		}
		l.took(began, 0)
		first.Close()
		next.Close()
	})
}

func TestConcurrentLeadershipConfirmationsAllSucceed(t *testing.T) {
	run(t, 3, func(l *testNetwork) {
		l.net.SetDelay(way)
		l.startAll()
		time.Sleep(time.Second)
		const n = 100
		errs := make(chan error, 3*n)
		for i, s := range l.servers {
			for range n {
				go func() {
					if err := s.hub.ConfirmLeadership(l.soon(time.Second), ids("abc"), 1); err != nil {
						err = fmt.Errorf("server %d: %w", i, err)
						errs <- err
						return
					}
					errs <- nil
				}()
			}
		}
		for range cap(errs) {
			if err := <-errs; err != nil {
				l.Error(err)
			}
		}
	})
}

func closeAll(list []wire) {
	for _, w := range list {
		w.Close()
	}
}
