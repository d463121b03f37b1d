package pulse

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// every returns one frame of each kind, with a distinct value in each field.
func every() []frame {
	base := frame{
		State: State{Term: 0x0102, LastTerm: 0x0304, LastIndex: 0x0506, Revision: 0x0708},
		boot:  0x090a, clock: -0x0b0c,
	}
	list := []frame{
		{kind: kindBeat},
		{kind: kindBeat, State: State{Chain: 0x61626364, Whole: Whole{Revision: 0x71, Sum: 0x72}}},
		{kind: kindAsk, nonce: 0x1112131415161718},
		{kind: kindAnswer, nonce: 0x1112131415161718},
		{kind: kindRead, nonce: 0x2122232425262728},
		{kind: kindRevision, nonce: 0x2122232425262728, argIndex: 0x31},
		{kind: kindRefused, nonce: 0x2122232425262728},
		{kind: kindCrashed, argTerm: 0x41, argNode: "abcdefghijkl2345"},
		{kind: kindStand, argTerm: 0x51, argIndex: 0x52},
	}
	for i := range list {
		s := base.State
		s.Chain, s.Whole = list[i].Chain, list[i].Whole
		list[i].State, list[i].boot, list[i].clock = s, base.boot, base.clock
	}
	return list
}

func TestFrameWireFormatStaysUnchanged(t *testing.T) {
	var dump strings.Builder
	for _, f := range every() {
		fmt.Fprintf(&dump, "kind %d\n%s", f.kind, hex.Dump(f.append(nil)))
	}
	testkit.Golden(t, filepath.Join("testdata", "frames.golden"), dump.String()) // If this differs, the wire protocol has changed.
}

func TestEveryFrameKindSurvivesRoundTrip(t *testing.T) {
	for _, want := range every() {
		b := want.append([]byte("before"))
		got := frame{kind: 99, argNode: "stale", nonce: 99} // leftovers from an earlier frame
		if err := got.parse(b[len("before"):]); err != nil {
			t.Errorf("parse of kind %d = %v, want success", want.kind, err)
		}
		if diff := cmp.Diff(want, got, cmp.AllowUnexported(frame{})); diff != "" {
			t.Errorf("kind %d (-want +got):\n%s", want.kind, diff)
		}
	}
}

func TestParserRejectsMalformedFramesButAcceptsUnknownKinds(t *testing.T) {
	valid := func(k kind) []byte {
		for _, f := range every() {
			if f.kind == k {
				return f.append(nil)
			}
		}
		panic("no such kind")
	}
	set := func(b []byte, at int, v ...byte) []byte { copy(b[at:], v); return b }
	cases := []struct {
		name string
		b    []byte
		ok   bool
	}{
		{"nothing", nil, false},
		{"one byte less", valid(kindBeat)[1:], false},
		{"one byte more", append(valid(kindBeat), 0), false},
		{"version 0", set(valid(kindBeat), 0, 0), false},
		{"version 2", set(valid(kindBeat), 0, 2), false},
		{"an invalid node ID", set(valid(kindCrashed), 76, 'A'), false},
		{"a node that is too short", set(valid(kindCrashed), 91, 0), false},
		{"an invalid node ID in a beat", set(valid(kindBeat), 76, 'x'), false},
		{"a crash report without a node", set(valid(kindCrashed), 76, make([]byte, idSize)...), false},
		{"nonzero reserved bytes", set(set(valid(kindBeat), 2, 1, 2), 92, 3, 4, 5, 6), true},
		{"an unknown kind", set(valid(kindBeat), 1, 200), true},
		{"an unknown kind with a node", set(valid(kindCrashed), 1, 200), true},
		{"a beat with a node", set(valid(kindCrashed), 1, byte(kindBeat)), true},
	}
	for _, tc := range cases {
		t.Run(tc.name, func(t *testing.T) {
			var f frame
			switch err := f.parse(tc.b); {
			case tc.ok && err != nil:
				t.Errorf("parse = %v, want success", err)
			case !tc.ok && !errors.Is(err, errFrame):
				t.Errorf("parse = %v, want errFrame", err)
			}
		})
	}
}

func FuzzFrame(f *testing.F) {
	for _, fr := range every() {
		f.Add(fr.append(nil))
	}
	f.Add([]byte{frameVersion})
	f.Fuzz(func(t *testing.T, b []byte) {
		var fr frame
		if fr.parse(b) != nil {
			return
		}
		want := bytes.Clone(b) // without the reserved bits, which parse ignores
		want[2], want[3] = want[2]&flagSlow, 0
		if got := fr.append(nil); !bytes.Equal(got, want) {
			t.Errorf("parse and append returned\n%x, want\n%x", got, want)
		}
	})
}
