package e2e

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"
	"github.com/coder/websocket/wsjson"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// firefox is a framingBrowser, driven by WebDriver BiDi.
type firefox struct {
	t    *testing.T
	conn *websocket.Conn
	last int // number of the last command
	tab  string
}

// startFirefox starts a Firefox that resolves the given hosts to this machine.
func startFirefox(t *testing.T, program string, hosts ...string) *firefox {
	t.Helper()
	profile := t.TempDir()
	prefs := fmt.Sprintf(`user_pref("network.dns.localDomains", %q); user_pref("network.proxy.type", 0); user_pref("intl.accept_languages", "en");
		user_pref("dom.disable_open_during_load", true); user_pref("network.cookie.cookieBehavior", 5); // both as users have them
		`, strings.Join(hosts, ","))
	testkit.OK(t, os.WriteFile(filepath.Join(profile, "user.js"), []byte(prefs), 0o600))
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 10*time.Minute)
	cmd := exec.CommandContext(ctx, program, "--headless", "--no-remote", "--profile", profile, "--remote-debugging-port", "0")
	cmd.Env, cmd.WaitDelay = append(os.Environ(), "HOME="+profile), 10*time.Second
	said, err := cmd.StderrPipe()
	if err == nil {
		err = cmd.Start()
	}
	f := &firefox{t: t}
	t.Cleanup(func() {
		if f.conn == nil || wsjson.Write(ctx, f.conn, map[string]any{"id": 0, "method": "browser.close", "params": struct{}{}}) != nil {
			cancel()
		}
		_ = cmd.Wait() // the exit status does not matter
		cancel()
	})
	testkit.OK(t, err)
	lines := bufio.NewScanner(said)
	for f.conn == nil {
		if !lines.Scan() {
			t.Fatal("Firefox exited before it printed its WebDriver address")
		}
		if _, address, ok := strings.Cut(lines.Text(), "WebDriver BiDi listening on "); ok {
			if f.conn, _, err = websocket.Dial(ctx, address+"/session", nil); err != nil { //nolint:bodyclose // Dial closes the body
				t.Fatal(err)
			}
		}
	}
	go func() {
		for lines.Scan() { // drain the output, or Firefox would block
		}
	}()
	var tab struct{ Context string }
	capabilities := map[string]any{"alwaysMatch": map[string]any{"acceptInsecureCerts": true}}
	if !f.do("session.new", map[string]any{"capabilities": capabilities}, &struct{}{}) ||
		!f.do("browsingContext.create", map[string]any{"type": "tab"}, &tab) {
		t.Fatal("Firefox refused to start a session or to open a tab")
	}
	f.tab = tab.Context
	return f
}

// do sends a command. It returns false if Firefox rejects it, which happens during navigation.
func (f *firefox) do(method string, in, out any) bool {
	f.t.Helper()
	f.last++
	testkit.OK(f.t, wsjson.Write(f.t.Context(), f.conn, map[string]any{"id": f.last, "method": method, "params": in}))
	var answer struct {
		ID      int
		Message string
		Result  json.RawMessage
	}
	for answer.ID != f.last {
		testkit.OK(f.t, wsjson.Read(f.t.Context(), f.conn, &answer))
	}
	if answer.Result == nil {
		f.t.Logf("%s: %s", method, answer.Message)
		return false
	}
	return json.Unmarshal(answer.Result, out) == nil
}

func (f *firefox) visit(address string) {
	f.do("browsingContext.navigate", map[string]any{"context": f.tab, "url": address, "wait": "complete"}, &struct{}{})
}

func (f *firefox) eval(where, script string) string {
	var out struct {
		Result struct{ Value json.RawMessage }
	}
	f.do("script.evaluate", map[string]any{"expression": script, "target": map[string]string{"context": where}, "awaitPromise": true}, &out)
	return string(out.Result.Value)
}

func (f *firefox) inPage(script string) string { return f.eval(f.tab, script) }

type firefoxPage struct {
	Context  string
	Children []firefoxPage
}

func (f *firefox) pages() []firefoxPage {
	var tree struct{ Contexts []firefoxPage }
	f.do("browsingContext.getTree", struct{}{}, &tree)
	return tree.Contexts
}

func (f *firefox) inFrame(script string) string { return f.eval(f.frame(), script) }

// pressButton clicks the frame's button with the mouse, because a scripted click may not open a window.
func (f *firefox) pressButton() {
	f.t.Helper()
	var found struct{ Nodes []struct{ SharedID string } }
	frame := f.frame()
	locator := map[string]string{"type": "css", "value": "button"}
	f.do("browsingContext.locateNodes", map[string]any{"context": frame, "locator": locator}, &found)
	if len(found.Nodes) == 0 {
		f.t.Fatal("the frame has no button")
	}
	button := map[string]any{"type": "element", "element": map[string]string{"sharedId": found.Nodes[0].SharedID}}
	steps := []map[string]any{
		{"type": "pointerMove", "x": 0, "y": 0, "origin": button}, {"type": "pointerDown", "button": 0}, {"type": "pointerUp", "button": 0},
	}
	mouse := map[string]any{"type": "pointer", "id": "mouse", "actions": steps}
	f.do("input.performActions", map[string]any{"context": frame, "actions": []map[string]any{mouse}}, &struct{}{})
}

// frame returns the frame's context ID, or "" if there is no frame yet.
func (f *firefox) frame() string {
	for _, p := range f.pages() {
		if p.Context == f.tab && len(p.Children) > 0 {
			return p.Children[0].Context
		}
	}
	return ""
}

func (f *firefox) hasWindow(title string) bool {
	for _, p := range f.pages() {
		if f.eval(p.Context, "document.title") == strconv.Quote(title) {
			return true
		}
	}
	return false
}

// TestFramedAppWorksInFirefox is TestFramedAppWorksWithoutThirdPartyCookies in Firefox.
func TestFramedAppWorksInFirefox(t *testing.T) {
	testtier.E2E(t, "needs Firefox, and is run by scripts/e2e/firefox/run.sh")
	program := os.Getenv("USHER_FIREFOX")
	if program == "" {
		t.Skip("by hand: scripts/e2e/firefox/run.sh runs it")
	}
	f, _ := newFramedBoard(t, intranetHost)
	f.try(startFirefox(t, program, boardHost, intranetHost, strangerHost, neighborHost))
}
