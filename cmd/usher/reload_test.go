package main

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
)

// Discover returns no cluster to join, so the caller creates one.
func (m *fakeMachine) Discover(context.Context, config.Config, setup.JoinOptions) (string, error) {
	return "", m.err
}

func TestReloadRereadsTheFileAndKeepsFlags(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, file, code := newFixture(t), filepath.Join(t.TempDir(), "usher.yaml"), make(chan int)
		write := func(text string) {
			testkit.OK(t, os.WriteFile(file, []byte(text), 0o600))
		}
		write("engines: [none]\n")
		f.machine.has, f.machine.runs = true, commandtest.NewAgent()
		f.Signal <- syscall.SIGHUP
		go func() { code <- f.Run([]string{"agent", "--config", file, "--engine-health", "/flag"}) }()
		synctest.Wait()
		if got := f.machine.runs.Reloads.Load(); got != 1 {
			t.Errorf("the agent reloaded %d times after a signal during startup, want 1", got)
		}
		write("\ufeffengines: [http://127.0.0.1:1]\r\nengine: {health: /file}\r\n")
		if cfg, err := f.machine.options.ReadConfig(); err != nil || !cfg.HasEngines() || cfg.Engine.Health != "/flag" {
			t.Errorf("ReadConfig() = %+v, %v, want the file's engine and the flag's health probe", cfg, err)
		}
		for text, want := range map[string]string{
			"": "is empty", "\n": "is empty", "\ufeff \r\n": "is empty", "# engines follow\n": "has no keys", "---\n{}\n": "has no keys",
			"\nengiens: []\n": "usher.yaml:2",
		} {
			write(text)
			if _, err := f.machine.options.ReadConfig(); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("ReadConfig() of %q = %v, want %q", text, err, want)
			}
		}
		f.Signal <- syscall.SIGTERM
		<-code
	})
}

func TestReloadAcceptsAConfigFileThatHasAlwaysBeenOnlyComments(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, file, code := newFixture(t), filepath.Join(t.TempDir(), "usher.yaml"), make(chan int)
		commandtest.PutFile(t, file, "# flags configure this node\n", 0o600)
		f.machine.has, f.machine.runs = true, commandtest.NewAgent()
		go func() { code <- f.Run([]string{"agent", "--config", file}) }()
		synctest.Wait()
		if _, err := f.machine.options.ReadConfig(); err != nil {
			t.Errorf("reloading the unchanged file: %v, want no error", err)
		}
		f.Signal <- syscall.SIGTERM
		<-code
	})
}

func TestReloadWithoutAgentReportsTheConfigurationError(t *testing.T) {
	f, file := newFixture(t), filepath.Join(t.TempDir(), "usher.yaml")
	testkit.OK(t, os.WriteFile(file, []byte("\nengiens: []\n"), 0o600))
	f.Vars["USHER_CONFIG"], f.Vars["USHER_DATA_DIR"], f.Vars["USHER_API"] = file, t.TempDir(), refusingAddress(t)
	if code, _, stderr := f.Do("node", "reload"); code == 0 || !strings.Contains(stderr, "usher.yaml:2") {
		t.Errorf("node reload: exit %d, %s; want a failure that names usher.yaml:2", code, stderr)
	}
}

func TestComposeAndKubernetesExampleFlagsCreateACluster(t *testing.T) {
	for _, file := range []string{"compose.yaml", "kubernetes.yaml"} {
		text, err := os.ReadFile(filepath.Join("..", "..", "scripts", file))
		testkit.OK(t, err)
		args := []string{"agent", "--socket", "off", "--data-dir", t.TempDir()}
		args = append(args, regexp.MustCompile(`--[a-z-]+=\S+`).FindAllString(string(text), -1)...)
		f := newFixture(t)
		f.machine.initial, f.machine.runs = setup.InitResult{RecoveryKey: "THE-KEY", AdminToken: "THE-TOKEN"}, commandtest.NewAgent()
		go func() {
			<-f.machine.runs.Started
			f.Signal <- os.Interrupt
		}()
		if code, out, log := f.Do(args...); code != 0 ||
			out != "recovery key, shown only once: THE-KEY\n" || strings.Contains(log, "THE-") {
			t.Errorf("agent with the flags of %s: exit %d, output %q, log %s; want the recovery key only in the output",
				file, code, out, log)
		}

		mute := newFixture(t)
		r, w := io.Pipe()
		r.Close()
		mute.Stdout = w
		if code := mute.Run(args); code != 1 {
			t.Errorf("%s: without a standard output: exit %d, want 1", file, code)
		}
	}
}

// No test runs Kubernetes, so this one keeps the lines that docs/reference/install.md relies on.
func TestKubernetesExampleGuardsRolloutsAndBacksUp(t *testing.T) {
	text, err := os.ReadFile(filepath.Join("..", "..", "scripts", "kubernetes.yaml"))
	testkit.OK(t, err)
	for _, want := range []string{
		`startupProbe:.*\n.*"/usher/status\?local"`, `preStop:\s+sleep:`, `args: \[library, prepare\]`, `--snapshot-dir=/backup\n`,
		`name: https, containerPort: 8443\b`, `port: 443, targetPort: https\b`,
	} {
		if !regexp.MustCompile(want).Match(text) {
			t.Errorf("kubernetes.yaml has no match for %s, want one", want)
		}
	}
}

func TestDocsCommandWritesManPages(t *testing.T) {
	dir := t.TempDir()
	if code, _, stderr := newFixture(t).Do("docs", "--man", dir); code != 0 {
		t.Fatalf("docs --man: exit %d, %s; want exit 0", code, stderr)
	}
	for page, want := range map[string]string{
		"usher.1": `.BR usher\-node (1)`, "usher-agent.1": `.B \-\-bootstrap NAME`,
		"usher-node.1": ".SS usher node reload\nApply the changes in this node\\(aqs",
	} {
		if text, err := os.ReadFile(filepath.Join(dir, page)); !strings.Contains(string(text), want) {
			t.Errorf("%s lacks %q: %v", page, want, err)
		}
	}
}
