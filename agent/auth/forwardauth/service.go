package forwardauth

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"time"
)

// Limits on the service's responses, and on the connections that one door opens to it.
const (
	maxHead        = 64 << 10
	maxBody        = 256 << 10
	maxConnections = 256
	idleTime       = 30 * time.Second
)

// Config says where the service is and how to interpret its responses.
type Config struct {
	URL       string        // see CheckURL
	User      string        // response header with the user's name
	Groups    string        // response header with the groups, if any
	Separator string        // between groups
	Copy      []string      // response headers to pass on to engines
	Timeout   time.Duration // for the whole call, including the wait for a connection

	// Name returns the canonical form of a user's name, or an error if the name is invalid.
	Name func(value string) (string, error)
}

// CheckURL validates the URL of a service.
func CheckURL(address string) error {
	u, err := url.Parse(address)
	if err != nil || u.Hostname() == "" || u.User != nil || u.Fragment != "" || u.Scheme != "https" && u.Scheme != "http" {
		return fmt.Errorf("%.128q is not a valid URL: use one such as https://auth.example.com/api/authz/forward-auth, "+
			"without a user name or password", address)
	}
	if a, err := netip.ParseAddr(u.Hostname()); u.Scheme == "https" || u.Hostname() == "localhost" || err == nil && a.IsLoopback() {
		return nil
	}
	return fmt.Errorf("%.128q must use https or be on this machine, "+
		"because an attacker who intercepts the connection could sign in as any user", address)
}

// Tune configures t for one call per user request: it enables connection reuse, and limits the number of connections and the size
// of response headers. The caller must close its idle connections when done.
func Tune(t *http.Transport) *http.Transport {
	t.DisableKeepAlives, t.DisableCompression = false, true
	t.MaxConnsPerHost, t.MaxIdleConnsPerHost, t.IdleConnTimeout = maxConnections, maxConnections, idleTime
	t.MaxResponseHeaderBytes = maxHead
	return t
}

// Service is a client for a forward-auth service. It is immutable and safe for concurrent use.
type Service struct {
	cfg Config
	by  http.RoundTripper // not an http.Client, because redirects must go to the browser
}

// New returns a Service that sends its requests through the given transport.
func New(cfg Config, by http.RoundTripper) *Service { return &Service{cfg, by} }

// Fields returns the names of the headers in which the service describes users. Clients must not be able to send these headers to
// engines.
func (s *Service) Fields() []string {
	names := append([]string{s.cfg.User}, s.cfg.Copy...)
	if s.KnowsGroups() {
		names = append(names, s.cfg.Groups)
	}
	return names
}

// KnowsGroups reports whether a groups header is configured. If so, a response without groups means that the user has none.
func (s *Service) KnowsGroups() bool { return s.cfg.Groups != "" }

// Question describes the user's request that is to be authorized.
type Question struct {
	Method  string
	Secure  bool   // the user's connection is TLS
	Host    string // including the port, if the client sent one
	Target  string // path and query, as received
	Client  string // the user's address
	ID      string
	Cookies []string    // Cookie headers, without the door's own cookies
	Header  http.Header // as received; only a few are forwarded
}

// Answer is the service's decision on a request.
type Answer struct {
	Refusal *Refusal // nil if the request is allowed
	Cookies []string // Set-Cookie headers for the browser, whether allowed or not

	User   string      // "" if the service allows anonymous access
	Groups []string    // as the service spells them
	Header http.Header // for engines
}

// Refusal is the response to send to the client instead of forwarding its request.
type Refusal struct {
	Status int
	Header http.Header
	Body   []byte
}

