//go:build linux

// Command pages drives Chromium for run.sh, which has started three machines with a cluster.
package main

import (
	"context"
	"flag"
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/devtools"
)

const within = 3 * time.Minute // a guard against a step that never ends

// trial has the machines, and a browser that reaches one door at a time through the balancer.
type trial struct {
	ctx      context.Context
	machines []string // the process IDs of their systemd
	balancer *cluster.Balancer
	browser  *devtools.Browser
	began    time.Time
	failure  error
}

func main() {
	profile, machines := flag.String("profile", "", "a directory for the browser"), flag.String("machines", "", "the IDs of their systemd")
	flag.Parse()
	t := &trial{ctx: context.Background(), machines: strings.Fields(*machines), began: time.Now()}
	done := make(chan struct{})
	go func() {
		defer close(done)
		t.run(*profile, flag.Args())
	}()
	<-done
	if t.failure != nil {
		fmt.Fprintln(os.Stderr, t.failure)
		os.Exit(1)
	}
}

func (t *trial) run(profile string, chosen []string) {
	var err error
	t.balancer, err = cluster.OpenBalancer()
	t.must(err)
	defer t.balancer.Close()
	t.browser, err = devtools.Start(t.ctx, devtools.Find(), profile)
	t.must(err)
	defer t.browser.Close()
	if len(chosen) == 0 {
		chosen = []string{"gaps", "endings", "upgrade", "others"}
	}
	for _, name := range chosen {
		part := map[string]func(){"gaps": t.gaps, "endings": t.endings, "upgrade": t.upgrade, "others": t.others}[name]
		if part == nil {
			t.must(fmt.Errorf("there is no part %q; see run.sh --help", name))
		}
		part()
	}
}

// must ends the trial at an error, as testing.T.Fatal does.
func (t *trial) must(err error) {
	if err != nil {
		t.failure = err
		runtime.Goexit()
	}
}

func (t *trial) passed(format string, values ...any) {
	fmt.Fprintf(os.Stdout, "ok: %s (%.0f s so far)\n", fmt.Sprintf(format, values...), time.Since(t.began).Seconds())
}

func (t *trial) pause(d time.Duration) { t.must(cadence.Sleep(t.ctx, d)) }

// shell runs a script, after the given words, and returns its output.
func (t *trial) shell(script string, before ...string) string {
	ctx, cancel := context.WithTimeout(t.ctx, 2*within)
	defer cancel()
	words := slices.Concat(before, []string{"sh", "-ec", script})
	command := exec.CommandContext(ctx, words[0], words[1:]...)
	command.WaitDelay = time.Second
	said, err := command.CombinedOutput()
	if err != nil {
		t.must(fmt.Errorf("%s: %w\n%s", script, err, said))
	}
	return string(said)
}

// on runs a script on a machine, which are numbered from 1.
func (t *trial) on(machine int, script string) string {
	return t.shell(script, "nsenter", "--target", t.machines[machine-1], "--mount", "--pid", "--net", "--uts", "--ipc", "--cgroup",
		"env", "-i", "PATH=/usr/sbin:/usr/bin:/sbin:/bin")
}

// await repeats a command on the third machine until it succeeds.
func (t *trial) await(command string) { t.on(3, "until "+command+"; do sleep 1; done") }

func (t *trial) useDoor(machine int) { t.balancer.Lead(fmt.Sprintf("10.0.0.%d:8080", machine)) }

// onlyOn calls open while one node gets all new users.
func (t *trial) onlyOn(machine int, open func()) {
	others := fmt.Sprintf("for n in n%d n%d; do usher node ", machine%3+1, (machine+1)%3+1)
	t.on(3, others+"standby $n; done; sleep 1")
	open()
	t.on(3, others+"activate $n; done")
}

// tab is a page with its own cookies.
type tab struct {
	*devtools.Tab
	t *trial
}

func (t *trial) open(host, path, ready string) tab {
	opened, err := t.browser.OpenPrivate()
	t.must(err)
	_, port, _ := net.SplitHostPort(t.balancer.Address())
	t.must(opened.Go("http://" + net.JoinHostPort(host, port) + path))
	p := tab{opened, t}
	p.until(ready)
	return p
}

func (p tab) do(script string) string {
	result, err := p.Eval(script)
	p.t.must(err)
	return result
}

func (p tab) until(condition string) {
	if err := p.Until(within, condition); err != nil {
		p.t.must(fmt.Errorf("%w\nthe page is %.500s", err, p.do("[location.href, document.body.innerText]")))
	}
}

// want checks the result of a script, as JSON.
func (p tab) want(script, want string) {
	if got := p.do(script); got != want {
		p.t.must(fmt.Errorf("%s: %s = %.500s, want %s", p.do("location.href"), script, got, want))
	}
}
