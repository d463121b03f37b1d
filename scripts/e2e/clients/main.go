//go:build unix

// Command clients is the helper program of run.sh in this folder. It controls Chromium through the DevTools protocol, and acts as a TCP
// load balancer. It reads one command per line from standard input, and replies to each with "ok VALUE" or "failed REASON":
//
//	open URL          load a page and wait until it is complete
//	ask JS            evaluate an expression, awaiting a promise
//	until SECONDS JS  wait until the value is neither empty nor false, and print it
//	listen            start the load balancer and print its address
//	lead HOST:PORT    send the load balancer's new connections to this address
//	quit              exit, as at the end of the input
//
// `clients ports N` prints N free ports, and `clients engine NAME PORT` runs an engine that describes the requests it receives.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/devtools"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "clients:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	if len(args) == 2 && args[0] == "ports" {
		return ports(args[1])
	}
	if len(args) == 3 && args[0] == "engine" {
		return serveEngine(ctx, args[1], net.JoinHostPort("127.0.0.1", args[2]))
	}
	flags := flag.NewFlagSet("clients", flag.ContinueOnError)
	program := flags.String("chromium", "chromium", "the browser")
	profile := flags.String("profile", "", "an empty directory for the browser's profile")
	if err := flags.Parse(args); err != nil {
		return err
	}
	b, err := startBrowser(ctx, *program, *profile)
	if err != nil {
		return fmt.Errorf("start the browser: %w", err)
	}
	defer func() { _ = b.Close() }()
	d := &driver{browser: b}
	defer func() { d.balancer.Close() }()
	return d.serve(ctx, os.Stdin, os.Stdout)
}

// ports prints free ports. They are released before they are used, so another process may take one first.
func ports(count string) error {
	n, err := strconv.Atoi(count)
	if err != nil || n < 1 || n > 100 {
		return fmt.Errorf("ports wants a number from 1 to 100, not %q", count)
	}
	for range n {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return fmt.Errorf("listen: %w", err)
		}
		defer l.Close() // closed only at the end, so that the ports differ
		fmt.Println(l.Addr().(*net.TCPAddr).Port)
	}
	return nil
}

// driver carries out the commands, one after the other.
type driver struct {
	browser  *browser
	balancer *cluster.Balancer
}

func (d *driver) serve(ctx context.Context, from io.Reader, to io.Writer) error {
	lines := bufio.NewScanner(from)
	for lines.Scan() && lines.Text() != "quit" {
		said, err := d.do(ctx, lines.Text())
		answer := "ok " + said
		if err != nil {
			answer = "failed " + err.Error()
		}
		if _, err := fmt.Fprintln(to, strings.ReplaceAll(answer, "\n", " ")); err != nil {
			return err
		}
	}
	return lines.Err()
}

func (d *driver) do(ctx context.Context, line string) (string, error) {
	verb, rest, _ := strings.Cut(line, " ")
	switch verb {
	case "open":
		return "", d.browser.open(rest)
	case "ask":
		return d.browser.ask(rest)
	case "until":
		return d.until(ctx, rest)
	case "listen":
		b, err := cluster.OpenBalancer()
		if err != nil {
			return "", err
		}
		d.balancer.Close()
		d.balancer = b
		return b.Address(), nil
	case "lead":
		if d.balancer == nil {
			return "", fmt.Errorf("lead: there is no balancer; listen first")
		}
		d.balancer.Lead(rest)
		return "", nil
	default:
		return "", fmt.Errorf("unknown command %q", verb)
	}
}

func (d *driver) until(ctx context.Context, rest string) (string, error) {
	count, js, _ := strings.Cut(rest, " ")
	seconds, err := strconv.ParseFloat(count, 64)
	if err != nil {
		return "", fmt.Errorf("until wants seconds first: %w", err)
	}
	// A context would not do here, because its expiry would close the DevTools connection.
	over := time.After(time.Duration(seconds * float64(time.Second)))
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for {
		value, err := d.browser.ask(js)
		switch {
		case err == nil && value != "" && value != "false" && value != "null":
			return value, nil
		case err != nil:
			value = err.Error() // keep polling: evaluation can fail temporarily, for example during a navigation
		}
		select {
		case <-tick.C:
		case <-over:
			return "", fmt.Errorf("not within %s s; last: %s", count, value)
		case <-ctx.Done():
			return "", ctx.Err()
		}
	}
}

// browser is a Chromium instance with a single tab.
type browser struct {
	*devtools.Browser
	page *devtools.Tab
}

func startBrowser(ctx context.Context, program, profile string) (*browser, error) {
	b, err := devtools.Start(ctx, program, profile)
	if err != nil {
		return nil, err
	}
	page, err := b.Open()
	if err == nil { // a beforeunload prompt, such as Jupyter's, would block navigation
		err = page.Before(`addEventListener("beforeunload", e => e.stopImmediatePropagation(), true)`)
	}
	if err != nil {
		_ = b.Close()
		return nil, err
	}
	return &browser{b, page}, nil
}

// open navigates to url without a confirmation prompt, and waits until the page has loaded.
func (b *browser) open(url string) error {
	var went struct{ ErrorText string }
	if err := b.page.Do("Page.navigate", map[string]any{"url": url}, &went); err != nil {
		return err
	}
	if went.ErrorText != "" {
		return fmt.Errorf("open %s: %s", url, went.ErrorText)
	}
	_, err := b.page.Eval(`new Promise(r => document.readyState == "complete" ? r(1) : addEventListener("load", () => r(1)))`)
	return err
}

// ask evaluates an expression in the page. It returns a string result unchanged, and any other as JSON.
func (b *browser) ask(js string) (string, error) {
	said, err := b.page.Eval(js)
	var text string
	if json.Unmarshal([]byte(said), &text) == nil {
		return text, err
	}
	return said, err
}
