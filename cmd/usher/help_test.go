package main

import (
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
)

func TestCommandReferenceIsUpToDate(t *testing.T) {
	_, got, _ := newFixture(t).Do("docs")
	testkit.Golden(t, filepath.Join("..", "..", "docs", "reference", "commands.md"), got)
}

// TestBashCompletesCommandsAndFlags runs the completion script in a real bash.
func TestBashCompletesCommandsAndFlags(t *testing.T) {
	bash, err := exec.LookPath("bash")
	if err != nil {
		t.Skip("no bash here")
	}
	_, script, _ := newFixture(t).Do("completion", "bash")
	tests := map[string]string{
		"usher no":                     "node",
		"usher node dr":                "drain",
		"usher node drain --de":        "--deadline --detach",
		"usher --output json node st":  "standby",
		"usher demo e":                 "env",
		"usher task add x --attempt":   "--attempts --attempt-timeout",
		"usher join-token create --qu": "--quiet",
		"usher status --to":            "--token-file",
	}
	for line, want := range tests {
		words := strings.Fields(line)
		cmd := exec.Command(bash, "--norc", "-c",
			script+"\nCOMP_WORDS=("+line+")\nCOMP_CWORD="+strconv.Itoa(len(words)-1)+"\n_usher\necho \"${COMPREPLY[*]}\"\n")
		out, err := cmd.Output()
		if got := strings.TrimSpace(string(out)); err != nil || got != want {
			t.Errorf("completing %q = %q, want %q (%v)", line, got, want, err)
		}
	}
}

func TestHelpDescribesEveryCommandFlagAndExitCode(t *testing.T) {
	f := newFixture(t)
	var walk func(path, all []*cli.Command)
	walk = func(path, all []*cli.Command) {
		for _, c := range all {
			here := append(path[:len(path):len(path)], c)
			if c.Usage == "" || strings.HasSuffix(c.Usage, ".") {
				t.Errorf("%s has the description %q, want one without a final period", command.FullName(here), c.Usage)
			}
			for _, fl := range c.Flags {
				if _, help := command.FlagHelp(fl); help == "" {
					t.Errorf("%s --%s has no description", command.FullName(here), fl.Names()[0])
				}
			}
			walk(here, c.Subcommands)
		}
	}
	walk(nil, f.Commands())
	_, out, _ := f.Do("--help")
	for _, c := range command.ExitCodes() {
		if !strings.Contains(out, c[1]) {
			t.Errorf("--help does not list exit code %s", c[0])
		}
	}
}

func TestHelpAndUsageErrorsPrintTheExpectedText(t *testing.T) {
	lines := []string{
		"", "help", "--help", "help node drain", "node drain --help", "node --help", "setting set -h", "demo --help", "agent --help",
		"leader", "info", "monitor", "force-leave", "-v",
		"maint", "ui", "keygen", "agent -retry-join x", "agent -bootstrap-expect 3", "agent -ui",
		"app add wiki", "alert", "group", "backup", "deploy", "logs", "certificate", "list", "token rm a", "task add x --program /bin/true --every 1h",
		"stauts", "taks", "node lst", "node", "node frobnicate", "status extra", "node show", "task add", "setting set log.level", "join",
		"status --adress x", "node drain n --dead-line 3s", "status --qqqqqqqqqq", "--name x init",
		"status --output xml", "status --output",
		"status --timeout soon", "status --timeout 0s", "status --timeout 9ms", "node set bi-1",
		"node set bi-1 --weight heavy", "task add x --document d",
		"task add x --every 1h", "task add x --document d --every 1h --cron '* * * * *'", "task add x --document d --every 1h --start soon",
		"completion tcsh", "engine", "engine --documents /absent/dir", "demo --nodes 10", "demo extra", "demo --port-base 80",
		"status --address ftp://x", "node drain n --deadline -3s", "node drain", "node drain n --self",
		"node activate", "node drain n --deadline 0s", "node drain n --deadline 9999h --detach",
		"node set n --weight 0", "node set n --priority -1", "join-token create --uses 0",
		"join-token create --uses -1", "join-token create --uses 1001",
		"join-token create --ttl 9000h", "join-token create --ttl 0s", "token create a --ttl 99999h", "token create a --ttl -1s",
		"audit list --since yesterday", "audit export --syslog --to x", "audit export --after -1", "setting history --limit 0",
		"setting history --limit -4", "task history t --limit 1001", "task add x --document d --every 0s",
		"task add x --document d --every 1h --attempts 0", "task add x --document d --every 1h --attempt-timeout 200h",
		"task add x --document d --every 1h --catch-up 1000h", "task add x --document d --every 1h --start 2201-01-01T00:00:00Z",
		"task add x --document " + strings.Repeat("d", 129) + " --every 1h",
		"session show k3x", "session close e8de93a", "session show e8de93a0c2168e61b0b1b2b3b4b5b6b7f",
		"token create a --ttl 0", "token create a --ttl soon", "token create a --ttl 4000d", "token rotate a --overlap -1s",
		"setting set log.level -1", "setting set log.level --timout 3s", "setting set -x",
		"session list --cursor x", "version --output json", "version", "--version",
	}
	var b strings.Builder
	unreachable := refusingAddress(t)
	for _, line := range lines {
		f := newFixture(t)
		f.Vars["USHER_ADDRESS"] = "http://" + unreachable
		args := strings.Fields(strings.ReplaceAll(line, "'* * * * *'", "*****"))
		code, out, err := f.Do(args...)
		b.WriteString(transcript(args, code, out, err, "") + "\n")
		if code == command.ExitUsage && !strings.Contains(err, "next: ") {
			t.Errorf("usher %s: a usage error without the next step:\n%s", line, err)
		}
	}
	commandtest.Golden(t, "usage.txt", b.String())
}

