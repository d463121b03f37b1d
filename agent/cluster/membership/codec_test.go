package membership

import (
	"bytes"
	"errors"
	"io"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/memberlist"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestFramesAreReadBackInOrder(t *testing.T) {
	packets := [][]byte{[]byte("a"), bytes.Repeat([]byte("b"), maxFrame), []byte("last")}
	var wire []byte
	for _, p := range packets {
		wire = appendFrame(wire, p)
	}
	goldenDump(t, "frame", appendFrame(nil, []byte("a packet")))
	r := bytes.NewReader(wire)
	for i, want := range packets {
		got, err := readFrame(r)
		if err != nil || !bytes.Equal(got, want) {
			t.Errorf("packet %d: readFrame = %d bytes, %v, want the %d that were written", i, len(got), err, len(want))
		}
	}
	if _, err := readFrame(r); err != io.EOF {
		t.Errorf("readFrame at the end = %v, want io.EOF", err)
	}
}

func TestReadFrameRejectsTruncatedAndOversizedPackets(t *testing.T) {
	for name, tc := range map[string]struct {
		in   []byte
		want error
	}{
		"nothing":          {nil, io.EOF},
		"half a header":    {[]byte{0, 0}, io.ErrUnexpectedEOF},
		"half a packet":    {[]byte{0, 0, 0, 2, 'x'}, io.ErrUnexpectedEOF},
		"a header alone":   {[]byte{0, 0, 0, 2}, io.ErrUnexpectedEOF},
		"empty packet":     {[]byte{0, 0, 0, 0}, errMalformed},
		"one byte too big": {[]byte{0, 1, 0, 1}, errMalformed},
		"huge":             {[]byte{255, 255, 255, 255}, errMalformed},
	} {
		if _, err := readFrame(bytes.NewReader(tc.in)); !errors.Is(err, tc.want) {
			t.Errorf("%s: readFrame = %v, want %v", name, err, tc.want)
		}
	}
}

func FuzzFrame(f *testing.F) {
	f.Add(appendFrame(appendFrame(nil, []byte("one")), []byte("two")))
	f.Add([]byte{0, 1, 0, 1})
	f.Fuzz(func(t *testing.T, wire []byte) {
		r := bytes.NewReader(wire)
		var again []byte
		for {
			p, err := readFrame(r)
			if err != nil {
				break
			}
			again = appendFrame(again, p)
		}
		if !bytes.HasPrefix(wire, again) {
			t.Errorf("the frames in %x encode again as %x, want a prefix of the input", wire, again)
		}
	})
}

func TestNodeMetadataWireFormatStaysUnchanged(t *testing.T) {
	for name, m := range map[string]meta{
		"meta":      {Name: "north-1", Version: "1.4.0", Class: peer.ClassServer},
		"meta-name": {Name: "edge", Version: "1.4.0", Class: peer.ClassEdge, Addr: "edge.example.org:14747"},
	} {
		b := encodeMeta(m)
		goldenDump(t, name, b)
		got, err := decodeMeta(b)
		testkit.OK(t, err)
		if diff := cmp.Diff(m, got); diff != "" {
			t.Errorf("decodeMeta (-want +got):\n%s", diff)
		}
	}
}

func TestNodeMetadataStaysWithinMemberlistsLimit(t *testing.T) {
	long := strings.Repeat("ä", 400)
	b := encodeMeta(meta{Name: long, Version: long, Class: "unheard-of", Addr: strings.Repeat("a", maxHost) + ":65535"})
	if len(b) > maxMeta || maxMeta >= memberlist.MetaMaxSize {
		t.Errorf("encodeMeta returned %d bytes, want at most maxMeta = %d, which must be below memberlist's limit of %d",
			len(b), maxMeta, memberlist.MetaMaxSize)
	}
	got, err := decodeMeta(b)
	testkit.OK(t, err)
	if len(got.Name) != 62 || !utf8.ValidString(got.Name) { // 63 would split a character
		t.Errorf("the decoded name is %q with %d bytes, want 62 bytes of valid UTF-8", got.Name, len(got.Name))
	}
	if got.Class != "" {
		t.Errorf("the unknown class was decoded as %q, want it empty", got.Class)
	}
}

