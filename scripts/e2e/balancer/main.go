//go:build linux

// Command balancer drives Chromium for the part "hangs" of run.sh. It prints a line of counts for each event, as events.py does.
//
//	balancer BALANCER PROFILE-DIRECTORY
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/kit/devtools"
)

const (
	usersPerEvent = 3
	// duration covers the applications' door.head_timeout of a minute, and two reloads after it.
	duration = 95 * time.Second
	// stuckAfter is the greatest age of a user's page at the end.
	stuckAfter = 30 * time.Second
	leaveAfter = 20 * time.Second
	within     = time.Minute // a guard against a step that never ends
)

// impatience makes a page poll, and its user reload it every twelve seconds. The old page's polls stay open during a reload.
const impatience = `setTimeout(() => { fetch('/poll'); fetch('/poll?2') }, 3000); setInterval(() => location.reload(), 12000)`

// eagerness makes a page poll without waiting for the responses, which uses up the browser's connections.
const eagerness = `; setInterval(() => fetch('/poll?' + Date.now()), 2000)`

// event is a fault of the first server of an application. The applications are independent, so all events happen at once.
type event struct {
	name, application string
	port              int
	order             string // for hung.py

	users []string // the URLs of their pages
}

func main() {
	if err := run(context.Background(), os.Args[1], os.Args[2]); err != nil {
		fmt.Fprintln(os.Stderr, "balancer:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, balancer, profile string) error {
	b, err := devtools.Start(ctx, devtools.Find(), profile, "--host-resolver-rules=MAP *.example.com 10.0.0.100")
	if err != nil {
		return err
	}
	defer func() { _ = b.Close() }()

	events := []*event{
		{name: "one server deadlocks", application: "deadlock", port: 8001, order: "/hold?3600"},
		{name: "one holds a lock for 50 s", application: "lock", port: 8003, order: "/hold?50"},
		{name: "one needs 5 s for everything", application: "slow", port: 8005, order: "/delay?5"},
		{name: "one deadlocks, but sends 404", application: "routed", port: 8007, order: "/hold?3600"},
	}
	for _, e := range events {
		if err := e.addUsers(b); err != nil {
			return err
		}
	}
	leaver, err := events[0].arrive(b, "leaver")
	if err != nil {
		return err
	}

	ends := time.Now().Add(duration)
	for _, e := range events {
		e.begin(ctx)
	}
	if balancer == "usher" {
		_ = cadence.Sleep(ctx, leaveAfter)
		if err := events[0].leave(ctx, b, leaver); err != nil {
			return fmt.Errorf("a user opens /usher/leave: %w", err)
		}
	}
	_ = cadence.Sleep(ctx, time.Until(ends))
	return report(b, balancer, events)
}

func (e *event) url(path string) string {
	return "http://" + e.application + ".example.com:8080" + path
}

// arrive returns the page of a new user on the first server.
func (e *event) arrive(b *devtools.Browser, name string) (*devtools.Tab, error) {
	for range 30 {
		tab, err := b.OpenPrivate()
		if err != nil {
			return nil, err
		}
		if err := errors.Join(tab.Go(e.url("/?"+name)), tab.Until(within, "document.title")); err != nil {
			return nil, err
		}

		title, err := tab.Eval("document.title")
		if err != nil || strings.HasPrefix(title, fmt.Sprint(`"`, e.port)) {
			return tab, err
		}
		if err := tab.Go("about:blank"); err != nil {
			return nil, err
		}
	}
	return nil, fmt.Errorf("no new user of %s reaches its first server", e.application)
}

func (e *event) addUsers(b *devtools.Browser) error {
	for i := range usersPerEvent {
		name := fmt.Sprint("user", i)
		tab, err := e.arrive(b, name)
		if err != nil {
			return err
		}

		script := impatience
		if i == 0 {
			script += eagerness
		}
		_, err = tab.Eval(script)
		if err := errors.Join(err, tab.Before(script)); err != nil {
			return err
		}
		e.users = append(e.users, e.url("/?"+name))
	}
	return nil
}

// begin sends the order to the server, and does not wait for the response.
func (e *event) begin(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()

	r, _ := http.NewRequestWithContext(ctx, http.MethodGet, fmt.Sprint("http://10.0.0.3:", e.port, e.order), nil)
	if resp, err := http.DefaultClient.Do(r); err == nil {
		_ = resp.Body.Close()
	}
}

// leave ends the user's session, and expects a page of the second server at once.
func (e *event) leave(ctx context.Context, b *devtools.Browser, tab *devtools.Tab) error {
	if err := errors.Join(tab.Go(e.url("/usher/leave")), tab.Until(within, "document.querySelector('button')")); err != nil {
		return err
	}
	_, err := tab.Eval("document.querySelector('button').click()")
	if err := errors.Join(err, tab.Until(within, "location.pathname == '/usher/left'")); err != nil {
		return err
	}

	// Navigating through the protocol would block for as long as the page hangs.
	if _, err := tab.Eval("setTimeout(() => location = '/?again')"); err != nil {
		return err
	}
	_ = cadence.Sleep(ctx, 5*time.Second)
	titles, err := titlesOf(b)
	if title := titles[e.url("/?again")]; err == nil && !strings.HasPrefix(title, fmt.Sprint(e.port+1, " ")) {
		return fmt.Errorf("the next page has the title %q, want a page of the healthy server", title)
	}
	return err
}

// titlesOf returns the titles of all pages by their URLs.
func titlesOf(b *devtools.Browser) (map[string]string, error) {
	var targets struct{ TargetInfos []struct{ URL, Title string } }
	err := b.Do("Target.getTargets", nil, &targets)

	titles := map[string]string{}
	for _, t := range targets.TargetInfos {
		titles[t.URL] = t.Title
	}
	return titles, err
}

// report prints how many users of each event have moved, and how many are stuck.
func report(b *devtools.Browser, balancer string, events []*event) error {
	titles, err := titlesOf(b)
	if err != nil {
		return err
	}

	for _, e := range events {
		moved, stuck := 0, 0
		for _, user := range e.users {
			var port int
			var loaded int64
			_, err := fmt.Sscan(titles[user], &port, &loaded)
			if err != nil || time.Since(time.Unix(loaded, 0)) > stuckAfter {
				stuck++
			} else if port != e.port {
				moved++
			}
		}

		row := map[string]any{"balancer": balancer, "event": e.name, "failed": 0, "moved": moved, "cut": 0, "stuck": stuck}
		if err := json.NewEncoder(os.Stdout).Encode(row); err != nil {
			return err
		}
	}
	return nil
}
