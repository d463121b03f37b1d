//go:build linux

package placement

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/bench/framework"
)

// These values are Chromium's.
const (
	userAgent  = "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/156.0.0.0 Safari/537.36"
	acceptPage = "text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,image/webp,image/apng,*/*;q=0.8," +
		"application/signed-exchange;v=b3;q=0.7"
	unloadDelay = 80 * time.Millisecond // from the response to a reload until the old page closes its WebSocket
)

const maxMessage = 1 << 20 // limits pages and WebSocket messages

var errImpatient = errors.New("the user has stopped waiting")

// tab is a Chromium with one tab, which has the page's scripts and styles in its cache. It is not safe for concurrent use.
type tab struct {
	protocol       framework.Protocol
	page           *url.URL
	pages, sockets *http.Client // They share the cookies, but a WebSocket never reuses a connection.
	background     sync.WaitGroup

	visited bool     // the next load is a reload
	session *session // nil if no page is open
	server  string   // the signature of the latest answer
}

// session is the WebSocket of one page.
type session struct {
	conn    *websocket.Conn
	asked   int
	answers chan string // closed when the WebSocket has ended
	failure error       // why it has ended; set before answers is closed
}

func newTab(protocol framework.Protocol, address string) *tab {
	jar, _ := cookiejar.New(nil) // never fails
	return &tab{
		protocol: protocol, page: &url.URL{Scheme: "http", Host: address, Path: "/"},
		pages:   &http.Client{Jar: jar, Transport: &http.Transport{}},
		sockets: &http.Client{Jar: jar, Transport: &http.Transport{}},
	}
}

// load loads or reloads the page, and waits for its first output.
func (t *tab) load(ctx context.Context) error {
	if err := t.navigate(ctx); err != nil {
		return err
	}
	if err := t.connect(ctx); err != nil {
		return err
	}
	return t.ask(ctx, 0, nil)
}

// navigate requests the page while the old one is still open. It returns when the old page has begun to close its WebSocket.
func (t *tab) navigate(ctx context.Context) error {
	h := http.Header{
		"User-Agent": {userAgent}, "Accept": {acceptPage}, "Upgrade-Insecure-Requests": {"1"},
		"Sec-Fetch-Mode": {"navigate"}, "Sec-Fetch-Dest": {"document"}, "Sec-Fetch-Site": {"none"}, "Sec-Fetch-User": {"?1"},
	}
	if t.visited {
		h.Set("Cache-Control", "max-age=0")
	}
	t.visited = true
	again, err := t.get(ctx, h)

	var unload sync.WaitGroup
	defer unload.Wait()
	if t.session != nil {
		unload.Go(func() {
			_ = cadence.Sleep(ctx, unloadDelay) // After a cancellation, the WebSocket closes at once.
			t.leave()
		})
	}

	// A page that reloads itself does not wait for the old one to close.
	for again {
		h = h.Clone()
		h.Del("Sec-Fetch-User")
		h.Set("Sec-Fetch-Site", "same-origin")
		h.Set("Referer", t.page.String())
		h.Set("Cache-Control", "max-age=0")
		again, err = t.get(ctx, h)
	}
	return err
}

// get requests the page once, and reports whether the response is a short page that only reloads itself.
func (t *tab) get(ctx context.Context, h http.Header) (again bool, err error) {
	// The client adds the cookies to the headers that it is given.
	resp, err := t.pages.Do((&http.Request{Method: http.MethodGet, URL: t.page, Header: h.Clone()}).WithContext(ctx))
	if err != nil {
		return false, err
	}
	defer resp.Body.Close()

	body, err := io.ReadAll(io.LimitReader(resp.Body, maxMessage))
	if err != nil {
		return false, fmt.Errorf("read the page: %w", err)
	}
	if resp.StatusCode != http.StatusOK {
		return false, fmt.Errorf("the page's status is %s", resp.Status)
	}

	isShortPage := len(body) < 4<<10 && strings.HasPrefix(resp.Header.Get("Content-Type"), "text/html")
	return isShortPage && bytes.Contains(body, []byte("location.reload()")), nil
}

func (t *tab) connect(ctx context.Context) error {
	path, subprotocols := t.protocol.Socket()
	conn, _, err := websocket.Dial(ctx, t.page.String()+path, &websocket.DialOptions{
		HTTPClient: t.sockets, Subprotocols: subprotocols, CompressionMode: websocket.CompressionContextTakeover,
		HTTPHeader: http.Header{"User-Agent": {userAgent}, "Origin": {"http://" + t.page.Host}},
	})
	if err != nil {
		return err
	}
	conn.SetReadLimit(maxMessage)

	s := &session{conn: conn, answers: make(chan string, 1)}
	t.session = s
	t.background.Go(func() { s.read(context.WithoutCancel(ctx), t.protocol) })
	return nil
}

// read receives the app's answers until the WebSocket ends. It runs between questions too, because it also responds to pings.
func (s *session) read(ctx context.Context, protocol framework.Protocol) {
	defer close(s.answers)

	var latest string
	for {
		var message []byte
		if _, message, s.failure = s.conn.Read(ctx); s.failure != nil {
			return
		}

		answer, done := protocol.Decode(message)
		if answer != "" {
			latest = answer
		}
		if done {
			s.answers <- latest // There is room, because each question has one answer.
		}
	}
}

// ask blocks the page's server for the given time, and waits for the result. It returns errImpatient if giveUp fires first.
// After any error, the page must be reloaded.
func (t *tab) ask(ctx context.Context, block time.Duration, giveUp <-chan time.Time) error {
	s := t.session
	question := framework.Question{Serial: s.asked, Block: block}
	s.asked++

	kind, message := t.protocol.Encode(t.page, question)
	if err := s.conn.Write(ctx, kind, message); err != nil {
		return err
	}

	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-giveUp:
		return errImpatient
	case answer, ok := <-s.answers:
		if !ok {
			return fmt.Errorf("the WebSocket has closed: %w", s.failure)
		}
		server, matches := strings.CutPrefix(answer, question.String()+signaturePrefix)
		if !matches {
			return fmt.Errorf("the app answered %q to %q", answer, question)
		}
		t.server = server
		return nil
	}
}

// leave sends the open page's close frame, without waiting for the server's.
func (t *tab) leave() {
	if s := t.session; s != nil {
		t.session = nil
		t.background.Go(func() { _ = s.conn.Close(websocket.StatusGoingAway, "") }) // The server may be blocked.
	}
}

func (t *tab) close() {
	t.leave()
	t.background.Wait()
	t.pages.CloseIdleConnections()
	t.sockets.CloseIdleConnections()
}
