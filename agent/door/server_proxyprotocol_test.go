package door

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/transport/memnet"
	"github.com/ushercluster/usher/transport/rawio"
)

// line returns a PROXY protocol header of version 1, and block one of version 2.
func line(from string) string {
	a := netip.MustParseAddr(from)
	if a.Is4() {
		return "PROXY TCP4 " + from + " 198.51.100.1 51234 443\r\n"
	}
	return "PROXY TCP6 " + from + " 2001:db8::1 51234 443\r\n"
}

const blockStart = "\r\n\r\n\x00\r\nQUIT\n"

func block(from string) string {
	a := netip.MustParseAddr(from)
	b := []byte(blockStart + "\x21\x21")
	to := netip.MustParseAddr("2001:db8::1")
	if a.Is4() {
		b[len(b)-1], to = 0x11, netip.MustParseAddr("198.51.100.1")
	}
	b = binary.BigEndian.AppendUint16(b, uint16(2*len(a.AsSlice())+4+5))
	b = append(append(b, a.AsSlice()...), to.AsSlice()...)
	return string(b) + "\xc8\x22\x01\xbb" + "\x04\x00\x02ab"
}

// proxyProtocolCluster is a cluster of doors behind PROXY protocol proxies in 10.9.0.0/16. If it is created as secure, the doors
// serve TLS on port 443.
type proxyProtocolCluster struct {
	*testCluster
	pool *x509.CertPool
	log  bytes.Buffer
}

func proxiedBubble(t *testing.T, secure bool, f func(s *proxyProtocolCluster)) {
	t.Helper()
	p := &proxyProtocolCluster{}
	var cert tls.Certificate
	bubbleWith(t, 2, func(nd *node, c *Config) {
		c.ProxyProtocol = true
		if secure && p.pool == nil {
			cert, p.pool = certificate(t)
		}
		if secure {
			c.TLS = &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12}
			var err error
			c.Redirect, err = nd.host.Listen(context.Background(), "tcp", ":81")
			testkit.OK(t, err)
		}
		if nd.name == "n0" {
			c.Log = zerolog.New(zerolog.SyncWriter(&p.log)).Level(zerolog.WarnLevel)
		}
	}, func(s *testCluster) {
		p.testCluster = s
		s.change(func(c *Settings) { c.TrustedNetworks = prefixes("10.9.0.0/16") })
		f(p)
	})
}

// open connects to a port of the first node and writes first to the connection.
func (p *proxyProtocolCluster) open(from *memnet.Host, port, first string) net.Conn {
	p.t.Helper()
	c, err := from.DialContext(context.Background(), "tcp", p.nodes[0].ip+port)
	testkit.OK(p.t, err)
	_, _ = io.WriteString(c, first) // the door may have closed the connection already
	synctest.Wait()
	return c
}

// client returns an HTTP client that keeps one connection to the first node and begins it with the given PROXY header.
func (p *proxyProtocolCluster) client(header string, h2 bool) *http.Client {
	tr := &http.Transport{MaxConnsPerHost: 1, Protocols: new(http.Protocols),
		DialContext: func(context.Context, string, string) (net.Conn, error) {
			return p.open(p.users, ":80", header), nil
		}}
	tr.Protocols.SetHTTP1(!h2)
	tr.Protocols.SetHTTP2(h2)
	if p.pool != nil {
		tr.TLSClientConfig = &tls.Config{RootCAs: p.pool, ServerName: "app.example", MinVersion: tls.VersionTLS12}
	}
	return &http.Client{Transport: tr}
}

// get sends a request with an optional cookie. It returns what the engine saw and the cookie in the response.
func (p *proxyProtocolCluster) get(c *http.Client, cookie *http.Cookie, fields ...string) (seen, *http.Cookie) {
	p.t.Helper()
	scheme := "http"
	if p.pool != nil {
		scheme = "https"
	}
	r, err := http.NewRequest(http.MethodGet, scheme+"://app.example/", nil)
	testkit.OK(p.t, err)
	if cookie != nil {
		r.AddCookie(&http.Cookie{Name: cookie.Name, Value: cookie.Value})
	}
	for i := 0; i < len(fields); i += 2 {
		r.Header.Set(fields[i], fields[i+1])
	}
	resp, err := c.Do(r)
	testkit.OK(p.t, err)
	defer resp.Body.Close()
	var s seen
	if err := json.NewDecoder(resp.Body).Decode(&s); err != nil || resp.StatusCode != 200 {
		p.t.Fatalf("GET = %s, %v; want 200 from the engine", resp.Status, err)
	}
	for _, set := range resp.Cookies() {
		cookie = set
	}
	return s, cookie
}