// Ask sends one authorization request. An error means that the service made no decision, and the user's request must be denied.
func (s *Service) Ask(ctx context.Context, q *Question) (*Answer, error) {
	if s.cfg.URL == "" {
		return nil, errors.New("user.forward_url is not set")
	}
	ctx, cancel := context.WithTimeout(ctx, s.cfg.Timeout)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, s.cfg.URL, nil)
	if err != nil {
		return nil, fmt.Errorf("build request: %w", err)
	}
	r.Header = q.header()
	resp, err := s.by.RoundTrip(r)
	if err != nil {
		return nil, fmt.Errorf("request to %s: %w", r.URL.Host, err)
	}
	defer resp.Body.Close() //nolint:errcheck // it has been read
	if !decides(resp.StatusCode) {
		return nil, fmt.Errorf("%s responded with status %d", r.URL.Host, resp.StatusCode)
	}
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxBody+1))
	switch {
	case err != nil:
		return nil, fmt.Errorf("read response from %s: %w", r.URL.Host, err)
	case len(body) > maxBody:
		return nil, fmt.Errorf("the response from %s is larger than %d KiB", r.URL.Host, maxBody>>10)
	}
	return s.cfg.read(resp.StatusCode, resp.Header, body)
}

// header returns the request headers for the service. Traefik and Caddy send X-Forwarded-*, and nginx is usually configured to send
// X-Original-*, so both are included.
func (q *Question) header() http.Header {
	scheme := "http"
	if q.Secure {
		scheme = "https"
	}
	h := only(q.Header, // credentials, and hints on whether the client is a browser that can be redirected
		"Accept", "Accept-Language", "Access-Control-Request-Headers", "Access-Control-Request-Method", "Authorization", "Origin", "Referer",
		"Sec-Fetch-Dest", "Sec-Fetch-Mode", "Sec-Fetch-Site", "X-Requested-With")
	for name, value := range map[string]string{
		"X-Forwarded-Method": q.Method, "X-Forwarded-Proto": scheme, "X-Forwarded-Host": q.Host,
		"X-Forwarded-Uri": q.Target, "X-Forwarded-For": q.Client,
		"X-Original-Method": q.Method, "X-Original-Url": scheme + "://" + q.Host + q.Target, "X-Real-Ip": q.Client, "X-Request-Id": q.ID,
		"User-Agent": q.Header.Get("User-Agent"), // An empty value suppresses net/http's default.
	} {
		h[name] = []string{value}
	}
	if len(q.Cookies) > 0 {
		h["Cookie"] = []string{strings.Join(q.Cookies, "; ")}
	}
	return h
}

// decides reports whether a status allows or denies the request. 304 does neither, because the request is never conditional.
func decides(status int) bool {
	return status >= http.StatusOK && status < http.StatusInternalServerError && status != http.StatusNotModified
}

// read interprets a response whose status satisfies decides.
func (c *Config) read(status int, h http.Header, body []byte) (*Answer, error) {
	a := &Answer{Cookies: h["Set-Cookie"]}
	if status >= http.StatusMultipleChoices {
		a.Refusal = &Refusal{Status: status, Body: body, Header: only(h,
			"Access-Control-Allow-Credentials", "Access-Control-Allow-Origin", "Content-Encoding", "Content-Language", "Content-Security-Policy",
			"Content-Type", "Location", "Referrer-Policy", "Refresh", "Retry-After", "Www-Authenticate", "X-Frame-Options")}
		return a, nil
	}
	if len(h.Values(c.User)) > 1 {
		return nil, fmt.Errorf("the response names several users in header %s", c.User)
	}
	var err error
	if a.User, err = c.Name(h.Get(c.User)); err != nil {
		return nil, fmt.Errorf("response header %s: %w", c.User, err)
	}
	a.Header = only(h, c.Copy...)
	if a.User == "" {
		return a, nil
	}
	for _, line := range h.Values(c.Groups) {
		for group := range strings.SplitSeq(line, c.Separator) {
			if group = strings.TrimSpace(group); group != "" {
				a.Groups = append(a.Groups, group)
			}
		}
	}
	return a, nil
}

// only returns the headers in h that have the given names.
func only(h http.Header, names ...string) http.Header {
	out := http.Header{}
	for _, name := range names {
		if values := h.Values(name); len(values) > 0 {
			out[http.CanonicalHeaderKey(name)] = values
		}
	}
	return out
}
