package edge

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/clientaddr"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/wire/proxyproto"
	"github.com/ushercluster/usher/transport/memnet"
)

const (
	secret     = "0123456789abcdef0123456789abcdef"
	usersAddr  = "192.0.2.10:443"
	insideAddr = "192.0.2.10:14749"
)

// dmz is an edge on a network in memory.
type dmz struct {
	*testing.T
	net        *memnet.Net
	host, user *memnet.Host
	stop       func()
}

// inDMZ runs f in fake time, and then checks that no connection is left.
func inDMZ(t *testing.T, f func(*dmz), change ...func(*Server)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New()
		t.Cleanup(func() {
			n.HealAll()
			if time.Sleep(time.Minute); n.Conns() > 0 {
				t.Errorf("connections are left: %v, want none", n.Left())
			}
		})
		z := &dmz{T: t, net: n, host: n.Host("edge", "192.0.2.10"), user: n.Host("user", "203.0.113.7")}
		z.start(change...)
		f(z)
	})
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func (z *dmz) start(change ...func(*Server)) {
	listen := func(addr string) net.Listener { return must(z.host.Listen(z.Context(), "tcp", addr)) }
	s := &Server{Users: listen(usersAddr), Inside: listen(insideAddr), Redirect: listen(":80"), Secret: secret}
	for _, f := range change {
		f(s)
	}
	ctx, cancel := context.WithCancel(z.Context())
	var running sync.WaitGroup
	running.Go(func() {
		if err := s.Run(ctx); err != nil {
			z.Error(err)
		}
	})
	z.stop = func() { cancel(); running.Wait() }
	z.Cleanup(z.stop)
}

// echoDoor greets each user with its name and the user's address. It then echoes, and says "bye" after the user's last byte.
type echoDoor struct {
	Dialer
	host     *memnet.Host
	dials    atomic.Int64
	draining atomic.Bool
	last     atomic.Pointer[net.Conn]
}

func (z *dmz) door(n int, secret string) *echoDoor {
	d := &echoDoor{host: z.net.Host(fmt.Sprint("n", n), fmt.Sprint("10.0.0.", n))}
	d.Backup = d.draining.Load
	d.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		d.dials.Add(1)
		return d.host.DialContext(ctx, network, address)
	}
	d.Serve = func(c net.Conn, h proxyproto.Header) {
		d.last.Store(&c)
		go func() {
			defer c.Close()
			fmt.Fprintf(c, "n%d %s", n, h.Source.Addr())
			_, _ = io.Copy(c, c)
			fmt.Fprint(c, "bye")
		}()
	}
	d.Set([]string{insideAddr}, secret)
	z.Cleanup(d.Stop)
	synctest.Wait()
	return d
}

func (z *dmz) dial(addr string) net.Conn {
	c := must(z.user.DialContext(z.Context(), "tcp", addr))
	z.Cleanup(func() { _ = c.Close() })
	return c
}

// visit connects a user, and checks which door greets them. "" means none.
func (z *dmz) visit(want string) net.Conn {
	z.Helper()
	c := z.dial(usersAddr)
	if want != "" {
		want += " " + z.user.IP() + "\n"
	}
	if got := z.say(c); got != want {
		z.Errorf("greeting %q, want %q", got, want)
	}
	return c
}

// say sends an empty line and returns the next line, or "" if the connection is closed.
func (z *dmz) say(c net.Conn) string {
	z.Helper()
	_ = c.SetDeadline(time.Now().Add(15 * time.Second))
	fmt.Fprintln(c)
	line, err := bufio.NewReader(c).ReadString('\n')
	if errors.Is(err, os.ErrDeadlineExceeded) {
		z.Error("the user's connection hangs, want a line or a close")
	}
	return line
}

func TestBurstBeyondSpareConnectionsIsServed(t *testing.T) {
	inDMZ(t, func(z *dmz) {
		z.door(1, secret+"\r\n")
		z.net.SetDelay(10 * time.Millisecond)
		var users sync.WaitGroup
		for range 4 * sparesPerEdge {
			users.Go(func() { z.visit("n1") })
		}
		users.Wait()
	})
}

