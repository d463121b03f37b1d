//go:build unix

package main

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/scripts/kit/cluster"
)

// userAddress differs from the proxies' address, so the test can tell which of the two the door recorded.
const userAddress = "127.0.0.9"

// internalHost belongs to an application without engines, so a request fails if its forged X-Forwarded-Host reaches a door that trusts it.
const internalHost = "hr.internal"

const stepWithin = 20 * time.Second

// user is a client of one proxy that handles cookies like a browser.
type user struct {
	url     string
	any, h1 *http.Client // any uses HTTP/2 if the proxy offers it; h1 never does
	cookies map[string]*http.Cookie
	engines map[string]bool // the engines that have responded
	askedAs map[string]bool // the schemes and hosts that the engines saw
	data    []byte
	seen    chan<- struct{}
}

func newUser(address, certFile string) (*user, error) {
	_, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	u := &user{url: "https://" + net.JoinHostPort(cluster.ServerName, port), cookies: map[string]*http.Cookie{},
		engines: map[string]bool{}, askedAs: map[string]bool{}}
	for client, protocols := range map[**http.Client][]string{&u.any: {"h2", "http/1.1"}, &u.h1: {"http/1.1"}} {
		trust, err := cluster.Trusting(certFile, protocols...)
		if err != nil {
			return nil, err
		}
		dialer := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(userAddress)}}
		*client = &http.Client{Transport: &http.Transport{
			TLSClientConfig: trust, ForceAttemptHTTP2: len(protocols) > 1,
			DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
				return dialer.DialContext(ctx, network, address)
			},
		}}
	}
	return u, nil
}

func (u *user) close() {
	u.any.CloseIdleConnections()
	u.h1.CloseIdleConnections()
}

// cookie returns the Cookie header. For a cross-site request, it has only the cookies that a browser would send.
func (u *user) cookie(crossSite bool) string {
	var out []string
	for _, c := range u.cookies {
		if !crossSite || c.SameSite == http.SameSiteNoneMode && c.Secure {
			out = append(out, c.Name+"="+c.Value)
		}
	}
	return strings.Join(out, "; ")
}

// heard stores a response's cookies, and records which engine sent it.
func (u *user) heard(answer *http.Response) {
	for _, c := range answer.Cookies() {
		u.cookies[c.Name] = c
	}
	u.engines[answer.Header.Get("Engine")] = true
	u.askedAs[answer.Header.Get("Asked-As")] = true
}

// ask sends a request and returns the response, which must be a 200 from an engine. The caller closes its body.
func (u *user) ask(ctx context.Context, method, path string, body []byte, crossSite bool) (*http.Response, error) {
	r, err := http.NewRequestWithContext(ctx, method, u.url+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	r.Header.Set("Cookie", u.cookie(crossSite))
	r.Header.Set("X-Forwarded-For", "192.0.2.1") // a forged address, which must be ignored
	r.Header.Set("X-Forwarded-Host", internalHost)
	if crossSite {
		r.Header.Set("Origin", "https://sign-in.example")
		r.Header.Set("Sec-Fetch-Site", "cross-site")
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	answer, err := u.any.Do(r)
	if err != nil {
		return nil, err
	}
	if answer.StatusCode != http.StatusOK || answer.Header.Get("Engine") == "" {
		text, _ := io.ReadAll(io.LimitReader(answer.Body, 300))
		_ = answer.Body.Close()
		return nil, fmt.Errorf("%s %s: %s by the engine %q: %s", method, path, answer.Status, answer.Header.Get("Engine"), text)
	}
	u.heard(answer)
	return answer, nil
}

// text sends a request and returns the response body.
func (u *user) text(ctx context.Context, method, path string, body []byte, crossSite bool) ([]byte, error) {
	answer, err := u.ask(ctx, method, path, body, crossSite)
	if err != nil {
		return nil, err
	}
	defer answer.Body.Close()
	return io.ReadAll(answer.Body)
}

// status requests a door's status page, which opens no session.
func (u *user) status(ctx context.Context) error {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, u.url+"/usher/status", nil)
	if err != nil {
		return err
	}
	answer, err := u.any.Do(r)
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	if answer.StatusCode != http.StatusOK {
		return fmt.Errorf("GET /usher/status: %s, want 200", answer.Status)
	}
	return nil
}

// page loads the page often enough to reach every door.
func (u *user) page(ctx context.Context) error {
	for range nodes + 1 {
		if _, err := u.text(ctx, http.MethodGet, "/", nil, false); err != nil {
			return err
		}
	}
	return nil
}

func (u *user) socket(ctx context.Context) error {
	c, answer, err := websocket.Dial(ctx, u.url+"/ws", &websocket.DialOptions{HTTPClient: u.h1, HTTPHeader: http.Header{
		"Cookie": {u.cookie(false)}, "Origin": {u.url},
	}})
	if err != nil {
		return err
	}
	defer c.CloseNow()
	u.heard(answer)
	if err := c.Write(ctx, websocket.MessageText, []byte("who is there?")); err != nil {
		return err
	}
	_, name, err := c.Read(ctx)
	u.engines[string(name)] = true
	return err
}

func (u *user) upload(ctx context.Context) error {
	sum, err := u.text(ctx, http.MethodPost, "/upload", u.data, false)
	if err == nil && string(sum) != fmt.Sprintf("%x", sha256.Sum256(u.data)) {
		return errors.New("the checksum at the engine differs from that of the upload")
	}
	return err
}

func (u *user) download(ctx context.Context) error {
	got, err := u.text(ctx, http.MethodGet, "/download", nil, false)
	if err == nil && !bytes.Equal(got, u.data) {
		return errors.New("the download differs from what the engine sent")
	}
	return err
}

func (u *user) events(ctx context.Context, path string) error {
	answer, err := u.ask(ctx, http.MethodGet, path, nil, false)
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	lines := bufio.NewScanner(answer.Body)
	for lines.Scan() {
		switch lines.Text() {
		case "data: first":
			select {
			case u.seen <- struct{}{}:
			case <-ctx.Done():
				return ctx.Err()
			}
		case "data: second":
			return nil
		}
	}
	return fmt.Errorf("the stream has ended early: %w", errors.Join(lines.Err(), io.ErrUnexpectedEOF))
}

// signIn sends a cross-site POST, as at the end of a SAML sign-in.
func (u *user) signIn(ctx context.Context) error {
	_, err := u.text(ctx, http.MethodPost, "/", []byte("SAMLResponse=x"), true)
	return err
}
