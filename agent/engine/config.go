package engine

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// DefaultPrefix is the default path prefix of the engine API. It is under /.well-known/ (RFC 8615), and the door never forwards
// user requests to it.
const DefaultPrefix = "/.well-known/usher/"

// The door sends the header HeaderCompress with the value CompressOff if an operator has set door.compress to false.
const (
	HeaderCompress = "Usher-Compress"
	CompressOff    = "off"
)

// Config describes an engine and how to talk to it.
type Config struct {
	// Name is the engine's name on its node: see peer.ValidName.
	Name string

	// URL consists only of a scheme and host:port. The scheme is http or https, or h2c or h2 for engines that support only HTTP/2.
	// ParseFlag leaves it nil for the built-in engine; the code that starts that engine fills it in. For a library, see
	// NamesLibrary.
	URL *url.URL

	// Builtin reports that the agent itself runs this engine.
	Builtin bool

	// FromCluster reports that an application defines this engine, and not the node's configuration.
	FromCluster bool

	// Shared reports that other nodes forward to the same server; see fsm.SharedEngine.
	Shared bool

	// HostHeader replaces the Host header of user requests. If it is empty, the header is preserved.
	HostHeader string

	// TLSName is the name that the engine's certificate must have. If it is empty, that is the URL's host.
	TLSName string

	// MaxSessions is how many sessions the engine may hold; 0 is no limit.
	MaxSessions int

	Health Probe
	// OwnHealth is true if Health was configured for this engine specifically, in which case SetProbe does not override it.
	OwnHealth bool
	API       API

	// Process names the engine's process or systemd unit for the process driver. If it is empty, the engine is found by its port.
	Process string
}

// ProbeKind is a way to check an engine's health.
type ProbeKind string

// Health probes can use HTTP, TCP or gRPC.
const (
	ProbeHTTP ProbeKind = "http" // an HTTP request for Path succeeds
	ProbeTCP  ProbeKind = "tcp"  // a connection is accepted
	ProbeGRPC ProbeKind = "grpc" // grpc.health.v1 reports Service as serving
)

// Probe describes a health probe. The zero value is GET / with any status below 500: a
// login redirect or a 401 comes from a healthy engine.
type Probe struct {
	Kind   ProbeKind // empty is ProbeHTTP
	Method string    // GET, HEAD or OPTIONS; empty is GET
	Path   string    // origin-form, may hold a query; empty is "/"; unused for ProbeTCP
	Host   string    // sent as Host; empty is Config.HostHeader, or the URL's
	Status int       // the expected status; 0 is any below 500

	Service string // for ProbeGRPC; empty means the gRPC server as a whole
}

// API says how to reach the engine API. The zero value looks for it below DefaultPrefix,
// without a secret.
type API struct {
	Off    bool   // never call it
	Prefix string // begins and ends with '/'; empty is DefaultPrefix

	// SecretFile holds a secret that is sent as "Authorization: Bearer ..."
	// (RFC 6750). It is read for every call, so that it can be changed at any
	// time. Empty sends none.
	SecretFile string
}

// normalize checks c and fills in the defaults.
func (c Config) normalize() (Config, error) {
	if !peer.ValidName(c.Name) {
		return c, fmt.Errorf("engine name %q: use 1 to 63 of a-z, 0-9, '-' and '.', beginning and ending with a letter or digit", c.Name)
	}
	if c.URL == nil {
		return c, fmt.Errorf("engine %s: it has no URL", c.Name)
	}
	u, err := checkURL(c.URL)
	if err != nil {
		return c, fmt.Errorf("engine %s: %w", c.Name, err)
	}
	c.URL = u
	if c.MaxSessions < 0 {
		return c, fmt.Errorf("engine %s: max sessions %d: use 0 (no limit) or more", c.Name, c.MaxSessions)
	}
	if !validHostHeader(c.HostHeader) {
		return c, fmt.Errorf("engine %s: host header %q: use HOST or HOST:PORT", c.Name, c.HostHeader)
	}
	if c.Health, err = c.Health.normalize(); err != nil {
		return c, fmt.Errorf("engine %s: health probe: %w", c.Name, err)
	}
	if c.API, err = c.API.normalize(); err != nil {
		return c, fmt.Errorf("engine %s: engine API: %w", c.Name, err)
	}
	return c, nil
}

