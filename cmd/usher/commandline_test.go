package main

import (
	"strings"
	"testing"
)

// A command's flags may appear anywhere after it, and global flags anywhere at all.
func TestParseLine(t *testing.T) {
	f := newFixture(t)
	tests := map[string]string{
		"status --output json":                    "usher --output=json status",
		"--output=json status":                    "usher --output=json status",
		"node show bi-1 --output json":            "usher --output=json node show -- bi-1",
		"node remove bi-1 --yes --force=false":    "usher node remove --yes --force=false -- bi-1",
		"node remove -- --yes":                    "usher node remove -- --yes",
		"setting import - --reset":                "usher setting import --reset -- -",
		"status --token-file -":                   "usher --token-file=- status",
		"node show help":                          "usher node show -- help",
		"agent -engine a=b --engine http://x/?,":  "usher agent --engine=a=b --engine=http://x/?,",
		"demo env --port-base 1 --timeout 3s":     "usher --timeout=3s demo env --port-base=1",
		"setting set k --timeout 3s v":            "usher --timeout=3s setting set -- k v",
		"task add t --document -x --every 1h -- ": "usher task add --document=-x --every=1h -- t",
	}
	for in, want := range tests {
		l, err := parseLine(f.globals(), f.commands(), strings.Fields(in))
		if err != nil {
			t.Errorf("%s: %v", in, err)
			continue
		}
		if got := strings.Join(l.argv(), " "); got != want {
			t.Errorf("%s\n got  %s\n want %s", in, got, want)
		}
	}
}

func FuzzParseLine(f *testing.F) {
	f.Add("node remove bi-1 --yes")
	f.Add("--output json setting set a b -- c")
	f.Add("agent --engine= -- --")
	p := newFixture(f)
	f.Fuzz(func(t *testing.T, s string) {
		l, err := parseLine(p.globals(), p.commands(), strings.Split(s, " "))
		if err != nil {
			if e := p.explain(err); e.code != exitUsage || e.next == "" {
				t.Errorf("%q: exit %d, next %q", s, e.code, e.next)
			}
			return
		}
		again, err := parseLine(p.globals(), p.commands(), l.argv()[1:])
		if err != nil || strings.Join(again.argv(), "\x00") != strings.Join(l.argv(), "\x00") {
			t.Errorf("%q: arranged twice it is another line: %q, %q, %v", s, l.argv(), again.argv(), err)
		}
	})
}
