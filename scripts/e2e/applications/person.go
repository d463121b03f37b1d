//go:build unix

package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/devtools"
)

// person is Ada's browser, with one tab for each application.
type person struct {
	browser *devtools.Browser
	tabs    map[string]*devtools.Tab // by host or app
}

// watch is a script that records when a page's WebSockets open and close.
const watch = `window.live = [];
window.WebSocket = class extends WebSocket {
	constructor(...all) {
		super(...all);
		const one = {began: Date.now()};
		live.push(one);
		this.addEventListener("open", () => one.opened = true);
		this.addEventListener("close", () => one.ended = Date.now());
	}
};`

func (t *trial) newPerson(ctx context.Context, program string) (*person, error) {
	text, err := os.ReadFile(t.cert.Cert)
	if err != nil {
		return nil, err
	}
	block, _ := pem.Decode(text)
	cert, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return nil, err
	}
	b, err := devtools.Start(ctx, program, filepath.Join(t.dir, "browser"), devtools.Trust(cert))
	if err != nil {
		return nil, err
	}
	return &person{b, map[string]*devtools.Tab{}}, nil
}

// open loads url in the host's tab and waits until the JavaScript condition is true.
func (p *person) open(host, url, condition string) error {
	tab := p.tabs[host]
	if tab == nil {
		var err error
		if tab, err = p.browser.Open(); err != nil {
			return err
		}
		if err = tab.Before(watch); err != nil {
			return err
		}
		p.tabs[host] = tab
	}
	if err := tab.Go(url); err != nil {
		return err
	}
	// A door returns 503 while a node restarts or is starved of CPU. Pages do not retry failed resources, so reload the page as a
	// user would.
	again := time.Now().Add(stepWithin)
	for time.Now().Before(again) {
		err := tab.Until(stepWithin, "("+condition+") || ("+lacks+")")
		if err != nil {
			return p.shows(host, err)
		}
		if got, err := tab.Eval("Boolean(" + condition + ")"); err != nil || got == "true" {
			return err
		}
		if err := tab.Go(url); err != nil {
			return err
		}
	}
	return p.shows(host, errors.New("the page never loaded completely"))
}

// lacks is a JavaScript condition that is true if the page or one of its resources got a 503.
const lacks = `[...performance.getEntriesByType("navigation"), ...performance.getEntriesByType("resource")].some(e => e.responseStatus === 503)`

// sees waits for a condition in a page.
func (p *person) sees(host, condition string) error {
	return p.shows(host, p.tabs[host].Until(stepWithin, condition))
}

// shows adds the page's URL, text and failed resources to err.
func (p *person) shows(host string, err error) error {
	if err == nil {
		return nil
	}
	text, _ := p.tabs[host].Eval(`[location.href, document.body?.innerText.slice(0, 500), ` +
		`...performance.getEntriesByType("resource").filter(e => e.responseStatus >= 400).map(e => e.responseStatus + " " + e.name)` +
		`].join("\n")`)
	return fmt.Errorf("%w; the page shows %s", err, text)
}

// JavaScript expressions that inspect the applications' pages.
const (
	builtinLives = `document.querySelector("#state")?.textContent.includes("kept in this engine")`
	jupyterLives = `window.jupyterapp?.shell.currentWidget?.sessionContext?.session?.kernel?.connectionStatus === "connected"`
	shinyLives   = `window.Shiny?.shinyapp?.isConnected() && document.querySelector("#all").textContent !== ""`
	shinyGray    = `document.querySelector("#shiny-disconnected-overlay")`
	shinySays    = `["#process", "#own", "#all"].map(s => document.querySelector(s).textContent).join(" ")`
)

// signIn opens each application as Ada through a different door, and checks that she signs in only once.
func (t *trial) signIn(context.Context) (string, error) {
	t.provider.Lock()
	t.provider.User = map[string]any{"sub": "1", "preferred_username": "ada", "groups": []string{"finance"}}
	t.provider.Logins = 0
	t.provider.Unlock()
	if err := t.ada.open(builtin, t.url(builtin, "/doc/finance"), builtinLives); err != nil {
		return "", err
	}
	if t.jupyter != nil {
		t.lead(1)
		if err := t.ada.open(jupyter, t.url(jupyter, "/lab/tree/work.ipynb"), jupyterLives); err != nil {
			return "", err
		}
	}
	if len(t.shiny) > 0 {
		t.lead(2)
		if err := t.ada.open(shiny, t.url(shiny, "/"), shinyLives+` && document.querySelector("#user").textContent === "ada"`); err != nil {
			return "", err
		}
	}
	t.provider.Lock()
	defer t.provider.Unlock()
	if t.provider.Logins != 1 {
		return "", fmt.Errorf("she was sent to the provider %d times, want once", t.provider.Logins)
	}
	return fmt.Sprintf(", %d of them", len(t.ada.tabs)), nil
}