func (p Probe) normalize() (Probe, error) {
	if p.Kind == "" {
		p.Kind = ProbeHTTP
	}
	if p.Path == "" {
		p.Path = "/"
	}
	if p.Method == "" {
		p.Method = http.MethodGet
	}
	switch {
	case p.Kind != ProbeHTTP && p.Kind != ProbeTCP && p.Kind != ProbeGRPC:
		return p, fmt.Errorf("kind %q: use %q, %q or %q", p.Kind, ProbeHTTP, ProbeTCP, ProbeGRPC)
	case len(p.Service) > maxService:
		return p, fmt.Errorf("service %.32q...: use at most %d characters", p.Service, maxService)
	case !slices.Contains(probeMethods, p.Method):
		return p, fmt.Errorf("method %q: use GET, HEAD or OPTIONS", p.Method)
	case !validHostHeader(p.Host):
		return p, fmt.Errorf("host %q: use HOST or HOST:PORT", p.Host)
	case !validTarget(p.Path):
		return p, fmt.Errorf("path %q: it must begin with '/' and contain only printable ASCII without spaces", p.Path)
	case p.Status != 0 && (p.Status < 200 || p.Status > 599):
		return p, fmt.Errorf("status %d: use 200 to 599, or 0 for any below 500", p.Status)
	}
	return p, nil
}

func (a API) normalize() (API, error) {
	if a.Prefix == "" {
		a.Prefix = DefaultPrefix
	}
	if !validTarget(a.Prefix) || !strings.HasSuffix(a.Prefix, "/") || strings.ContainsAny(a.Prefix, "?#") {
		return a, fmt.Errorf("prefix %q: it must begin and end with '/'", a.Prefix)
	}
	return a, nil
}

// checkURL validates u and returns it with a port.
func checkURL(u *url.URL) (*url.URL, error) {
	port := ""
	switch u.Scheme {
	case "http", schemeH2C:
		port = "80"
	case "https", schemeH2:
		port = "443"
	case fsm.LibraryScheme:
		return parseLibraryURL(u.String())
	default:
		return nil, fmt.Errorf("URL scheme %q: use http or https, or h2c or h2 for an engine that supports only HTTP/2", u.Scheme)
	}
	switch {
	case u.User != nil:
		return nil, errors.New("the URL must not contain a user or password")
	case u.Opaque != "" || u.Hostname() == "":
		return nil, errors.New("the URL has no host")
	case u.Path != "" && u.Path != "/":
		return nil, fmt.Errorf("URL path %q: give host and port only, and put the path into the application's setting %s", u.Path,
			fsm.DoorEnginePrefix)
	case u.RawQuery != "" || u.ForceQuery || u.Fragment != "":
		return nil, errors.New("the URL must not contain a query or fragment")
	}
	if p := u.Port(); p != "" {
		if _, err := parsePort(p); err != nil {
			return nil, err
		}
		port = p
	}
	return &url.URL{Scheme: u.Scheme, Host: net.JoinHostPort(u.Hostname(), port)}, nil
}

// validTarget reports whether s can be written as a request target (RFC 9112 3.2.1).
func validTarget(s string) bool {
	if len(s) == 0 || len(s) > 2048 || s[0] != '/' {
		return false
	}
	for i := range len(s) {
		if s[i] <= ' ' || s[i] >= 0x7f || s[i] == '#' {
			return false
		}
	}
	return true
}

func validHostHeader(s string) bool { return validFieldValue(s) && !strings.ContainsAny(s, " /") }

// validFieldValue reports whether s is a valid header value (RFC 9110 5.5).
func validFieldValue(s string) bool {
	for i := range len(s) {
		if c := s[i]; c < ' ' && c != '\t' || c == 0x7f {
			return false
		}
	}
	return true
}

