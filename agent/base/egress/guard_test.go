package egress

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/transport/memnet"
)

const (
	metadata = "169.254.169.254"
	harmless = "10.0.0.2"
)

// fakeNetwork is an in-memory network with scripted DNS results that records which addresses were reached.
type fakeNetwork struct {
	*memnet.Host
	answers [][]string // results of successive lookups; the last one repeats

	mu      sync.Mutex
	asked   int
	reached []string
	open    sync.WaitGroup
}

func newFakeNetwork(t *testing.T, answers ...[]string) *fakeNetwork {
	t.Helper()
	n := memnet.New()
	w := &fakeNetwork{Host: n.Host("agent", "10.0.0.1"), answers: answers}
	t.Cleanup(w.open.Wait) // Registered first, so that it runs after the listeners are closed.
	for _, ip := range []string{metadata, harmless} {
		ln, err := n.Host(ip, ip).Listen(t.Context(), "tcp", ip+":80")
		testkit.OK(t, err)
		w.open.Go(func() {
			for {
				c, err := ln.Accept()
				if err != nil {
					return
				}
				w.mu.Lock()
				w.reached = append(w.reached, ip)
				w.mu.Unlock()
				_ = c.Close() // The connection is not needed.
			}
		})
		t.Cleanup(func() { _ = ln.Close() })
	}
	return w
}

func (w *fakeNetwork) LookupHost(context.Context, string) ([]string, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	i := min(w.asked, len(w.answers)-1)
	w.asked++
	return w.answers[i], nil
}

// DialContext resolves names itself, as net.Dialer does.
func (w *fakeNetwork) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, err
	}
	if _, err := netip.ParseAddr(host); err != nil {
		found, _ := w.LookupHost(ctx, host) // It never fails.
		addr = net.JoinHostPort(found[0], port)
	}
	return w.Host.DialContext(ctx, network, addr)
}

func TestGuardResolvesANameOnceAndDialsOnlyAllowedAddresses(t *testing.T) {
	for _, c := range []struct {
		name    string
		addr    string
		answers [][]string
		allow   string
		reached []string
		asked   int
		err     string
	}{
		{name: "forbidden at first", addr: "engine:80", answers: [][]string{{metadata}, {harmless}}, asked: 1,
			err: "engine resolves to 169.254.169.254, which is link-local"},
		{name: "forbidden later", addr: "engine:80", answers: [][]string{{harmless}, {metadata}}, reached: []string{harmless}, asked: 1},
		{name: "one of two is forbidden", addr: "engine:80", answers: [][]string{{metadata, harmless}}, reached: []string{harmless}, asked: 1},
		{name: "mapped", addr: "engine:80", answers: [][]string{{"::ffff:" + metadata}}, asked: 1, err: "link-local"},
		{name: "no address of a name", addr: "engine:80", answers: [][]string{nil}, asked: 1, err: "no such host"},
		{name: "an address", addr: harmless + ":80", reached: []string{harmless}},
		{name: "a forbidden address", addr: metadata + ":80", err: "169.254.169.254 is link-local"},
		{name: "mapped address", addr: "[::ffff:a9fe:a9fe]:80", err: "link-local"},
		{name: "allowed", addr: metadata + ":80", allow: "169.254.169.0/24", reached: []string{metadata}},
		{name: "allowed by name", addr: "engine:80", answers: [][]string{{metadata}}, allow: metadata + "/32", reached: []string{metadata}, asked: 1},
		{name: "another network is allowed", addr: metadata + ":80", allow: "169.254.1.0/24", err: Setting},
		{name: "no port", addr: harmless, err: "missing port"},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newFakeNetwork(t, c.answers...)
				g := New(w)
				if c.allow != "" {
					g.Allow([]netip.Prefix{netip.MustParsePrefix(c.allow)})
				}
				conn, err := g.DialContext(t.Context(), "tcp", c.addr)
				if err == nil {
					defer func() { _ = conn.Close() }()
				}
				if (err == nil) != (c.err == "") || err != nil && !strings.Contains(err.Error(), c.err) {
					t.Errorf("DialContext = %v, want %q", err, c.err)
				}
				synctest.Wait()
				if diff := cmp.Diff(c.reached, w.reached); diff != "" || w.asked != c.asked {
					t.Errorf("looked up %d times, want %d; reached (-want +got):\n%s", w.asked, c.asked, diff)
				}
			})
		})
	}
}

func TestAddressIsForbiddenAgainOnceItsExceptionIsRemoved(t *testing.T) {
	g := New(nil)
	g.Allow([]netip.Prefix{netip.MustParsePrefix("169.254.0.0/16")})
	if err := g.Check(metadata); err != nil {
		t.Error(err)
	}
	g.Allow(nil)
	var forbidden *ForbiddenError
	if err := g.Check(metadata); !errors.As(err, &forbidden) || forbidden.Addr.String() != metadata {
		t.Errorf("Check after Allow(nil) = %v, want a ForbiddenError for %s", err, metadata)
	}
	if err := g.Check("engine.example"); err != nil {
		t.Errorf("Check of a host name = %v, want no error", err)
	}
}

// This test also checks that the guard returns the first address's error.
func TestGuardTriesTheNextAddressIfOneDoesNotRespond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFakeNetwork(t, []string{"10.0.0.99", harmless})
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		began := time.Now()
		conn, err := New(w).DialContext(ctx, "tcp", "engine:80")
		if err != nil || time.Since(began) != 1500*time.Millisecond {
			t.Fatalf("DialContext took %v and returned %v, want success after 1.5s", time.Since(began), err)
		}
		_ = conn.Close() // The connection is not needed.

		w.answers = [][]string{{harmless, "10.0.0.99"}}
		if _, err = New(w).DialContext(ctx, "tcp", "engine:81"); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("DialContext to a refusing and a silent address = %v, want ECONNREFUSED", err)
		}
	})
}

