package fsm

import (
	"math/rand/v2"
	"time"

	"github.com/ushercluster/usher/fsm/internal/seatoracle"
)

// randomHistory generates the random history for a seed.
func randomHistory(seed uint64) seatoracle.History {
	d := generator{Rand: rand.New(rand.NewPCG(seed, 0)), past: make(seatoracle.History, 0, 60)}
	d.add(d.license())
	for range 19 + d.IntN(41) {
		d.add(d.event())
	}
	return d.past
}

type generator struct {
	*rand.Rand
	past seatoracle.History
	now  time.Duration
}

func (d *generator) add(e seatoracle.Event) { d.past = append(d.past, e) }

func pick[T any](d *generator, of ...T) T { return of[d.IntN(len(of))] }

// edge returns a time near a boundary of the seat rules, measured from an earlier event.
func (d *generator) edge() time.Duration {
	const day = 24 * time.Hour
	var from time.Duration
	if n := len(d.past); n > 0 {
		from = d.past[n-1-d.IntN(min(n, 4))].At
	}
	rule := pick(d, 15*time.Minute, 15*time.Minute, 59*time.Minute, time.Hour, time.Hour, day, day, 7*day, 28*day)
	return from + rule + pick(d, -time.Second, -1, 0, 0, 1, time.Second)
}

// step returns the time of the next event: either soon, or near a boundary.
func (d *generator) step() time.Duration {
	switch d.IntN(8) {
	case 0, 1, 2:
	case 3, 4:
		d.now += time.Duration(d.IntN(int(10 * time.Minute)))
	default:
		d.now = max(d.now, d.edge())
	}
	if d.IntN(50) == 0 { // a new leader whose clock is behind
		return max(d.now-time.Hour, 0)
	}
	return d.now
}

func (d *generator) license() seatoracle.Event {
	e := seatoracle.Event{At: d.step(), Do: seatoracle.License}
	if d.IntN(12) == 0 {
		e.None = true
		return e
	}
	for range 1 + d.IntN(4) {
		term := seatoracle.Term{Count: d.IntN(4), Kind: pick(d, seatoracle.Named, seatoracle.Document, seatoracle.Session, seatoracle.Usage, seatoracle.Token, seatoracle.Nodes)}
		if d.IntN(6) == 0 {
			term.From = d.edge()
		}
		if d.IntN(6) == 0 {
			term.Until = max(term.From, d.edge()) + 1
		}
		e.Terms = append(e.Terms, term)
	}
	if d.IntN(12) == 0 {
		e.Until = d.edge()
	}
	return e
}

func (d *generator) event() seatoracle.Event {
	e := seatoracle.Event{At: d.step(), Session: 1 + d.IntN(8), User: pick(d, "ann", "ben", "cat")}
	switch n := d.IntN(100); {
	case n < 45:
		e.Do, e.Machine = seatoracle.Take, pick(d, "here", "here", "there")
		e.User, e.Document = pick(d, e.User, e.User, ""), pick(d, "", "sales", "stock")
	case n < 55:
		e.Do = seatoracle.Renew
	case n < 75:
		e.Do = pick(d, seatoracle.Leave, seatoracle.Leave, seatoracle.Leave, seatoracle.Unused)
	case n < 90:
		e.Do, e.Kind = pick(d, seatoracle.Assign, seatoracle.Release, seatoracle.Release), pick(d, seatoracle.Named, seatoracle.Document)
		if e.Kind == seatoracle.Document {
			e.Document = pick(d, "sales", "stock")
		}
	case n < 92:
		e.Do, e.Document = seatoracle.Delete, pick(d, "sales", "stock")
	case n < 96:
		return d.license()
	default:
		return seatoracle.Event{At: e.At, Do: seatoracle.Setting, Bind: pick(d, "both", "document", "named", "none"), OneMachine: d.IntN(2) == 0, Required: d.IntN(2) == 0}
	}
	return e
}
