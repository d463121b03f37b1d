//go:build linux

package door

import (
	"bytes"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestResponseIsParsedInPiecesOfAnySize(t *testing.T) {
	const ok = "HTTP/1.1 200 OK\r\n"
	for name, tc := range map[string]struct {
		text   string
		status int
		size   int
		closes bool
	}{
		"length":            {ok + "Content-Length: 3\r\n\r\nabc", 200, 3, false},
		"length, small":     {ok + "content-length:  3 \r\nx: y\r\n\r\nabc", 200, 3, false},
		"nothing":           {ok + "Content-Length: 0\r\n\r\n", 200, 0, false},
		"closes":            {ok + "Connection: close\r\nContent-Length: 1\r\n\r\na", 200, 1, true},
		"refused":           {"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 2\r\n\r\nno", 503, 2, false},
		"a WebSocket":       {"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\n\r\n", 101, 0, false},
		"chunks":            {ok + "Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\nA\r\n0123456789\r\n0\r\n\r\n", 200, 13, false},
		"chunks, a trailer": {ok + "Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\nx: y\r\n\r\n", 200, 1, false},
	} {
		t.Run(name, func(t *testing.T) {
			for step := 1; step <= len(tc.text); step++ {
				var a response
				a.reset()
				for rest := tc.text; rest != ""; {
					n := min(step, len(rest))
					if a.done {
						t.Fatalf("in pieces of %d: done with %q left, want not yet", step, rest)
					}
					if err := a.feed([]byte(rest[:n])); err != nil {
						t.Fatalf("in pieces of %d: feed() = %v, want nil", step, err)
					}
					rest = rest[n:]
				}
				if !a.done || a.status != tc.status || a.got != tc.size || a.close != tc.closes {
					t.Fatalf("in pieces of %d: done %t, status %d, %d bytes, closes %t, want true, %d, %d, %t",
						step, a.done, a.status, a.got, a.close, tc.status, tc.size, tc.closes)
				}
			}
		})
	}
}

func TestResponseParserRejectsUnexpectedFraming(t *testing.T) {
	const ok = "HTTP/1.1 200 OK\r\n"
	for name, text := range map[string]string{
		"no HTTP":                  "SSH-2.0-OpenSSH_9.2\r\n\r\n",
		"until the end":            ok + "Content-Type: text/plain\r\n\r\n",
		"no number":                ok + "Content-Length: many\r\n\r\n",
		"more than it holds":       ok + "Content-Length: 1\r\n\r\nab",
		"more behind chunks":       ok + "Transfer-Encoding: chunked\r\n\r\n0\r\n\r\nHTTP/1.1",
		"a chunk without a size":   ok + "Transfer-Encoding: chunked\r\n\r\nx\r\n",
		"a head that never ends":   ok + strings.Repeat("x: y\r\n", 20_000),
		"an answer of HTTP/1.0":    "HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n",
		"a chunk of negative size": ok + "Transfer-Encoding: chunked\r\n\r\n-1\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			var a response
			if err := a.feed([]byte(text)); err == nil {
				t.Errorf("feed() succeeded (done %t, %d bytes), want an error", a.done, a.got)
			}
		})
	}
}

func TestResponseCheckRequiresStatusAndExactLength(t *testing.T) {
	for name, tc := range map[string]struct {
		response response
		right    bool
	}{
		"right":     {response{status: 200, got: 5}, true},
		"refused":   {response{status: 429, got: 5}, false},
		"too short": {response{status: 200, got: 4}, false},
		"too long":  {response{status: 200, got: 6}, false},
	} {
		t.Run(name, func(t *testing.T) {
			if err := tc.response.check(5); (err == nil) != tc.right {
				t.Errorf("check(5) = %v, want success: %t", err, tc.right)
			}
		})
	}
}

func TestSkippedBytesCountTowardBodyLength(t *testing.T) {
	var a response
	testkit.OK(t, a.feed([]byte("HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nabc")))
	if got := a.missing(); got != 7 {
		t.Fatalf("missing() = %d, want 7", got)
	}
	a.skip(4)
	if a.done {
		t.Fatal("the response is done after 7 of 10 bytes, want not yet")
	}
	a.skip(3)
	if !a.done || a.got != 10 {
		t.Errorf("after all bytes: done %t with %d bytes, want true with 10", a.done, a.got)
	}
}

func TestWebSocketFramesRoundTripMaskedAndUnmasked(t *testing.T) {
	payload := pattern(messageBytes)
	for name, masked := range map[string]bool{"of a client": true, "of a server": false} {
		t.Run(name, func(t *testing.T) {
			text := appendFrame(appendFrame(nil, textFrame, payload, masked), pingFrame, nil, masked)
			whole := 2 + messageBytes
			if masked {
				whole += 4
			}
			for n := range whole {
				if _, size, err := nextFrame(text[:n]); size != 0 || err != nil {
					t.Fatalf("nextFrame(%d of %d bytes) = size %d, %v, want 0 for an incomplete frame", n, whole, size, err)
				}
			}
			f, size, err := nextFrame(text)
			if err != nil || size != whole || f.first != textFrame || !bytes.Equal(f.payload, payload) {
				t.Errorf("nextFrame() = %+v, %d, %v, want the text frame of %d bytes", f, size, err, whole)
			}
			f, size, err = nextFrame(text[whole:])
			if err != nil || size != len(text)-whole || f.first != pingFrame || len(f.payload) != 0 {
				t.Errorf("second nextFrame() = %+v, %d, %v, want an empty ping", f, size, err)
			}
		})
	}
	if _, _, err := nextFrame([]byte{textFrame, 126, 1, 0}); err == nil {
		t.Error("nextFrame() accepted a frame with an extended length, want an error")
	}
}

// The key is the example in RFC 6455 1.3.
func TestWebSocketAcceptMatchesRFCExample(t *testing.T) {
	const want = "\r\nSec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n"
	if got := string(accepted("dGhlIHNhbXBsZSBub25jZQ==")); !strings.Contains(got, want) {
		t.Errorf("accepted() = %q, want it to contain %q", got, want)
	}
}

func TestChunksCoverInputWithoutEmptyParts(t *testing.T) {
	for _, size := range []int{0, 1, 15, 16, 17, 16 * kib} {
		var whole []byte
		n := 0
		for part := range chunksOf(pattern(size), 16) {
			if n++; len(part) == 0 {
				t.Errorf("chunksOf(%d bytes) yielded an empty part, want none", size)
			}
			whole = append(whole, part...)
		}
		if !bytes.Equal(whole, pattern(size)) || n > 16 || size%16 == 0 && size > 0 && n != 16 {
			t.Errorf("chunksOf(%d bytes) = %d bytes in %d parts, want the input in up to 16, and 16 if it divides evenly",
				size, len(whole), n)
		}
	}
}
