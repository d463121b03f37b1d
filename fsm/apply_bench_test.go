package fsm

import (
	"encoding/binary"
	"fmt"
	"testing"
)

// applier applies entries with many commands, as Raft does.
type applier struct {
	b    *testing.B
	f    *FSM
	next uint64
}

func newApplier(b *testing.B, level uint32) *applier {
	a := &applier{b: b, f: New(Options{})}
	n := node(1)
	n.FeatureLevel = level
	a.apply(&InitCluster{UUID: "u", Name: "c", Node: n, DataKey: DataKey{ID: 1}})
	return a
}

func (a *applier) apply(cmds ...Command) {
	items := make([]Item, len(cmds))
	for i, c := range cmds {
		text, err := Encode(c)
		if err != nil {
			a.b.Fatal(err)
		}
		a.next++
		items[i] = Item{Known: a.f.View().Revision(), Actor: Actor{Kind: ActorToken, ID: "admin"}, Command: text}
		if _, ok := c.(*TakeSeat); ok {
			items[i].Actor = Actor{Kind: ActorNode, ID: string(nodeID(1))}
		}
		binary.BigEndian.PutUint64(items[i].ID[:], a.next)
	}
	entry, err := EncodeEntry(Entry{Now: 1, Items: items})
	if err != nil {
		a.b.Fatal(err)
	}
	results, err := a.f.Apply(entry)
	if err != nil {
		a.b.Fatal(err)
	}
	for _, r := range results {
		if r.Code != "" {
			a.b.Fatal(r.Err())
		}
	}
}

// perCommand reports the time per command, given n commands per entry.
func perCommand(b *testing.B, n int) {
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*n), "ns/command")
}

// BenchmarkApply applies audited entries of 64 settings each, with and without the change tracking of feature level 3.
func BenchmarkApply(b *testing.B) {
	for name, level := range map[string]uint32{"changes told": FeatureLevel, "without": 1} {
		b.Run(name, func(b *testing.B) {
			a := newApplier(b, level)
			cmds := make([]Command, 64)
			for i := range cmds {
				cmds[i] = &SetSetting{Key: "session.max_life", Value: []string{"23h", "24h"}[i%2]}
			}
			for b.Loop() {
				a.apply(cmds...)
			}
			perCommand(b, len(cmds))
		})
	}
}

// BenchmarkTakeSeat gives seats to sessions of new users, 64 in an entry.
func BenchmarkTakeSeat(b *testing.B) {
	for _, k := range []SeatKind{"", SeatNamed, SeatSession} {
		b.Run("kind="+string(k), func(b *testing.B) {
			a := newApplier(b, FeatureLevel)
			if k != "" {
				a.apply(&ApplyLicense{Text: "synthetic", Terms: []Term{{Kind: k, Count: 10_000_000}}, KeyID: 1, Sealed: []byte("s")})
			}
			n := 0
			cmds := make([]Command, 64)
			for b.Loop() {
				for i := range cmds {
					n++
					cmds[i] = &TakeSeat{Session: sessionID(n), Node: nodeID(1), Engine: "builtin", User: fmt.Sprintf("user-%d", n), Machine: "10.0.0.9"}
				}
				a.apply(cmds...)
			}
			perCommand(b, len(cmds))
		})
	}
}
