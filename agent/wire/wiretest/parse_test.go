package wiretest

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/ushercluster/usher/agent/base/testkit"
)

const good = "case a\nsend GET /a HTTP/1.1\\r\\n\nsend Host: app\\r\\n\\r\\n\npass GET /a\nrule RFC 9112 3: why\n"

func TestParseReadsEveryKindOfLine(t *testing.T) {
	text := `# about

case first
only bound
send POST /a HTTP/1.1\r\nHost: app\r\n\cX:\t\x00\0\\\(2:ab\s\)\r\n
send \r\n
pass POST /a "a\x22b"
with X: \ty
without Y
own 404
begin POST /b "c"
deny 400
rule RFC 9112 6.3, http1: for a reason: this one

case second
send \r\nGET /a HTTP/1.1\r\n\r\n
switch GET /a
then closes
rule door: why
`
	got, err := Parse("some", text)
	testkit.OK(t, err)
	want := []Case{
		{
			Category: "some", Name: "first", Line: 3, Only: Bound, End: Closes, Rule: "RFC 9112 6.3, http1: for a reason: this one",
			Outcomes: []Outcome{
				{Kind: Pass, Method: "POST", Target: "/a", Body: []byte(`a"b`), With: []Field{{"X", "\ty"}}, Without: []string{"Y"}},
				{Kind: Own, Status: 404}, {Kind: Begin, Method: "POST", Target: "/b", Body: []byte("c")}, {Kind: Deny, Status: 400},
			},
			send:    []byte("POST /a HTTP/1.1\r\nHost: app\r\nX:\t\x00\x00\\ab ab \r\n\r\n"),
			cookies: []int{29}, placed: true,
		},
		{
			Category: "some", Name: "second", Line: 15, End: Closes, Rule: "door: why",
			Outcomes: []Outcome{{Kind: Switch, Method: "GET", Target: "/a"}},
			send:     []byte("\r\nGET /a HTTP/1.1\r\n\r\n"), cookies: []int{19},
		},
	}
	if d := cmp.Diff(want, got, cmp.AllowUnexported(Case{}), cmpopts.EquateEmpty()); d != "" {
		t.Errorf("Parse (-want +got):\n%s", d)
	}
	for i, want := range []string{
		"POST /a HTTP/1.1\r\nHost: app\r\nCookie: c=d\r\nX:\t\x00\x00\\ab ab \r\n\r\n",
		"\r\nGET /a HTTP/1.1\r\nCookie: c=d\r\n\r\n",
	} {
		if sent := string(got[i].Sent("c=d")); sent != want {
			t.Errorf("sent %q, want %q", sent, want)
		}
	}
	if sent := string(got[1].Sent("")); sent != "\r\nGET /a HTTP/1.1\r\n\r\n" {
		t.Errorf("Sent without a session = %q, want no Cookie header", sent)
	}
}

