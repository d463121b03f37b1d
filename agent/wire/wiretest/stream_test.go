package wiretest

import (
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestStream(t *testing.T) {
	pass, deny := []Outcome{{Kind: Pass, Body: []byte("ab")}}, []Outcome{{Kind: Deny, Status: 400}}
	for _, c := range []struct {
		send     string
		outcomes []Outcome
		want     []Field // headers after :method and :scheme; nil if HTTP/2 cannot express the case
		body     string
	}{
		{"GET /a HTTP/1.1\r\nHost: app\r\nX-A: \t b \r\n\r\n", pass, []Field{{":path", "/a"}, {":authority", "app"}, {"x-a", "b"}}, ""},
		{"GET /a HTTP/1.1\r\nHost: a\r\nHost: b\r\nX: a\nb\r\n\r\n", deny, []Field{{":path", "/a"}, {"host", "a"}, {"host", "b"}, {"x", "a\nb"}}, ""},
		{"GET /a HTTP/1.1\r\nContent-Length: 2\r\n\r\nab", pass, []Field{{":path", "/a"}, {"content-length", "2"}}, "ab"},
		{"GET /a HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n0\r\n\r\n", pass, []Field{{":path", "/a"}}, "ab"},
		{"GET /a HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n0\r\nX: y\r\n\r\n", pass, nil, ""},
		{"GET /a HTTP/1.1\r\nConnection: close\r\n\r\n", pass, nil, ""},
		{"GET /a HTTP/1.0\r\n\r\n", pass, nil, ""},
		{"GET /a HTTP/1.1\r\n\r\nGET /b HTTP/1.1\r\n\r\n", pass, nil, ""},
		{"GET /a HTTP/1.1\r\n\r\n", append(pass, deny...), nil, ""},
	} {
		got, ok := (&Case{Outcomes: c.outcomes, send: []byte(c.send)}).Stream("")
		if ok != (c.want != nil) {
			t.Errorf("%q: %v", c.send, ok)
		} else if ok && (!cmp.Equal(got.Head[2:], c.want) || string(got.Body) != c.body) {
			t.Errorf("%q: %+v", c.send, got)
		}
	}
}
