package main

import (
	"bufio"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/scripts/kit/browser"
)

// TestConsoleWorksInARealBrowser drives the demo's console in a browser: it signs in with the link, visits all pages, drains a node, runs
// and follows a task, and loses and regains the quorum.
func TestConsoleWorksInARealBrowser(t *testing.T) {
	testtier.E2E(t, "needs Chromium, and runs three agents as processes")
	b := browser.Start(t)
	k := startDemoProcess(t, "patient")
	ready := readReady(t, bufio.NewReader(k.out))
	p := b.Open(ready.Console)
	console := ready.Nodes[0].API + "/console/"
	step := func(name string, f func(*testing.T)) {
		t.Run(name, func(t *testing.T) {
			b.T = t
			f(t)
			for _, wrong := range p.Violations() {
				t.Errorf("the browser reported %v, want no violations", wrong)
			}
		})
	}
	// ask opens a confirmation dialog with the keyboard, and confirms it.
	ask := func(change string) {
		p.Eval(`document.querySelector('main a[href$="/` + change + `"]').focus()`)
		p.Press("Enter")
		p.Until("document.activeElement.closest('dialog')")
		p.Eval("document.querySelector('dialog button:not([type], [name])').click()")
		p.Until("document.querySelector('.said')")
	}

	step("sign in by the link", func(t *testing.T) {
		p.Eval("document.querySelector('form button').click()")
		p.Until("document.querySelector('h1')?.textContent.startsWith('The cluster is serving users.')")
		if q := b.Open(ready.Console); q.Eval("document.getElementById('token') !== null") != "true" {
			t.Error("the sign-in link worked twice, want the token form the second time")
		}
	})

	step("all pages", func(t *testing.T) {
		task := strings.TrimPrefix(p.Eval("fetch('/console/tasks').then(a => a.text()).then(t => t.match(/\\/console\\/(tasks\\/[^\"\\/]+)\"/)[1])"), `"`)
		for _, page := range []string{
			"", "sessions", "documents", "documents/sales", "nodes", "nodes/node-2", "nodes/node-2/log",
			"nodes/node-2/drain", "tasks", strings.TrimSuffix(task, `"`), "new-task", "license", "people", "applications",
			"new-application", "libraries", "rules", "new-rule", "route", "settings?open=log.level",
			"alarms", "audit", "access", "new-token", "safety", "figures", "find?search=sales",
			"audit/access", "portal", "libraries/documents", "people/may",
		} {
			p.Visit(console + page)
			if wrong := p.Faults(); wrong != "" {
				t.Errorf("/console/%s has faults, want none: %s", page, wrong)
			}
		}
		p.Show(1280, 800, "light")
	})

	step("drain a node, and another tab sees it", func(t *testing.T) {
		// The tab at the second node needs no sign-in: browsers send a cookie to all ports of a host, and every node accepts it.
		other := b.Open(ready.Nodes[1].API + "/console/nodes")
		other.Until("document.querySelector('main')?.textContent.includes('node-3')")
		p.Visit(console + "nodes/node-3")
		ask("drain")
		p.Until("document.querySelector('.head').textContent.includes('It is draining')")
		other.Until("document.querySelector('main').textContent.includes('Draining')")
		ask("activate")
		other.Close()
		p.Do("Page.bringToFront", nil, nil) // background pages do not refresh
	})

	step("run a task, and follow it", func(t *testing.T) {
		p.Visit(console + "tasks")
		p.Eval("document.querySelector('tbody th a').click()")
		p.Until("location.pathname.startsWith('/console/tasks/')")
		ask("run")
		p.Until("document.querySelector('.steps')?.textContent.includes('Succeeded')")
	})

	step("lose the majority, and get it back", func(t *testing.T) {
		p.Visit(console)
		others := []int{ready.Nodes[1].PID, ready.Nodes[2].PID}
		signal := func(s syscall.Signal) {
			for _, pid := range others {
				testkit.OK(t, syscall.Kill(pid, s))
			}
		}
		signal(syscall.SIGSTOP)
		p.Until("document.querySelector('[data-part=no-majority]')")
		if wrong := p.Faults(); wrong != "" {
			t.Errorf("the page without a quorum has faults, want none: %s", wrong)
		}
		p.Visit(console + "nodes")
		if got := p.Eval("document.querySelectorAll('main a[data-ask]').length"); got != "0" {
			t.Errorf("without a quorum the page offers %s changes, want 0", got)
		}
		p.Visit(console)
		signal(syscall.SIGCONT)
		p.Until("document.querySelector('[data-part=home]') && !document.querySelector('[data-part=no-majority]')")
	})

	if pids := k.processes(t); !slices.Contains(pids, ready.Nodes[0].PID) {
		t.Error("the first agent has ended")
	}
}
