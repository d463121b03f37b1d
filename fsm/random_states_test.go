package fsm

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// stateGenerator makes random states by applying random commands.
//
// It learns its commands from the golden logs, so a new kind needs only a successful example in the test of its level. Most examples
// succeed only in the state that they were written for. A walk therefore starts at a point of a log, and fits examples to the rows
// that exist there.
type stateGenerator struct {
	*alterer
	t         *testing.T
	examples  map[Kind][]*example
	kinds     []Kind       // the keys of examples, sorted
	ends      []View       // the state at the end of each level's log
	succeeded map[Kind]int // counts the commands of walks, but not those of the logs
}

// example is a command that succeeds in a golden log.
type example struct {
	item   Item
	at     Stamp
	before View

	// The table with the row that the command resembles most, and the fields that are equal. findTarget sets them.
	target table
	fields []string
}

func newStateGenerator(t *testing.T) *stateGenerator {
	g := &stateGenerator{alterer: newAlterer(FeatureLevel), t: t, examples: map[Kind][]*example{}, succeeded: map[Kind]int{}}
	for level := uint32(5); level <= FeatureLevel; level++ { // the log of level 5 covers the earlier levels
		g.learn(goldenLog(t, level))
	}
	g.kinds = slices.Sorted(maps.Keys(g.examples))
	return g
}

// learn replays a log, and keeps the commands that succeed.
func (g *stateGenerator) learn(start []byte, log [][]byte) {
	f := New(Options{})
	if start != nil {
		testkit.OK(g.t, f.Restore(bytes.NewReader(start)))
	}

	for _, entry := range log {
		e, c := firstOfEntry(g.t, entry)
		before := f.View()
		results, err := f.Apply(entry)
		testkit.OK(g.t, err)

		isRetry := results[0].Revision <= before.Revision()
		if results[0].Code == "" && !isRetry {
			g.examples[c.kind()] = append(g.examples[c.kind()], &example{item: e.Items[0], at: e.Now, before: before})
		}
	}
	g.ends = append(g.ends, f.View())
}

func oneOf[T any](r *rand.Rand, of ...T) T { return of[r.IntN(len(of))] }

// reseed makes the next walk depend only on the two numbers, so that its subtest can be repeated alone.
func (g *stateGenerator) reseed(t *testing.T, seed, stream uint64) {
	g.t, g.alterer = t, newAlterer(FeatureLevel)
	g.Rand = rand.New(rand.NewPCG(seed, stream))
}

// startWith returns the state after a random example of a kind.
func (g *stateGenerator) startWith(kind Kind) *replica {
	e := oneOf(g.Rand, g.examples[kind]...)
	r := g.startAt(e.before)
	r.now = e.at.Time()

	c, err := Decode(e.item.Command)
	testkit.OK(g.t, err)
	g.try(r, c, e.item.Actor)
	return r
}

func (g *stateGenerator) startAt(v View) *replica {
	return &replica{t: g.t, f: copyOf(v), now: v.At(), next: 1 << 62}
}

// walk applies random commands until the given number of them have succeeded.
func (g *stateGenerator) walk(r *replica, steps int) {
	// Seats and runs need several commands in a row to reach their deeper states, so most walks concentrate on one of them.
	focus := oneOf(g.Rand, g.anyCommand, g.seatCommand, g.runCommand)
	for steps > 0 {
		r.now = r.now.Add(oneOf(g.Rand, 0, 0, time.Second, time.Second, time.Second, time.Minute))
		if g.IntN(40) == 0 {
			r.now = r.now.Add(oneOf(g.Rand, time.Hour, 25*time.Hour, 8*24*time.Hour))
		}

		c, by := oneOf(g.Rand, g.anyCommand, focus, focus)(r.f.View())
		if g.try(r, c, by) {
			steps--
		}
	}
}

// try applies a command if a node could propose it, and reports whether it succeeded.
func (g *stateGenerator) try(r *replica, c Command, by Actor) bool {
	_, err := Encode(c)
	if err != nil || g.exceedsRelease(c) || LevelOf(c) > max(1, r.f.View().FeatureLevel()) {
		return false
	}

	item := r.item(c)
	item.Actor = by
	if r.apply(item)[0].Code != "" {
		return false
	}
	g.succeeded[c.kind()]++
	return true
}

