package h2

import (
	"bytes"
	"strings"
	"testing"

	"golang.org/x/net/http2/hpack"

	"github.com/ushercluster/usher/agent/wire/http1"
)

// Package http1 must either see exactly the headers that the client sent or reject the request. No header may split in two or end
// the header section.
func FuzzHead(f *testing.F) {
	f.Add("GET", "/", "a", "x-a", "b", "cookie", "c=d", true)
	f.Add("POST", "/a?b", "a:80", "content-length", "3", "x", "", false)
	f.Add("GET", "/ HTTP/1.1\r\nx: y", "a", "x-a\r\nx-b", "b", "x-a", "b\r\n\r\nGET / HTTP/1.1", true)
	f.Add("OPTIONS", "*", "a", "te", "trailers", "host", "a", true)
	f.Fuzz(func(t *testing.T, method, path, authority, name, value, name2, value2 string, ended bool) {
		h := head{most: 16 << 10}
		h.reset(false)
		for _, p := range [][2]string{
			{":method", method}, {":scheme", "https"}, {":authority", authority}, {":path", path}, {name, value}, {name2, value2},
		} {
			h.field(hpack.HeaderField{Name: p[0], Value: p[1]})
		}
		if h.check(ended) != "" {
			return
		}
		text, chunked := h.appendRequest(nil, ended)
		var q http1.Request
		n, err := q.Parse(text, http1.Limits{Head: 1<<16 - 1, Fields: 10, Target: 1<<16 - 1})
		if err != nil || h.isConnect() {
			return
		}
		if n != len(text) || string(q.Method) != method || string(q.AppendTarget(nil)) != path ||
			!strings.EqualFold(string(q.Host), authority) || q.Chunked != chunked {
			t.Fatalf("http1 reads %q as %s %s %s, want %s %s %s", text, q.Method, q.AppendTarget(nil), q.Host, method, path, authority)
		}
		want := map[string]bool{"host": true}
		for _, p := range [][2]string{{name, value}, {name2, value2}} {
			if want[p[0]] = true; p[0] != "host" && p[0] != "cookie" {
				if !has(&q.Fields, p[0], p[1]) {
					t.Errorf("%q lacks %q: %q, want every header kept", text, p[0], p[1])
				}
			}
		}
		for i := range q.Len() {
			if name := string(q.Name(i)); !want[strings.ToLower(name)] && name != "Transfer-Encoding" {
				t.Errorf("%q has %q, want only the client's headers", text, name)
			}
		}
	})
}

func has(f *http1.Fields, name, value string) bool {
	for i := range f.Len() {
		if string(f.Name(i)) == name && string(f.Value(i)) == value {
			return true
		}
	}
	return false
}

func TestEncodedHeadersAreValidHPACK(t *testing.T) {
	long := strings.Repeat("a", 5000)
	var block []byte
	want := []string{}
	for _, status := range []int{200, 204, 206, 299, 304, 400, 404, 500, 503} {
		block = appendStatusField(append(block, noTable), status)
		if d, err := hpack.NewDecoder(4096, nil).DecodeFull(block); err != nil || len(d) != 1 || d[0].Name != ":status" {
			t.Errorf("status %d decodes to %v, %v; want one :status", status, d, err)
		}
		block = block[:0]
	}
	for _, f := range [][2]string{
		{"Content-Type", "text/html"}, {"X-A", ""}, {"Set-Cookie", "a=b"}, {"X-" + long, long}, {"Strict-Transport-Security", "x"},
	} {
		block = appendField(block, []byte(f[0]), []byte(f[1]))
		want = append(want, strings.ToLower(f[0])+": "+f[1])
	}
	all, err := hpack.NewDecoder(4096, nil).DecodeFull(block)
	if err != nil || len(all) != len(want) {
		t.Fatalf("the block decodes to %v, %v; want %d headers", all, err, len(want))
	}
	for i, f := range all {
		if f.Name+": "+f.Value != want[i] {
			t.Errorf("header %d decodes to %s: %s, want %s", i, f.Name, f.Value, want[i])
		}
	}
	if bytes.Contains(block, []byte("Content-Type")) {
		t.Error("Content-Type is written out, want its index in the static table")
	}
}