func (t *trial) runCell(context.Context) (string, error) {
	tab := t.ada.tabs[jupyter]
	if _, err := tab.Eval(`void jupyterapp.commands.execute("notebook:run-all-cells")`); err != nil {
		return "", err
	}
	return "", t.ada.sees(jupyter, `document.querySelector(".jp-OutputArea-output")?.textContent.includes("six times seven is 42")`)
}

// shinySays reads the process ID and the click counts of the session and the process from Shiny's page.
func (t *trial) shinySays() (process, clicks string, err error) {
	said, err := t.ada.tabs[shiny].Eval(shinySays)
	process, clicks, _ = strings.Cut(strings.Trim(said, `"`), " ")
	return process, clicks, err
}

func (t *trial) click(context.Context) (string, error) {
	if _, err := t.ada.tabs[shiny].Eval(`document.querySelector("#add").click()`); err != nil {
		return "", err
	}
	return "", t.ada.sees(shiny, shinySays+`.endsWith(" 1 1")`)
}

// shinyNode returns the index of the node that has Ada's Shiny session.
func (t *trial) shinyNode(ctx context.Context) (int, error) {
	all, err := t.sessions(ctx, "ada")
	if err != nil {
		return 0, err
	}
	for _, s := range all {
		for i, a := range t.cluster.Agents {
			if s.Application == "shiny" && s.Node.Name == a.Name {
				return i, nil
			}
		}
	}
	return 0, errors.New("found no Shiny session for Ada")
}

func (t *trial) restartDoor(ctx context.Context) (string, error) {
	own, err := t.shinyNode(ctx)
	if err != nil {
		return "", err
	}
	return t.restart(ctx, (own+1)%nodes, (own+1)%nodes, (own+2)%nodes)
}

func (t *trial) restartAgent(ctx context.Context) (string, error) {
	own, err := t.shinyNode(ctx)
	if err != nil {
		return "", err
	}
	return t.restart(ctx, own, (own+1)%nodes, (own+1)%nodes)
}

// restart restarts node while Ada uses Shiny through door. It then reloads the page through the door with index then, and checks that
// she reaches the same process.
func (t *trial) restart(ctx context.Context, node, door, then int) (string, error) {
	t.lead(door)
	t.balancer.Cut() // otherwise the browser reuses its HTTP/2 connection, even for WebSockets
	if err := t.ada.open(shiny, t.url(shiny, "/"), shinyLives); err != nil {
		return "", err
	}
	process, _, err := t.shinySays()
	if err != nil {
		return "", err
	}
	begun := time.Now()
	agent := t.cluster.Agents[node]
	if err := agent.Stop(ctx); err != nil {
		return "", err
	}
	if err := t.ada.sees(shiny, shinyGray); err != nil {
		return "", err
	}
	gray := time.Since(begun)
	if err := agent.Start(); err != nil {
		return "", err
	}
	// If the user's door was on the restarted node, switch to another door. Otherwise wait, because Shiny is unreachable until its agent
	// is back.
	if node == door {
		t.lead(then)
	} else if err := t.awaitShiny(ctx, node, then); err != nil {
		return "", err
	}
	if err := t.ada.open(shiny, t.url(shiny, "/"), "!"+shinyGray+" && "+shinyLives); err != nil {
		return "", err
	}
	again, clicks, err := t.shinySays()
	if err != nil {
		return "", err
	}
	if again != process || clicks != "0 1" {
		return "", fmt.Errorf("process %s with %s clicks instead of %s with 0 1", again, clicks, process)
	}
	said := fmt.Sprintf(": gray %.1f s after the agent was told to stop, then the same process", gray.Seconds())
	return said, t.cluster.Whole(ctx, stepWithin)
}

// pauseNodes stops three agents in turn for five seconds, with default settings. Ada clicks during each pause. restartAgent has left her
// page at the door of the node after Shiny's.
func (t *trial) pauseNodes(ctx context.Context) (string, error) {
	own, err := t.shinyNode(ctx)
	if err != nil {
		return "", err
	}
	central, err := t.cluster.Leader(ctx)
	if err != nil {
		return "", err
	}
	if err := errors.Join(t.usher(ctx, []string{"setting", "unset", "node.fail_after"}), t.cluster.Whole(ctx, stepWithin)); err != nil {
		return "", err
	}
	for i, node := range []int{central, own, (own + 1) % nodes} {
		agent := t.cluster.Agents[node]
		if err := agent.Signal(syscall.SIGSTOP); err != nil {
			return "", err
		}
		_, err := t.ada.tabs[shiny].Eval(`document.querySelector("#add").click()`)
		time.Sleep(5 * time.Second)
		if err := errors.Join(err, agent.Signal(syscall.SIGCONT)); err != nil {
			return "", err
		}
		counted := fmt.Sprintf(`!%s && %s.endsWith(" %d %d")`, shinyGray, shinySays, i+1, i+2)
		if err := errors.Join(t.cluster.Whole(ctx, stepWithin), t.ada.sees(shiny, counted)); err != nil {
			return "", fmt.Errorf("after a pause of %s: %w", agent.Name, err)
		}
	}
	return "", t.usher(ctx, []string{"setting", "set", "node.fail_after", "1m"})
}

