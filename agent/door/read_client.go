package door

import (
	"bytes"
	"crypto/sha256"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/base/clientaddr"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/agent/wire/http1"
)

// client describes the sender of a request.
type client struct {
	peer    session.ClientAddr // the other end of the connection
	addr    session.ClientAddr // the user's address as reported by a trusted proxy; otherwise the same as peer
	trusted bool               // peer is in a trusted network
	secure  bool               // the user's own connection is TLS
	host    []byte             // as the user typed it
}

// proxyFields holds the request headers that a proxy may have set. They are used only if they come from a trusted network.
type proxyFields struct {
	scheme       scheme // the scheme that the user connected with
	host         []byte // the last X-Forwarded-Host value, which the nearest proxy wrote
	id           []byte
	ids          int
	forwardedFor bool // X-Forwarded-For is present
}

// applyProxyFields updates the client and the request ID from the headers of a trusted proxy.
func (r *request) applyProxyFields(by *proxyFields) {
	c := &r.client
	if by.forwardedFor {
		if a := r.forwardedAddr(); a.IsValid() {
			begin := len(r.scratch)
			r.scratch = a.AppendTo(r.scratch)
			c.addr = session.ClientAddr{Text: r.scratchSince(begin), IP: a}
		}
	}
	if by.scheme != schemeUnknown {
		c.secure = by.scheme == schemeTLS
	}
	if len(by.host) > 0 {
		c.host = by.host
	}
	// With several IDs, it is unclear which one the proxy set.
	if by.ids == 1 && validRequestID(by.id) {
		r.id = by.id
	}
}

// forwardedAddr returns the last address in X-Forwarded-For that is not a trusted proxy. The user can forge the ones before it. It
// allocates once per address.
func (r *request) forwardedAddr() netip.Addr {
	var found netip.Addr
	for i := r.Len() - 1; i >= 0; i-- {
		if !http1.EqualFold(r.Name(i), "x-forwarded-for") {
			continue
		}
		for line, more := r.Value(i), true; more; {
			e := line
			at := bytes.LastIndexByte(line, ',')
			if more = at >= 0; more {
				line, e = line[:at], line[at+1:]
			}
			a := hostAddr(string(bytes.TrimSpace(e)))
			if !a.IsValid() { // stop here, because the entries to the left of a malformed one cannot be trusted
				return found
			}
			if found = a; !inNetworks(a, r.set.TrustedNetworks) {
				return found
			}
		}
	}
	return found
}

// forwardedFor returns the outgoing X-Forwarded-For value: that of a trusted proxy, if any, followed by the peer's address.
func (r *request) forwardedFor() []byte {
	if !r.client.trusted {
		return r.client.peer.Text
	}
	begin := len(r.scratch)
	for i := r.Find("x-forwarded-for", 0); i >= 0; i = r.Find("x-forwarded-for", i+1) {
		if !r.HopByHop(i) {
			r.scratch = append(append(r.scratch, r.Value(i)...), ", "...)
		}
	}
	r.scratch = append(r.scratch, r.client.peer.Text...)
	return r.scratchSince(begin)
}

// scheme is the user's connection type as reported by a proxy.
type scheme uint8

const (
	schemeUnknown scheme = iota
	schemeCleartext
	schemeTLS
)

// readScheme parses an X-Forwarded-Proto list. Each proxy appends a value, so the first recognized one describes the user's
// connection. A user who forges it breaks only the links and cookies in their own responses.
func readScheme(list []byte) scheme {
	for more := true; more; {
		var e []byte
		e, list, more = bytes.Cut(list, []byte(","))
		if s := schemeOf(bytes.Trim(e, " \t\"")); s != schemeUnknown {
			return s
		}
	}
	return schemeUnknown
}

// schemeOf parses one X-Forwarded-Proto value. Traefik sends WebSocket schemes, and some nginx configurations send $https or
// $server_port.
func schemeOf(word []byte) scheme {
	for _, tls := range [...]string{"https", "wss", "on", "443", "ssl", "tls", "8443"} {
		if http1.EqualFold(word, tls) {
			return schemeTLS
		}
	}
	for _, cleartext := range [...]string{"http", "ws", "off", "80", "8080"} {
		if http1.EqualFold(word, cleartext) {
			return schemeCleartext
		}
	}
	return schemeUnknown
}

// lastElement returns the last element of a comma-separated list.
func lastElement(list []byte) []byte {
	return bytes.TrimSpace(list[bytes.LastIndexByte(list, ',')+1:])
}

// hostAddr reads an address with or without a port.
func hostAddr(s string) netip.Addr {
	if ap, err := netip.ParseAddrPort(s); err == nil {
		return ap.Addr().Unmap().WithZone("")
	}
	a, err := netip.ParseAddr(strings.Trim(s, "[]"))
	if err != nil {
		return netip.Addr{}
	}
	return a.Unmap().WithZone("")
}

// hostOf is hostAddr for the address of a connection.
func hostOf(a net.Addr) netip.Addr {
	if tcp, ok := a.(*net.TCPAddr); ok {
		return tcp.AddrPort().Addr().Unmap().WithZone("")
	}
	return hostAddr(a.String())
}

func inNetworks(a netip.Addr, networks []netip.Prefix) bool {
	return slices.ContainsFunc(networks, func(p netip.Prefix) bool { return p.Contains(a) })
}

// door.allow_networks restricts a site to certain networks. The entry door checks the user's own address, even behind proxies and
// load balancers. The owner trusts that check.

const codeNetwork = "network_not_allowed"

// problemNetwork marks a request from a network that is not allowed. networkProblem builds the page for it.
var problemNetwork = &page.Problem{Status: http.StatusForbidden, Code: codeNetwork, Heading: "Access from your network is not allowed"}

