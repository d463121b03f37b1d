package wiretest

import (
	"bufio"
	"errors"
	"io"
	"net"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// exchange is a fake connection with fixed input and recorded output.
type exchange struct {
	net.Conn // none of its other methods is used
	io.Reader
	strings.Builder
}

func (x *exchange) Read(p []byte) (int, error)  { return x.Reader.Read(p) }
func (x *exchange) Write(p []byte) (int, error) { return x.Builder.Write(p) }

// serve feeds bytes to an Engine and returns its records and responses.
func serve(sent string) (seen []Seen, answers string) {
	e, x := &Engine{}, &exchange{Reader: strings.NewReader(sent)}
	e.Serve(x)
	return e.Take(), x.String()
}

func TestEngineRecordsCompleteAndPartialRequests(t *testing.T) {
	seen, answers := serve("GET /a HTTP/1.1\r\nHost: app\r\nX-A:  1 \r\n\r\n" +
		"POST /b HTTP/1.1\r\nHost: app\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\nX-T: 1\r\n\r\n" +
		"POST /c HTTP/1.1\r\nHost: app\r\nExpect: 100-continue\r\nContent-Length: 3\r\n\r\ndef" +
		"POST /d HTTP/1.1\r\nHost: app\r\nContent-Length: 3\r\n\r\ngh")
	if len(seen) != 4 || !seen[0].Whole || string(seen[1].Body) != "abc" || len(seen[1].Trailer) != 1 || string(seen[2].Body) != "def" {
		t.Fatalf("recorded %+v, want four requests with their bodies and trailer", seen)
	}
	if v, _ := seen[0].Get("x-a"); v != "1" {
		t.Errorf("Get(x-a) = %q, want 1", v)
	}
	if s := seen[3]; s.Whole || s.Wrong != "" || string(s.Body) != "gh" {
		t.Errorf("the truncated request is recorded as %+v, want it incomplete but valid", s)
	}
	if n := strings.Count(answers, " 200 OK"); n != 3 || strings.Count(answers, " 100 Continue") != 1 {
		t.Errorf("the engine responded %q, want three 200s and one 100", answers)
	}
}

func TestEngineFlagsEveryAmbiguousRequest(t *testing.T) {
	const get, post = "GET /a HTTP/1.1\r\nHost: app\r\n", "POST /a HTTP/1.1\r\nHost: app\r\n"
	for name, text := range map[string]string{
		"bare LF":                "GET /a HTTP/1.1\nHost: app\r\n\r\n",
		"bare CR":                get + "X: a\rb\r\n\r\n",
		"NUL":                    get + "X: \x00\r\n\r\n",
		"fold":                   get + "X: a\r\n b\r\n\r\n",
		"space before a colon":   get + "X : a\r\n\r\n",
		"no name":                get + ": a\r\n\r\n",
		"no colon":               get + "X\r\n\r\n",
		"no Host":                "GET /a HTTP/1.1\r\n\r\n",
		"two Hosts":              get + "Host: b\r\n\r\n",
		"two lengths":            post + "Content-Length: 1\r\nContent-Length: 1\r\n\r\na",
		"both framings":          post + "Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
		"two codings":            post + "Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
		"another coding":         post + "Transfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n",
		"signed length":          post + "Content-Length: +1\r\n\r\na",
		"length of nothing":      post + "Content-Length:\r\n\r\n",
		"chunk extension":        post + "Transfer-Encoding: chunked\r\n\r\n1;a\r\nb\r\n0\r\n\r\n",
		"signed chunk":           post + "Transfer-Encoding: chunked\r\n\r\n+1\r\nb\r\n0\r\n\r\n",
		"chunk that is too long": post + "Transfer-Encoding: chunked\r\n\r\n1\r\nbc\r\n0\r\n\r\n",
		"absolute-form":          "GET http://app/a HTTP/1.1\r\nHost: app\r\n\r\n",
		"fragment":               "GET /a#b HTTP/1.1\r\nHost: app\r\n\r\n",
		"space in a target":      "GET /a b HTTP/1.1\r\nHost: app\r\n\r\n",
		"version 1.0":            "GET /a HTTP/1.0\r\nHost: app\r\n\r\n",
		"no request":             "\r\nGET /a HTTP/1.1\r\nHost: app\r\n\r\n",
	} {
		m := message{r: bufio.NewReader(strings.NewReader(text)), proceed: func() error { return nil }}
		var wrong wrongError
		if err := m.read(); !errors.As(err, &wrong) {
			t.Errorf("%s: read = %v, want a wrongError", name, err)
		}
	}
}

func TestJudgeReportsEveryKindOfDifference(t *testing.T) {
	cases, err := Parse("x", `case a
send POST /a HTTP/1.1\r\nHost: app\r\n\r\n
pass POST /a "ab"
with X: 1
without Y
begin POST /b "cd"
deny 400
rule http1: why
`)
	testkit.OK(t, err)
	a := Answers{Statuses: []int{200, 400}, Ended: true}
	ok := Seen{Method: "POST", Target: "/a", Body: []byte("ab"), Fields: []Field{{"x", "1"}}, Whole: true}
	part := Seen{Method: "POST", Target: "/b", Body: []byte("c")}
	with := func(f func(*Seen)) Seen { s := ok; f(&s); return s }
	for _, c := range []struct {
		name  string
		a     Answers
		seen  []Seen
		wrong string // expected in the only complaint; empty for none
	}{
		{"as expected", a, []Seen{ok, part}, ""},
		{"nothing begun", a, []Seen{ok}, ""},
		{"another status", Answers{[]int{200, 431}, true}, []Seen{ok}, "answers [200 431]"},
		{"one answer more", Answers{[]int{200, 400, 200}, true}, []Seen{ok}, "answers [200 400 200]"},
		{"it stays", Answers{[]int{200, 400}, false}, []Seen{ok}, "stays open"},
		{"one request more", a, []Seen{ok, ok}, "one too many"},
		{"none", a, nil, "did not see POST /a"},
		{"another body", a, []Seen{with(func(s *Seen) { s.Body = []byte("abc") })}, "3 bytes"},
		{"another target", a, []Seen{with(func(s *Seen) { s.Target = "/A" })}, "/A"},
		{"another method", a, []Seen{with(func(s *Seen) { s.Method = "GET" })}, "GET"},
		{"a field is missing", a, []Seen{with(func(s *Seen) { s.Fields = nil })}, "0 fields X"},
		{"a field too many", a, []Seen{with(func(s *Seen) { s.Fields = []Field{{"X", "1"}, {"x", "1"}} })}, "2 fields X"},
		{"a forbidden field", a, []Seen{with(func(s *Seen) { s.Fields = append(s.Fields[:1:1], Field{"y", ""}) })}, "saw Y"},
		{"a forbidden trailer", a, []Seen{with(func(s *Seen) { s.Trailer = []Field{{"y", ""}} })}, "saw Y"},
		{"our cookie", a, []Seen{with(func(s *Seen) { s.Fields = append(s.Fields[:1:1], Field{"Cookie", "a=b; usher=x"}) })},
			"the door's cookie"},
		{"begun and ended", a, []Seen{ok, {Method: "POST", Target: "/b", Body: []byte("cd"), Whole: true}}, "one too many"},
		{"begun with another body", a, []Seen{ok, {Method: "POST", Target: "/b", Body: []byte("x")}}, "beginning"},
		{"begun twice", a, []Seen{ok, part, part}, "beginning"},
		{"no request", a, []Seen{ok, {Wrong: "bare LF"}}, "bare LF"},
	} {
		got := cases[0].Judge(c.a, c.seen)
		if c.wrong == "" && len(got) > 0 || c.wrong != "" && (len(got) != 1 || !strings.Contains(got[0], c.wrong)) {
			t.Errorf("%s: Judge = %q, want only %q", c.name, got, c.wrong)
		}
	}
}