func TestDecodeMetaAcceptsLaterVersionsAndRejectsMalformed(t *testing.T) {
	valid := encodeMeta(meta{Name: "a", Version: "1", Class: peer.ClassServer, Addr: "b:1", API: ":2"})
	for _, tc := range []struct {
		name string
		in   []byte
		want meta
		ok   bool
	}{
		{"valid", valid, meta{"a", "1", peer.ClassServer, "b:1", ":2"}, true},
		{"later version with more", append(append([]byte{9}, valid[1:]...), "more"...), meta{"a", "1", peer.ClassServer, "b:1", ":2"}, true},
		{"unknown class", append([]byte{1, 77}, valid[2:]...), meta{"a", "1", "", "b:1", ":2"}, true},
		{"terminal escape", []byte("\x01\x01\x02\x1b[\x00\x00"), meta{"?[", "", peer.ClassServer, "", ""}, true},
		{"without an API", valid[:len(valid)-3], meta{"a", "1", peer.ClassServer, "b:1", ""}, true},
		{"empty", nil, meta{}, false},
		{"version 0", append([]byte{0}, valid[1:]...), meta{}, false},
		{"cut short", valid[:len(valid)-1], meta{}, false},
		{"name too long", []byte("\x01\x01\x40" + strings.Repeat("a", 64) + "\x00\x00"), meta{}, false},
		{"address without port", []byte("\x01\x01\x00\x00\x01b"), meta{}, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			got, err := decodeMeta(tc.in)
			if (err == nil) != tc.ok || err != nil && !errors.Is(err, errMalformed) {
				t.Fatalf("decodeMeta error = %v, want success: %t, and otherwise errMalformed", err, tc.ok)
			}
			if diff := cmp.Diff(tc.want, got); diff != "" {
				t.Errorf("decodeMeta (-want +got):\n%s", diff)
			}
		})
	}
}

func FuzzMeta(f *testing.F) {
	f.Add(encodeMeta(meta{Name: "north-1", Version: "1.4.0", Class: peer.ClassServer}))
	f.Add(encodeMeta(meta{Name: "ä", Version: "\x1b", Addr: "edge.example.org:14747"}))
	f.Fuzz(func(t *testing.T, b []byte) {
		m, err := decodeMeta(b)
		if err != nil {
			return
		}
		again, err := decodeMeta(encodeMeta(m))
		if err != nil {
			t.Fatalf("decodeMeta of the encoded %+v = %v, want success", m, err)
		}
		if diff := cmp.Diff(m, again); diff != "" {
			t.Errorf("metadata after a round trip (-want +got):\n%s", diff)
		}
	})
}

func TestParseNameAcceptsOnlyCanonicalNames(t *testing.T) {
	const id = "abcdefghijklmno2"
	for name, want := range map[string]uint64{id + ".0": 0, id + ".17": 17, id + ".18446744073709551615": 1<<64 - 1} {
		got, boot, ok := parseName(name)
		if !ok || got != id || boot != want || nodeName(got, boot) != name {
			t.Errorf("parseName(%s) = %s, %d, %v, want %s, %d, true", name, got, boot, ok, id, want)
		}
	}
	for _, name := range []string{"", id, id + ".", id + ".01", id + ".+1", id + ".-1", id + ".1.2", id + ".18446744073709551616",
		"short.1", "ABCDEFGHIJKLMNO2.1", " " + id + ".1"} {
		if _, _, ok := parseName(name); ok {
			t.Errorf("parseName(%q) succeeded, want a rejection", name)
		}
	}
}

func TestPrintableTruncatesAndReplacesControlCharacters(t *testing.T) {
	for _, tc := range []struct {
		in    string
		limit int
		want  string
	}{
		{"north-1", 63, "north-1"},
		{"abc", 2, "ab"},
		{"aä", 2, "a"},
		{"日本", 5, "日"},
		{"a\x00\x1b\nb\xff", 63, "a???b?"},
		{strings.Repeat("a", 64), 63, strings.Repeat("a", 63)},
	} {
		if got := printable(tc.in, tc.limit); got != tc.want {
			t.Errorf("printable(%q) = %q, want %q", tc.in, got, tc.want)
		}
	}
}
