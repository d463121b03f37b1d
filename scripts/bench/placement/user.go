//go:build linux

package placement

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/base/cadence"
)

// responseTimeout only guards against a hang: an overloaded engine makes its users wait for many seconds.
const responseTimeout = 2 * time.Minute

// window is the measured part of a run.
type window struct {
	start    time.Time // when the run began
	from, to time.Duration
}

// play runs one user's session at a door. It adds the wait for each request sent within the window to waits, and the
// delays of its own timers to late. It returns an error if a request fails or reaches another engine than the first.
func play(ctx context.Context, u user, sockets bool, door string, w window, waits, late *durations) error {
	b := &browser{door: door, cookies: map[string]string{}}
	defer b.close()
	var home string
	due := u.arrives
	for _, think := range u.thinks {
		if due >= min(u.leaves, w.to) {
			break
		}
		if err := cadence.Sleep(ctx, due-time.Since(w.start)); err != nil {
			return err
		}
		late.add(time.Since(w.start) - due)
		if b.conn == nil {
			if err := b.open(ctx, sockets); err != nil {
				return err
			}
		}
		sent := time.Since(w.start)
		engine, err := b.request(ctx, u.cost)
		if err != nil {
			return err
		}
		received := time.Since(w.start)
		if home != "" && engine != home {
			return fmt.Errorf("a session moved from engine %s to %s", home, engine)
		}
		if sent >= w.from && sent < w.to {
			waits.add(received - sent)
		}
		home, due = engine, received+think
	}
	return nil
}

// browser is one user's connections and cookies. It writes requests itself because http.Client would take processor
// time from the balancers.
type browser struct {
	door    string
	cookies map[string]string // NAME=VALUE by name
	conn    net.Conn
	reader  *bufio.Reader
	socket  *websocket.Conn // nil if the work is sent as HTTP requests
}

// open connects to the door. With sockets, it also fetches a page for the cookie and opens the WebSocket.
func (b *browser) open(ctx context.Context, sockets bool) error {
	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", b.door)
	if err != nil {
		return err
	}
	b.conn, b.reader = conn, bufio.NewReader(conn)
	if !sockets {
		return nil
	}
	if _, err := b.request(ctx, 0); err != nil {
		return err
	}
	options := &websocket.DialOptions{HTTPHeader: http.Header{"Cookie": {b.cookie()}}}
	b.socket, _, err = websocket.Dial(ctx, "ws://"+b.door+"/socket", options)
	return err
}

func (b *browser) cookie() string { return strings.Join(slices.Collect(maps.Values(b.cookies)), "; ") }

// request sends one piece of work and returns the address of the engine that did it.
func (b *browser) request(ctx context.Context, cost time.Duration) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	if b.socket != nil {
		if err := b.socket.Write(ctx, websocket.MessageText, []byte(cost.String())); err != nil {
			return "", err
		}
		_, engine, err := b.socket.Read(ctx)
		return string(engine), err
	}
	defer context.AfterFunc(ctx, func() { b.conn.Close() })()
	if _, err := fmt.Fprintf(b.conn, "GET /?%s HTTP/1.1\r\nHost: %s\r\nCookie: %s\r\n\r\n", cost, b.door, b.cookie()); err != nil {
		return "", err
	}
	resp, err := http.ReadResponse(b.reader, nil)
	if err != nil {
		return "", err
	}
	for _, c := range resp.Cookies() {
		b.cookies[c.Name] = c.Name + "=" + c.Value
	}
	body, err := io.ReadAll(io.LimitReader(resp.Body, 1<<10))
	if resp.StatusCode != http.StatusOK {
		return "", fmt.Errorf("the response is %s: %s", resp.Status, body)
	}
	return string(body), err
}

func (b *browser) close() {
	if b.socket != nil {
		b.socket.Close(websocket.StatusGoingAway, "")
	}
	if b.conn != nil {
		b.conn.Close()
	}
}