// anyCommand returns an example of a random kind that is fitted to the state, and sometimes altered.
func (g *stateGenerator) anyCommand(v View) (Command, Actor) {
	e := oneOf(g.Rand, g.examples[oneOf(g.Rand, g.kinds...)]...)
	c, err := Decode(e.item.Command)
	testkit.OK(g.t, err)

	fields := reflect.ValueOf(c).Elem()
	if g.IntN(4) > 0 {
		g.fit(fields, e, v)
	}
	if g.IntN(8) == 0 {
		g.alter(fields)
	}
	return c, e.item.Actor
}

// fit points the command of an example at a random row of v.
func (g *stateGenerator) fit(command reflect.Value, e *example, v View) {
	if e.fields == nil {
		e.findTarget(command)
	}
	if condition := command.FieldByName("If"); condition.IsValid() {
		condition.SetZero()
	}
	if len(e.fields) == 0 {
		return
	}

	if rows := slices.Collect(v.rows(e.target)); len(rows) > 0 {
		row := reflect.ValueOf(oneOf(g.Rand, rows...)).Elem()
		for _, name := range e.fields {
			command.FieldByName(name).Set(row.FieldByName(name))
		}
	}
}

func (e *example) findTarget(command reflect.Value) {
	e.fields = []string{}
	for _, t := range tables() {
		if t.name == tableAudit {
			continue
		}
		for row := range e.before.rows(t) {
			equal := equalFields(command, reflect.ValueOf(row).Elem())
			if equal == nil {
				break
			}
			if len(equal) > len(e.fields) {
				e.target, e.fields = t, equal
			}
		}
	}
}

// equalFields returns the names of the fields that are set and equal in both structs. It returns nil if their types share no field.
func equalFields(a, b reflect.Value) (names []string) {
	for field, x := range a.Fields() {
		y := b.FieldByName(field.Name)
		if !y.IsValid() || y.Type() != field.Type || !field.Type.Comparable() {
			continue
		}
		if names == nil {
			names = []string{}
		}
		if !x.IsZero() && x.Equal(y) {
			names = append(names, field.Name)
		}
	}
	return names
}

// seatCommand returns a command about a few users and sessions, so that they meet often.
func (g *stateGenerator) seatCommand(v View) (Command, Actor) {
	at, user := oneOf(g.Rand, v.Nodes()...).ID, oneOf(g.Rand, "", "bob", "cy", "dee")
	seats, assigned := slices.Collect(v.Seats()), slices.Collect(v.Assignments())

	switch n := g.IntN(12); {
	case n == 0:
		c := license(0)
		c.KeyID = oneOf(g.Rand, v.DataKeys()...).ID
		for _, kind := range []SeatKind{SeatNamed, SeatDocument, SeatSession, SeatUsage, CountTokens} {
			if g.IntN(3) > 0 {
				c.Terms = append(c.Terms, Term{Kind: kind, Count: oneOf(g.Rand, 1, 50)})
			}
		}
		return c, Actor{}
	case n == 1:
		return oneOf[Command](g.Rand, &LeaseSeats{Node: at, Session: 1, For: time.Hour}, &FreeDocument{Document: "costs"}), Actor{}
	case n <= 3:
		return &AssignSeat{Kind: SeatDocument, User: user, Document: oneOf(g.Rand, "sales", "costs")}, Actor{}
	case n <= 5 && len(assigned) > 0:
		a := oneOf(g.Rand, assigned...)
		return &ReleaseSeat{Kind: a.Kind, User: a.User, Document: a.Document}, Actor{}
	case n <= 7 && len(seats) > 0:
		s := oneOf(g.Rand, seats...)
		return &LeaveSeats{Node: s.Node, Sessions: []SessionID{s.Session}, Unused: g.IntN(4) == 0}, Actor{}
	}

	c := take(g.IntN(1000), user, oneOf(g.Rand, "sales", "costs"))
	c.Node = at
	return c, Actor{}
}

