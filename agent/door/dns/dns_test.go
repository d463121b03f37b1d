package dns

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	miekg "github.com/miekg/dns"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/transport/memnet"
)

// The tests encode and decode messages with another library than the server does.

const apex = "bi.example.com."

var longest = strings.Repeat("abcdefghi.", 24) + "jk"

func zoneOf(doors ...string) *Zone {
	z := &Zone{Names: []string{"EU.bi.example.com.", "bi.example.com", longest}}
	for _, d := range doors {
		z.Doors = append(z.Doors, netip.MustParseAddr(d))
	}
	return z
}

func serverOf(z *Zone) *Server {
	return NewServer(func() *Zone { return z }, zerolog.Nop(), prometheus.NewRegistry())
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func ask(name string, kind uint16, edits ...func(*miekg.Msg)) []byte {
	m := new(miekg.Msg).SetQuestion(name, kind)
	m.Id = 7
	for _, edit := range edits {
		edit(m)
	}
	return must(m.Pack())
}

func edns(m *miekg.Msg) { m.SetEdns0(4096, true) }

// describe puts a response on one line.
func describe(response []byte) string {
	if response == nil {
		return "nothing"
	}
	var m miekg.Msg
	if err := m.Unpack(response); err != nil || m.Id != 7 || !m.Response || m.RecursionAvailable || m.Truncated {
		return fmt.Sprint("invalid: ", err, m.MsgHdr)
	}
	out := strings.Replace(miekg.RcodeToString[m.Rcode], "BADSIG", "BADVERS", 1) // both codes have the same number
	if m.Authoritative {
		out += " aa"
	}
	for _, r := range m.Answer {
		out += " answer " + r.String()
	}
	for _, r := range m.Ns {
		out += " authority " + r.String()
	}
	if o := m.IsEdns0(); o != nil {
		out += fmt.Sprintf(" edns%d do=%t options=%d", o.Version(), o.Do(), len(o.Option))
	}
	return strings.Join(strings.Fields(out), " ")
}

const (
	found = "NOERROR aa answer bi.example.com. 10 IN A 10.0.0.1"
	soa   = "bi.example.com. 10 IN SOA bi.example.com. hostmaster.bi.example.com. 1 3600 600 86400 10"
	empty = "NOERROR aa authority " + soa
)

var cases = []struct {
	name  string
	query []byte
	want  string
}{
	{"address", ask(apex, miekg.TypeA), found},
	{"any type", ask(apex, miekg.TypeANY), found},
	{"subdomain", ask("a._b."+apex, miekg.TypeA), "NOERROR aa answer a._b.bi.example.com. 10 IN A 10.0.0.1"},
	{"random case is kept", ask("bI.ExamPle.cOm.", miekg.TypeA), "NOERROR aa answer bI.ExamPle.cOm. 10 IN A 10.0.0.1"},
	{"a missing family does not deny the name", ask(apex, miekg.TypeAAAA), empty},
	{"CAA, before a certificate is issued", ask("app."+apex, miekg.TypeCAA), empty},
	{"HTTPS, from browsers", ask(apex, miekg.TypeHTTPS), empty},
	{"SOA of the zone", ask(apex, miekg.TypeSOA), "NOERROR aa answer " + soa},
	{"SOA of a subdomain", ask("app."+apex, miekg.TypeSOA), empty},
	{"NS does not override the delegation", ask(apex, miekg.TypeNS), empty},
	{"a subdomain is no delegation", ask("app."+apex, miekg.TypeNS), empty},
	{"SOA of the closest zone", ask("a.eu."+apex, miekg.TypeMX), strings.ReplaceAll(empty, apex, "eu."+apex)},
	{"same ending", ask("xbi.example.com.", miekg.TypeA), "REFUSED"},
	{"parent", ask("example.com.", miekg.TypeA), "REFUSED"},
	{"root", ask(".", miekg.TypeNS), "REFUSED"},
	{"no recursion", ask("1.0.0.10.in-addr.arpa.", miekg.TypePTR), "REFUSED"},
	{"transfer", ask(apex, miekg.TypeAXFR), "REFUSED"},
	{"incremental transfer", ask(apex, miekg.TypeIXFR), "REFUSED"},
	{"other class", ask(apex, miekg.TypeA, func(m *miekg.Msg) { m.Question[0].Qclass = miekg.ClassCHAOS }), "REFUSED"},
	{"update", ask(apex, miekg.TypeSOA, func(m *miekg.Msg) { m.Opcode = miekg.OpcodeUpdate }), "NOTIMP"},
	{"EDNS options are ignored", ask(apex, miekg.TypeA, edns, func(m *miekg.Msg) {
		m.IsEdns0().Option = []miekg.EDNS0{&miekg.EDNS0_COOKIE{Cookie: "0123456789abcdef"}}
	}), found + " edns0 do=true options=0"},
	{"later EDNS", ask(apex, miekg.TypeA, edns, func(m *miekg.Msg) { m.IsEdns0().SetVersion(1) }), "BADVERS edns0 do=false options=0"},
	{"EDNS twice", ask(apex, miekg.TypeA, edns, edns), "FORMERR"},
	{"no question", ask(apex, miekg.TypeA, func(m *miekg.Msg) { m.Question = nil }), "FORMERR"},
	{"two questions", ask(apex, miekg.TypeA, func(m *miekg.Msg) { m.Question = slices.Repeat(m.Question, 2) }), "FORMERR"},
	{"cut short", ask(apex, miekg.TypeA)[:20], "FORMERR"},
	{"a name that points to itself", append(ask(apex, miekg.TypeA)[:12], 0xc0, 12, 0, 1, 0, 1), "FORMERR"},
	{"a response", ask(apex, miekg.TypeA, func(m *miekg.Msg) { m.Response = true }), "nothing"},
	{"no header", []byte{0}, "nothing"},
}

func TestServerAnswersOnlyValidQueriesForItsZone(t *testing.T) {
	s := serverOf(zoneOf("10.0.0.1"))
	for _, c := range cases {
		if got := describe(s.handle(c.query)); got != c.want {
			t.Errorf("%s:\n got %s\nwant %s", c.name, got, c.want)
		}
	}
	if got := describe(serverOf(nil).handle(ask(apex, miekg.TypeA))); got != "SERVFAIL" {
		t.Errorf("response before the node has state = %s, want SERVFAIL", got)
	}
}

func manyDoors() *Zone {
	return zoneOf("10.0.0.1", "fd00::1", "fd00::2", "fd00::3", "fd00::4", "fd00::5", "fd00::6")
}

func TestResponsesListDoorsInRandomOrder(t *testing.T) {
	r, first := rand.New(rand.NewPCG(1, 2)), map[string]int{}
	for range 600 {
		m, _ := manyDoors().respond(ask(apex, miekg.TypeAAAA), r.Perm)
		if text := describe(must(m.Pack())); len(m.Answers) != 4 || strings.Count(text, "AAAA fd00::") != 4 {
			t.Fatalf("response = %s, want four AAAA records", text)
		}
		first[m.Answers[0].Body.GoString()]++
	}
	for door, n := range first {
		if len(first) != 6 || n > 130 {
			t.Errorf("%s is one of %d that come first, %d times in 600, want 6 doors and at most 130 times", door, len(first), n)
		}
	}
}

// FuzzQuery checks that every response is valid, belongs to its query, and fits into any datagram.
func FuzzQuery(f *testing.F) {
	for _, c := range cases {
		f.Add(c.query)
	}
	for _, kind := range []uint16{miekg.TypeAAAA, miekg.TypeSOA} {
		f.Add(ask("0123456789."+strings.ToUpper(longest)+".", kind, edns))
	}
	s := serverOf(manyDoors())
	f.Fuzz(func(t *testing.T, query []byte) {
		out := s.handle(query)
		if isQuery := len(query) >= 12 && query[2]&0x80 == 0; isQuery != (out != nil) {
			t.Fatalf("handle(%x) = %x, want a response only to a query", query, out)
		}
		if out == nil {
			return
		}
		var m miekg.Msg
		if err := m.Unpack(out); err != nil || len(out) >= 512 || m.Id != binary.BigEndian.Uint16(query) || s.handle(out) != nil {
			t.Fatalf("handle(%x) = %x, %v; want a valid response under 512 bytes with the same ID", query, out, err)
		}
		for _, r := range m.Answer {
			if name := r.Header().Name; !miekg.IsSubDomain(apex, name) && !miekg.IsSubDomain(longest+".", name) {
				t.Fatalf("the response has the record %v, want only the server's zones", r)
			}
		}
	})
}

func TestCheckNameAcceptsOnlyPlainHostNames(t *testing.T) {
	for _, name := range []string{"bi", "BI.Example.com.", "xn--bro-hoa.example", longest} {
		if err := CheckName(name); err != nil {
			t.Error(err)
		}
	}
	for _, name := range []string{
		"", ".", "a..b", "*.example.com", "https://example.com", "example.com:53", "10.0.0.1", "büro.example", "\u212a.example", "a b",
		longest + "l", strings.Repeat("a", 64),
	} {
		if CheckName(name) == nil {
			t.Errorf("CheckName(%q) = nil, want an error", name)
		}
	}
}

func TestDoorsAreChosenByRankThenNearbyEnginesThenOwnSite(t *testing.T) {
	door := func(ip, site string, rank int) Door {
		addr, _ := netip.ParseAddr(ip)
		return Door{IP: addr, Site: site, Rank: rank, NearEngines: site != "witness"}
	}
	open, closed := door("10.0.0.1", "a", 0), door("10.0.0.1", "a", 1)
	far, witness := door("10.0.1.1", "b", 0), door("10.0.9.1", "witness", 0)
	for _, c := range []struct {
		name  string
		doors []Door // the first door is the one whose node responds
		want  string
	}{
		{"own site", []Door{open, far, door("fd00::2", "a", 0), door("10.0.0.3", "a", 1)}, "[10.0.0.1 fd00::2]"},
		{"other sites", []Door{closed, far, witness, door("10.0.2.1", "", 0)}, "[10.0.1.1 10.0.2.1]"},
		{"a witness", []Door{witness, open, far}, "[10.0.0.1 10.0.1.1]"},
		{"only the witness is open", []Door{closed, witness}, "[10.0.9.1]"},
		{"none is open", []Door{closed, door("10.0.0.2", "a", 1), door("10.0.0.3", "a", 2)}, "[10.0.0.1 10.0.0.2]"},
		{"one machine", []Door{open, open}, "[10.0.0.1]"},
		{"useless addresses", []Door{door("127.0.0.1", "a", 0), door("", "a", 0), door("fe80::1", "a", 0), far}, "[10.0.1.1]"},
		{"only loopback", []Door{door("127.0.0.1", "a", 0), door("127.0.0.2", "a", 0)}, "[127.0.0.1]"},
		{"no address", []Door{{}}, "[]"},
	} {
		if got := fmt.Sprint(Choose(c.doors[0], c.doors)); got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}

func TestUDPServerSurvivesMalformedDatagrams(t *testing.T) {
	socket := must(ListenUDP("127.0.0.1:0"))
	var server sync.WaitGroup
	t.Cleanup(server.Wait)
	server.Go(func() { serverOf(zoneOf("10.0.0.1")).ServeUDP(t.Context(), socket) })
	c := must(new(net.Dialer).DialContext(t.Context(), "udp", socket.LocalAddr().String()))
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(time.Minute)) // guards against a hang
	for _, datagram := range [][]byte{{}, {1}, make([]byte, maxQuery+1), ask(apex, miekg.TypeA)} {
		must(c.Write(datagram))
	}
	buf := make([]byte, 512)
	if got := describe(buf[:must(c.Read(buf))]); got != found {
		t.Errorf("response after malformed datagrams = %s, want %s", got, found)
	}
}

func TestTCPServerLimitsMessagesConnectionsAndTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		host := memnet.New().Host("n1", "10.0.0.1")
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		go serverOf(zoneOf("10.0.0.1")).ServeTCP(ctx, must(host.Listen(ctx, "tcp", "10.0.0.1:53")))
		send := func(data ...byte) net.Conn {
			synctest.Wait()
			c := must(host.DialContext(ctx, "tcp", "10.0.0.1:53"))
			t.Cleanup(func() { _ = c.Close() })
			for _, b := range data {
				must(c.Write([]byte{b}))
				synctest.Wait()
			}
			return c
		}
		closes := func(what string, c net.Conn, want time.Duration) {
			began := time.Now()
			if rest, _ := io.ReadAll(c); len(rest) > 0 || time.Since(began) != want {
				t.Errorf("%s: closed after %s and %x, want %s", what, time.Since(began), rest, want)
			}
		}
		closes("too long", send(0xff, 0xff), 0)
		closes("empty", send(0, 0), 0)
		for range maxConns - 1 {
			send()
		}
		slow := send(0, 30, 1)
		closes("too many", send(), 0)
		closes("slow", slow, queryTimeout)

		q := ask(apex, miekg.TypeA)
		c := send(slices.Repeat(append([]byte{0, byte(len(q))}, q...), 2)...)
		for range 2 {
			if got := describe(must((&miekg.Conn{Conn: c}).ReadMsgHeader(nil))); got != found {
				t.Errorf("response to a query sent byte by byte = %s, want %s", got, found)
			}
		}
		stop()
		closes("stopped", c, 0)
	})
}
