//go:build unix

package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/ushercluster/usher/scripts/kit/cluster"
)

// spellings returns different spellings of the URL of the document name in folder. Some also mention granted, a document that the
// user may open.
func spellings(folder, name, granted string) []string {
	first := fmt.Sprintf("%%%02x", name[0])
	return []string{
		folder + name, folder + name + "/", folder + name + "/ws", folder + name + "?x=" + granted,
		folder + first + name[1:], strings.ToUpper(folder) + name, strings.TrimSuffix(folder, "/") + `\` + name,
		"/" + folder + name, folder + "/" + name, folder + "./" + name, folder + granted + "/../" + name,
		folder + granted + "/%2e%2e/" + name, strings.TrimSuffix(folder, "/") + "%2f" + name,
		folder + name + ";x", folder + "%25" + first[1:] + name[1:],
	}
}

// sendRaw sends a GET request verbatim on a new connection, and reads the response headers.
func (t *trial) sendRaw(ctx context.Context, door, host, target, fields string) (*http.Response, *tls.Conn, error) {
	trust, err := t.trust("http/1.1")
	if err != nil {
		return nil, nil, err
	}
	trust.ServerName = host
	nc, err := (&tls.Dialer{Config: trust}).DialContext(ctx, "tcp", door)
	if err != nil {
		return nil, nil, err
	}
	c := nc.(*tls.Conn)
	_ = c.SetDeadline(time.Now().Add(stepWithin))
	address := strings.TrimPrefix(t.url(host, ""), "https://")
	if _, err := io.WriteString(c, "GET "+target+" HTTP/1.1\r\nHost: "+address+"\r\n"+fields+"\r\n"); err != nil {
		return nil, nil, errors.Join(err, c.Close())
	}
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		return nil, nil, errors.Join(fmt.Errorf("%s at %s: %w", target, host, err), c.Close())
	}
	return resp, c, nil
}

// upgrade holds the headers of a WebSocket handshake.
const upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"

// document names a document that only Ada may open (name), and one that Ben may open too (granted).
type document struct{ host, folder, name, granted string }

func (t *trial) documents() []document {
	all := []document{{builtin, "/doc/", "finance", "sales"}}
	if t.jupyter != nil {
		all = append(all, document{jupyter, "/lab/tree/", "finance.ipynb", "work.ipynb"})
	}
	return all
}

// refuse signs Ben in and checks that every door rejects every spelling, over HTTP/1.1, HTTP/2 and WebSocket.
func (t *trial) refuse(ctx context.Context) (string, error) {
	t.provider.Lock()
	t.provider.User = map[string]any{"sub": "2", "preferred_username": "ben", "groups": []string{"sales"}}
	t.provider.Unlock()
	trust, err := t.trust("h2", "http/1.1")
	if err != nil {
		return "", err
	}
	tried := 0
	for _, a := range t.cluster.Agents {
		ben, err := cluster.NewUser(a.Door, trust)
		if err != nil {
			return "", err
		}
		for _, d := range t.documents() {
			n, err := t.refuseAt(ctx, a.Door, ben, d)
			if err != nil {
				return "", fmt.Errorf("door of %s: %w", a.Name, err)
			}
			tried += n
		}
		ben.CloseIdleConnections()
	}
	return fmt.Sprintf(": %d requests by HTTP/1.1, HTTP/2 and WebSocket", tried), nil
}

func (t *trial) refuseAt(ctx context.Context, door string, ben *http.Client, d document) (tried int, err error) {
	at, err := url.Parse(t.url(d.host, d.folder+d.granted))
	if err != nil {
		return 0, err
	}
	if status, err := get(ctx, ben, at); err != nil || status != http.StatusOK { // the redirects sign him in
		return 0, errors.Join(err, fmt.Errorf("GET %s as Ben = %d, want 200", at, status))
	}
	var pairs []string
	for _, c := range ben.Jar.Cookies(at) {
		pairs = append(pairs, c.Name+"="+c.Value)
	}
	cookies := "Cookie: " + strings.Join(pairs, "; ") + "\r\n"
	for _, target := range spellings(d.folder, d.name, d.granted) {
		for _, fields := range []string{cookies, cookies + upgrade} {
			resp, c, err := t.sendRaw(ctx, door, d.host, target, fields)
			if err != nil {
				return 0, err
			}
			_ = c.Close()
			if err := refused(target, resp); err != nil {
				return 0, err
			}
		}
		path, query, _ := strings.Cut(target, "?")
		if strings.HasPrefix(path, "//") { // Go's client cannot send such a path
			path = "/." + path[1:]
		}
		req := &http.Request{
			Method: http.MethodGet, URL: &url.URL{Scheme: at.Scheme, Host: at.Host, Opaque: path, RawQuery: query},
			Header: http.Header{"Cookie": {strings.Join(pairs, "; ")}},
		}
		resp, err := ben.Do(req.WithContext(ctx))
		if err != nil {
			return 0, err
		}
		_ = resp.Body.Close()
		if err := refused(target, resp); err != nil || resp.ProtoMajor != 2 {
			return 0, errors.Join(err, fmt.Errorf("%s by %s", target, resp.Proto))
		}
		tried += 3
	}
	return tried, nil
}

func get(ctx context.Context, user *http.Client, at *url.URL) (int, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, at.String(), http.NoBody)
	if err != nil {
		return 0, err
	}
	r.Header.Set("Accept", "text/html")
	resp, err := user.Do(r)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	_, err = io.Copy(io.Discard, resp.Body)
	return resp.StatusCode, err
}

// refused returns nil if the door rejected the request as not granted or as ambiguous.
func refused(target string, resp *http.Response) error {
	code := resp.Header.Get("X-Usher-Error")
	if resp.StatusCode == http.StatusForbidden && code == "not_granted" || resp.StatusCode == http.StatusBadRequest && code == "two_ways" {
		return nil
	}
	return fmt.Errorf("GET %s as Ben = %s %s, want 403 not_granted or 400 two_ways", target, resp.Status, code)
}

// forgedHeaders holds headers with which a client might try to impersonate another user.
const forgedHeaders = "X-Forwarded-User: mallory\r\nX_Forwarded_User: mallory\r\nx-forwarded-user: mallory\r\n" +
	"Shiny-Server-Credentials: {\"user\":\"mallory\"}\r\nShiny_Server_Credentials: mallory\r\n" +
	"Remote-User: mallory\r\nX-Remote-User: mallory\r\nX-WEBAUTH-USER: mallory\r\nQVUSER: mallory\r\n" +
	"X-Auth-Request-User: mallory\r\nX-Usher-User: mallory\r\nX-Forwarded-Email: mallory\r\n"

// forge checks at each door that Ada cannot impersonate Mallory.
func (t *trial) forge(ctx context.Context) (string, error) {
	pages := map[string]string{builtin: "/doc/sales"}
	if t.jupyter != nil {
		pages[jupyter] = "/headers"
	}
	if len(t.shiny) > 0 {
		pages[shiny] = "/headers"
	}
	for host, page := range pages {
		cookies, err := t.ada.cookies(t.url(host, "/"))
		if err != nil {
			return "", err
		}
		for _, a := range t.cluster.Agents {
			resp, c, err := t.sendRaw(ctx, a.Door, host, page, "Cookie: "+cookies+"\r\nConnection: close\r\n"+forgedHeaders)
			if err != nil {
				return "", err
			}
			text, err := io.ReadAll(resp.Body)
			_ = c.Close()
			if err != nil || resp.StatusCode != http.StatusOK ||
				strings.Contains(string(text), "mallory") || !strings.Contains(string(text), "ada") {
				return "", errors.Join(err, fmt.Errorf("%s through %s with forged headers = %s %.2000s, want a page for ada only",
					host, a.Name, resp.Status, text))
			}
		}
	}
	return "", nil
}

// open tracks the connections that are opened with Ada's cookies outside her browser.
type open struct {
	count int
	ended chan time.Time
}

// keepOpen uses Ada's cookies to open a WebSocket to the built-in engine and an event stream to Shiny through each door.
func (t *trial) keepOpen(ctx context.Context) (*open, error) {
	o := &open{ended: make(chan time.Time, 2*nodes)}
	for _, a := range t.cluster.Agents {
		handshake := upgrade + "Origin: " + t.url(builtin, "") + "\r\n"
		if err := t.keep(ctx, o, a.Door, builtin, "/doc/sales/ws", handshake, http.StatusSwitchingProtocols); err != nil {
			return nil, err
		}
		if len(t.shiny) == 0 {
			continue
		}
		if err := t.keep(ctx, o, a.Door, shiny, "/events", "", http.StatusOK); err != nil {
			return nil, err
		}
	}
	return o, nil
}

func (t *trial) keep(ctx context.Context, o *open, door, host, target, fields string, want int) error {
	cookies, err := t.ada.cookies(t.url(host, "/"))
	if err != nil {
		return err
	}
	resp, c, err := t.sendRaw(ctx, door, host, target, "Cookie: "+cookies+"\r\n"+fields)
	if err != nil {
		return err
	}
	if resp.StatusCode != want {
		return errors.Join(fmt.Errorf("GET %s at %s = %s, want %d", target, host, resp.Status, want), c.Close())
	}
	o.count++
	go func() {
		_, _ = io.Copy(io.Discard, c) // blocks until the door closes the connection
		o.ended <- time.Now()
		_ = c.Close()
	}()
	return nil
}
