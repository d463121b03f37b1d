package trunk

import (
	"bytes"
	"errors"
	"io"
	"net"
	"slices"
	"testing"
)

// scriptedConn is a connection that delivers fixed input and discards all writes.
type scriptedConn struct {
	net.Conn
	from io.Reader
}

func (c scriptedConn) Read(p []byte) (int, error) { return c.from.Read(p) }
func (scriptedConn) Write(p []byte) (int, error)  { return len(p), nil }
func (scriptedConn) Close() error                 { return nil }

// acceptFrames runs the accepting side of a trunk on the given input.
func acceptFrames(frames []byte) (streams []*Stream, err error) {
	t := newTrunk(scriptedConn{from: bytes.NewReader(frames)}, func(s *Stream) { streams = append(streams, s) })
	err = t.Run()
	return streams, err
}

func frame(k kind, n int, stream uint32) []byte {
	b := head{k, n, stream}.append(nil)
	if k == kindData {
		b = append(b, make([]byte, n)...)
	}
	return b
}

// Agents of other versions depend on these bytes.
func TestWireFormatStaysCompatible(t *testing.T) {
	streams, err := acceptFrames([]byte("\x01\x00\x00\x00\x00\x00\x01\x02" + // open
		"\x06\x00\x00\x00\x00\x00\x00\x00" + // ping
		"\x07\x00\x00\x00\x00\x00\x00\x00" + // pong
		"\x02\x00\x00\x02\x00\x00\x01\x02ok" + // data
		"\x03\x00\x00\x00\x00\x00\x01\x02" + // credit
		"\x05\x00\x00\x00\x00\x00\x00\x00" + // retire
		"\x04\x00\x00\x00\x00\x00\x01\x02")) // close
	if err != nil || len(streams) != 1 || streams[0].id != 258 {
		t.Fatalf("the frames open %d streams, %v; want only stream 258", len(streams), err)
	}
	if got, err := io.ReadAll(streams[0]); string(got) != "ok" || err != nil {
		t.Errorf("ReadAll = %q, %v; want ok", got, err)
	}
	h := head{kindCredit, 0x010203, 0x04050607}
	if string(h.append(nil)) != "\x03\x01\x02\x03\x04\x05\x06\x07" || parseHead(h.append(nil)) != h {
		t.Errorf("%+v is encoded as %x, want 0301020304050607, which parses back", h, h.append(nil))
	}
}

type frameCase struct {
	frames []byte
	breaks bool
}

func frameCases() map[string]frameCase {
	open, full := frame(kindOpen, 0, 1), bytes.Repeat(frame(kindData, maxData, 1), window/maxData)
	var all []byte
	for id := range uint32(maxStreams) {
		all = append(all, frame(kindOpen, 0, id+1)...)
	}
	return map[string]frameCase{
		"a whole window":      {slices.Concat(open, full), false},
		"a byte more":         {slices.Concat(open, full, frame(kindData, 1, 1)), true},
		"too large a frame":   {slices.Concat(open, frame(kindData, maxData+1, 1)), true},
		"credit for nothing":  {slices.Concat(open, frame(kindCredit, 1, 1)), true},
		"an ID twice":         {slices.Concat(open, frame(kindClose, 0, 1), open), true},
		"all streams":         {all, false},
		"a stream more":       {slices.Concat(all, frame(kindOpen, 0, 999)), true},
		"for a closed stream": {slices.Concat(frame(kindData, 3, 7), frame(kindCredit, 3, 7), frame(kindClose, 0, 7)), false},
		"an unknown kind":     {frame(kindPong+1, 0, 0), true},
		"HTTP":                {[]byte("GET / HTTP/1.1\r\n\r\n"), true},
		"a half-close":        {slices.Concat(open, frame(kindData, 0, 1)), false},
		"cut short":           {slices.Concat(open, frame(kindData, 9, 1)[:12]), false},
	}
}

func TestProtocolViolationsEndTheTrunk(t *testing.T) {
	for name, c := range frameCases() {
		if _, err := acceptFrames(c.frames); errors.Is(err, errProtocol) != c.breaks {
			t.Errorf("%s: Run = %v, want a protocol error: %v", name, err, c.breaks)
		}
	}
	if err := New(scriptedConn{from: bytes.NewReader(frame(kindOpen, 0, 1))}).Run(); !errors.Is(err, errProtocol) {
		t.Errorf("Run after the accepting side opened a stream = %v, want a protocol error", err)
	}
}

func FuzzFrames(f *testing.F) {
	for _, c := range frameCases() {
		f.Add(c.frames[:min(len(c.frames), 100)])
	}
	f.Fuzz(func(t *testing.T, frames []byte) {
		streams, _ := acceptFrames(frames)
		total := 0
		for _, s := range streams {
			got, _ := io.ReadAll(s) // This returns because the trunk has ended.
			if total += headSize + len(got); len(got) > window || total > len(frames) {
				t.Fatalf("a stream has %d bytes and all have %d, want at most a window and the %d received", len(got), total, len(frames))
			}
		}
	})
}
