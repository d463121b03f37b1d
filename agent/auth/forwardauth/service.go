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

// Bounds of what a service may answer, and of what it has to bear from one door.
const (
	maxHead        = 64 << 10
	maxBody        = 256 << 10
	maxConnections = 256
	idleTime       = 30 * time.Second
)

// Config says whom to ask, and how to read the answer.
type Config struct {
	URL       string        // see CheckURL
	User      string        // the field of the answer that names the user
	Groups    string        // likewise the groups; "": none does
	Separator string        // between groups
	Copy      []string      // fields of the answer that are for engines
	Timeout   time.Duration // for all of a call, also the wait for a connection

	// Name gives a user's name its one spelling, or refuses it.
	Name func(value string) (string, error)
}

// CheckURL says why an address cannot be that of a service.
func CheckURL(address string) error {
	u, err := url.Parse(address)
	if err != nil || u.Hostname() == "" || u.User != nil || u.Fragment != "" || u.Scheme != "https" && u.Scheme != "http" {
		return fmt.Errorf("%.128q is no address: write one such as https://auth.example.com/api/authz/forward-auth, without name and password", address)
	}
	if a, err := netip.ParseAddr(u.Hostname()); u.Scheme == "https" || u.Hostname() == "localhost" || err == nil && a.IsLoopback() {
		return nil
	}
	return fmt.Errorf("%.128q: whoever answers there can sign in as anybody, so it must be https, or on this machine", address)
}

// Tune makes a transport fit for a call at each request of a user: it keeps connections, and bounds them and what is read. Close
// its idle connections at the end.
func Tune(t *http.Transport) *http.Transport {
	t.DisableKeepAlives, t.DisableCompression = false, true
	t.MaxConnsPerHost, t.MaxIdleConnsPerHost, t.IdleConnTimeout = maxConnections, maxConnections, idleTime
	t.MaxResponseHeaderBytes = maxHead
	return t
}

// Service is one that is asked. It is immutable, and safe for concurrent use.
type Service struct {
	cfg Config
	by  http.RoundTripper // and no client: redirects are for the user
}

// New makes a Service that is reached by a transport.
func New(cfg Config, by http.RoundTripper) *Service { return &Service{cfg, by} }

// Fields are the names of those by which the service speaks of users. Nobody else must send them to engines.
func (s *Service) Fields() []string {
	names := append([]string{s.cfg.User}, s.cfg.Copy...)
	if s.KnowsGroups() {
		names = append(names, s.cfg.Groups)
	}
	return names
}

// KnowsGroups reports whether a user for whom the service names no groups is in none.
func (s *Service) KnowsGroups() bool { return s.cfg.Groups != "" }

// Question is a request of a user, as the door understands it.
type Question struct {
	Method  string
	Secure  bool   // the user's connection is TLS
	Host    string // with the port, if the user wrote one
	Target  string // path and query, as they came
	Client  string // the user's address
	ID      string
	Cookies []string    // Cookie fields, without what is the door's own
	Header  http.Header // as it came; few of these go on
}

// Answer is the service's word on a request.
type Answer struct {
	Refusal *Refusal // nil: the request may come in
	Cookies []string // Set-Cookie fields for the user, in either case

	User   string      // "": the service lets anybody in here
	Groups []string    // as the service spells them
	Header http.Header // for engines
}

// Refusal is what the user gets in place of the engine's answer.
type Refusal struct {
	Status int
	Header http.Header
	Body   []byte
}

// Ask asks once. An error means that the service has not decided, and nobody may come in.
func (s *Service) Ask(ctx context.Context, q *Question) (*Answer, error) {
	if s.cfg.URL == "" {
		return nil, errors.New("user.forward_url is not set")
	}
	ctx, cancel := context.WithTimeout(ctx, s.cfg.Timeout)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, s.cfg.URL, nil)
	if err != nil {
		return nil, fmt.Errorf("make question: %w", err)
	}
	r.Header = q.header()
	resp, err := s.by.RoundTrip(r)
	if err != nil {
		return nil, fmt.Errorf("ask %s: %w", r.URL.Host, err)
	}
	defer resp.Body.Close() //nolint:errcheck // it has been read
	if !decides(resp.StatusCode) {
		return nil, fmt.Errorf("%s has answered %d", r.URL.Host, resp.StatusCode)
	}
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxBody+1))
	switch {
	case err != nil:
		return nil, fmt.Errorf("read answer of %s: %w", r.URL.Host, err)
	case len(body) > maxBody:
		return nil, fmt.Errorf("the answer of %s has more than %d KiB", r.URL.Host, maxBody>>10)
	}
	return s.cfg.read(resp.StatusCode, resp.Header, body)
}

// header is what the service gets. X-Forwarded-* is how Traefik and Caddy ask, X-Original-* how nginx is usually set up to.
func (q *Question) header() http.Header {
	scheme := "http"
	if q.Secure {
		scheme = "https"
	}
	h := only(q.Header, // who asks, and whether that is a browser that can be sent to a page
		"Accept", "Accept-Language", "Access-Control-Request-Headers", "Access-Control-Request-Method", "Authorization", "Origin", "Referer",
		"Sec-Fetch-Dest", "Sec-Fetch-Mode", "Sec-Fetch-Site", "X-Requested-With")
	for name, value := range map[string]string{
		"X-Forwarded-Method": q.Method, "X-Forwarded-Proto": scheme, "X-Forwarded-Host": q.Host, "X-Forwarded-Uri": q.Target, "X-Forwarded-For": q.Client,
		"X-Original-Method": q.Method, "X-Original-Url": scheme + "://" + q.Host + q.Target, "X-Real-Ip": q.Client, "X-Request-Id": q.ID,
		"User-Agent": q.Header.Get("User-Agent"), // empty keeps net/http from naming itself
	} {
		h[name] = []string{value}
	}
	if len(q.Cookies) > 0 {
		h["Cookie"] = []string{strings.Join(q.Cookies, "; ")}
	}
	return h
}

// decides reports whether a status says yes or no. Nothing conditional is asked, so that 304 says neither.
func decides(status int) bool {
	return status >= http.StatusOK && status < http.StatusInternalServerError && status != http.StatusNotModified
}

// read makes sense of an answer that decides.
func (c *Config) read(status int, h http.Header, body []byte) (*Answer, error) {
	a := &Answer{Cookies: h["Set-Cookie"]}
	if status >= http.StatusMultipleChoices {
		a.Refusal = &Refusal{Status: status, Body: body, Header: only(h,
			"Access-Control-Allow-Credentials", "Access-Control-Allow-Origin", "Content-Encoding", "Content-Language", "Content-Security-Policy",
			"Content-Type", "Location", "Referrer-Policy", "Refresh", "Retry-After", "Www-Authenticate", "X-Frame-Options")}
		return a, nil
	}
	if len(h.Values(c.User)) > 1 {
		return nil, fmt.Errorf("the answer names several users in %s", c.User)
	}
	var err error
	if a.User, err = c.Name(h.Get(c.User)); err != nil {
		return nil, fmt.Errorf("%s of the answer: %w", c.User, err)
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

// only are the fields of those names.
func only(h http.Header, names ...string) http.Header {
	out := http.Header{}
	for _, name := range names {
		if values := h.Values(name); len(values) > 0 {
			out[http.CanonicalHeaderKey(name)] = values
		}
	}
	return out
}