// here returns the number of connections counted for an address.
func (p *proxyProtocolCluster) here(addr string) int {
	c := &p.nodes[0].door.conns
	return c.CountOf(netip.MustParseAddr(addr))
}

// refusals returns how often the first node has refused for the reason.
func (p *proxyProtocolCluster) refusals(reason string) int {
	p.t.Helper()
	all, err := p.registry.Gather()
	testkit.OK(p.t, err)
	for _, f := range all {
		for _, m := range f.GetMetric() {
			if f.GetName() == "usher_door_refused_total" && m.GetLabel()[0].GetValue() == reason {
				return int(m.GetCounter().GetValue())
			}
		}
	}
	return 0
}

// ended reads until the connection closes and returns the data and the elapsed time.
func ended(t *testing.T, c net.Conn) (string, time.Duration) {
	t.Helper()
	began := time.Now()
	_ = c.SetReadDeadline(began.Add(time.Minute))
	b, err := io.ReadAll(c)
	if isTimeoutError(err) {
		t.Error("the connection stays open")
	}
	_ = c.Close()
	return string(b), time.Since(began)
}

// The address in the PROXY header is used for engines, the access log and connection limits, with every protocol and on both paths.
func TestProxyProtocolAddressIdentifiesTheClient(t *testing.T) {
	for name, h2 := range map[string]bool{"cleartext": false, "TLS": false, "HTTP/2": true} {
		t.Run(name, func(t *testing.T) {
			proxiedBubble(t, name != "cleartext", func(p *proxyProtocolCluster) {
				for _, from := range []string{"192.0.2.7", "2001:db8::7"} {
					for v, header := range map[int]string{1: line(from), 2: block(from)} {
						client := p.client(header, h2)
						before := p.fast()
						var cookie *http.Cookie
						var s seen
						for i := range 4 {
							s, cookie = p.get(client, cookie, "X-Forwarded-For", "1.2.3.4", "X-Forwarded-Proto", "gopher")
							synctest.Wait() // wait until the engine connection is back in the pool
							if got := s.Header["X-Forwarded-For"]; len(got) != 1 || got[0] != from || s.Header.Get("X-Real-Ip") != from {
								t.Errorf("version %d, request %d: the engine sees %v, want the address from the PROXY header",
									v, i, s.Header)
							}
							if got := s.Header.Get("X-Forwarded-Proto"); (got == "https") != (p.pool != nil) {
								t.Errorf("version %d, request %d: X-Forwarded-Proto is %s, want https only over TLS", v, i, got)
							}
						}
						if n := p.here(from); n != 1 || p.here("10.9.0.1") != 0 {
							t.Errorf("version %d: %d connections of %s are counted, %d of the proxy, want 1 and 0",
								v, n, from, p.here("10.9.0.1"))
						}
						if n := p.fast() - before; n != 3 { // the first of the four requests opens the session on the slow path
							t.Errorf("version %d: %v requests took the fast path, want 3", v, n)
						}
						p.change(func(c *Settings) { c.AccessLog = AccessAll })
						p.get(client, cookie)
						p.change(func(c *Settings) { c.AccessLog = AccessOff })
						synctest.Wait()
						if !strings.Contains(p.access.String(), `"client":"`+from+`"`) {
							t.Errorf("access log: %s, want the address from the PROXY header", p.access.String())
						}
						p.access.Reset()
						client.CloseIdleConnections()
						synctest.Wait()
						time.Sleep(time.Second)
						if n := p.here(from); n != 0 {
							t.Errorf("version %d: %d connections are counted in the end, want none", v, n)
						}
					}
				}
				if p.log.Len() > 0 {
					t.Errorf("the log has %s, want no warnings", p.log.String())
				}
			})
		})
	}
}