// runCommand returns a command that requests a run, or takes an open one a step further.
func (g *stateGenerator) runCommand(v View) (Command, Actor) {
	open := v.OpenOccurrences()
	switch {
	case len(v.Tasks()) == 0 || g.IntN(12) == 0:
		return &PutTask{Task: Task{
			Name: oneOf(g.Rand, "load", "report"), Document: "sales", Cron: "0 3 * * *", Attempts: 1 + g.IntN(2),
			Timeout: time.Hour, CatchUp: time.Hour,
		}}, Actor{}
	case len(open) == 0 || g.IntN(6) == 0:
		return &RequestRun{Task: oneOf(g.Rand, v.Tasks()...).Name}, Actor{}
	}

	o := oneOf(g.Rand, open...)
	switch {
	case g.IntN(12) == 0:
		return &CancelOccurrence{OccurrenceID: o.ID(), Reason: "by hand"}, Actor{}
	case o.State == OccurrencePending:
		at := cmp.Or(o.Only.Node, oneOf(g.Rand, v.Nodes()...).ID)
		return &ClaimOccurrence{OccurrenceID: o.ID(), Attempt: o.Attempt + 1, Node: at, Engine: cmp.Or(o.Only.Engine, "builtin")}, Actor{}
	case g.IntN(6) == 0:
		return &LoseOccurrence{OccurrenceID: o.ID(), Fence: o.Fence, Reason: "its node is down"}, Actor{}
	case o.State == OccurrenceClaimed:
		return &StartOccurrence{OccurrenceID: o.ID(), Fence: o.Fence, Node: o.Node}, Actor{}
	}
	return &FinishOccurrence{OccurrenceID: o.ID(), Fence: o.Fence, Node: o.Node, Succeeded: g.IntN(2) == 0}, Actor{}
}

// copyOf returns a state machine with the rows of a view, which remembers no commands.
func copyOf(v View) *FSM {
	f := New(Options{})
	f.rev, f.now, f.last = v.rev, v.now, allChangedAt(v.rev)
	f.mem.ids = make([]CommandID, min(v.rev, MemorySize))

	txn := f.db.Txn(true)
	for _, t := range tables() {
		for row := range v.rows(t) {
			if err := f.insert(txn, &t, row); err != nil {
				panic(err)
			}
		}
	}
	txn.Commit()
	f.publish()
	return f
}

// throughSnapshot writes a state and reads it again. The remembered commands take most of that time, so it seldom includes them.
func (g *stateGenerator) throughSnapshot(f *FSM) *FSM {
	var loaded *FSM
	if g.IntN(25) == 0 {
		loaded = restored(g.t, f)
	} else {
		var b bytes.Buffer
		_, err := (&Snapshot{view: f.View(), mem: &resultMemory{chain: f.mem.chain}}).WriteTo(&b)
		testkit.OK(g.t, err)
		loaded, err = read(&b)
		testkit.OK(g.t, err)
		loaded.mem = f.mem
		loaded.publish()
	}

	if loaded.View().Hash() != f.View().Hash() {
		g.t.Error("the state has changed in a snapshot, want the same hash")
	}
	return loaded
}

// traitsOf names the tables that have rows, and the states of the seats and runs.
func traitsOf(v View) (traits []string) {
	for name, rows := range v.Rows() {
		if rows > 0 {
			traits = append(traits, "rows in "+name)
		}
	}
	for s := range v.Seats() {
		traits = append(traits, fmt.Sprintf("a session on a %s seat", s.Kind))
	}
	for a := range v.Assignments() {
		switch {
		case a.Gone:
			traits = append(traits, "a seat of a deleted document")
		case a.Released != 0 && a.Open > 0:
			traits = append(traits, fmt.Sprintf("a released %s seat in use", a.Kind))
		case a.Released != 0:
			traits = append(traits, fmt.Sprintf("a %s seat in quarantine", a.Kind))
		}
	}
	for o := range each[*Occurrence](v.txn, tableOccurrences) {
		traits = append(traits, fmt.Sprintf("a %s run", o.State))
	}
	return traits
}
