package door

import (
	"bytes"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/wire/http1"
)

// client is what the door believes about who is asking.
type client struct {
	peer    clientAddr // the other end of the connection
	addr    clientAddr // the user: as a trusted proxy says, else peer
	trusted bool       // peer is in a trusted network
	secure  bool       // the user's own connection is TLS
	host    []byte     // as the user typed it
}

// clientAddr is an address as text and parsed. Of one that another agent has sent only the text is
// there: parsing it would cost an allocation.
type clientAddr struct {
	text []byte
	addr netip.Addr
}

// parse is the address, invalid when the text is none.
func (a clientAddr) parse() netip.Addr {
	if a.addr.IsValid() {
		return a.addr
	}
	addr, err := netip.ParseAddr(string(a.text))
	if err != nil {
		return netip.Addr{}
	}
	return addr
}

// is reports whether it is that address.
func (a clientAddr) is(other netip.Addr) bool {
	if a.addr.IsValid() {
		return a.addr == other
	}
	var text [64]byte
	return bytes.Equal(other.AppendTo(text[:0]), a.text)
}

// proxyFields are the fields of a request that a proxy may have set. They count only if they come
// from a trusted network.
type proxyFields struct {
	scheme       scheme // of the user's own connection
	host         []byte // the last element of the last field, which the nearest proxy wrote
	id           []byte
	ids          int
	forwardedFor bool // there is such a field
}

// applyProxyFields believes a trusted proxy about the user.
func (r *request) applyProxyFields(by *proxyFields) {
	c := &r.client
	if by.forwardedFor {
		if a := r.forwardedAddr(); a.IsValid() {
			begin := len(r.scratch)
			r.scratch = a.AppendTo(r.scratch)
			c.addr = clientAddr{text: r.scratchSince(begin), addr: a}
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

// forwardedAddr is the last address in X-Forwarded-For that no trusted proxy owns: those before it
// are whatever the user cared to write. It costs an allocation for each address.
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

// forwardedFor is the X-Forwarded-For that goes on: a trusted proxy's, and the other end of the
// connection.
func (r *request) forwardedFor() []byte {
	if !r.client.trusted {
		return r.client.peer.text
	}
	begin := len(r.scratch)
	for i := r.Find("x-forwarded-for", 0); i >= 0; i = r.Find("x-forwarded-for", i+1) {
		if !r.HopByHop(i) {
			r.scratch = append(append(r.scratch, r.Value(i)...), ", "...)
		}
	}
	r.scratch = append(r.scratch, r.client.peer.text...)
	return r.scratchSince(begin)
}

// scheme says how a user's connection is made, as far as a proxy tells.
type scheme uint8

const (
	schemeUnknown scheme = iota
	schemeCleartext
	schemeTLS
)

// readScheme reads a list of X-Forwarded-Proto. Each proxy adds how it was asked, so that the first
// element that means anything is the user's connection. Whoever writes one of his own there has the
// links and cookies of his own answers wrong, and nobody else's.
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

// schemeOf reads what proxies write for a scheme: Traefik that of WebSockets, and configurations of
// nginx its variables $https and $server_port.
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

// lastElement is that of a comma-separated list.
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
