package main

import (
	"regexp"
	"testing"

	"github.com/urfave/cli/v2"
)

// TestSecretsAreNotArguments checks that every flag whose name suggests a secret takes a file, because all users of a machine can
// see a process's arguments.
func TestSecretsAreNotArguments(t *testing.T) {
	secret, file := regexp.MustCompile(`(^|-)(token|secret|password|key)(-|$)`), regexp.MustCompile("`FILE`")
	p, seen := newFixture(t), 0
	check := func(command string, flags []cli.Flag) {
		for _, f := range flags {
			name := f.Names()[0]
			if !secret.MatchString(name) {
				continue
			}
			seen++
			if doc, ok := f.(cli.DocGenerationFlag); !ok || !file.MatchString(doc.GetUsage()) {
				t.Errorf("usher %s --%s takes a secret on the command line", command, name)
			}
		}
	}
	check("", p.globals())
	var walk func(before string, all []*cli.Command)
	walk = func(before string, all []*cli.Command) {
		for _, c := range all {
			check(before+c.Name, c.Flags)
			walk(before+c.Name+" ", c.Subcommands)
		}
	}
	walk("", p.commands())
	if seen < 5 {
		t.Errorf("only %d flags were looked at", seen)
	}
}
