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

// apiTransport is an http.RoundTripper that passes an api.Client's requests to the API handlers in this process, using the browser's
// credentials. Each browser request has its own.
type apiTransport struct {
	api     http.Handler
	browser *http.Request
	cookies func(string) // forwards a Set-Cookie header from the API to the browser

	// confirmed is true once a quorum has confirmed this node's state during this request. Later reads are at least as fresh, so
	// they need not contact other nodes.
	confirmed bool
	gathered  bool       // whether a call waited for responses from other nodes
	kept      cachedList // the last cached list that was read, if any
	key       string     // idempotency key for the next change
	widen     bool       // the user has agreed that this change widens access
}

// cachedList identifies a list that the API collects from all nodes and caches. The first request after the cache expires triggers a
// refresh.
type cachedList struct {
	address *url.URL
	left    time.Duration // time until the cache expires
}

// renew requests a list to make the API refresh it. It ignores errors, because the next rendering of the page will report them.
func (c *apiTransport) renew(ctx context.Context, l cachedList) {
	address := *l.address
	address.RawQuery += "&stale" // the query already has ?soon; the response is discarded, so no quorum is needed
	c.serve((&http.Request{Method: http.MethodGet, URL: &address, Header: http.Header{}}).WithContext(ctx))
}

// RoundTrip implements http.RoundTripper.
func (c *apiTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	ofNodes := strings.HasPrefix(r.URL.Path, "/v1/sessions") || strings.HasPrefix(r.URL.Path, "/v1/documents/")
	c.gathered = c.gathered || ofNodes && !r.URL.Query().Has("soon")
	w := c.serve(r)
	if left, err := time.ParseDuration(w.header.Get(api.HeaderKept)); err == nil {
		c.kept = cachedList{r.URL, left}
	}
	return &http.Response{
		Status: http.StatusText(w.status), StatusCode: w.status, Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1,
		Header: w.header, Body: io.NopCloser(&w.body), ContentLength: int64(w.body.Len()), Request: r,
	}, nil
}

func (c *apiTransport) serve(r *http.Request) *responseRecorder {
	in := r.Clone(r.Context())
	in.URL = &url.URL{Path: r.URL.Path, RawPath: r.URL.RawPath, RawQuery: r.URL.RawQuery}
	in.Host, in.RemoteAddr, in.TLS = c.browser.Host, c.browser.RemoteAddr, c.browser.TLS
	if in.Body == nil {
		in.Body = http.NoBody
	}
	in.Header.Set("Sec-Fetch-Site", "same-origin")
	in.Header["Origin"], in.Header["X-Forwarded-Proto"] = c.browser.Header["Origin"], c.browser.Header["X-Forwarded-Proto"] // for Secure cookies
	if mayUseCookie(c.browser) {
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
	w := &responseRecorder{header: http.Header{}, status: http.StatusOK}
	c.api.ServeHTTP(w, in)
	if c.cookies != nil {
		for _, line := range w.header["Set-Cookie"] {
			c.cookies(line)
		}
	}
	return w
}

// mayUseCookie reports whether the request's sign-in cookie may be used. Other sites may navigate to a page, for example from a
// link in an alert, because that changes nothing. All other requests must come from the console itself.
func mayUseCookie(r *http.Request) bool {
	switch r.Header.Get("Sec-Fetch-Site") {
	case "", "same-origin", "none":
		return true
	}
	return r.Method == http.MethodGet && r.Header.Get("Sec-Fetch-Mode") == "navigate" && r.Header.Get("Sec-Fetch-Dest") == "document"
}

// responseRecorder is an http.ResponseWriter that records the response in memory.
type responseRecorder struct {
	header http.Header
	status int
	body   bytes.Buffer
}

// Header implements http.ResponseWriter.
func (a *responseRecorder) Header() http.Header { return a.header }

// WriteHeader implements http.ResponseWriter.
func (a *responseRecorder) WriteHeader(status int) { a.status = status }

// Write implements http.ResponseWriter.
func (a *responseRecorder) Write(b []byte) (int, error) { return a.body.Write(b) }