func TestSpareConnectionsGrowInBurstAndShrinkAfterward(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	inDMZ(t, func(z *dmz) {
		z.door(1, secret)
		z.door(2, secret)
		z.net.SetDelay(80 * time.Millisecond)
		time.Sleep(5 * pingEvery)
		var users sync.WaitGroup
		var dropped atomic.Int64
		for range 900 {
			users.Go(func() {
				c := z.dial(usersAddr)
				if z.say(c) == "" {
					dropped.Add(1)
				}
				_ = c.Close()
			})
		}
		if users.Wait(); dropped.Load() > 0 {
			z.Errorf("%d of 900 users were dropped, want none", dropped.Load())
		}
		if time.Sleep(2 * extraPings * pingEvery); z.net.Conns()/2 != 2*sparesPerEdge {
			z.Errorf("%d spares long after the burst, want %d", z.net.Conns()/2, 2*sparesPerEdge)
		}
	})
}

func TestDoorGetsUsersAddressThroughBalancerAndEdge(t *testing.T) {
	inDMZ(t, func(z *dmz) {
		z.door(1, secret)
		const local = "\r\n\r\n\x00\r\nQUIT\n\x20\x00\x00\x00"
		const v2 = "\r\n\r\n\x00\r\nQUIT\n\x21\x11\x00\x0c\xc6\x33\x64\x02\xc0\x00\x02\x01\x00\x07\x01\xbb"
		const v1 = "PROXY TCP4 198.51.100.1 192.0.2.1 7 443\r\n"
		through := func(addr, header string) net.Conn {
			c := z.dial(addr)
			fmt.Fprint(c, header)
			return c
		}
		for _, c := range []struct{ name, header, want string }{
			{"version 1", v1, "n1 198.51.100.1\n"},
			{"version 2", v2, "n1 198.51.100.2\n"},
			{"a user over the limit for one address", v1, ""},
			{"mixed families", "PROXY TCP6 ::ffff:198.51.100.3 2001:db8::1 7 443\r\n", "n1 198.51.100.3\n"},
			{"the balancer's own check", local, "n1 203.0.113.7\n"},
			{"no header", "hello", ""},
		} {
			if got := z.say(through(usersAddr, c.header)); got != c.want {
				z.Errorf("%s: greeting %q, want %q", c.name, got, c.want)
			}
		}
		plain := through("192.0.2.10:80", "PROXY TCP4 198.51.100.4 192.0.2.1 7 80\r\nGET / HTTP/1.1\r\nHost: bi.example\r\n\r\n")
		began := time.Now()
		if got, err := io.ReadAll(plain); err != nil || !strings.Contains(string(got), "https://bi.example/") || time.Since(began) > 0 {
			z.Errorf("the redirect port responds %q, %v after %v; want a redirect that ends at once", got, err, time.Since(began))
		}
		z.user = z.net.Host("stranger", "203.0.114.1")
		if got := z.say(through(usersAddr, "PROXY TCP4 198.51.100.5 192.0.2.1 7 443\r\n")); got != "" {
			z.Errorf("a header from another network: greeting %q, want none", got)
		}
	}, func(s *Server) {
		s.Balancers, s.Limits.PerAddr = []netip.Prefix{netip.MustParsePrefix("203.0.113.0/24")}, 1
	})
}

func TestResponseArrivesAfterUserHalfCloses(t *testing.T) {
	inDMZ(t, func(z *dmz) {
		z.door(1, secret)
		c, sent := z.visit("n1"), strings.Repeat("?!PROXY ", 1<<17)
		go pipe(c, strings.NewReader(sent))
		if got, err := io.ReadAll(c); err != nil || string(got) != sent+"bye" {
			z.Errorf("read %d bytes, %v; want the %d that were sent, and the farewell", len(got), err, len(sent))
		}
	})
}

func TestIdleUserStaysConnectedEvenAfterDialerStops(t *testing.T) {
	inDMZ(t, func(z *dmz) {
		d := z.door(1, secret)
		time.Sleep(2 * pingEvery) // A user who came sooner would make the door add an extra spare.
		c := z.visit("n1")
		time.Sleep(time.Minute)
		if d.Set([]string{insideAddr}, secret); d.dials.Load() != sparesPerEdge+1 || d.Err(insideAddr) != nil {
			z.Errorf("after an idle minute: %d dials, %v; want %d and no error", d.dials.Load(), d.Err(insideAddr), sparesPerEdge+1)
		}
		d.Stop()
		z.visit("")
		if time.Sleep(24 * time.Hour); z.say(c) != "\n" {
			z.Error("the user of a stopping door was disconnected, want the connection kept")
		}
	})
}

