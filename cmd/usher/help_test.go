package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"
)

func TestManualIsFresh(t *testing.T) {
	path := filepath.Join("..", "..", "docs", "cli.md")
	_, got, _ := newFixture(t).do("docs")
	if *update {
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(path)
	if err != nil || string(want) != got {
		t.Errorf("docs/cli.md is out of date: go test ./cmd/usher -run TestManualIsFresh -update (%v)", err)
	}
}

func TestCompletionGolden(t *testing.T) {
	for _, shell := range []string{"bash", "zsh", "fish"} {
		code, out, err := newFixture(t).do("completion", shell)
		if code != 0 {
			t.Fatal(err)
		}
		golden(t, filepath.Join("completion", shell+".txt"), out)
	}
}

// TestBashCompletes runs the completion script in a real bash.
func TestBashCompletes(t *testing.T) {
	bash, err := exec.LookPath("bash")
	if err != nil {
		t.Skip("no bash here")
	}
	_, script, _ := newFixture(t).do("completion", "bash")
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
		cmd := exec.Command(bash, "--norc", "-c", script+"\nCOMP_WORDS=("+line+")\nCOMP_CWORD="+strconv.Itoa(len(words)-1)+"\n_usher\necho \"${COMPREPLY[*]}\"\n")
		out, err := cmd.Output()
		if got := strings.TrimSpace(string(out)); err != nil || got != want {
			t.Errorf("%s: %q, want %q (%v)", line, got, want, err)
		}
	}
}

// Every command and flag has a description, and the help lists the exit codes.
func TestHelpIsComplete(t *testing.T) {
	f := newFixture(t)
	var walk func(path, all []*cli.Command)
	walk = func(path, all []*cli.Command) {
		for _, c := range all {
			here := append(path[:len(path):len(path)], c)
			if c.Usage == "" || strings.HasSuffix(c.Usage, ".") {
				t.Errorf("%s: usage %q", commandName(here), c.Usage)
			}
			for _, fl := range c.Flags {
				if _, help := flagHelp(fl); help == "" {
					t.Errorf("%s --%s says nothing", commandName(here), fl.Names()[0])
				}
			}
			walk(here, c.Subcommands)
		}
	}
	walk(nil, f.commands())
	_, out, _ := f.do("--help")
	for _, c := range exitCodes() {
		if !strings.Contains(out, c[1]) {
			t.Errorf("--help does not tell exit code %s", c[0])
		}
	}
}

func TestUsageGolden(t *testing.T) {
	lines := []string{
		"", "help", "--help", "help node drain", "node drain --help", "node --help", "setting set -h", "demo --help", "agent --help",
		"stauts", "taks", "node lst", "node", "node frobnicate", "status extra", "node show", "task add", "setting set log.level", "join",
		"status --adress x", "node drain n --dead-line 3s", "status --qqqqqqqqqq", "--name x init", "status --output xml", "status --output",
		"status --timeout soon", "status --timeout 0s", "status --timeout 9ms", "node set bi-1", "node set bi-1 --weight heavy", "task add x --document d",
		"task add x --every 1h", "task add x --document d --every 1h --cron '* * * * *'", "task add x --document d --every 1h --start soon",
		"completion tcsh", "engine", "engine --documents /absent/dir", "demo --nodes 10", "demo extra", "demo --port-base 80",
		"status --address ftp://x", "node drain n --deadline -3s", "node drain", "node drain n --self", "node activate", "node drain n --deadline 0s", "node drain n --deadline 9999h --detach",
		"node set n --weight 0", "node set n --priority -1", "join-token create --uses 0", "join-token create --uses -1", "join-token create --uses 1001",
		"join-token create --ttl 9000h", "join-token create --ttl 0s", "token create a --ttl 99999h", "token create a --ttl -1s",
		"audit list --since yesterday", "audit export --syslog --to x", "audit export --after -1", "setting history --limit 0", "setting history --limit -4", "task history t --limit 1001", "task add x --document d --every 0s",
		"task add x --document d --every 1h --attempts 0", "task add x --document d --every 1h --attempt-timeout 200h",
		"task add x --document d --every 1h --catch-up 1000h", "task add x --document d --every 1h --start 2201-01-01T00:00:00Z",
		"task add x --document " + strings.Repeat("d", 129) + " --every 1h",
		"session show k3x", "session close e8de93a", "session show e8de93a0c2168e61b0b1b2b3b4b5b6b7f",
		"token create a --ttl 0", "token create a --ttl soon", "token create a --ttl 4000d", "token rotate a --overlap -1s",
		"setting set log.level -1", "setting set log.level --timout 3s", "setting set -x", "session list --cursor x", "version --output json", "version", "--version",
	}
	var b strings.Builder
	unreachable := refusingAddress(t)
	for _, line := range lines {
		f := newFixture(t)
		f.vars["USHER_ADDRESS"] = "http://" + unreachable
		args := strings.Fields(strings.ReplaceAll(line, "'* * * * *'", "*****"))
		code, out, err := f.do(args...)
		b.WriteString(transcript(args, code, out, err, "") + "\n")
		if code == exitUsage && !strings.Contains(err, "next: ") {
			t.Errorf("usher %s: a usage error without the next step:\n%s", line, err)
		}
	}
	golden(t, "usage.txt", b.String())
}