// Timing holds the intervals and thresholds of probes. It comes from the cluster's
// settings and may change while an Engine runs.
type Timing struct {
	Interval      time.Duration // between two probes, with 10 % jitter either way
	Timeout       time.Duration // time limit of one probe, from the first packet to the last byte read
	FailThreshold int           // bad probes in a row that make a healthy engine unhealthy
	PassThreshold int           // good probes in a row that make it healthy again
	FailAfter     time.Duration // how long an engine must be dead before its sessions move: Status.LostAt
	Hold          time.Duration // session.hold; an unreachable engine is not dead before that
}

// DefaultTiming is used where Options leave Timing zero.
func DefaultTiming() Timing {
	return Timing{
		Interval:      fsm.EngineHealthInterval.Default(),
		Timeout:       fsm.EngineHealthTimeout.Default(),
		FailThreshold: int(fsm.EngineHealthFailures.Default()),
		PassThreshold: int(fsm.EngineHealthPasses.Default()),
		FailAfter:     fsm.EngineFailAfter.Default(),
		Hold:          fsm.SessionHold.Default(),
	}
}

// Validate reports the first value that an Engine would refuse.
func (t Timing) Validate() error {
	switch {
	case t.Interval < 100*time.Millisecond || t.Interval > time.Hour:
		return fmt.Errorf("probe interval %v: use 100ms to 1h", t.Interval)
	case t.Timeout < 10*time.Millisecond || t.Timeout > time.Hour:
		return fmt.Errorf("probe timeout %v: use 10ms to 1h", t.Timeout)
	case t.FailThreshold < 1 || t.FailThreshold > 1000:
		return fmt.Errorf("fail threshold %d: use 1 to 1000", t.FailThreshold)
	case t.PassThreshold < 1 || t.PassThreshold > 1000:
		return fmt.Errorf("pass threshold %d: use 1 to 1000", t.PassThreshold)
	case t.FailAfter < 0:
		return errors.New("fail after: it cannot be negative")
	}
	return nil
}

// jitter varies d by up to 10 % either way; r is in [0, 1).
func jitter(d time.Duration, r float64) time.Duration {
	return d - d/10 + time.Duration(r*float64(d/5))
}

// builtinName is both the flag value for the built-in engine and its default name.
const builtinName = "builtin"

const maxFlag = 2048

// ParseFlag reads one engine from a command line or a settings file: "URL",
// "NAME=URL", "builtin" or "NAME=builtin". Without a name, an engine is named
// after its host and port: http://127.0.0.1:3838 is "127-0-0-1-3838".
func ParseFlag(s string) (Config, error) {
	if len(s) > maxFlag {
		return Config{}, fmt.Errorf("engine: the value is longer than %d characters", maxFlag)
	}
	name, rest, named := strings.Cut(s, "=")
	if !named || strings.Contains(name, "://") { // The value has no name: any '=' in it is part of the URL.
		name, rest, named = "", s, false
	}
	if named && !peer.ValidName(name) {
		return Config{}, fmt.Errorf("engine %q: name %q: "+
			"use 1 to 63 of a-z, 0-9, '-' and '.', beginning and ending with a letter or digit", s, name)
	}
	if rest == builtinName {
		if !named {
			name = builtinName
		}
		return Config{Name: name, Builtin: true}, nil
	}
	if NamesLibrary(rest) {
		return Config{}, fmt.Errorf("engine %q: only an application can serve a library; use usher application add --engine", s)
	}
	u, err := ParseURL(rest)
	if err != nil {
		return Config{}, fmt.Errorf("engine %q: %w", s, err)
	}
	if !named {
		name = defaultName(u)
	}
	return Config{Name: name, URL: u}, nil
}

// AppsPort is the port on which usher engine --apps listens by default.
const AppsPort = 3900

// IsLoopback reports whether a URL names whichever machine uses it.
func IsLoopback(u *url.URL) bool {
	addr, err := netip.ParseAddr(u.Hostname())
	isOwnHost := err == nil && addr.IsLoopback() || strings.EqualFold(u.Hostname(), "localhost")
	return isOwnHost || u.Scheme == fsm.LibraryScheme
}