// networkDenied reports whether the request must be refused because of the user's network. Status checks, requests for the public
// keys and provider logouts are allowed from anywhere.
func (r *request) networkDenied() bool {
	return len(r.set.AllowNetworks) > 0 && r.target != toStatus && r.target != toServer && r.target != toKeys &&
		r.signInPage != signin.LogoutPath && !inNetworks(r.client.addr.IP, r.set.AllowNetworks)
}

// networkProblem returns an error page that shows the user's address, which an administrator will need.
func (r *request) networkProblem() *page.Problem {
	pr, address := *problemNetwork, string(r.client.addr.Text)
	pr.TitleIn = func(l locale.Locale) string {
		return l.T("This site is restricted to certain networks, and your address %s is not in any of them.", address) + "\n" +
			l.T("You may need to connect to your company's network (VPN) first.")
	}
	pr.Title = pr.TitleIn(locale.Locale{})
	return &pr
}

// refuseNetwork refuses a request from a network that is not allowed. It logs each address at most once a minute.
func (x *exchange) refuseNetwork() {
	from := x.req.client.addr.Text
	if show, hidden := x.d.damper.See("network "+string(from), x.d.wall()); show {
		x.d.log.Info().Bytes(fieldLogClient, from).Bytes("host", x.req.client.host).Str(fieldLogCode, codeNetwork).
			Uint64("repeated", hidden).Msg("refused a request from a network that is not in door.allow_networks")
	}
	x.refuse(x.req.networkProblem())
}

// endDeniedNetworks ends the WebSockets and event streams of users whose network is no longer allowed.
func (d *Door) endDeniedNetworks() {
	set := d.settings()
	if !slices.ContainsFunc(set.all(), func(own *Settings) bool { return len(own.AllowNetworks) > 0 }) {
		return
	}
	d.owner.EndConnections(ending.NetworkDenied, func(engine string, client netip.Addr) bool {
		allowed := set.OfEngine(engine).AllowNetworks
		return len(allowed) > 0 && client.IsValid() && !inNetworks(client, allowed)
	})
}

// GuardSettings restrict the methods and the rate of users' requests. NewGuard creates them.
type GuardSettings struct {
	methods []string
	method  *page.Problem // the error page that lists the allowed methods; nil allows all
	every   time.Duration // interval between the requests of one user; 0 for no limit
	burst   time.Duration // how far a user may run ahead of that rate
}

// NewGuard returns settings that allow only the given methods, and perMinute requests per user with bursts of up to burst. An empty
// list allows all methods, and a perMinute of 0 any rate. It returns nil if nothing is restricted.
func NewGuard(methods []string, perMinute, burst int) *GuardSettings {
	if len(methods) == 0 && perMinute <= 0 {
		return nil
	}
	s := &GuardSettings{}
	if len(methods) > 0 {
		if slices.Contains(methods, http.MethodGet) && !slices.Contains(methods, http.MethodHead) {
			methods = append(slices.Clip(methods), http.MethodHead)
		}
		pr := *page.MethodNotAllowed
		pr.Allow = strings.Join(methods, ", ")
		s.methods, s.method = methods, &pr
	}
	if perMinute > 0 {
		s.every = time.Minute / time.Duration(perMinute)
		s.burst = s.every * time.Duration(max(burst, 1)-1)
	}
	return s
}

const codeRate = "rate_limited"

// guard enforces the method and rate limits. The entry door calls it once per request.
func (d *Door) guard(r *request) {
	s := r.set.Guard
	// The limits also apply to a user who is due for a recheck, because that request is forwarded if the provider is unreachable.
	mayGoOn := r.refused == nil || r.refused == page.SignInRequired && len(r.user) > 0
	if r.target != toEngine || !mayGoOn {
		return
	}
	if s.method != nil && !slices.Contains(s.methods, string(r.Method)) {
		r.refused = s.method
		return
	}
	if s.every == 0 || len(r.user) == 0 && r.client.trusted && r.client.addr.IP == r.client.peer.IP {
		return // do not limit a trusted proxy's own requests
	}
	if wait := d.rates.take(rateKey(r), r.began, s.every, s.burst); wait > 0 {
		r.refused = &page.Problem{
			Status: http.StatusTooManyRequests, Code: codeRate, Heading: "Too many requests", RetryAfter: wait,
			Title: "You have sent too many requests. Please wait a moment and try again.",
		}
	}
}

// rated is the key of a rate limit: an application and a user or, for anonymous users, a network.
type rated struct {
	application string
	user        [16]byte // a hash of the name
	network     netip.Addr
}

func rateKey(r *request) rated {
	if len(r.user) > 0 {
		sum := sha256.Sum256(r.user)
		return rated{application: r.set.Application.Name, user: [16]byte(sum[:])}
	}
	return rated{application: r.set.Application.Name, network: clientaddr.Key(r.client.addr.IP)}
}

// maxRated limits the rate table to about 10 MB. While it is full, new clients are not limited.
const maxRated = 1 << 17

// rates limits request rates per client. The zero value is ready to use.
type rates struct {
	mu   sync.Mutex
	free map[rated]time.Time // when each client will have its full burst again
}

// take counts a request and returns 0, or returns how long the client must wait.
func (l *rates) take(by rated, now time.Time, every, burst time.Duration) (wait time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	free, known := l.free[by]
	if free.Before(now) {
		free = now
	}
	if wait = free.Sub(now) - burst; wait > 0 {
		return wait
	}
	if !known && len(l.free) >= maxRated {
		return 0
	}
	if l.free == nil {
		l.free = map[rated]time.Time{}
	}
	l.free[by] = free.Add(every)
	return 0
}

// sweep removes the clients that have their full burst again.
func (l *rates) sweep(now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.free, func(_ rated, free time.Time) bool { return !free.After(now) })
}