// awaitShiny waits until door would route users to the Shiny on node. A door that detected the node's failure itself notices its
// return later than gossip does, and moves sessions until then.
func (t *trial) awaitShiny(ctx context.Context, node, door int) error {
	if err := t.cluster.Whole(ctx, stepWithin); err != nil {
		return err
	}
	name := t.cluster.Agents[node].Name
	return cluster.Until(ctx, stepWithin, "the door considers "+name+" reachable", func(ctx context.Context) error {
		r, err := t.cluster.Agents[door].Client.ExplainRoute(ctx, api.RouteQuery{User: "ada", Document: "shiny:any"}, "")
		if err == nil && !slices.ContainsFunc(r.Engines, func(e api.RouteEngine) bool {
			return e.Node.Name == name && e.Engine.Name() == "shiny" && e.Verdict != api.RouteOut
		}) {
			return fmt.Errorf("the route's engines are %+v", r.Engines)
		}
		return err
	})
}

// cookies returns the Cookie header that Ada's browser would send to url.
func (p *person) cookies(url string) (string, error) {
	var all struct {
		Cookies []struct{ Name, Value string }
	}
	for _, tab := range p.tabs { // any tab will do, because they share their cookies
		if err := tab.Do("Network.getCookies", map[string]any{"urls": []string{url}}, &all); err != nil {
			return "", err
		}
		break
	}
	var out []string
	for _, c := range all.Cookies {
		out = append(out, c.Name+"="+c.Value)
	}
	return strings.Join(out, "; "), nil
}

// signOut signs Ada out at one host (Jupyter's, if it is installed), and checks that her sessions, WebSockets and event streams end
// at all hosts and doors.
func (t *trial) signOut(ctx context.Context) (string, error) {
	others, err := t.keepOpen(ctx)
	if err != nil {
		return "", err
	}
	host := jupyter
	if t.jupyter == nil {
		host = builtin
	}
	out, err := t.ada.browser.Open()
	if err != nil {
		return "", err
	}
	begun := time.Now()
	if err := out.Go(t.url(host, "/usher/sign-out")); err != nil {
		return "", err
	}
	if err := out.Until(stepWithin, `document.body?.textContent.includes("You are signed out")`); err != nil {
		return "", err
	}
	said := time.Now()
	for range others.count {
		select {
		case at := <-others.ended:
			if at.Sub(said) > 2*time.Second {
				return "", fmt.Errorf("a connection stayed open for %s after she signed out", at.Sub(said))
			}
		case <-time.After(stepWithin):
			return "", errors.New("a WebSocket or event stream is still open")
		}
	}
	for host, tab := range t.ada.tabs {
		// The time limit was checked above. How soon a tab notices depends on the browser.
		if err := tab.Until(stepWithin, fmt.Sprintf("live.filter(s => s.began < %d).every(s => s.ended)", begun.UnixMilli())); err != nil {
			all, _ := tab.Eval("JSON.stringify(live)")
			return "", fmt.Errorf("a WebSocket of %s is still open after %d: %s", host, said.UnixMilli(), all)
		}
		if got, err := tab.Eval(`fetch("/").then(a => a.status)`); err != nil || got != "401" {
			return "", errors.Join(err, fmt.Errorf("fetch at %s after the sign-out = %s, want 401", host, got))
		}
	}
	time.Sleep(time.Until(said.Add(2 * time.Second))) // the documented time limit
	left, err := t.sessions(ctx, "ada")
	if err == nil && len(left) > 0 {
		err = fmt.Errorf("%d of her sessions are left", len(left))
	}
	return fmt.Sprintf(": also %d WebSockets and streams at three doors", others.count), err
}

// trust returns a client TLS configuration that trusts the doors and has no fixed server name.
func (t *trial) trust(protocols ...string) (*tls.Config, error) {
	config, err := cluster.Trusting(t.cert.Cert, protocols...)
	if err == nil {
		config.ServerName = ""
	}
	return config, err
}