// nowhere is a network on which every dial succeeds without connecting.
type nowhere struct{}

func (nowhere) DialContext(context.Context, string, string) (net.Conn, error) { return nil, nil }
func (nowhere) LookupHost(context.Context, string) ([]string, error)          { return nil, nil }

// TestGuardDoesNotAllocate checks that the guard does not allocate, because the door dials engines through it.
func TestGuardDoesNotAllocate(t *testing.T) {
	g, ctx := New(nowhere{}), t.Context()
	for _, addr := range []string{"127.0.0.1:3838", "[::1]:3838"} {
		if n := testing.AllocsPerRun(100, func() { _, _ = g.DialContext(ctx, "tcp", addr) }); n != 0 {
			t.Errorf("DialContext(%s) made %v allocations, want 0", addr, n)
		}
	}
}

func TestMetadataLinkLocalAndMulticastAddressesAreForbidden(t *testing.T) {
	for addr, want := range map[string]string{
		"127.0.0.1": "", "::1": "", "10.0.0.1": "", "172.16.0.1": "", "192.168.1.1": "", "fd00::1": "", "fd12:3456::1": "",
		"100.64.0.1": "", "8.8.8.8": "", "2001:db8::1": "", "169.253.255.255": "", "169.255.0.0": "", "168.63.129.17": "",
		"223.255.255.255": "", "240.0.0.1": "", "fec0::1": "", "fd00:ec3::254": "",
		"::ffff:127.0.0.1": "", "::ffff:10.0.0.1": "", "64:ff9b::10.0.0.1": "", "2002:a00:1::1": "",

		"169.254.0.0": "link-local", "169.254.169.254": "link-local", "169.254.170.2": "link-local", "169.254.255.255": "link-local",
		"fe80::1": "link-local", "fe80::1%eth0": "link-local", "febf::1": "link-local", "fe80::a9fe:a9fe": "link-local",
		"0.0.0.0": "unspecified", "::": "unspecified",
		"224.0.0.1": "multicast", "239.255.255.255": "multicast", "ff02::1": "multicast",
		"fd00:ec2::254": "Amazon", "fd00:ec2::23": "Amazon", "fd20:ce::254": "Google",
		"fd00:42::42": "Scaleway", "fd00:a9fe:a9fe::1": "Akamai",
		"100.100.100.200": "Alibaba", "fd00:100::100:200": "Alibaba", "168.63.129.16": "Azure",
		"192.0.0.192": "Oracle", "fd00:c1::a9fe:a9fe": "Oracle",

		"::ffff:169.254.169.254": "link-local", "::ffff:169.254.169.254%eth0": "link-local", "::ffff:0.0.0.0": "unspecified",
		"::169.254.169.254": "link-local", "64:ff9b::169.254.169.254": "link-local", "64:ff9b:1::169.254.169.254": "link-local",
		"2002:a9fe:a9fe::": "link-local", "2002:a9fe:a9fe:1234::5": "link-local",
		"::ffff:100.100.100.200": "Alibaba", "64:ff9b::168.63.129.16": "Azure", "2002:c000:c0::1": "Oracle",
	} {
		why := Forbidden(netip.MustParseAddr(addr))
		if (why == "") != (want == "") || !strings.Contains(why, want) {
			t.Errorf("Forbidden(%s) = %q, want %q", addr, why, want)
		}
	}
	if Forbidden(netip.Addr{}) == "" {
		t.Error("Forbidden allows the zero address, want a reason")
	}
}

// FuzzForbidden checks that an IPv4 address gets the same result in each of its IPv6 forms, and that a zone never makes an address
// allowed.
func FuzzForbidden(f *testing.F) {
	f.Add([]byte{169, 254, 169, 254}, "eth0")
	f.Add([]byte{0, 0, 0, 0}, "")
	f.Add([]byte{10, 0, 0, 1}, "1")
	f.Add([]byte(netip.MustParseAddr("fd00:ec2::254").AsSlice()), "eth0")
	f.Fuzz(func(t *testing.T, raw []byte, zone string) {
		a, ok := netip.AddrFromSlice(raw)
		if !ok {
			return
		}
		want := Forbidden(a)
		if got := Forbidden(a.WithZone(zone)); got != want {
			t.Errorf("Forbidden(%s) with a zone = %q, want %q", a, got, want)
		}
		if a.Is6() {
			return
		}
		if want := a.IsLinkLocalUnicast() || a.IsMulticast() || a.IsUnspecified(); want && Forbidden(a) == "" {
			t.Errorf("Forbidden allows %s, want a reason", a)
		}
		for form, b := range map[string][16]byte{
			"mapped":     a.As16(),
			"compatible": carried(a, nil, 12),
			"NAT64":      carried(a, []byte{0, 0x64, 0xff, 0x9b}, 12),
			"6to4":       carried(a, []byte{0x20, 0x02}, 2),
		} {
			if got := Forbidden(netip.AddrFrom16(b)); got != want {
				t.Errorf("Forbidden(%s as %s, %s) = %q, want %q", a, netip.AddrFrom16(b), form, got, want)
			}
		}
	})
}

// carried embeds an IPv4 address in an IPv6 address at byte offset at.
func carried(a netip.Addr, prefix []byte, at int) (b [16]byte) {
	copy(b[:], prefix)
	copy(b[at:], a.AsSlice())
	return b
}
