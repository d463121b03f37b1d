package console

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// calls brings the requests of an api.Client to the API's handlers in this process, in the name of the browser whose
// request this is. It belongs to that request.
type calls struct {
	api     http.Handler
	browser *http.Request
	cookies func(string) // hands a cookie that the API sets to the browser

	// confirmed says that a majority has confirmed this node's state since the request began. What is read after that
	// is no older, and needs no more questions to others.
	confirmed bool
	gathered  bool     // other nodes were asked, and waited for
	kept      keptList // the last one that was read; zero: none
	key       string   // names the change that follows, so that it is done once however often it is sent
	widen     bool     // the user has agreed that this change widens access
}

// keptList is a gathered list that the API answers with for a while, and then renews when it is next asked for it.
type keptList struct {
	address *url.URL
	left    time.Duration // of that while
}

// renew asks for a list so that the API renews it. What goes wrong with that, the next look finds, too.
func (c *calls) renew(ctx context.Context, l keptList) {
	address := *l.address
	address.RawQuery += "&stale" // it has ?soon; nobody reads the answer, so no majority is asked
	c.serve((&http.Request{Method: http.MethodGet, URL: &address, Header: http.Header{}}).WithContext(ctx))
}

// RoundTrip implements http.RoundTripper.
func (c *calls) RoundTrip(r *http.Request) (*http.Response, error) {
	ofNodes := strings.HasPrefix(r.URL.Path, "/v1/sessions") || strings.HasPrefix(r.URL.Path, "/v1/documents/")
	c.gathered = c.gathered || ofNodes && !r.URL.Query().Has("soon")
	w := c.serve(r)
	if left, err := time.ParseDuration(w.header.Get(api.HeaderKept)); err == nil {
		c.kept = keptList{r.URL, left}
	}
	return &http.Response{
		Status: http.StatusText(w.status), StatusCode: w.status, Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1,
		Header: w.header, Body: io.NopCloser(&w.body), ContentLength: int64(w.body.Len()), Request: r,
	}, nil
}

func (c *calls) serve(r *http.Request) *answer {
	in := r.Clone(r.Context())
	in.URL = &url.URL{Path: r.URL.Path, RawPath: r.URL.RawPath, RawQuery: r.URL.RawQuery}
	in.Host, in.RemoteAddr, in.TLS = c.browser.Host, c.browser.RemoteAddr, c.browser.TLS
	if in.Body == nil {
		in.Body = http.NoBody
	}
	in.Header.Set("Sec-Fetch-Site", "same-origin")
	in.Header["Origin"], in.Header["X-Forwarded-Proto"] = c.browser.Header["Origin"], c.browser.Header["X-Forwarded-Proto"] // for Secure cookies
	if mayBringPass(c.browser) {
		in.Header["Cookie"] = c.browser.Header["Cookie"]
	}
	if r.Method == http.MethodGet {
		if q := in.URL.Query(); c.confirmed && !q.Has("index") && !q.Has("stale") {
			q.Set("stale", "")
			in.URL.RawQuery = q.Encode()
		}
	} else {
		in.Header.Set("Content-Type", "application/json")
		if in.Header.Set(api.HeaderWiden, api.WidenNever); c.widen {
			in.Header.Set(api.HeaderWiden, api.WidenAllow)
		}
		if c.key != "" {
			in.Header.Set("Idempotency-Key", c.key)
		}
	}
	in.RequestURI = in.URL.RequestURI()
	w := &answer{header: http.Header{}, status: http.StatusOK}
	c.api.ServeHTTP(w, in)
	if c.cookies != nil {
		for _, line := range w.header["Set-Cookie"] {
			c.cookies(line)
		}
	}
	return w
}

// mayBringPass reports whether a request counts as the user's own. A page may be opened from anywhere, as by a link in an
// alarm, and changes nothing; everything else comes from our own pages.
func mayBringPass(r *http.Request) bool {
	switch r.Header.Get("Sec-Fetch-Site") {
	case "", "same-origin", "none":
		return true
	}
	return r.Method == http.MethodGet && r.Header.Get("Sec-Fetch-Mode") == "navigate" && r.Header.Get("Sec-Fetch-Dest") == "document"
}

// answer is a http.ResponseWriter that keeps what is written.
type answer struct {
	header http.Header
	status int
	body   bytes.Buffer
}

// Header implements http.ResponseWriter.
func (a *answer) Header() http.Header { return a.header }

// WriteHeader implements http.ResponseWriter.
func (a *answer) WriteHeader(status int) { a.status = status }

// Write implements http.ResponseWriter.
func (a *answer) Write(b []byte) (int, error) { return a.body.Write(b) }
