package api

import (
	"context"
	"errors"
	"net"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestClientAcceptsOnlySocketAndHTTPAddresses(t *testing.T) {
	cases := []struct{ address, base, network, dial string }{
		{"unix:/run/usher/usher.sock", "http://localhost", "unix", "/run/usher/usher.sock"},
		{"unix:///run/usher/usher.sock", "http://localhost", "unix", "/run/usher/usher.sock"},
		{"http://127.0.0.1:14748", "http://127.0.0.1:14748", "tcp", "127.0.0.1:14748"},
		{"http://127.0.0.1:14748/", "http://127.0.0.1:14748", "tcp", "127.0.0.1:14748"},
		{"https://usher.example", "https://usher.example", "tcp", "usher.example:443"},
		{"http://[::1]:80", "http://[::1]:80", "tcp", "[::1]:80"},
	}
	for _, c := range cases {
		base, network, dial, err := parseAddress(c.address)
		if err != nil || base != c.base || network != c.network || dial != c.dial {
			t.Errorf("parseAddress(%s) = %q %q %q, %v; want %q %q %q", c.address, base, network, dial, err, c.base, c.network, c.dial)
		}
	}
	for _, bad := range []string{
		"", "unix:", "127.0.0.1:14748", "ftp://x", "http://", "http://u:p@x", "http://x/path", "http://x?q", "http://x#f", "http://x:port",
	} {
		if _, err := NewClient(ClientConfig{Address: bad}); err == nil {
			t.Errorf("NewClient(%q) succeeded, want an error", bad)
		}
	}
}

func TestClientRejectsInvalidUTF8InsteadOfReplacingIt(t *testing.T) {
	type embedded struct{ Name string }
	for text, want := range map[string]bool{
		"Jörg": false, "J\xf6rg": true, "\uFFFD": false, `\ufffd`: false, `\`: false, "\"\n\xff": true, "\uFFFD\xff": true,
	} {
		for _, in := range []any{
			SeatSpec{User: text}, &text, []any{nil, text}, map[string]int{text: 1}, map[string][]string{"a": {text}},
			struct{ embedded }{embedded{text}},
		} {
			if _, err := encodeRequest(in); errors.Is(err, ErrNotUTF8) != want {
				t.Errorf("encodeRequest of %+q in a %T = %v, want ErrNotUTF8: %t", text, in, err, want)
			}
		}
	}

	notText := struct {
		Data   []byte
		Local  string `json:"-"`
		Absent *string
	}{Data: []byte("\xff"), Local: "\xff"}
	if _, err := encodeRequest(notText); err != nil {
		t.Errorf("encodeRequest with binary data and a field that is not sent = %v, want no error", err)
	}

	c, err := NewClient(ClientConfig{Address: "http://usher.example", Dial: func(context.Context, string, string) (net.Conn, error) {
		return nil, errors.New("the request was sent")
	}})
	testkit.OK(t, err)
	defer c.Close()
	if _, err := c.AssignSeat(t.Context(), SeatSpec{User: "J\xf6rg"}); !errors.Is(err, ErrNotUTF8) {
		t.Errorf("AssignSeat with invalid UTF-8 = %v, want ErrNotUTF8", err)
	}
	if _, err := c.ChangeFiles(t.Context(), "documents", []FileChange{{Path: "J\xf6rg"}}, nil); !errors.Is(err, ErrNotUTF8) {
		t.Errorf("ChangeFiles with invalid UTF-8 = %v, want ErrNotUTF8", err)
	}
}
