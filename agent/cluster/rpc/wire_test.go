package rpc

import (
	"bytes"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
)

func someCommands() *ApplyRequest {
	return &ApplyRequest{Items: []ApplyItem{
		{ID: fsm.CommandID{1, 2}, Known: 1 << 40, Kind: ActorToken, Token: "usht_x", Actor: "abc", Command: []byte{1, 2, 3},
			From: "192.0.2.7"},
		{ID: fsm.CommandID{9}, Kind: ActorNode, Command: bytes.Repeat([]byte{7}, fsm.MaxCommandBytes)},
	}}
}

func someResults() *ApplyAnswer {
	return &ApplyAnswer{Items: []ApplyResult{
		{Revision: 1 << 50, Repeated: true},
		{Revision: 3, Code: fsm.CodeConflict, Message: "it is there"},
		{Problem: &api.Problem{Status: 503, Code: api.CodeBusy, RetryAfter: 1}},
		{},
	}}
}

func TestCommandsAndResultsSurviveWireEncoding(t *testing.T) {
	in, gotIn := someCommands(), new(ApplyRequest)
	testkit.OK(t, gotIn.ReadWire(in.AppendWire(nil)))
	if d := cmp.Diff(in, gotIn); d != "" {
		t.Errorf("commands (-want +got):\n%s", d)
	}
	out, gotOut := someResults(), new(ApplyAnswer)
	testkit.OK(t, gotOut.ReadWire(out.AppendWire(nil)))
	out.Items[2].Problem.RetryAfter = 0 // RetryAfter is sent in a header, not in the body
	if d := cmp.Diff(out, gotOut); d != "" {
		t.Errorf("results (-want +got):\n%s", d)
	}
}

func TestReadWireIgnoresUnknownTrailingFields(t *testing.T) {
	one := someCommands().Items[:1]
	b := (&ApplyRequest{Items: one}).AppendWire(nil)
	b = appendRecord(nil, func(dst []byte) []byte { return append(append(dst, b[4:]...), "more"...) })
	got := new(ApplyRequest)
	if err := got.ReadWire(b); err != nil || !cmp.Equal(got.Items, one) {
		t.Fatalf("ReadWire = %+v, %v, want %+v", got, err, one)
	}
}

func TestReadWireAcceptsItemWithoutFromField(t *testing.T) {
	one := someCommands().Items[:1]
	one[0].From = ""
	b := (&ApplyRequest{Items: one}).AppendWire(nil)
	b = appendRecord(nil, func(dst []byte) []byte { return append(dst, b[4:len(b)-1]...) })
	got := new(ApplyRequest)
	if err := got.ReadWire(b); err != nil || !cmp.Equal(got.Items, one) {
		t.Fatalf("ReadWire = %+v, %v, want %+v", got, err, one)
	}
}

func TestReadWireRejectsTruncatedOrOversizedBodies(t *testing.T) {
	whole := (&ApplyRequest{Items: someCommands().Items[:1]}).AppendWire(nil)
	for n := 1; n < len(whole); n++ {
		if err := new(ApplyRequest).ReadWire(whole[:n]); err == nil {
			t.Fatalf("ReadWire of %d of a request's %d bytes succeeded, want an error", n, len(whole))
		}
	}
	answer := (&ApplyAnswer{Items: someResults().Items[2:3]}).AppendWire(nil)
	for n := 1; n < len(answer); n++ {
		if err := new(ApplyAnswer).ReadWire(answer[:n]); err == nil {
			t.Fatalf("ReadWire of %d of a response's %d bytes succeeded, want an error", n, len(answer))
		}
	}
	if err := new(ApplyRequest).ReadWire(appendText(nil, "")); err == nil {
		t.Error("ReadWire of an empty record succeeded, want an error")
	}
	many := &ApplyRequest{Items: make([]ApplyItem, fsm.MaxEntryItems+1)}
	if err := new(ApplyRequest).ReadWire(many.AppendWire(nil)); err == nil {
		t.Error("ReadWire of more than MaxEntryItems records succeeded, want an error")
	}
}

func FuzzWire(f *testing.F) {
	f.Add(someCommands().AppendWire(nil)[:80])
	f.Add(someResults().AppendWire(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		var in, again ApplyRequest
		if in.ReadWire(b) == nil {
			if err := again.ReadWire(in.AppendWire(nil)); err != nil || !cmp.Equal(in.Items, again.Items) {
				t.Fatalf("%+v became %+v in a round trip, error %v, want it unchanged", in, again, err)
			}
		}
		var out ApplyAnswer
		if out.ReadWire(b) == nil && len(out.Items) > fsm.MaxEntryItems {
			t.Fatalf("ReadWire returned %d results, want at most MaxEntryItems", len(out.Items))
		}
	})
}