// Client data in the same TCP segment as the PROXY header is not lost.
func TestDataAfterProxyHeaderIsNotLost(t *testing.T) {
	proxiedBubble(t, false, func(p *proxyProtocolCluster) {
		for _, header := range []string{line("192.0.2.7"), block("192.0.2.7")} {
			c := p.open(p.users, ":80", header+"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
			if b, _ := ended(t, c); !strings.HasPrefix(b, "HTTP/1.1 200 ") {
				t.Errorf("a request sent together with its PROXY header = %q, want 200", b)
			}
		}
	})
}

// X-Forwarded-* is accepted if the stated source is trusted or the connection is the proxy's own, but not if the source is unknown.
func TestSourceAddressInProxyHeaderDecidesIfForwardedHeadersAreTrusted(t *testing.T) {
	for _, c := range []struct{ name, header, peer, user string }{
		{"a user", line("192.0.2.7"), "192.0.2.7", "192.0.2.7"},
		{"a user, version 2", block("192.0.2.7"), "192.0.2.7", "192.0.2.7"},
		{"a proxy behind the proxy", line("10.9.7.7"), "203.0.113.5, 10.9.7.7", "203.0.113.5"},
		{"the proxy itself", blockStart + "\x20\x00\x00\x00", "203.0.113.5, 10.9.0.1", "203.0.113.5"},
		{"the proxy itself, with addresses", strings.Replace(block("192.0.2.7"), "\x21", "\x20", 1), "203.0.113.5, 10.9.0.1", "203.0.113.5"},
		{"nobody knows", "PROXY UNKNOWN\r\n", "10.9.0.1", "10.9.0.1"},
		{"nobody knows, with addresses", "PROXY UNKNOWN 1.1.1.1 2.2.2.2 3 4\r\n", "10.9.0.1", "10.9.0.1"},
		{"nobody knows, version 2", blockStart + "\x21\x00\x00\x00", "10.9.0.1", "10.9.0.1"},
		{"a Unix socket", blockStart + "\x21\x31\x00\xd8" + strings.Repeat("x", 216), "10.9.0.1", "10.9.0.1"},
	} {
		for _, way := range []string{"cleartext", "TLS", "HTTP/2"} {
			proxiedBubble(t, way != "cleartext", func(p *proxyProtocolCluster) {
				client := p.client(c.header, way == "HTTP/2")
				var s seen
				var cookie *http.Cookie
				for i := range 3 { // the last request takes the fast path
					s, cookie = p.get(client, cookie, "X-Forwarded-For", "203.0.113.5")
					if got := s.Header.Get("X-Forwarded-For"); got != c.peer || s.Header.Get("X-Real-Ip") != c.user {
						t.Errorf("%s, %s, request %d: the engine sees %q, %q; want %q, %q",
							c.name, way, i, got, s.Header.Get("X-Real-Ip"), c.peer, c.user)
					}
				}
				client.CloseIdleConnections()
			})
		}
	}
}

// A connection without a PROXY header from a trusted network gets no response.
func TestMissingOrUntrustedProxyHeaderClosesConnection(t *testing.T) {
	const get = "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n"
	for _, secure := range []bool{false, true} {
		proxiedBubble(t, secure, func(p *proxyProtocolCluster) {
			strange := p.net.Host("strange", "10.8.0.1")
			for _, c := range []struct {
				name, first, reason string
				from                *memnet.Host
			}{
				{"HTTP without a header", get, "proxy_protocol_missing", p.users},
				{"TLS without a header", "\x16\x03\x01\x00\xf0\x01\x00\x00\xec\x03\x03", "proxy_protocol_missing", p.users},
				{"rubbish", "\x00\x01\x02", "proxy_protocol_missing", p.users},
				{"no address", "PROXY TCP4 1.2.3.4 5.6.7.8.9 1 2\r\n" + get, "proxy_protocol_malformed", p.users},
				{"too large", blockStart + "\x21\x11\xff\xff" + strings.Repeat("x", 70000), "proxy_protocol_malformed", p.users},
				{"from elsewhere", line("192.0.2.7") + get, "proxy_protocol_untrusted", strange},
				{"from elsewhere, a trusted source", line("10.9.0.1") + get, "proxy_protocol_untrusted", strange},
				{"from elsewhere, without a header", get, "proxy_protocol_untrusted", strange},
				{"from elsewhere, nothing", "", "proxy_protocol_untrusted", strange},
			} {
				ports := []string{":80"}
				if secure {
					ports = append(ports, ":81")
				}
				for _, port := range ports {
					before := p.refusals(c.reason)
					b, took := ended(t, p.open(c.from, port, c.first))
					if b != "" || took > 0 {
						t.Errorf("%s at %s: %q after %s, want the connection closed at once without a response", c.name, port, b, took)
					}
					if n := p.refusals(c.reason) - before; n != 1 {
						t.Errorf("%s at %s: %d counted as %s, want 1", c.name, port, n, c.reason)
					}
				}
			}
			if n := p.nodes[0].door.conns.Count(); n != 0 {
				t.Errorf("%d connections are counted, want none", n)
			}
			if n := strings.Count(p.log.String(), "\n"); n != 3 {
				t.Errorf("%d lines for three reasons, want 3\n%s", n, p.log.String())
			}
			p.log.Reset()
			time.Sleep(time.Minute)
			ended(t, p.open(strange, ":80", ""))
			if got := p.log.String(); !strings.Contains(got, `"client":"10.8.0.1","code":"proxy_protocol_untrusted"`) ||
				!strings.Contains(got, `"repeated":`) || !strings.Contains(got, "door.trusted_networks") {
				t.Errorf("a minute later: %s, want a line with the client, the repetitions and the setting", got)
			}
		})
	}
}

// A PROXY header that is incomplete after headTimeout closes the connection, even if bytes keep arriving. A port check is not
// counted as an error.
func TestSlowProxyHeaderTimesOut(t *testing.T) {
	proxiedBubble(t, true, func(p *proxyProtocolCluster) {
		nothing := p.open(p.users, ":80", "")
		if b, took := ended(t, nothing); b != "" || took < headTimeout || took > headTimeout+time.Second+500*time.Millisecond {
			t.Errorf("a silent connection got %q after %s, want it closed after headTimeout", b, took)
		}
		drop := p.open(p.users, ":81", "PROXY TCP4 1")
		began := time.Now()
		for i := 0; ; i++ {
			time.Sleep(400 * time.Millisecond)
			if _, err := io.WriteString(drop, "1234567890 "[i%11:i%11+1]); err != nil {
				break
			}
			if time.Since(began) > time.Minute {
				t.Fatal("byte by byte: the connection stays open")
			}
		}
		if took := time.Since(began); took < headTimeout || took > headTimeout+2*time.Second {
			t.Errorf("byte by byte: ended after %s, want headTimeout", took)
		}
		_ = drop.Close()
		synctest.Wait() // the door counts the refusal after it has closed the connection
		if n := p.refusals("proxy_protocol_late"); n != 2 {
			t.Errorf("%d counted as late, want 2", n)
		}
		p.log.Reset()
		_ = p.open(p.users, ":80", "").Close()
		time.Sleep(10 * time.Second)
		if p.log.Len() > 0 {
			t.Errorf("a port check was logged: %s", p.log.String())
		}
	})
}

// A proxy that terminates TLS reports that in a version 2 header, because it cannot add HTTP headers.
func TestProxyHeaderCanReportTLS(t *testing.T) {
	proxiedBubble(t, false, func(p *proxyProtocolCluster) {
		header := blockStart + "\x21\x11\x00\x14\xc0\x00\x02\x07\xc6\x33\x64\x01\xc8\x22\x01\xbb" + "\x20\x00\x05\x01\x00\x00\x00\x00"
		client := p.client(header, false)
		defer client.CloseIdleConnections()
		s, cookie := p.get(client, nil)
		if got := s.Header.Get("X-Forwarded-Proto"); got != "https" || cookie == nil || !strings.HasPrefix(cookie.Name, hostPrefix) {
			t.Errorf("X-Forwarded-Proto is %s and the cookie %v, want https and a __Host- cookie", got, cookie)
		}
	})
}

func TestRedirectListenerAcceptsProxyHeader(t *testing.T) {
	proxiedBubble(t, true, func(p *proxyProtocolCluster) {
		c := p.open(p.users, ":81", block("192.0.2.7")+"GET /x HTTP/1.1\r\nHost: app.example\r\nConnection: close\r\n\r\n")
		defer c.Close()
		resp, err := http.ReadResponse(bufio.NewReader(c), nil)
		if err != nil || resp.StatusCode != http.StatusPermanentRedirect || resp.Header.Get("Location") != "https://app.example/x" {
			t.Errorf("GET on the redirect port = %+v, %v; want 308 to https://app.example/x", resp, err)
		}
	})
}

// The per-address limit applies to the users behind a proxy, not to the proxy.
func TestAddressLimitCountsUsersBehindProxyProtocol(t *testing.T) {
	proxiedBubble(t, false, func(p *proxyProtocolCluster) {
		p.change(func(c *Settings) { c.Traffic.MaxConnectionsPerAddress = 2 })
		const get = "GET / HTTP/1.1\r\nHost: a\r\n\r\n"
		var open []net.Conn
		status := func(header string) string {
			c := p.open(p.users, ":80", header+get)
			open = append(open, c)
			_ = c.SetReadDeadline(time.Now().Add(time.Second))
			b, _ := io.ReadAll(c)
			_, b2, _ := strings.Cut(string(b), " ")
			return b2[:min(3, len(b2))]
		}
		var got []string
		for _, from := range []string{"192.0.2.7", "192.0.2.7", "192.0.2.7", "192.0.2.8", "10.9.0.4", "10.9.0.4", "10.9.0.4"} {
			got = append(got, status(line(from)))
		}
		for range 3 {
			got = append(got, status(blockStart+"\x20\x00\x00\x00"))
		}
		for range 3 {
			got = append(got, status("PROXY UNKNOWN\r\n"))
		}
		for _, c := range open {
			_ = c.Close()
		}
		if fmt.Sprint(got) != "[200 200 429 200 200 200 200 200 200 200 200 200 429]" {
			t.Errorf("statuses = %v, want 429 only for the third connection of a user and of an unknown source", got)
		}
	})
}

// The socket is not wrapped after the PROXY header, so socket optimizations still apply and requests do not allocate.
func TestProxyProtocolLeavesSocketUnwrapped(t *testing.T) {
	l := listenForUsers(t)
	out, err := net.Dial("tcp", l.Addr().String())
	testkit.OK(t, err)
	defer out.Close()
	in, err := (listener{Listener: l}).Accept()
	testkit.OK(t, err)
	defer in.Close()
	c := in.(*clientConn)
	d := &Door{cfg: Config{ProxyProtocol: true, Settings: func() *Settings { return &Settings{TrustedNetworks: prefixes("127.0.0.0/8")} }}}
	_, _ = io.WriteString(out, line("192.0.2.7")+"GET")
	testkit.OK(t, d.readProxyHeader(c))
	if _, ok := rawio.AsSocket(c.Direct()); !ok || c.RemoteAddr().String() != "192.0.2.7:51234" {
		t.Errorf("the connection is a %T from %s, want a plain socket from 192.0.2.7:51234", c.Direct(), c.RemoteAddr())
	}
	var b [8]byte
	if n, err := c.Direct().Read(b[:]); string(b[:n]) != "GET" {
		t.Errorf("Read after the header = %q, %v; want GET", b[:n], err)
	}
}

func TestProxyProtocolRequestsAllocateNothing(t *testing.T) {
	testtier.SkipUnderRace(t, "the race detector allocates memory")
	p := newPairWith(t, func(c *Config) {
		set := *c.Settings()
		set.TrustedNetworks = prefixes("127.0.0.0/8")
		c.ProxyProtocol, c.Settings = true, func() *Settings { return &set }
	})
	for at, where := range []string{"remote", "local"} {
		v := p.visitorVia(t, at, block("192.0.2.7"))
		if n := v.allocations(); n > 0 {
			t.Errorf("%s: %v allocations for a request, want none", where, n)
		}
	}
}
