package trunk

import (
	"bytes"
	"errors"
	"io"
	"net"
	"slices"
	"testing"
)

// said is a connection that delivers fixed input and discards all writes.
type said struct {
	net.Conn
	from io.Reader
}

func (c said) Read(p []byte) (int, error) { return c.from.Read(p) }
func (said) Write(p []byte) (int, error)  { return len(p), nil }
func (said) Close() error                 { return nil }

// hear runs the accepting side of a trunk on the given input.
func hear(frames []byte) (streams []*Stream, err error) {
	t := newTrunk(said{from: bytes.NewReader(frames)}, func(s *Stream) { streams = append(streams, s) })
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

// TestFramesAsTheyTravel pins the wire format, on which agents of other versions depend.
func TestFramesAsTheyTravel(t *testing.T) {
	streams, err := hear([]byte("\x01\x00\x00\x00\x00\x00\x01\x02" + "\x06\x00\x00\x00\x00\x00\x00\x00" + "\x07\x00\x00\x00\x00\x00\x00\x00" +
		"\x02\x00\x00\x02\x00\x00\x01\x02ok" + "\x03\x00\x00\x00\x00\x00\x01\x02" + "\x05\x00\x00\x00\x00\x00\x00\x00" + "\x04\x00\x00\x00\x00\x00\x01\x02"))
	if err != nil || len(streams) != 1 || streams[0].id != 258 {
		t.Fatalf("%d streams: %v", len(streams), err)
	}
	if got, err := io.ReadAll(streams[0]); string(got) != "ok" || err != nil {
		t.Errorf("read %q: %v", got, err)
	}
	if h := (head{kindCredit, 0x010203, 0x04050607}); string(h.append(nil)) != "\x03\x01\x02\x03\x04\x05\x06\x07" || parseHead(h.append(nil)) != h {
		t.Errorf("%+v travels as %x", h, h.append(nil))
	}
}

type saying struct {
	frames []byte
	breaks bool
}

func sayings() map[string]saying {
	open, full := frame(kindOpen, 0, 1), bytes.Repeat(frame(kindData, maxData, 1), window/maxData)
	var all []byte
	for id := range uint32(maxStreams) {
		all = append(all, frame(kindOpen, 0, id+1)...)
	}
	return map[string]saying{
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

func TestProtocolIsKept(t *testing.T) {
	for name, c := range sayings() {
		if _, err := hear(c.frames); errors.Is(err, errProtocol) != c.breaks {
			t.Errorf("%s: %v", name, err)
		}
	}
	if err := New(said{from: bytes.NewReader(frame(kindOpen, 0, 1))}).Run(); !errors.Is(err, errProtocol) {
		t.Errorf("the accepting side opens a stream: %v", err)
	}
}

func FuzzFrames(f *testing.F) {
	for _, c := range sayings() {
		f.Add(c.frames[:min(len(c.frames), 100)])
	}
	f.Fuzz(func(t *testing.T, frames []byte) {
		streams, _ := hear(frames)
		total := 0
		for _, s := range streams {
			got, _ := io.ReadAll(s) // This returns because the trunk has ended.
			if total += headSize + len(got); len(got) > window || total > len(frames) {
				t.Fatalf("a stream has %d bytes, and all %d, of %d that came", len(got), total, len(frames))
			}
		}
	})
}
