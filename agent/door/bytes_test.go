package door

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"
)

// TestBytesStay compares what the door sends to engines and users with a golden file, byte for byte. Adding named applications must
// not change it for the default application.
func TestBytesStay(t *testing.T) {
	want, err := os.ReadFile("testdata/bytes.golden")
	if err != nil {
		t.Fatal(err)
	}
	for name, prepare := range bytesClusters() {
		bubble(t, 2, func(s *site) {
			prepare(s)
			if got := s.conversation(); got != string(want) {
				t.Errorf("%s: it says\n%s\nand said\n%s", name, got, want)
			}
		})
	}
}

// conversation returns a transcript of what engines and users receive when a user opens a session and returns, at each door.
func (s *site) conversation() string {
	var said strings.Builder
	for _, nd := range s.nodes {
		nd.engine.stop()
		nd.engine.raw = func(c net.Conn) {
			for {
				head, err := readHead(c)
				if err != nil {
					return
				}
				fmt.Fprintf(&said, "engine of %s gets\n%s", nd.name, head)
				if _, err := io.WriteString(c, "HTTP/1.1 200 OK\r\nServer: theirs\r\nSet-Cookie: sid=1; HttpOnly\r\nContent-Length: 2\r\n\r\nok"); err != nil {
					return
				}
			}
		}
		nd.engine.start(s.t)
	}
	cookie := ""
	for _, at := range []*node{s.nodes[0], s.nodes[0], s.nodes[1], s.nodes[1]} {
		c, err := s.users.DialContext(s.t.Context(), "tcp", at.ip+":80")
		if err != nil {
			s.t.Fatal(err)
		}
		_ = c.SetDeadline(time.Now().Add(time.Minute))
		_, err = io.WriteString(c, "GET /doc/sales/x?y=1 HTTP/1.1\r\nHost: App.example:80\r\nX-Forwarded-User: eve\r\nX-Tenant: x\r\nCookie: a=b"+cookie+"\r\n\r\n")
		if err != nil {
			s.t.Fatal(err)
		}
		head, err := readHead(c)
		if err != nil {
			s.t.Fatal(err)
		}
		_ = c.Close()
		fmt.Fprintf(&said, "user at %s gets\n%s\n", at.name, head)
		if _, set, ok := strings.Cut(head, "Set-Cookie: usher="); ok {
			value, _, _ := strings.Cut(set, ";")
			cookie = "; usher=" + value
		}
	}
	return said.String()
}

// readHead reads a header section and sorts the headers, because the slow path writes them in any order.
func readHead(r io.Reader) (string, error) {
	var b []byte
	for !bytes.HasSuffix(b, []byte("\r\n\r\n")) {
		var one [1]byte
		if _, err := io.ReadFull(r, one[:]); err != nil {
			return "", err
		}
		b = append(b, one[0])
	}
	lines := strings.Split(strings.TrimSuffix(string(b), "\r\n\r\n"), "\r\n")
	slices.Sort(lines[1:])
	return strings.Join(lines, "\n") + "\n", nil
}
