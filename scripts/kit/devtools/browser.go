// Package devtools drives headless Chromium through the DevTools protocol. Its types are not safe for concurrent use.
package devtools

import (
	"bufio"
	"context"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/coder/websocket"
	"github.com/coder/websocket/wsjson"
)

// Browser is a running Chromium process.
type Browser struct {
	ctx    context.Context
	cmd    *exec.Cmd
	cancel context.CancelFunc
	conn   *websocket.Conn
	last   int             // number of the last call
	tabs   map[string]*Tab // by session
}

// Find returns the path of Chromium or Chrome, or "" if neither is on PATH.
func Find() string {
	for _, name := range []string{"chromium", "chromium-browser", "google-chrome"} {
		if path, err := exec.LookPath(name); err == nil {
			return path
		}
	}
	return ""
}

// Trust returns a flag that makes the browser trust cert.
func Trust(cert *x509.Certificate) string {
	hash := sha256.Sum256(cert.RawSubjectPublicKeyInfo)
	return "--ignore-certificate-errors-spki-list=" + base64.StdEncoding.EncodeToString(hash[:])
}

// Start starts a browser that resolves *.example and *.test to loopback. It requests English pages unless more has another
// --accept-lang. The caller must remove the profile directory. The browser runs until ctx ends or Close is called.
func Start(ctx context.Context, program, profile string, more ...string) (*Browser, error) {
	args := append([]string{
		"--headless=new", "--disable-gpu", "--disable-dev-shm-usage", "--no-first-run", "--disable-site-isolation-trials",
		"--disable-background-networking", "--disable-component-update", "--disable-sync", "--accept-lang=en-US",
		"--user-data-dir=" + profile, "--host-resolver-rules=MAP *.example 127.0.0.1, MAP *.test 127.0.0.1", "--remote-debugging-port=0",
	}, more...)
	if os.Geteuid() == 0 { // as root, Chromium starts only without its sandbox
		args = append(args, "--no-sandbox")
	}
	b := &Browser{tabs: map[string]*Tab{}}
	b.ctx, b.cancel = context.WithCancel(ctx)
	b.cmd = exec.CommandContext(b.ctx, program, append(args, "about:blank")...)
	b.cmd.WaitDelay = 10 * time.Second // in case child processes keep its standard error open
	said, err := b.cmd.StderrPipe()
	if err != nil {
		return nil, errors.Join(err, b.Close())
	}
	if err := b.cmd.Start(); err != nil {
		return nil, errors.Join(err, b.Close())
	}
	lines := bufio.NewScanner(said)
	for lines.Scan() {
		if _, url, ok := strings.Cut(lines.Text(), "DevTools listening on "); ok {
			if b.conn, _, err = websocket.Dial(b.ctx, url, nil); err != nil { //nolint:bodyclose // Dial closes the body
				return nil, errors.Join(err, b.Close())
			}
			b.conn.SetReadLimit(16 << 20)
			go func() {
				for lines.Scan() { // drain the pipe, or Chromium would block
				}
			}()
			return b, nil
		}
	}
	return nil, errors.Join(errors.New("chromium exited or did not print its DevTools address"), lines.Err(), b.Close())
}

// Close ends the browser.
func (b *Browser) Close() error {
	defer b.cancel()
	if b.cmd.Process == nil {
		return nil
	}
	if b.conn == nil || wsjson.Write(b.ctx, b.conn, map[string]any{"id": 0, "method": "Browser.close"}) != nil {
		b.cancel()
	}
	_ = b.cmd.Wait() // the exit status is irrelevant
	return nil
}

var errRefused = errors.New("chromium refuses")

// Do calls a browser-level method of the DevTools protocol.
func (b *Browser) Do(method string, in, out any) error { return b.do("", method, in, out) }

func (b *Browser) do(session, method string, in, out any) error {
	b.last++
	call := map[string]any{"id": b.last, "method": method}
	if in != nil {
		call["params"] = in
	}
	if session != "" {
		call["sessionId"] = session
	}
	if err := wsjson.Write(b.ctx, b.conn, call); err != nil {
		return fmt.Errorf("%s: %w", method, err)
	}
	for {
		var answer struct {
			ID     int
			Result json.RawMessage
			Error  *struct{ Message string }
			event
		}
		err := wsjson.Read(b.ctx, b.conn, &answer)
		switch {
		case err != nil:
			return fmt.Errorf("%s: %w", method, err)
		case answer.ID != b.last: // an event, not the reply
			if tab := b.tabs[answer.SessionID]; tab != nil {
				tab.hear(answer.event)
			}
			continue
		case answer.Error != nil && strings.Contains(answer.Error.Message, "navigated or closed"):
			return nil // the page was left while the script ran
		case answer.Error != nil:
			return fmt.Errorf("%s: %w: %s", method, errRefused, answer.Error.Message)
		case out == nil:
			return nil
		}
		if err := json.Unmarshal(answer.Result, out); err != nil {
			return fmt.Errorf("%s: %w", method, err)
		}
		return nil
	}
}
