package dns

import (
	"errors"
	"net/netip"

	"golang.org/x/net/dns/dnsmessage"
)

const (
	ttl      = 10 // how many seconds resolvers may cache a response, even an empty one
	maxDoors = 4  // with name compression, this keeps every response under 512 bytes
	mailbox  = "hostmaster."
	udpSize  = 1232 // advertised with EDNS; it needs no fragments on any IPv6 link

	typeIXFR        dnsmessage.Type  = 251
	rcodeBadVersion dnsmessage.RCode = 16
)

// query is the part of a message that determines its response.
type query struct {
	dnsmessage.Question
	edns *dnsmessage.ResourceHeader // nil without EDNS
}

var errMalformed = errors.New("a query needs one question and at most one OPT record")

// parse reads the sections that follow the header.
func parse(p *dnsmessage.Parser) (q query, err error) {
	if q.Question, err = p.Question(); err != nil {
		return query{}, err
	}
	if !errors.Is(p.SkipQuestion(), dnsmessage.ErrSectionDone) {
		return query{}, errMalformed
	}
	for err = errors.Join(p.SkipAllAnswers(), p.SkipAllAuthorities()); err == nil; err = p.SkipAdditional() {
		h, err := p.AdditionalHeader()
		switch {
		case errors.Is(err, dnsmessage.ErrSectionDone):
			return q, nil
		case err != nil:
			return query{}, err
		case h.Type == dnsmessage.TypeOPT && q.edns != nil:
			return query{}, errMalformed
		case h.Type == dnsmessage.TypeOPT:
			q.edns = &h
		}
	}
	return query{}, err
}

// respond returns the response to a message, or nil if it must get none. z is nil while the node has no state. perm is like
// rand.Perm.
func (z *Zone) respond(message []byte, perm func(int) []int) (*dnsmessage.Message, dnsmessage.RCode) {
	var p dnsmessage.Parser
	h, err := p.Start(message)
	if err != nil || h.Response { // Never reply to a response, because two servers could then reply to each other forever.
		return nil, dnsmessage.RCodeFormatError
	}
	m := &dnsmessage.Message{Header: dnsmessage.Header{ID: h.ID, Response: true, OpCode: h.OpCode, RecursionDesired: h.RecursionDesired}}
	q, err := parse(&p)
	if err == nil {
		m.Questions = []dnsmessage.Question{q.Question}
	}
	var code dnsmessage.RCode
	switch {
	case h.OpCode != 0: // not a standard query, but an update or the like
		code = dnsmessage.RCodeNotImplemented
	case err != nil:
		code = dnsmessage.RCodeFormatError
	case q.edns != nil && q.edns.TTL>>16&0xff != 0: // these bits hold the version of EDNS
		code = rcodeBadVersion
	case z == nil: // No zone is known yet. Send SERVFAIL, because after REFUSED a resolver would avoid this server for many minutes.
		code = dnsmessage.RCodeServerFailure
	default:
		code = z.answer(m, q.Question, perm)
	}
	m.RCode = code & 0xf // the OPT record carries the other bits
	if q.edns != nil {
		opt := dnsmessage.Resource{Body: &dnsmessage.OPTResource{}}
		_ = opt.Header.SetEDNS0(udpSize, code, q.edns.DNSSECAllowed()) // it cannot fail
		m.Additionals = append(m.Additionals, opt)
	}
	return m, code
}

// answer adds the records for a valid question to m.
func (z *Zone) answer(m *dnsmessage.Message, q dnsmessage.Question, perm func(int) []int) dnsmessage.RCode {
	apex := z.apexOf(q.Name.String())
	// This server neither recurses nor transfers zones.
	if apex == "" || q.Class != dnsmessage.ClassINET || q.Type == dnsmessage.TypeAXFR || q.Type == typeIXFR {
		return dnsmessage.RCodeRefused
	}
	m.Authoritative = true
	for _, i := range perm(len(z.Doors)) { // in random order, because clients usually try the first address
		if kind, body := addressOf(z.Doors[i]); q.Type == kind || q.Type == dnsmessage.TypeALL {
			if m.Answers = append(m.Answers, record(q.Name, body)); len(m.Answers) == maxDoors {
				break
			}
		}
	}
	switch {
	case q.Type == dnsmessage.TypeSOA && apex == q.Name.String():
		m.Answers = append(m.Answers, soaOf(apex))
	// The name has no record of this type. Do not send NXDOMAIN, which would also deny the addresses that the name has.
	case len(m.Answers) == 0:
		m.Authorities = append(m.Authorities, soaOf(apex))
	}
	return dnsmessage.RCodeSuccess
}

func addressOf(ip netip.Addr) (dnsmessage.Type, dnsmessage.ResourceBody) {
	if ip.Is4() {
		return dnsmessage.TypeA, &dnsmessage.AResource{A: ip.As4()}
	}
	return dnsmessage.TypeAAAA, &dnsmessage.AAAAResource{AAAA: ip.As16()}
}

// soaOf returns a zone's SOA record. The zone is never transferred, so only MinTTL has an effect.
func soaOf(apex string) dnsmessage.Resource {
	name := dnsmessage.MustNewName(apex) // cannot panic, because CheckName limits the length
	return record(name, &dnsmessage.SOAResource{
		NS: name, MBox: dnsmessage.MustNewName(mailbox + apex), Serial: 1, Refresh: 3600, Retry: 600, Expire: 86400, MinTTL: ttl,
	})
}

func record(name dnsmessage.Name, body dnsmessage.ResourceBody) dnsmessage.Resource {
	return dnsmessage.Resource{Header: dnsmessage.ResourceHeader{Name: name, Class: dnsmessage.ClassINET, TTL: ttl}, Body: body}
}
