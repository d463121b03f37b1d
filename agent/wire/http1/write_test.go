package http1

import (
	"errors"
	"io"
	"net/http/httputil"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestAppendWritesStartLinesAndHeaders(t *testing.T) {
	var r Request
	_, err := r.Parse([]byte("PATCH http://a/b?c HTTP/1.0\r\nHost: a\r\nX:   y \r\n\r\n"), Limits{})
	testkit.OK(t, err)
	b := AppendRequestLine([]byte("."), &r)
	for i := range r.Len() {
		b = r.AppendTo(b, i)
	}
	b, err = AppendField(b, "Empty", "")
	testkit.OK(t, err)
	b, err = AppendField(b, []byte("X-Text"), []byte("a\tb \xff"))
	testkit.OK(t, err)
	b = AppendEnd(AppendLength(b, 1<<40))
	want := ".PATCH /b?c HTTP/1.1\r\nHost: a\r\nX: y\r\nEmpty: \r\nX-Text: a\tb \xff\r\nContent-Length: 1099511627776\r\n\r\n"
	if string(b) != want {
		t.Errorf("the request is written as %q, want %q", b, want)
	}
	if b, err = AppendStatusLine(nil, 404, "Not Found"); string(b) != "HTTP/1.1 404 Not Found\r\n" || err != nil {
		t.Errorf("AppendStatusLine = %q, %v; want HTTP/1.1 404 Not Found", b, err)
	}
	if b, err = AppendStatusLine(nil, 599, ""); string(b) != "HTTP/1.1 599 \r\n" || err != nil {
		t.Errorf("AppendStatusLine without a reason = %q, %v; want HTTP/1.1 599 and a space", b, err)
	}
}

func TestAppendRejectsInvalidNamesValuesAndStatuses(t *testing.T) {
	same := func(name string, b []byte, err error) {
		t.Helper()
		if !errors.Is(err, ErrValue) || string(b) != "." {
			t.Errorf("appending an invalid %s = %q, %v; want the buffer unchanged and ErrValue", name, b, err)
		}
	}
	dst := []byte(".")
	for _, c := range []string{"a\rb", "a\nb", "a\x00b", "\r\nX: y"} {
		b, err := AppendField(dst, "X", c)
		same("value", b, err)
	}
	for _, c := range []string{"a\rb", "a\nb", "a\x00b", "\r\nX: y", "a\x7f", "\v"} {
		b, err := AppendStatusLine(dst, 200, c)
		same("reason", b, err)
	}
	for _, c := range []string{"", " X", "X ", "X:", "X\r\nY", "\xc3\xa4", "X\x00"} {
		b, err := AppendField(dst, c, "y")
		same("name", b, err)
	}
	for _, c := range []int{-1, 0, 99, 1000} {
		b, err := AppendStatusLine(dst, c, "x")
		same("status", b, err)
	}
}

// Both this package and net/http can read what the Append functions write.
func TestWrittenChunksAreReadableByNetHTTP(t *testing.T) {
	var b []byte
	want := ""
	for _, n := range []int{1, 0, 15, 16, 255, 4096, 70000} {
		data := strings.Repeat("x", n)
		b = AppendChunk(b, []byte(data))
		want += data
	}
	b = AppendEnd(append(AppendChunkSize(b, 3), "end"...))
	want += "end"
	b = AppendEnd(AppendLastChunk(b))
	d, err := decode(t, Framing{Kind: Chunked}, string(b), 1000)
	if err != nil || !d.Done || d.Rest != "" || d.Data != want {
		t.Errorf("decode = %v, done %v, %d bytes; want all %d", err, d.Done, len(d.Data), len(want))
	}
	if got, err := io.ReadAll(httputil.NewChunkedReader(strings.NewReader(string(b)))); err != nil || string(got) != want {
		t.Errorf("net/http read %d bytes, %v; want all %d", len(got), err, len(want))
	}
}

func TestCachedDateHeaderFollowsTheClock(t *testing.T) {
	var d Date
	at := time.Date(2026, 12, 31, 23, 59, 59, 1, time.FixedZone("", 3600))
	for _, c := range []struct {
		later time.Duration
		want  string
	}{
		{0, "Thu, 31 Dec 2026 22:59:59 GMT"}, {time.Second - 2, "Thu, 31 Dec 2026 22:59:59 GMT"},
		{time.Second - 1, "Thu, 31 Dec 2026 23:00:00 GMT"}, {-time.Hour, "Thu, 31 Dec 2026 21:59:59 GMT"},
	} {
		if got := string(d.Append([]byte("-"), at.Add(c.later))); got != "-Date: "+c.want+"\r\n" {
			t.Errorf("Append after %v = %q, want the date %s", c.later, got, c.want)
		}
	}
}
