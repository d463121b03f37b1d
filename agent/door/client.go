package door

import (
	"bytes"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/door/session"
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
			if !a.IsValid() {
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
