// Package ldaptest provides a fake LDAP server that behaves like OpenLDAP or Active Directory.
package ldaptest

import (
	"context"
	"crypto/tls"
	"encoding/pem"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	ber "github.com/go-asn1-ber/asn1-ber"
	wire "github.com/go-ldap/ldap/v3"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// The service account, which every Server has.
const (
	ServiceName     = "cn=usher,dc=corp,dc=example"
	ServicePassword = "service"
)

const startTLS = "1.3.6.1.4.1.1466.20037"

// Entry is a directory entry.
type Entry struct {
	DN       string
	Password string              // required for a bind
	Refused  string              // if set, binds fail with this message
	Attrs    map[string][]string // by lowercase attribute name
}

// Server is an in-memory LDAP server with only the features that usher uses.
type Server struct {
	CA   string // PEM
	Cert tls.Certificate

	mu      sync.Mutex // see Lock
	Entries []*Entry
	Down    map[string]bool // addresses that refuse connections
	Binds   []string        // names used in binds, prefixed with "!" if the password was wrong
	Clear   int             // binds without TLS
	NoTLS   bool            // reject StartTLS
	Refer   bool            // respond to searches with a referral
	Deaf    bool            // never respond
	Dropped map[string]bool // addresses at which a connection attempt gets no response
	Hangs   map[string]int  // addresses that stop responding at this request of each connection, counted from 1
	Busy    map[string]bool // addresses that refuse every search as busy
	Limit   int             // bytes of junk to send before each response
}

// New returns a Server with a certificate for dc1.corp.example and dc2.corp.example.
func New(t *testing.T, entries ...*Entry) *Server {
	t.Helper()
	cert, _ := testkit.Certificate(t, time.Now().Add(time.Hour), "dc1.corp.example", "dc2.corp.example")
	s := &Server{Entries: entries, Down: map[string]bool{}, Cert: cert}
	s.CA = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Leaf.Raw}))
	s.Entries = append(s.Entries, &Entry{DN: ServiceName, Password: ServicePassword})
	return s
}

// Lock calls f with the lock held, so that f can access the fields while the server runs.
func (s *Server) Lock(f func()) { s.mu.Lock(); defer s.mu.Unlock(); f() }

// Dial connects to the server, whatever the address. Port 636 uses TLS.
func (s *Server) Dial(ctx context.Context, _, address string) (net.Conn, error) {
	var down, dropped bool
	s.Lock(func() { down, dropped = s.Down[address], s.Dropped[address] })
	if down {
		return nil, errors.New("connection refused")
	}
	if dropped {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	client, own := net.Pipe()
	go s.serve(readAhead(own), strings.HasSuffix(address, ":636"), address)
	return client, nil
}

// ahead is a connection that buffers incoming data even when nothing reads it, as a real socket does.
type ahead struct {
	net.Conn
	in   chan []byte
	rest []byte
}

func readAhead(c net.Conn) net.Conn {
	a := &ahead{Conn: c, in: make(chan []byte, 1000)}
	go func() {
		defer close(a.in)
		for {
			b := make([]byte, 4096)
			n, err := c.Read(b)
			if err != nil {
				return
			}
			a.in <- b[:n]
		}
	}()
	return a
}

func (a *ahead) Read(p []byte) (int, error) {
	if len(a.rest) == 0 {
		var ok bool
		if a.rest, ok = <-a.in; !ok {
			return 0, io.EOF
		}
	}
	n := copy(p, a.rest)
	a.rest = a.rest[n:]
	return n, nil
}

// Serve serves one connection until it is closed.
func (s *Server) Serve(c net.Conn, secure bool) { s.serve(c, secure, "") }

func (s *Server) serve(c net.Conn, secure bool, address string) {
	defer func() { _ = c.Close() }()
	if secure {
		c = tls.Server(c, &tls.Config{Certificates: []tls.Certificate{s.Cert}})
	}
	for request := 1; ; request++ {
		p, err := ber.ReadPacket(c)
		if err != nil || len(p.Children) < 2 {
			return
		}
		id, op := p.Children[0].Value.(int64), p.Children[1]
		s.mu.Lock()
		deaf, busy, extra := s.Deaf || s.Hangs[address] > 0 && request >= s.Hangs[address], s.Busy[address], s.Limit
		s.mu.Unlock()
		if deaf {
			continue
		}
		if extra > 0 {
			if _, err := c.Write(found(99, &Entry{Attrs: map[string][]string{"a": {strings.Repeat("a", extra)}}})); err != nil {
				return
			}
		}
		var out [][]byte
		switch op.Tag {
		case wire.ApplicationBindRequest:
			code, why := s.bind(text(op.Children[1]), op.Children[2].Data.String(), secure)
			out = [][]byte{result(id, wire.ApplicationBindResponse, code, why)}
		case wire.ApplicationSearchRequest:
			if out = s.search(id, op); busy {
				out = [][]byte{result(id, wire.ApplicationSearchResultDone, wire.LDAPResultBusy, "")}
			}
		case wire.ApplicationExtendedRequest:
			if op.Children[0].Data.String() != startTLS || s.NoTLS {
				out = [][]byte{result(id, wire.ApplicationExtendedResponse, wire.LDAPResultProtocolError, "unknown operation")}
				break
			}
			if _, err := c.Write(result(id, wire.ApplicationExtendedResponse, 0, "")); err != nil {
				return
			}
			c, secure = tls.Server(c, &tls.Config{Certificates: []tls.Certificate{s.Cert}}), true
		default:
			return
		}
		for _, b := range out {
			if _, err := c.Write(b); err != nil {
				return
			}
		}
	}
}

func text(p *ber.Packet) string { s, _ := p.Value.(string); return s }

func (s *Server) bind(name, password string, secure bool) (int, string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !secure {
		s.Clear++
	}
	if name == "" || password == "" { // An anonymous bind succeeds (RFC 4513 5.1.2).
		s.Binds = append(s.Binds, "")
		return 0, ""
	}
	for _, e := range s.Entries {
		if strings.EqualFold(e.DN, name) && e.Password == password && e.Refused == "" {
			s.Binds = append(s.Binds, name)
			return 0, ""
		}
		if strings.EqualFold(e.DN, name) && e.Refused != "" {
			return wire.LDAPResultInvalidCredentials, e.Refused
		}
	}
	s.Binds = append(s.Binds, "!"+name)
	return wire.LDAPResultInvalidCredentials, ""
}

func (s *Server) search(id int64, op *ber.Packet) [][]byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	base, scope, limit, filter := text(op.Children[0]), op.Children[1].Value.(int64), int(op.Children[3].Value.(int64)), op.Children[6]
	var out [][]byte
	if s.Refer && base != "" {
		return [][]byte{result(id, wire.ApplicationSearchResultDone, wire.LDAPResultReferral, "")}
	}
	for _, e := range s.Entries {
		below := strings.HasSuffix(strings.ToLower(","+e.DN), strings.ToLower(","+base)) && e.DN != ""
		if scope == wire.ScopeBaseObject && !strings.EqualFold(e.DN, base) || scope != wire.ScopeBaseObject && !below ||
			!s.matches(e, filter) {
			continue
		}
		if len(out) == limit && limit > 0 {
			return append(out, result(id, wire.ApplicationSearchResultDone, wire.LDAPResultSizeLimitExceeded, ""))
		}
		out = append(out, found(id, requested(e, op.Children[7].Children, scope)))
	}
	return append(out, result(id, wire.ApplicationSearchResultDone, 0, ""))
}