// A typo in a case must be an error rather than a different expectation.
func TestParseRejectsMalformedCases(t *testing.T) {
	replaced := func(old, new string) string { return strings.Replace(good, old, new, 1) }
	cases := []struct{ name, text, want string }{
		{"a line outside", "send a\n", `x.txt:1: "send" outside of a case`},
		{"no rule", strings.Split(good, "rule")[0], `case "a" has no rule`},
		{"a case in a case", "case a\ncase b\n", `x.txt:2: case "a" has no rule`},
		{"no name", "case\n", "without a name"},
		{"the same name", good + good, `duplicate case "a"`},
		{"unknown word", replaced("pass", "pas"), `x.txt:4: unknown word "pas"`},
		{"white space at the end", replaced("/a\n", "/a \n"), "ends in white space"},
		{"a carriage return", replaced("/a\n", "/a\r\n"), "ends in white space"},
		{"nothing sent", "case a\npass GET /a\n", "before anything is sent"},
		{"nothing expected", "case a\nsend a\nrule http1: why\n", "nothing expected"},
		{"sent too late", replaced("rule", "send a\nrule"), "send must come before the expectations"},
		{"no reason", replaced(": why", ""), "and a rationale"},
		{"no section", replaced("9112 3", "9112"), "neither a section"},
		{"a section that is none", replaced("9112 3", "9112 3.x"), "neither a section"},
		{"another source", replaced("RFC 9112 3", "nginx"), "neither a section"},
		{"no target", replaced("GET /a\n", "GET\n"), "a method and a target"},
		{"body without quotes", replaced("GET /a\n", "GET /a b\n"), "two quotes"},
		{"empty body", replaced("GET /a\n", "GET /a \"\"\n"), "two quotes"},
		{"a quote in a body", replaced("GET /a\n", "GET /a \"a\"b\"\n"), "two quotes"},
		{"a cookie in a body", replaced("GET /a\n", "GET /a \"\\c\"\n"), `\c belongs`},
		{"a status that is none", replaced("pass GET /a", "deny 4000"), "not a final response status"},
		{"an interim status", replaced("pass GET /a", "own 100"), "not a final response status"},
		{"something behind deny", replaced("pass", "deny 400\npass"), "deny must be the last"},
		{"something behind begin", replaced("pass", "begin GET /a\npass"), "only deny may follow begin"},
		{"a refused connection that stays", replaced("pass GET /a", "deny 400\nthen stays"), "cannot stay"},
		{"an unknown end", replaced("rule", "then goes\nrule"), "stays, closes or waits"},
		{"something behind then", replaced("pass", "then closes\npass"), "must not follow then"},
		{"a field of nothing", replaced("pass", "with A: b\npass"), "must follow pass"},
		{"a field without a colon", replaced("rule", "with A\nrule"), "NAME: VALUE"},
		{"an unknown run", replaced("send", "only old\nsend"), "new or bound"},
		{"a word alone", replaced("pass GET /a", "pass"), "needs an argument"},
		{"an unknown escape", replaced(`\r`, `\q`), `unknown escape \q`},
		{"an open escape", replaced(`app\r\n\r\n`, `app\`), "a backslash at the end"},
		{"half a byte", replaced(`app\r\n\r\n`, `app\x0`), "two hexadecimal digits"},
		{"no byte", replaced(`app\r`, `app\xgg`), "two hexadecimal digits"},
		{"a byte above ASCII", replaced("app", "\xc3\xa9"), "write it as an escape"},
		{"a tab", replaced("Host: ", "Host:\t"), "write it as an escape"},
		{"an open repetition", replaced("app", `\(3:a`), `\( without \)`},
		{"a repetition without a count", replaced("app", `\(:a\)`), "a count and a colon"},
		{"no repetition", replaced("app", `\(0:a\)`), "a count and a colon"},
		{"a repetition of nothing", replaced("app", `\(3:\)`), "repetition is empty"},
		{"a repetition of repetitions", replaced("app", `\(3:\(3:a\)\)`), "cannot be nested"},
		{"a huge repetition", replaced("app", `\(9999999:aa\)`), "more than"},
		{"a cookie in a repetition", replaced("app", `\(3:\c\)`), `\c belongs`},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			if _, err := Parse("x", c.text); err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("error %v, want one with %q", err, c.want)
			}
		})
	}
	if _, err := Parse("x", good); err != nil {
		t.Error(err)
	}
}

// Every case that parses must be complete enough to run.
func FuzzParse(f *testing.F) {
	f.Add(good)
	all, err := files.ReadDir("testdata")
	testkit.OK(f, err)
	for _, e := range all {
		if e.IsDir() {
			continue
		}
		text, err := files.ReadFile("testdata/" + e.Name())
		testkit.OK(f, err)
		f.Add(string(text))
	}
	f.Fuzz(func(t *testing.T, text string) {
		cases, err := Parse("x", text)
		if err != nil {
			return
		}
		for _, c := range cases {
			if c.Name == "" || c.Rule == "" || len(c.Sent("")) == 0 || len(c.Sent("a=b")) < len(c.Sent("")) {
				t.Fatalf("Parse accepts %+v, want a name, a rule and bytes to send", c)
			}
		}
	})
}

func TestCasesAreTranslatedToHTTP2IfExpressible(t *testing.T) {
	pass, deny := []Outcome{{Kind: Pass, Body: []byte("ab")}}, []Outcome{{Kind: Deny, Status: 400}}
	for _, c := range []struct {
		send     string
		outcomes []Outcome
		want     []Field // headers after :method and :scheme; nil if HTTP/2 cannot express the case
		body     string
	}{
		{"GET /a HTTP/1.1\r\nHost: app\r\nX-A: \t b \r\n\r\n", pass, []Field{{":path", "/a"}, {":authority", "app"}, {"x-a", "b"}}, ""},
		{"GET /a HTTP/1.1\r\nHost: a\r\nHost: b\r\nX: a\nb\r\n\r\n", deny,
			[]Field{{":path", "/a"}, {"host", "a"}, {"host", "b"}, {"x", "a\nb"}}, ""},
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
			t.Errorf("Stream of %q is possible: %v, want %v", c.send, ok, !ok)
		} else if ok && (!cmp.Equal(got.Head[2:], c.want) || string(got.Body) != c.body) {
			t.Errorf("Stream of %q = %+v, want the headers %v and the body %q", c.send, got, c.want, c.body)
		}
	}
}