func TestUsersAreDisconnectedOnlyAfterLongDoorOutage(t *testing.T) {
	inDMZ(t, func(z *dmz) {
		d := z.door(1, secret)
		c := z.visit("n1")
		z.net.Isolate(d.host)
		time.Sleep(4 * time.Second)
		z.net.HealAll()
		if time.Sleep(20 * time.Second); z.say(c) != "\n" {
			z.Error("a short interruption disconnected the user, want the connection kept")
		}
		z.door(2, secret)
		z.net.Isolate(d.host)
		z.visit("n2")
		if z.say(c) != "" || d.Err(insideAddr) == nil {
			z.Errorf("after losing a door: Err = %v, want an error and its user disconnected", d.Err(insideAddr))
		}
	})
}

func TestMinuteWithoutAnyDoorCostsNoOpenConnection(t *testing.T) {
	for _, outage := range []time.Duration{15 * time.Second, 50 * time.Second, time.Minute} {
		t.Run(outage.String(), func(t *testing.T) {
			inDMZ(t, func(z *dmz) {
				slow := z.door(1, secret)
				c := z.visit("n1")
				fast := z.door(2, secret)
				z.net.Isolate(slow.host)
				z.net.Isolate(fast.host)
				back := time.Now().Add(outage)

				time.Sleep(4 * time.Second)
				z.visit("")
				if time.Until(back) < outage-10*time.Second {
					z.Errorf("a new user waited until %v before the end, want an error within six seconds", time.Until(back))
				}

				// The door that returns first is no witness against the other one.
				time.Sleep(time.Until(back))
				z.net.HealAll()
				z.net.Isolate(slow.host)
				time.Sleep(6 * time.Second)
				z.net.HealAll()
				time.Sleep(time.Minute)
				if z.say(c) != "\n" {
					z.Error("the outage disconnected the user, want the connection kept")
				}
			})
		})
	}
}

func TestUsersOfTheOnlyDoorAreDisconnectedAfterALongerOutage(t *testing.T) {
	inDMZ(t, func(z *dmz) {
		d := z.door(1, secret)
		c := z.visit("n1")
		z.net.Isolate(d.host)
		time.Sleep(linkSilence)
		if z.say(c) != "" {
			z.Error("the user got a response, want the connection closed")
		}
	})
}

func TestBackupDoorGetsUsersOnlyAsLastResort(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	inDMZ(t, func(z *dmz) {
		first := z.door(1, secret)
		c, second := z.visit("n1"), z.door(2, secret)
		for _, want := range []string{"n2", "n1", "n2"} {
			first.draining.Store(want != "n1")
			second.draining.Store(want != "n2")
			time.Sleep(2 * pingEvery)
			for range 2 * sparesPerEdge {
				z.visit(want).Close()
			}
		}
		z.net.Isolate(second.host)
		if z.visit("n1"); z.say(c) != "\n" || first.Err(insideAddr) != nil {
			z.Errorf("the backup door's Err = %v, want nil and its user still connected", first.Err(insideAddr))
		}
	})
}

func TestBurstOfUsersWaitsForRegularDoorInsteadOfUsingBackup(t *testing.T) {
	inDMZ(t, func(z *dmz) {
		z.door(1, secret).draining.Store(true)
		z.net.SetLate(z.door(2, secret).host, z.host, func() time.Duration { return 100 * time.Millisecond })
		time.Sleep(2 * pingEvery)
		var users sync.WaitGroup
		for range 4 * sparesPerEdge {
			users.Go(func() { z.visit("n2") })
		}
		users.Wait()
	})
}