// ParseURL validates an engine's URL, and returns it with a port and without a path.
func ParseURL(s string) (*url.URL, error) {
	if s == "" {
		return nil, errors.New(`give a URL such as http://127.0.0.1:3838, or "builtin"`)
	}
	if NamesLibrary(s) {
		return parseLibraryURL(s)
	}
	if !strings.Contains(s, "://") {
		return nil, fmt.Errorf(`it has no scheme: did you mean http://%s, or "builtin"?`, s)
	}
	u, err := url.Parse(s)
	if err != nil {
		if ue, ok := errors.AsType[*url.Error](err); ok {
			err = ue.Err // The caller's message already has the URL.
		}
		return nil, err
	}
	return checkURL(u)
}

// ServerOf returns the host and the port of an engine's URL, with one spelling for this machine. For a library, it returns the URL
// without the folder. It returns "" if the URL is invalid.
func ServerOf(text string) string {
	u, err := ParseURL(text)
	if err != nil {
		return ""
	}

	if u.Scheme == fsm.LibraryScheme {
		library, _, _ := strings.Cut(u.String(), "/")
		return library
	}

	host := strings.ToLower(u.Hostname())
	if host == "127.0.0.1" || host == "::1" {
		host = "localhost"
	}
	return net.JoinHostPort(host, u.Port())
}

// SameURL reports whether two texts are valid spellings of one engine URL.
func SameURL(a, b string) bool {
	x, errA := ParseURL(a)
	y, errB := ParseURL(b)
	return errA == nil && errB == nil && *x == *y
}

func parsePort(s string) (int, error) {
	n, err := strconv.ParseUint(s, 10, 16)
	if err != nil || n == 0 {
		return 0, fmt.Errorf("port %q: use 1 to 65535", s)
	}
	return int(n), nil
}

// defaultName derives a valid name from the host and port. Two long hosts may get the same name, but the caller rejects duplicates.
func defaultName(u *url.URL) string {
	host := strings.Map(func(r rune) rune {
		switch {
		case 'a' <= r && r <= 'z', '0' <= r && r <= '9':
			return r
		case 'A' <= r && r <= 'Z':
			return r + ('a' - 'A')
		}
		return '-'
	}, u.Hostname())
	port := "-" + u.Port()
	host = strings.Trim(host[:min(len(host), 63-len(port))], "-")
	if host == "" { // An address such as [::] has no letter or digit to make a name from.
		host = "host"
	}
	return host + port
}

// SharedURLs returns the value of a.SharedURLs: the URLs that are not on loopback, unless the application ties them to one node.
func SharedURLs(a *fsm.Application) (shared []string) {
	if len(a.EngineTags) == 0 && len(a.EngineNodes) == 1 {
		return nil
	}
	for _, text := range a.EngineURLs {
		if u, err := ParseURL(text); err == nil && !IsLoopback(u) {
			shared = append(shared, text)
		}
	}
	return shared
}

// ParseTLSNames reads the names in the engines' certificates: "HOST" applies to all engines, and "NAME=HOST" to one. It returns
// Config.TLSName by the names of the engines.
func ParseTLSNames(all []string, engines []string) (map[string]string, error) {
	return parsePerEngine(all, engines, "certificate name", "give a host name without a scheme, port or wildcard", func(host string) bool {
		invalid := func(label string) bool { return !peer.ValidName(label) }
		return len(host) <= 253 && !slices.ContainsFunc(strings.Split(strings.ToLower(host), "."), invalid)
	})
}

// parsePerEngine reads entries of the form [NAME=]VALUE, and returns the value for each of engines and for each other name,
// which an application may define. In errors, what names the kind of entry, and advice says how to correct an invalid value.
func parsePerEngine(all, engines []string, what, advice string, valid func(string) bool) (map[string]string, error) {
	out, common := map[string]string{}, ""
	for _, s := range all {
		name, value, named := strings.Cut(s, "=")
		if !named {
			value = s
		}
		name, value = strings.TrimSpace(name), strings.TrimSpace(value)
		switch {
		case named && !peer.ValidName(name):
			return nil, fmt.Errorf("%s %.64q: %.64q is not the name of an engine; usher engine list shows the names", what, s, name)
		case value == "" || !valid(value):
			return nil, fmt.Errorf("%s %.64q: %s", what, s, advice)
		case named:
			out[name] = value
		default:
			common = value
		}
	}
	for _, name := range engines {
		if out[name] == "" {
			out[name] = common
		}
	}
	return out, nil
}
