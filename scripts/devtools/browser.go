// Package devtools drives Chromium without a window, by the DevTools protocol, for everything that wants to know what
// real browsers do with usher. It belongs to one goroutine.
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

// Browser has pages, each a Tab.
type Browser struct {
	ctx    context.Context
	cmd    *exec.Cmd
	cancel context.CancelFunc
	conn   *websocket.Conn
	last   int             // number of the last call
	tabs   map[string]*Tab // by session
}

// Find is the program on PATH; "" for none.
func Find() string {
	for _, name := range []string{"chromium", "chromium-browser", "google-chrome"} {
		if path, err := exec.LookPath(name); err == nil {
			return path
		}
	}
	return ""
}

// Trust makes a browser believe a server that has this certificate.
func Trust(cert *x509.Certificate) string {
	hash := sha256.Sum256(cert.RawSubjectPublicKeyInfo)
	return "--ignore-certificate-errors-spki-list=" + base64.StdEncoding.EncodeToString(hash[:])
}

// Start starts a browser for which every name below example and test leads to this machine. It asks for English pages,
// unless more has another --accept-lang. profile is a directory that its caller removes. The browser ends with ctx, or by Close.
func Start(ctx context.Context, program, profile string, more ...string) (*Browser, error) {
	args := append([]string{
		"--headless=new", "--disable-gpu", "--disable-dev-shm-usage", "--no-first-run", "--disable-site-isolation-trials",
		"--disable-background-networking", "--disable-component-update", "--disable-sync", "--accept-lang=en-US",
		"--user-data-dir=" + profile, "--host-resolver-rules=MAP *.example 127.0.0.1, MAP *.test 127.0.0.1", "--remote-debugging-port=0",
	}, more...)
	if os.Geteuid() == 0 { // for whom it starts in no other way
		args = append(args, "--no-sandbox")
	}
	b := &Browser{tabs: map[string]*Tab{}}
	b.ctx, b.cancel = context.WithCancel(ctx)
	b.cmd = exec.CommandContext(b.ctx, program, append(args, "about:blank")...)
	b.cmd.WaitDelay = 10 * time.Second // for children that keep its standard error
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
			if b.conn, _, err = websocket.Dial(b.ctx, url, nil); err != nil { //nolint:bodyclose // websocket.Dial: it need not be
				return nil, errors.Join(err, b.Close())
			}
			b.conn.SetReadLimit(16 << 20)
			go func() {
				for lines.Scan() { // or it would wait for somebody to read
				}
			}()
			return b, nil
		}
	}
	return nil, errors.Join(errors.New("chromium ended, or did not say where its DevTools listen"), lines.Err(), b.Close())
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
	_ = b.cmd.Wait() // how it ended says nothing
	return nil
}

var errRefused = errors.New("chromium refuses")

// Do calls a method of the protocol that is for the browser as a whole.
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
		case answer.ID != b.last:
			if tab := b.tabs[answer.SessionID]; tab != nil {
				tab.hear(answer.event)
			}
			continue
		case answer.Error != nil && strings.Contains(answer.Error.Message, "navigated or closed"): // while the script ran, or by it
			return nil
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
