//go:build linux

package abuse

import (
	"bytes"
	"io"
	"strings"
	"testing"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/scripts/kit/cluster"
)

// seen parses frames as a server would, without a limit on header size.
type seen struct {
	t      *testing.T
	in     bytes.Buffer
	frames *http2.Framer
	fields *hpack.Decoder
}

func newSeen(t *testing.T) *seen {
	s := &seen{t: t, fields: hpack.NewDecoder(4096, nil)}
	s.frames = http2.NewFramer(io.Discard, &s.in)
	return s
}

func (s *seen) next() http2.Frame {
	s.t.Helper()
	f, err := s.frames.ReadFrame()
	testkit.OK(s.t, err)
	return f
}

// head reads a whole header block, and returns its size as RFC 9113 6.5.2 defines it.
func (s *seen) head(stream uint32) (fields map[string]string, size, frames int) {
	s.t.Helper()
	f, is := s.next().(*http2.HeadersFrame)
	if !is || f.StreamID != stream {
		s.t.Fatalf("next frame = %v, want HEADERS of stream %d", f, stream)
	}
	block, whole := bytes.Clone(f.HeaderBlockFragment()), f.HeadersEnded()
	for frames = 1; !whole; frames++ {
		c, is := s.next().(*http2.ContinuationFrame)
		if !is {
			s.t.Fatal("unfinished headers are followed by another kind of frame, want CONTINUATION")
		}
		block, whole = append(block, c.HeaderBlockFragment()...), c.HeadersEnded()
	}
	all, err := s.fields.DecodeFull(block)
	testkit.OK(s.t, err)
	fields = map[string]string{}
	for _, f := range all {
		fields[f.Name] = f.Value
		size += int(f.Size())
	}
	return fields, size, frames
}

var asked = target{Method: "GET", Path: "/doc/sales", Cookie: "a=b"}

func TestPrefaceSendsSettingsAndOpensWindow(t *testing.T) {
	w, s := newWire(), newSeen(t)
	w.begin(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1})
	rest, ok := bytes.CutPrefix(w.take(), []byte(http2.ClientPreface))
	s.in.Write(rest)
	f, is := s.next().(*http2.SettingsFrame)
	if !ok || !is {
		t.Fatalf("begin() wrote a preface: %t, and then SETTINGS: %t, want both", ok, is)
	}
	if v, _ := f.Value(http2.SettingInitialWindowSize); v != 1 {
		t.Errorf("initial window = %d, want 1", v)
	}
	if f, is := s.next().(*http2.WindowUpdateFrame); !is || f.StreamID != 0 {
		t.Errorf("frame after SETTINGS = %v, want WINDOW_UPDATE for the connection", f)
	}
}

func TestWireWritesEachKindOfFrame(t *testing.T) {
	w, s := newWire(), newSeen(t)
	post := target{Method: "POST", Path: "/", Length: 60000}
	w.request(1, asked)
	w.reset(1)
	w.request(3, post)
	w.data(3, 0)
	w.data(3, 7)
	w.grant(3, 1)
	w.ping()
	w.settings(1)
	s.in.Write(w.take())
	if f, _, _ := s.head(1); f[":path"] != "/doc/sales" || f["cookie"] != "a=b" || f[":authority"] != cluster.ServerName {
		t.Errorf("headers of stream 1 = %v, want those of %+v", f, asked)
	}
	if f, is := s.next().(*http2.RSTStreamFrame); !is || f.StreamID != 1 || f.ErrCode != http2.ErrCodeCancel {
		t.Errorf("reset(1) wrote %v, want RST_STREAM with CANCEL", f)
	}
	if f, _, _ := s.head(3); f["content-length"] != "60000" || f[":method"] != "POST" {
		t.Errorf("headers of stream 3 = %v, want those of %+v", f, post)
	}
	for _, n := range []int{0, 7} {
		if f, is := s.next().(*http2.DataFrame); !is || len(f.Data()) != n || f.StreamEnded() {
			t.Errorf("data(3, %d) wrote %v, want DATA of that length that does not end the stream", n, f)
		}
	}
	if f, is := s.next().(*http2.WindowUpdateFrame); !is || f.StreamID != 3 || f.Increment != 1 {
		t.Errorf("grant(3, 1) wrote %v, want WINDOW_UPDATE of one byte", f)
	}
	if f, is := s.next().(*http2.PingFrame); !is || f.IsAck() {
		t.Errorf("ping() wrote %v, want PING", f)
	}
	if f, is := s.next().(*http2.SettingsFrame); !is || f.IsAck() || f.NumSettings() != 1 {
		t.Errorf("settings(1) wrote %v, want SETTINGS with one setting", f)
	}
	if len(w.take()) != 0 {
		t.Error("a second take() returned bytes, want none")
	}
}

func TestContinuationFloodNeverEndsItsValidHeaders(t *testing.T) {
	w, s := newWire(), newSeen(t)
	w.endless(1, asked)
	for range 100 {
		w.further(1)
	}
	s.in.Write(w.take())
	first, is := s.next().(*http2.HeadersFrame)
	if !is || first.HeadersEnded() {
		t.Fatalf("endless() wrote %v, want HEADERS without END_HEADERS", first)
	}
	block := bytes.Clone(first.HeaderBlockFragment())
	for i := range 100 {
		f, is := s.next().(*http2.ContinuationFrame)
		if !is || f.HeadersEnded() || f.StreamID != 1 {
			t.Fatalf("frame %d = %v, want CONTINUATION of stream 1 without END_HEADERS", i, f)
		}
		block = append(block, f.HeaderBlockFragment()...)
	}
	all, err := s.fields.DecodeFull(block)
	if err != nil || len(all) < 100 {
		t.Errorf("the block decodes to %d headers, %v, want at least 100", len(all), err)
	}
}

func TestHeaderBombsDecodeToTheirIntendedSize(t *testing.T) {
	w, s := newWire(), newSeen(t)
	for i := range uint32(4) { // in later rounds, the HPACK table is already full
		stream := 4*i + 1
		w.bomb(stream, asked)
		w.large(stream+2, asked, 200<<10)
		b := w.take()
		s.in.Write(b)
		f, size, frames := s.head(stream)
		if size < 40<<20 || frames != 1 || f["x-bomb"] != strings.Repeat("~", bombed) || f[":path"] != asked.Path {
			t.Errorf("bomb() decodes to %d bytes from %d frames, want the request with at least 40 MiB from one", size, frames)
		}
		if _, size, frames := s.head(stream + 2); size < 200<<10 || frames < 12 {
			t.Errorf("large() decodes to %d bytes from %d frames, want at least 200 KiB from 12", size, frames)
		}
	}
}
