//go:build linux

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"github.com/ushercluster/usher/scripts/kit/browser"
)

// demoPage is a tab with the demo's page.
type demoPage struct {
	*browser.Tab
	t browser.T
}

// takePage follows the steps on the demo's page, and saves a picture of the results. It begins with the kill, because the counts of the
// simulated users are lost with the visitor's node.
func (d *demonstration) takePage(ctx context.Context, dir string) error {
	return browser.Do(ctx, func(t browser.T) {
		p := demoPage{browser.Start(t, "--disable-lcd-text").Open(d.Nodes[0].Door + "/doc/sales"), t} // Colored edges need more colors.
		p.Show(1280, 800, "light")
		p.Until("document.body.classList.contains('live')")
		p.Click(`[data-filter="region:North"]`, 1)
		p.await(".narrowed")

		kill := p.command("kill")
		i := slices.IndexFunc(d.Nodes, func(n demoNode) bool { return slices.Contains(kill.Args, fmt.Sprintf("kill -9 %d", n.PID)) })
		if i < 0 {
			t.Fatalf("the page's command %s kills none of the nodes", kill)
		}
		p.Visit(d.Nodes[(i+1)%len(d.Nodes)].Door + "/doc/sales")
		time.Sleep(5 * time.Second) // the demo saves sessions every second, and no page shows when it has
		p.run(kill)

		p.await("#step-setting[open]")
		p.run(p.command("setting"))
		restart := p.command("restart")
		if err := restart.Start(); err != nil {
			t.Fatalf("restart the node: %v", err)
		}
		t.Cleanup(func() {
			_ = restart.Process.Kill()
			_ = restart.Wait() // fails, because the process was killed
		})

		time.Sleep(30 * time.Second) // The restarted engine takes that long to get its full share.
		p.press("slow", "#slow")
		p.press("users", "#wave-slow")
		p.press("users", "#wave-even")
		p.await("#step-license[open]")
		time.Sleep(5 * time.Second) // The command asks for confirmation until gossip has reported that the users have left.
		p.run(p.command("license"))
		p.press("users", "#wave-seats")
		p.await(".done #step-license")

		var height int
		p.read("document.documentElement.scrollHeight", &height)
		p.Show(1280, height, "light")
		if err := save(p.Tab, filepath.Join(dir, "demo.png"), true); err != nil {
			t.Fatalf("take the picture demo: %v", err)
		}
	})
}

func (p demoPage) await(selector string) {
	p.Until(fmt.Sprintf("document.querySelector(%q)", selector))
}

func (p demoPage) read(script string, result any) {
	if err := json.Unmarshal([]byte(p.Eval(script)), result); err != nil {
		p.t.Fatalf("read %s: %v", script, err)
	}
}

// press clicks a button of the open step, and waits for the element that shows its result.
func (p demoPage) press(button, result string) {
	selector := "#steps [open] [data-press=" + button + "]"
	p.await(selector)
	p.Click(selector, 1)
	p.await(result)
}

// command returns the command that a step shows.
func (p demoPage) command(step string) *exec.Cmd {
	var text string
	p.await("#step-" + step + " code")
	p.read("document.querySelector('#step-"+step+" code').textContent", &text)
	return exec.Command("sh", "-ec", text) //nolint:gosec // from the page of the demo that was just started
}

func (p demoPage) run(cmd *exec.Cmd) {
	if out, err := cmd.CombinedOutput(); err != nil {
		p.t.Fatalf("run %s: %v: %s", cmd, err, out)
	}
}