// requested returns the entry with only the attributes that a search asks for. Active Directory computes tokenGroups only in a
// search for a single entry.
func requested(e *Entry, names []*ber.Packet, scope int64) *Entry {
	out := &Entry{DN: e.DN, Attrs: map[string][]string{}}
	for name, values := range e.Attrs {
		asked := slices.ContainsFunc(names, func(p *ber.Packet) bool { return strings.EqualFold(text(p), name) })
		if asked && (name != "tokengroups" || scope == wire.ScopeBaseObject) {
			out.Attrs[name] = values
		}
	}
	return out
}

// matches evaluates a filter (RFC 4511 4.5.1.7).
func (s *Server) matches(e *Entry, f *ber.Packet) bool {
	has := func(name, value string) bool {
		return slices.ContainsFunc(e.Attrs[strings.ToLower(name)], func(v string) bool { return strings.EqualFold(v, value) })
	}
	switch f.Tag {
	case wire.FilterAnd:
		return !slices.ContainsFunc(f.Children, func(c *ber.Packet) bool { return !s.matches(e, c) })
	case wire.FilterOr:
		return slices.ContainsFunc(f.Children, func(c *ber.Packet) bool { return s.matches(e, c) })
	case wire.FilterEqualityMatch:
		return has(text(f.Children[0]), text(f.Children[1]))
	case wire.FilterPresent:
		name := strings.ToLower(f.Data.String())
		return name == "objectclass" || len(e.Attrs[name]) > 0
	case wire.FilterExtensibleMatch: // Active Directory's filter for nested membership (LDAP_MATCHING_RULE_IN_CHAIN)
		return s.inChain(e, f.Children[2].Data.String(), 9)
	}
	return false
}

func (s *Server) inChain(e *Entry, dn string, depth int) bool {
	for _, member := range e.Attrs["member"] {
		if strings.EqualFold(member, dn) {
			return true
		}
		for _, inner := range s.Entries {
			if depth > 0 && strings.EqualFold(inner.DN, member) && s.inChain(inner, dn, depth-1) {
				return true
			}
		}
	}
	return false
}

func message(id int64, op *ber.Packet) []byte {
	p := ber.Encode(ber.ClassUniversal, ber.TypeConstructed, ber.TagSequence, nil, "")
	p.AppendChild(ber.NewInteger(ber.ClassUniversal, ber.TypePrimitive, ber.TagInteger, id, ""))
	p.AppendChild(op)
	return p.Bytes()
}

func octets(s string) *ber.Packet {
	return ber.NewString(ber.ClassUniversal, ber.TypePrimitive, ber.TagOctetString, s, "")
}

func result(id int64, tag ber.Tag, code int, why string) []byte {
	op := ber.Encode(ber.ClassApplication, ber.TypeConstructed, tag, nil, "")
	op.AppendChild(ber.NewInteger(ber.ClassUniversal, ber.TypePrimitive, ber.TagEnumerated, int64(code), ""))
	op.AppendChild(octets(""))
	op.AppendChild(octets(why))
	return message(id, op)
}

func found(id int64, e *Entry) []byte {
	op := ber.Encode(ber.ClassApplication, ber.TypeConstructed, wire.ApplicationSearchResultEntry, nil, "")
	op.AppendChild(octets(e.DN))
	list := ber.Encode(ber.ClassUniversal, ber.TypeConstructed, ber.TagSequence, nil, "")
	for name, values := range e.Attrs {
		a := ber.Encode(ber.ClassUniversal, ber.TypeConstructed, ber.TagSequence, nil, "")
		a.AppendChild(octets(name))
		set := ber.Encode(ber.ClassUniversal, ber.TypeConstructed, ber.TagSet, nil, "")
		for _, v := range values {
			set.AppendChild(octets(v))
		}
		a.AppendChild(set)
		list.AppendChild(a)
	}
	op.AppendChild(list)
	return message(id, op)
}
