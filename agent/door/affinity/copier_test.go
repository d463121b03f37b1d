package affinity

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/placement/routes"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// pair is a node that copies the traces of one engine to another node. Its background work runs only in flush.
type pair struct {
	from, to *machine
	copier   *Copier
	boot     uint64
	cut      bool
	work     []func()
}

func newPair(t *testing.T, engine string) *pair {
	p := &pair{from: newMachine(t), to: newMachine(t)}
	p.to.now = p.to.now.Add(48 * time.Hour) // The clocks need not agree.
	p.copier = &Copier{
		Self: "from",
		Routes: func() routes.Table {
			return routes.Table{engine: {{Engine: peer.MakeEngineID("to", engine), Node: &fsm.Node{ID: "to"}, Boot: p.boot, Load: peer.EngineLoad{Name: engine}}}}
		},
		Send: func(_ peer.ID, records []Record) error {
			if b, _ := json.Marshal(records); len(b) > 64<<10 {
				t.Errorf("a call has %d bytes, want at most 64 KiB", len(b))
			}
			if p.cut {
				return errors.New("unreachable")
			}
			return p.to.Merge(records)
		},
		Go: func(f func()) bool { p.work = append(p.work, f); return true },
	}
	p.from.cfg.Changed = p.copier.Changed
	p.from.restart()
	p.copier.Store = p.from.Store
	p.copier.Tick()
	return p
}

func (p *pair) flush() {
	for _, f := range p.work {
		f()
	}
	p.work = nil
}

func TestChangesAreCopiedAtOnceOrWhenTheNodeReturns(t *testing.T) {
	p := newPair(t, "app")
	p.from.put(0, true, Used)
	p.from.Put(OfSession(idOf(1)), Trace{Engine: "local", Used: p.from.now}, false)
	p.flush()
	if got, _ := p.to.Find(OfSession(idOf(0))); !got.Open || !got.Copy || p.to.has(1) {
		t.Fatalf("the copy is %+v among %d, want an open one, and none for the engine that is not shared", got, p.to.Len())
	}
	p.cut = true
	p.from.Delete(OfSession(idOf(0)), "")
	p.from.put(2, true, Used)
	p.flush()
	p.cut = false
	p.copier.Tick()
	p.flush()
	if p.to.has(0) || !p.to.has(2) {
		t.Errorf("after the outage, the node has the deleted trace: %t, and the new one: %t; want only the new one", p.to.has(0), p.to.has(2))
	}
	p.to, p.boot = newMachine(t), 1
	p.copier.Tick()
	p.flush()
	if !p.to.has(2) {
		t.Error("after a restart without its file, the node lacks the trace, want it sent again")
	}
}

func TestLongOutageKeepsNoBacklogAndLosesNoTrace(t *testing.T) {
	engine := strings.Repeat("e", 63)
	p := newPair(t, engine)
	p.cut = true
	for i := range maxBacklog + 1 {
		p.from.Link(OfSession(idOf(i)), idOf(i), engine, Identified)
	}
	p.flush()
	p.copier.Tick()
	if len(p.copier.queues) != 0 {
		t.Error("the backlog is kept, want it dropped")
	}
	p.cut = false
	p.copier.Tick()
	p.flush()
	if got := p.to.Len(); got != maxBacklog+1 {
		t.Errorf("the node has %d entries, want all %d", got, maxBacklog+1)
	}
}

func TestLaterUseWinsAMerge(t *testing.T) {
	name := OfSession(idOf(0))
	for _, tt := range []struct {
		Record
		want string
	}{
		{Record{Engine: "other", Idle: 20 * time.Second}, "app"},
		{Record{Engine: "other", Idle: 11 * time.Second}, "other"},
		{Record{Engine: "other", Idle: 9 * time.Second, Repeated: true}, "app"},
		{Record{Engine: "other", Repeated: true}, "other"},
		{Record{Engine: "other", Deleted: true}, "app"},
		{Record{Engine: "app", Deleted: true}, ""},
	} {
		m := newMachine(t)
		m.put(0, true, Used)
		m.now, tt.Name = m.now.Add(10*time.Second), name[:]
		testkit.OK(t, m.Merge([]Record{tt.Record}))
		if got, _ := m.Find(name); got.Engine != tt.want {
			t.Errorf("after %+v, a trace that was used 10s ago names %q, want %q", tt.Record, got.Engine, tt.want)
		}
	}
	if err := newMachine(t).Merge([]Record{{Name: name[:3], Engine: "app"}}); err == nil {
		t.Error("Merge accepts a short name, want an error")
	}
}