func TestDoorsReconnectToEdgeAtLimitedRate(t *testing.T) {
	inDMZ(t, func(z *dmz) {
		z.visit("").Close()
		d := z.door(1, secret)
		z.net.Break(d.host, z.host) // Reset the door's connections to the edge, as a restarted firewall would.
		z.visit("n1").Close()
		time.Sleep(stepTimeout)
		z.stop()
		d.dials.Store(0)
		if time.Sleep(time.Minute); d.dials.Load() > 62 || d.Err(insideAddr) == nil {
			z.Errorf("without an edge: %d dials in a minute, %v; want at most 62 and an error", d.dials.Load(), d.Err(insideAddr))
		}
		z.start()
		z.visit("n1").Close()
		if time.Sleep((3 + extraPings) * pingEvery); z.net.Conns() != 2*sparesPerEdge {
			z.Errorf("%d connection ends are open after reconnecting, want %d", z.net.Conns(), 2*sparesPerEdge)
		}
	})
}

func TestWrongSecretIsRejectedByBothEnds(t *testing.T) {
	inDMZ(t, func(z *dmz) {
		if err := z.door(1, secret+"x").Err(insideAddr); !errors.Is(err, ErrWrongSecret) {
			z.Errorf("Err with a wrong secret = %v, want ErrWrongSecret", err)
		}
		z.visit("")
		// These clients have a wrong key and skip their own check of the edge, so the edge itself must reject them.
		for _, config := range []*tls.Config{must(tlsConfig(secret+"x", roleDoor, roleEdge)), must(tlsConfig(secret, roleEdge, roleEdge))} {
			config.VerifyConnection = nil
			if n, _ := tls.Client(z.dial(insideAddr), config).Read(make([]byte, 1)); n > 0 {
				z.Error("the edge pings a client with the wrong key, want the handshake refused")
			}
		}
	})
}

func TestRemovingEdgeOrChangingSecretDisconnectsUsers(t *testing.T) {
	inDMZ(t, func(z *dmz) {
		d := z.door(1, secret)
		for _, remove := range []func(){func() { d.Set(nil, secret) }, func() { d.Set([]string{insideAddr}, secret+"x") }} {
			d.Set([]string{insideAddr}, secret)
			c := z.visit("n1")
			remove()
			if z.visit(""); z.say(c) != "" {
				z.Error("a user's connection survived the edge's removal, want it closed")
			}
		}
	})
}

func TestHandshakeSucceedsWhateverTheDoorsClockSays(t *testing.T) {
	inDMZ(t, func(z *dmz) {
		for _, year := range []int{1970, 2200} {
			config := must(tlsConfig(secret, roleDoor, roleEdge))
			config.Time = func() time.Time { return time.Date(year, 1, 1, 0, 0, 0, 0, time.UTC) }
			if _, err := tls.Client(z.dial(insideAddr), config).Read(make([]byte, 1)); err != nil {
				z.Errorf("Read with the clock in %d = %v, want a ping", year, err)
			}
		}
	})
}

func TestEdgeLimitsConnectionsInTotalAndPerAddress(t *testing.T) {
	inDMZ(t, func(z *dmz) {
		z.door(1, secret)
		first, _, _ := z.visit("n1"), z.visit("n1"), z.visit("")
		z.user = z.net.Host("other", "203.0.113.8")
		_, _ = z.visit("n1"), z.visit("")
		first.Close()
		synctest.Wait()
		z.visit("n1")
	}, func(s *Server) { s.Limits = clientaddr.Limits{All: 3, PerAddr: 2} })
}

// Users and a door abandon connections in several ways. The edge allows only one user at a time, so each user who gets through proves
// that the edge has released the previous connection.
func TestAbandonedConnectionsAreReleased(t *testing.T) {
	inDMZ(t, func(z *dmz) {
		d := z.door(1, secret)
		_, stranger := z.dial(usersAddr), z.dial(insideAddr) // Connect to both ports and send nothing, as a port scanner does.
		if time.Sleep(stepTimeout + time.Second); d.last.Load() != nil || z.say(stranger) != "" {
			z.Error("a silent connection reached the door or stayed open, want it closed at the edge")
		}
		z.visit("n1") // This user never closes the connection.
		(*d.last.Load()).Close()
		time.Sleep(stepTimeout + time.Second)
		_, _ = z.visit("n1").Write(make([]byte, 32<<20)) // This user never reads the echo.
		d.Stop()
		time.Sleep(stallTimeout + time.Minute)
		z.door(2, secret)
		z.visit("n2")
	}, func(s *Server) { s.Limits.All = 1 })
}

// exhausted is a listener whose process lacks descriptors for a while.
type exhausted struct {
	net.Listener
	failures int
}

