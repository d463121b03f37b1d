//go:build linux

package apps

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"regexp"
	"sync"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/bench/framework"
)

const (
	maxBody     = 64 << 20
	reloadAfter = 500 * time.Millisecond // as the script of the waiting page does
)

// assetLinks matches the addresses of a page's scripts and styles.
var assetLinks = regexp.MustCompile(`<(?:script|link)\b[^>]*\b(?:src|href)="([^":]+\.(?:js|css))"`)

// user is a browser with one tab, no cookies and an empty cache. It is not safe for concurrent use.
type user struct {
	client *http.Client
	page   *url.URL

	socket  *websocket.Conn
	reader  sync.WaitGroup
	answers chan string // closed when the WebSocket has failed
	failure error       // why it has failed; set before answers is closed
	asked   int
	pageID  string // from the greeting of an engine that resumes pages
	got     int    // the number of the app's messages
}

func newUser(t target) *user {
	jar, _ := cookiejar.New(nil) // never fails
	return &user{page: &url.URL{Scheme: "http", Host: host, Path: t.path}, client: &http.Client{Jar: jar, Transport: &http.Transport{
		MaxConnsPerHost: 6, MaxIdleConnsPerHost: 6, IdleConnTimeout: 2 * time.Second, // Shiny closes a connection after 5 idle seconds
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, t.addr)
		},
	}}}
}

func (u *user) close() {
	if u.socket != nil {
		_ = u.socket.Close(websocket.StatusGoingAway, "") // The server may be blocked or gone.
		u.reader.Wait()
	}
	u.client.CloseIdleConnections()
}

// response is a complete response. Its body is as it was sent.
type response struct {
	status  int
	gzipped bool
	body    []byte
}

func (u *user) get(ctx context.Context, link string, h http.Header) (response, error) {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	to, err := u.page.Parse(link)
	if err != nil {
		return response{}, err
	}
	h.Set("Accept-Encoding", "gzip, deflate")
	resp, err := u.client.Do((&http.Request{Method: http.MethodGet, URL: to, Header: h}).WithContext(ctx))
	if err != nil {
		return response{}, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxBody))
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("GET %s: %s: %.200s", to, resp.Status, body)
	}
	return response{resp.StatusCode, resp.Header.Get("Content-Encoding") == "gzip", body}, err
}

// load loads the page, reloading it for as long as it is the waiting page, and then its scripts and styles.
func (u *user) load(ctx context.Context) (page response, assets []response, err error) {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	page, err = u.get(ctx, "", http.Header{"Accept": {"text/html"}})
	for page.status == http.StatusServiceUnavailable && cadence.Sleep(ctx, reloadAfter) == nil {
		page, err = u.get(ctx, "", http.Header{"Accept": {"text/html"}, "Cache-Control": {"max-age=0"}, "Referer": {u.page.String()}})
	}
	if err != nil {
		return page, nil, err
	}
	text := page.body
	if page.gzipped {
		r, err := gzip.NewReader(bytes.NewReader(text))
		if err == nil {
			text, err = io.ReadAll(io.LimitReader(r, maxBody))
		}
		if err != nil {
			return page, nil, fmt.Errorf("decompress the page: %w", err)
		}
	}
	links := assetLinks.FindAllSubmatch(text, -1)
	if len(links) == 0 {
		return page, nil, fmt.Errorf("the page has no scripts: %.200s", text)
	}
	assets, errs := make([]response, len(links)), make([]error, len(links))
	var wg sync.WaitGroup
	for i, link := range links {
		wg.Go(func() {
			assets[i], errs[i] = u.get(ctx, string(link[1]), http.Header{"Accept": {"*/*"}, "Referer": {u.page.String()}})
		})
	}
	wg.Wait()
	return page, assets, errors.Join(errs...)
}

// open loads a Shiny app and connects to it. It returns the time until the page shows its first output.
func (u *user) open(ctx context.Context) (time.Duration, error) {
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	if _, _, err := u.load(ctx); err != nil {
		return 0, err
	}
	err := u.begin(ctx)
	return time.Since(began), err
}

// connect opens the page's WebSocket as the script for resuming does. Other servers ignore its query.
func (u *user) connect(ctx context.Context, query string) error {
	socket, _, err := websocket.Dial(ctx, u.page.String()+"websocket/?usher-resume="+query, &websocket.DialOptions{
		HTTPClient: u.client, HTTPHeader: http.Header{"Origin": {"http://" + host}},
	})
	if err != nil {
		return err
	}
	u.socket, u.answers = socket, make(chan string, 1)
	u.reader.Go(func() { u.read(context.WithoutCancel(ctx)) })
	return nil
}

// begin opens a Shiny session, and waits for its first output.
func (u *user) begin(ctx context.Context) error {
	if err := u.connect(ctx, "new"); err != nil {
		return err
	}
	return u.exchange(ctx, framework.Question{})
}

// read receives the app's answers. It runs between questions too, because the server closes a WebSocket that ignores its pings.
func (u *user) read(ctx context.Context) {
	defer close(u.answers)
	for {
		var text []byte
		if _, text, u.failure = u.socket.Read(ctx); u.failure != nil {
			return
		}
		if control, ok := bytes.CutPrefix(text, []byte("usher:")); ok || len(text) == 0 {
			_ = json.Unmarshal(control, &struct{ ID *string }{&u.pageID}) // Only a greeting has one.
			if !bytes.Contains(control, []byte(u.pageID)) {
				_ = u.socket.Write(ctx, websocket.MessageText, nil) // The next read notices a failure.
			}
			continue
		}
		u.got++
		if answer, done := (framework.Shiny{}).Decode(text); done {
			u.answers <- answer // There is room, because each question has one answer.
		}
	}
}

// ask changes an input, which blocks the process for the given time. It returns when the output has changed.
func (u *user) ask(ctx context.Context, block time.Duration) error {
	u.asked++
	return u.exchange(ctx, framework.Question{Serial: u.asked, Block: block})
}

func (u *user) exchange(ctx context.Context, question framework.Question) error {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	kind, text := framework.Shiny{}.Encode(u.page, question)
	if err := u.socket.Write(ctx, kind, text); err != nil {
		return err
	}
	select {
	case <-ctx.Done():
		return fmt.Errorf("wait for the answer to %q: %w", question, ctx.Err())
	case answer, ok := <-u.answers:
		if !ok {
			return fmt.Errorf("the WebSocket has closed: %w", u.failure)
		} else if answer != question.String() {
			return fmt.Errorf("the app answered %q to %q", answer, question)
		}
		return nil
	}
}
