package static

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
)

type memoryFile struct {
	*strings.Reader
	open *int
}

func (f memoryFile) Close() error {
	*f.open--
	return nil
}

// siteOf returns a handler for files, and counts those that are open.
func siteOf(files map[string]string, open *int) http.Handler {
	site := Site{
		Start: IndexFile,
		Has:   func(name string) bool { _, has := files[name]; return has },
		Open: func(name string) (io.ReadSeekCloser, Version, error) {
			*open++
			return memoryFile{strings.NewReader(files[name]), open}, Version{Tag: "1", Published: time.Unix(1e9, 0)}, nil
		},
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { _ = site.Serve(w, r, r.URL.EscapedPath()) })
}

func TestConnRespondsAsItsHandlerDoesInBuffersOfAnySize(t *testing.T) {
	const since = "Sun, 09 Sep 2001 01:46:40 GMT"
	requests := []string{
		"GET /a.txt", "HEAD /a.txt", "GET /empty", "GET /large", "GET /missing", "HEAD /missing", "DELETE /a.txt", "GET /dir?q=1",
		"GET /a.txt|range: bytes=2-4", "GET /a.txt|Range: bytes=99-", "GET /a.txt|Range: bytes=2-4|If-Range: \"0\"",
		"GET /a.txt|If-None-Match: \"1\"", "GET /a.txt|If-Match: \"0\"", "GET /a.txt|If-Modified-Since: " + since,
		"GET /a.txt|If-Unmodified-Since: " + strings.Replace(since, "2001", "1990", 1),
	}

	open := 0
	h := siteOf(map[string]string{"a.txt": "0123456789", "empty": "", "large": strings.Repeat("abc", 30_000), "dir/index.html": "x"}, &open)
	for _, size := range []int{16, 100, 1 << 20} {
		c := NewConn(h)
		defer c.Close()
		br := bufio.NewReaderSize(c, size)

		for _, text := range requests {
			head := []byte(strings.ReplaceAll(strings.Replace(text+"|", "|", " HTTP/1.1|Host: a|", 1)+"|", "|", "\r\n"))
			r, err := http.ReadRequest(bufio.NewReader(bytes.NewReader(head)))
			testkit.OK(t, err)
			want := httptest.NewRecorder()
			h.ServeHTTP(want, r)
			if want.Header().Get("Content-Length") == "" && want.Code != http.StatusNotModified {
				want.Header().Set("Content-Length", strconv.Itoa(want.Body.Len()))
			}
			if r.Method == http.MethodHead {
				want.Body.Reset()
			}

			_, err = c.Write(head)
			testkit.OK(t, err)
			got, err := http.ReadResponse(br, r)
			testkit.OK(t, err)
			body, err := io.ReadAll(got.Body)
			testkit.OK(t, errors.Join(err, got.Body.Close()))

			if d := cmp.Diff(want.Header(), got.Header); got.StatusCode != want.Code || string(body) != want.Body.String() || d != "" {
				t.Errorf("%s: got %s with %.40q, want %d with %.40q; headers (-want +got):\n%s", text, got.Status, body, want.Code, want.Body, d)
			}
			if br.Buffered() > 0 || !c.IsQuiet() || open > 0 {
				t.Fatalf("after %s, %d bytes and %d files are left, and the connection is usable: %t", text, br.Buffered(), open, c.IsQuiet())
			}
		}
	}
}

func TestConnEndsAfterAnExchangeThatIsNotWhole(t *testing.T) {
	short := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", "5")
		_, _ = io.WriteString(w, "abc")
	})
	for name, tc := range map[string]struct {
		h      http.Handler
		writes []string
		want   string
	}{
		"a short file": {short, []string{"GET / HTTP/1.1\r\nHost: a\r\n\r\n"}, "\r\n\r\nabc"},
		"a request's body": {
			siteOf(nil, nil), []string{"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 27\r\n\r\n", "GET / HTTP/1.1\r\nHost: a\r\n\r\n"},
			"files to download",
		},
	} {
		c := NewConn(tc.h)
		for _, text := range tc.writes {
			_, err := io.WriteString(c, text)
			testkit.OK(t, err)
		}

		got, err := io.ReadAll(c)
		isOne := strings.Count(string(got), "HTTP/1.1 ") == 1
		if !isOne || !strings.Contains(string(got), tc.want) || !errors.Is(err, net.ErrClosed) || c.IsQuiet() {
			t.Errorf("%s: read %q, %v; want one response with %q, and then a closed connection", name, got, err, tc.want)
		}
	}
}

func TestConnStopsItsHandler(t *testing.T) {
	const request = "GET /large HTTP/1.1\r\nHost: a\r\n\r\n"
	waits := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })

	synctest.Test(t, func(t *testing.T) {
		for want, end := range map[error]func(*Conn){
			os.ErrDeadlineExceeded: func(c *Conn) { _ = c.SetDeadline(time.Now().Add(time.Minute)) },
			net.ErrClosed:          func(c *Conn) { time.AfterFunc(time.Minute, func() { _ = c.Close() }) },
		} {
			c := NewConn(waits)
			_, _ = io.WriteString(c, request)
			end(c)
			if _, err := c.Read(make([]byte, 100)); !errors.Is(err, want) {
				t.Errorf("Read = %v, want %v", err, want)
			}
		}

		open := 0
		c := NewConn(siteOf(map[string]string{"large": strings.Repeat("x", 1<<20)}, &open))
		_, _ = io.WriteString(c, request)
		_, err := io.ReadFull(c, make([]byte, 1000))
		testkit.OK(t, errors.Join(err, c.Close()))
		synctest.Wait()
		if open != 0 {
			t.Errorf("%d files are open after a download was abandoned, want none", open)
		}
	})
}