func (l *exhausted) Accept() (net.Conn, error) {
	if l.failures--; l.failures >= 0 {
		return nil, syscall.EMFILE
	}
	return l.Listener.Accept()
}

func TestEdgeRecoversFromLackOfDescriptors(t *testing.T) {
	inDMZ(t, func(z *dmz) {
		z.door(1, secret)
		z.visit("n1")
	}, func(s *Server) { s.Users = &exhausted{s.Users, 20} })
}

func TestPlainHTTPIsRedirectedToHTTPS(t *testing.T) {
	inDMZ(t, func(z *dmz) {
		for request, want := range map[string]string{
			"GET /a%0d%0ab?c=d HTTP/1.1\r\nHost: bi.example":       "308 https://bi.example/a%0d%0ab?c=d",
			"POST //other.example HTTP/1.1\r\nHost: bi.example:80": "308 https://bi.example//other.example",
			"GET / HTTP/1.1\r\nHost: [2001:db8::1]:80":             "308 https://[2001:db8::1]/",
			"GET / HTTP/1.1\r\nHost: bi.example@other.example":     "400 ",
			"OPTIONS * HTTP/1.1\r\nHost: bi.example":               "400 ",
			"GET / HTTP/1.0":                                       "400 ",
		} {
			c := z.dial("192.0.2.10:80")
			fmt.Fprint(c, request+"\r\n\r\n")
			resp, err := http.ReadResponse(bufio.NewReader(c), nil)
			if err != nil || resp.Body.Close() != nil || fmt.Sprint(resp.StatusCode, " ", resp.Header.Get("Location")) != want {
				z.Errorf("%q: response %v, %v; want %s", request, resp, err, want)
			}
		}
	})
	for host, want := range map[string]string{"a": "a", "a:80": "a", "a:8080": "a:8443", "[::1]": "[::1]", "[::1]:8080": "[::1]:8443"} {
		if got := secureHost(host, 8080, 8443); got != want {
			t.Errorf("%s leads to %s, want %s", host, got, want)
		}
	}
}

func TestProxyHeaderCarriesNormalizedAddress(t *testing.T) {
	for addr, want := range map[string]string{
		"192.0.2.1:7": "192.0.2.1:7", "[::ffff:192.0.2.1]:7": "192.0.2.1:7", "[2001:db8::1%eth0]:7": "[2001:db8::1]:7",
	} {
		a := net.TCPAddrFromAddrPort(netip.MustParseAddrPort(addr))
		line := proxyHeader(a, a)
		h, err := proxyproto.Read(strings.NewReader(line))
		if err != nil || h.Source.String() != want || strings.Contains(line, "TCP4") != h.Source.Addr().Is4() {
			t.Errorf("header for %s = %v, %v; want the source %s in its own family", addr, h, err, want)
		}
	}
}

// scripted is a connection whose peer sends fixed bytes.
type scripted struct {
	net.Conn
	in  io.Reader
	out bytes.Buffer
}

func (s *scripted) Read(p []byte) (int, error)  { return s.in.Read(p) }
func (s *scripted) Write(p []byte) (int, error) { return s.out.Write(p) }
func (*scripted) SetDeadline(time.Time) error   { return nil }

// FuzzAwaitUser feeds a door arbitrary bytes as if from an edge. The door must send nothing but one confirmation per ping, and must not
// accept a user without an address.
func FuzzAwaitUser(f *testing.F) {
	for _, seed := range []string{
		"??PROXY TCP4 192.0.2.1 10.0.0.1 1 22\r\n?", "?PROXY UNKNOWN\r\n", "CONNECT n1:22 HTTP/1.1\r\n",
		"\r\n\r\n\x00\r\nQUIT\n\x20\x00\x00\x00",
	} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, in string) {
		c := &scripted{in: strings.NewReader(in)}
		h, err := awaitUser(c, func() bool { return false }, func() bool { return true })
		if c.out.String() != strings.Repeat(confirm, len(in)-len(strings.TrimLeft(in, ping))) || err == nil && !h.Source.IsValid() {
			t.Errorf("awaitUser = %+v, %v and sent %q; want one confirmation per ping, and an address or an error", h, err, &c.out)
		}
	})
}
