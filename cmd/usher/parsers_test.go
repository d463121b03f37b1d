package main

import (
	"bytes"
	"runtime"
	"runtime/debug"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/kerberos"
	"github.com/ushercluster/usher/agent/auth/saml"
	"github.com/ushercluster/usher/agent/auth/user"
	"github.com/ushercluster/usher/agent/base/keypair"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/cluster/backup"
	"github.com/ushercluster/usher/agent/door/branding"
	"github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/agent/license"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/placement/rules"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
	"github.com/ushercluster/usher/cmd/usher/internal/migrate/qliksense"
	"github.com/ushercluster/usher/cmd/usher/internal/migrate/qlikview"
)

// TestEveryParserRejectsCostlyFiles gives the parsers of users' files the shapes that exhaust a stack or multiply memory. Allocation
// also stands for time, because none of these parsers can do much work without it. The test must not run in parallel with others.
func TestEveryParserRejectsCostlyFiles(t *testing.T) {
	testtier.SkipUnderRace(t, "counts allocations")
	const maxAllocated = 256 << 20
	size := testtier.Size(256<<10, 1<<20)
	defer debug.SetMaxStack(debug.SetMaxStack(16 << 20))
	fill := func(head, part, tail string) []byte {
		return []byte(head + strings.Repeat(part, (size-200)/len(part)) + tail)
	}
	files := map[string][]byte{
		"a YAML cycle": fill("tasks: &a {k: *a}\n#", " ", ""),
		"YAML aliases": fill("a: &a [x,x,x,x,x,x,x,x]\nb: &b [*a,*a,*a,*a,*a,*a,*a,*a]\nc: &c [*b,*b,*b,*b,*b,*b,*b,*b]\nd: [",
			"*c,     ", "]"),
		"open brackets":     fill("", "[", ""),
		"open objects":      fill("", `{"a":`, ""),
		"open parentheses":  fill("", "(", ""),
		"a long list":       fill("[", "0,", "0]"),
		"open elements":     fill("<svg>", "<a>", ""),
		"many elements":     fill("<svg>", "<a/>", ""),
		"XML entities":      fill(`<!DOCTYPE a [<!ENTITY a "&a;&a;">]><a>`, "&a;", "</a>"),
		"many lines":        fill("", "\n", "a: b: c"),
		"open PEM blocks":   fill("", "-----BEGIN CERTIFICATE-----\n", ""),
		"open DER elements": fill("\x30\x80\x02\x01\x03", "\x30\x80", ""),
		"huge lengths":      fill("\x05\x02", "\x7f\xff\xff\xff", ""),
	}
	for parser, parse := range map[string]func([]byte) error{
		"task file":             func(b []byte) error { _, err := taskspec.ParseFile(b); return err },
		"node configuration":    func(b []byte) error { _, err := config.Load("usher.yaml", b); return err },
		"configuration of apps": func(b []byte) error { _, err := apps.ParseConfig(b); return err },
		"request body":          func(b []byte) error { return rest.DecodeJSON(b, new(api.Settings), true) },
		"condition of a rule":   func(b []byte) error { return rules.Check("*", string(b)) },
		"license":               func(b []byte) error { _, err := license.Parse(b); return err },
		"certificate":           func(b []byte) error { _, err := keypair.Parse(b, nil); return err },
		"CA certificates":       func(b []byte) error { _, err := keypair.ParseRoots(b); return err },
		"keys of a JWT issuer":  func(b []byte) error { _, err := user.ParseKeys(b, true); return err },
		"keytab":                func(b []byte) error { _, err := kerberos.ReadKeytab(b, true); return err },
		"SAML metadata":         func(b []byte) error { _, _, err := saml.Shorten(string(b), ""); return err },
		"logo":                  func(b []byte) error { _, err := branding.ReadLogo(b); return err },
		"snapshot":              func(b []byte) error { _, err := backup.NewReader(bytes.NewReader(b)); return err },
		"Qlik Sense export":     func(b []byte) error { return new(qliksense.Export).Add(b) },
		"QlikView web server":   func(b []byte) error { _, err := qlikview.Parse(b); return err },
		"QlikView task":         func(b []byte) error { _, _, err := qlikview.ParseTask(b, time.UTC); return err },
	} {
		for shape, file := range files {
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			err := parse(file)
			runtime.ReadMemStats(&after)
			if cost := after.TotalAlloc - before.TotalAlloc; err == nil || len(err.Error()) > 8<<10 || cost > maxAllocated {
				t.Errorf("%s with %s: allocated %d MiB and returned %.200v, want at most %d MiB and a short error",
					parser, shape, cost>>20, err, maxAllocated>>20)
			}
		}
	}
}