// A command's flags may appear anywhere after it, and global flags anywhere at all.
func TestParseLineAcceptsFlagsInAnyPosition(t *testing.T) {
	f := newFixture(t)
	tests := map[string]string{
		"status --output json":                    "usher --output=json status",
		"--output=json status":                    "usher --output=json status",
		"node show bi-1 --output json":            "usher --output=json node show -- bi-1",
		"node remove bi-1 --yes --force=false":    "usher node remove --yes --force=false -- bi-1",
		"node log n --lines 010":                  "usher node log --lines=10 -- n",
		"node remove -- --yes":                    "usher node remove -- --yes",
		"setting import - --reset":                "usher setting import --reset -- -",
		"user create ada":                         "usher user add -- ada",
		"token add ci":                            "usher token create -- ci",
		"app logs sales":                          "usher app log -- sales",
		"node ls --json":                          "usher --output=json node list",
		"-o json task rm t":                       "usher --output=json task remove -- t",
		"node show ls -o=json":                    "usher --output=json node show -- ls",
		"node drain n --deadline 1d12h":           "usher node drain --deadline=36h -- n",
		"status --token-file -":                   "usher --token-file=- status",
		"node show help":                          "usher node show -- help",
		"agent -engine a=b --engine http://x/?,":  "usher agent --engine=a=b --engine=http://x/?,",
		"demo env --port-base 1 --timeout 3s":     "usher --timeout=3s demo env --port-base=1",
		"setting set k --timeout 3s v":            "usher --timeout=3s setting set -- k v",
		"task add t --document -x --every 1h -- ": "usher task add --document=-x --every=1h -- t",
	}
	for in, want := range tests {
		l, err := command.ParseLine(f.Globals(), f.Commands(), strings.Fields(in))
		if err != nil {
			t.Errorf("ParseLine(%q) = %v, want no error", in, err)
			continue
		}
		if got := strings.Join(l.Argv(), " "); got != want {
			t.Errorf("ParseLine(%q):\n got  %s\n want %s", in, got, want)
		}
	}
}

func FuzzParseLine(f *testing.F) {
	f.Add("node remove bi-1 --yes")
	f.Add("--output json setting set a b -- c")
	f.Add("agent --engine= -- --")
	p := newFixture(f)
	f.Fuzz(func(t *testing.T, s string) {
		l, err := command.ParseLine(p.Globals(), p.Commands(), strings.Split(s, " "))
		if err != nil {
			if e := p.Explain(err); e.Code != command.ExitUsage || e.Next == "" {
				t.Errorf("ParseLine(%q) fails with exit %d and the next step %q, want a usage error with a next step", s, e.Code, e.Next)
			}
			return
		}
		again, err := command.ParseLine(p.Globals(), p.Commands(), l.Argv()[1:])
		if err != nil || strings.Join(again.Argv(), "\x00") != strings.Join(l.Argv(), "\x00") {
			t.Errorf("ParseLine(%q) = %q, but parsing that gives %q, %v; want the same line", s, l.Argv(), again.Argv(), err)
		}
	})
}

// TestSecretFlagsTakeFilesInsteadOfValues checks that every flag whose name suggests a secret takes a file, because all users of a
// machine can see a process's arguments.
func TestSecretFlagsTakeFilesInsteadOfValues(t *testing.T) {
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
	check("", p.Globals())
	var walk func(before string, all []*cli.Command)
	walk = func(before string, all []*cli.Command) {
		for _, c := range all {
			check(before+c.Name, c.Flags)
			walk(before+c.Name+" ", c.Subcommands)
		}
	}
	walk("", p.Commands())
	if seen < 5 {
		t.Errorf("checked %d flags for secrets, want at least 5", seen)
	}
}

func TestFlagWithSeveralValuesWarnsOfTheOneUsed(t *testing.T) {
	for line, want := range map[string]string{
		"version --timeout 1s --timeout 2s --timeout 3s": `warning: --timeout takes one value, but was given different ones; using the last, "3s"`,
		"-o table version --json":                        `warning: --output takes one value, but was given different ones; using the last, "json"`,
		"version --timeout 60s --timeout 1m":             "",
		"grant add --to anyone --to signed-in":           "",
		"license apply --control 1 --control 2":          "warning: --control takes one value, but was given different ones; using the last",
		"grant add --yes --yes=1":                        "",
		"grant add --yes --yes=false":                    `warning: --yes takes one value, but was given different ones; using the last, "false"`,
	} {
		f := newFixture(t)
		f.Vars["USHER_ADDRESS"] = "http://" + refusingAddress(t)
		_, _, stderr := f.Do(strings.Fields(line)...)

		var got []string
		for text := range strings.Lines(stderr) {
			if strings.HasPrefix(text, "warning:") {
				got = append(got, strings.TrimSpace(text))
			}
		}
		if strings.Join(got, "\n") != want {
			t.Errorf("usher %s warns %q, want %q", line, got, want)
		}
	}
}
