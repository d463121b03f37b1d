package membership

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/memberlist"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
)

const ownID peer.ID = "zzzzzzzzzzzzzzzz"

func newDelegate(t *testing.T, log zerolog.Logger) *delegate {
	t.Helper()
	m, err := newMetrics(nil)
	testkit.OK(t, err)
	now := func() time.Time { return time.Unix(1000, 0) }
	r := newReports(Config{Self: ownID, Boot: 5, Now: now}, func() int { return 3 }, m)
	return &delegate{
		self: ownID, boot: 5, meta: encodeMeta(meta{Name: "self"}), addresses: newAddressBook(), reports: r,
		onChange: func() {}, onJoin: func(peer.ID, uint64) {}, now: now, log: log,
	}
}

func candidate(name string, m []byte) *memberlist.Node {
	return &memberlist.Node{Name: name, Addr: net.IP{10, 0, 0, 9}, Port: 14747, Meta: m}
}

func TestOutdatedDuplicateAndMalformedNodesAreKeptOut(t *testing.T) {
	fine := encodeMeta(meta{Name: "x", Class: peer.ClassServer})
	d := newDelegate(t, zerolog.Nop())
	testkit.OK(t, d.NotifyAlive(candidate(nodeName(someID, 3), fine)))
	for _, tc := range []struct {
		name string
		node *memberlist.Node
		want error
	}{
		{"the same again", candidate(nodeName(someID, 3), fine), nil},
		{"a later start", candidate(nodeName(someID, 4), fine), nil},
		{"an earlier start", candidate(nodeName(someID, 3), fine), errSuperseded},
		{"ourselves", candidate(nodeName(ownID, 5), fine), nil},
		{"ourselves long ago", candidate(nodeName(ownID, 4), fine), errDuplicateNode},
		{"another start of ourselves", candidate(nodeName(ownID, 6), fine), errDuplicateNode},
		{"no id", candidate("node-1", fine), errMalformed},
		{"no boot", candidate(string(someID), fine), errMalformed},
		{"no metadata", candidate(nodeName(someID, 9), nil), errMalformed},
		{"no address", &memberlist.Node{Name: nodeName(someID, 9), Meta: fine}, errMalformed},
	} {
		if err := d.NotifyAlive(tc.node); !errors.Is(err, tc.want) {
			t.Errorf("%s: NotifyAlive = %v, want %v", tc.name, err, tc.want)
		}
		err := d.NotifyMerge([]*memberlist.Node{candidate(nodeName(someID, 1), fine), tc.node})
		if wantErr := tc.want == errMalformed; (err != nil) != wantErr {
			t.Errorf("%s: NotifyMerge = %v, want an error: %t", tc.name, err, wantErr)
		}
	}
}

func TestAddressBookIsBounded(t *testing.T) {
	b := newAddressBook()
	id := func(i int) peer.ID { return peer.ID(fmt.Sprint(i)) }
	for i := range maxNodes {
		testkit.OK(t, b.admit(id(i), 1, "a:1"))
	}
	if err := b.admit("one more", 1, "a:1"); !errors.Is(err, errTooManyNodes) {
		t.Errorf("admit to a full address book = %v, want errTooManyNodes", err)
	}
	if err := b.admit(id(0), 2, "a:2"); err != nil {
		t.Errorf("admit of a known node = %v, want success", err)
	}
	b.forget([]peer.Peer{{ID: id(0)}, {ID: id(1)}}, []peer.Peer{{ID: id(0)}})
	if addr, ok := b.addr(id(1), 1); addr != "" || !ok {
		t.Errorf("addr of a forgotten node = %q, %v, want no address and true", addr, ok)
	}
	if err := b.admit("one more", 1, "a:1"); err != nil {
		t.Errorf("admit after a node was forgotten = %v, want success", err)
	}
	if addr, ok := b.addr(id(0), 1); addr != "a:2" || ok {
		t.Errorf("addr of an earlier start = %q, %v, want a:2 and false", addr, ok)
	}
}

func TestDuplicateNodeIsLoggedOnce(t *testing.T) {
	var out bytes.Buffer
	d := newDelegate(t, zerolog.New(&out))
	for range 3 {
		d.NotifyAlive(candidate(nodeName(ownID, 6), d.meta))
		d.NotifyConflict(candidate("a", nil), candidate("b", nil))
	}
	if n := strings.Count(out.String(), "data directory copied"); n != 1 || !strings.Contains(out.String(), "10.0.0.9:14747") {
		t.Errorf("the duplicate was logged %d times, want once, with its address:\n%s", n, out.String())
	}
}

func TestMemberlistLogIsDemotedToDebugLevel(t *testing.T) {
	var out bytes.Buffer
	l := memberlistLogger(zerolog.New(&out), func(id peer.ID) { t.Errorf("a failed probe of %q was reported, want none", id) })
	l.Print("[DEBUG] memberlist: Stream connection from=self")
	l.Print("[ERR] memberlist: Push/Pull with x failed")
	l.Print("Err: no tag")
	want := `{"level":"debug","message":"memberlist: Push/Pull with x failed"}
{"level":"debug","message":"Err: no tag"}
`
	if diff := cmp.Diff(want, out.String()); diff != "" {
		t.Errorf("log (-want +got):\n%s", diff)
	}
}

// Other log lines quote data from the network, which could imitate the message about a failed probe. failedProbe must therefore accept
// that message only at the start of a line.
func FuzzFailedProbe(f *testing.F) {
	line := "memberlist: Suspect " + nodeName(someID, 3) + " has failed, no acks received\n"
	if id, ok := failedProbe(line); !ok || id != someID {
		f.Fatalf("failedProbe = %q, %v, want the node's ID and true", id, ok)
	}
	f.Add(line)
	f.Add("memberlist: Got ping for unexpected node " + line)
	f.Add("memberlist: Suspect x.1 has failed, no acks received")
	f.Fuzz(func(t *testing.T, line string) {
		id, ok := failedProbe(line)
		if !ok {
			return
		}
		if words := strings.Fields(line); !id.Valid() || words[1] != "Suspect" || !strings.HasPrefix(words[2], string(id)+".") {
			t.Errorf("%q is reported as a failed probe of %q, want no report", line, id)
		}
	})
}
