package config

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"testing"
)

func ifaces(t *testing.T, specs ...string) []Interface {
	t.Helper()
	var out []Interface
	for _, s := range specs {
		name, addrs, _ := strings.Cut(s, " ")
		i := Interface{Name: strings.TrimPrefix(name, "!"), Up: !strings.HasPrefix(name, "!"), Loopback: name == "lo"}
		for a := range strings.FieldsSeq(addrs) {
			i.Addrs = append(i.Addrs, netip.MustParsePrefix(a))
		}
		out = append(out, i)
	}
	return out
}

func TestAdvertisedAddressComesFromFlagBindOrInterface(t *testing.T) {
	one := []string{"lo 127.0.0.1/8 ::1/128", "eth0 10.0.0.5/24 fe80::1/64", "!eth1 10.0.1.5/24"}
	two := []string{"lo 127.0.0.1/8", "eth0 10.0.0.5/24 fd00::5/64", "docker0 172.17.0.1/16"}
	tests := []struct {
		name, spec, bind string
		ifaces           []string
		want             string // the address, or the error's text if bad is set
		bad              bool
	}{
		{name: "the only one", ifaces: one, want: "10.0.0.5:14747"},
		{name: "the only one, other bind port", bind: ":99", ifaces: one, want: "10.0.0.5:99"},
		{name: "address", spec: "192.0.2.7", ifaces: one, want: "192.0.2.7:14747"},
		{name: "address and port", spec: "192.0.2.7:5", ifaces: one, want: "192.0.2.7:5"},
		{name: "v6", spec: "2001:db8::1", ifaces: one, want: "[2001:db8::1]:14747"},
		{name: "v6 and port", spec: "[2001:db8::1]:5", ifaces: one, want: "[2001:db8::1]:5"},
		{name: "mapped", spec: "::ffff:192.0.2.7", ifaces: one, want: "192.0.2.7:14747"},
		{name: "loopback said", spec: "127.0.0.1", ifaces: one, want: "127.0.0.1:14747"},
		{name: "loopback bound", bind: "127.0.0.1:7", ifaces: one, want: "127.0.0.1:7"},
		{name: "localhost bound", bind: "localhost:7", ifaces: one, want: "127.0.0.1:7"},
		{name: "one address bound", bind: "10.0.0.9:7", ifaces: two, want: "10.0.0.9:7"},
		{name: "bound wide, many", bind: "[::]:7", ifaces: one, want: "10.0.0.5:7"},
		{name: "interface", spec: "docker0", ifaces: two, want: "172.17.0.1:14747"},
		{name: "interface and port", spec: "docker0:1", ifaces: two, want: "172.17.0.1:1"},
		{name: "interface prefers v4", spec: "eth0", ifaces: two, want: "10.0.0.5:14747"},
		{name: "loopback interface", spec: "lo", ifaces: two, want: "127.0.0.1:14747"},
		{name: "network", spec: "172.16.0.0/12", ifaces: two, want: "172.17.0.1:14747"},
		{name: "network and port", spec: "fd00::/8", ifaces: two, want: "[fd00::5]:14747"},
		{name: "v6 network and port", spec: "[fd00::/8]:3", ifaces: two, want: "[fd00::5]:3"},

		{name: "several", ifaces: two, bad: true, want: "no address to advertise: this machine has 3 addresses: choose one with\n" +
			"  --advertise 10.0.0.5                 (eth0)\n  --advertise fd00::5                  (eth0)\n  --advertise 172.17.0.1               (docker0)"},
		{name: "none", ifaces: one[:1], bad: true, want: "no address to advertise: this machine has no address that others can connect to: give the address with --advertise; 127.0.0.1 is enough if all nodes are on this machine"},
		{name: "interface down", spec: "eth1", ifaces: one, bad: true, want: "no address to advertise: interface \"eth1\" has no address that others can connect to: choose one with\n  --advertise 10.0.0.5                 (eth0)"},
		{name: "short host name", spec: "n1.corp", ifaces: one, bad: true, want: "no address to advertise: there is no interface \"n1.corp\", and host names are not accepted, so there is no address that others can connect to: choose one with\n  --advertise 10.0.0.5                 (eth0)"},
		{name: "no such network", spec: "192.168.0.0/16", ifaces: one, bad: true, want: "no address to advertise: network 192.168.0.0/16 has no address that others can connect to: choose one with\n  --advertise 10.0.0.5                 (eth0)"},
		{name: "unspecified", spec: "0.0.0.0", ifaces: one, bad: true, want: "no address to advertise: 0.0.0.0 means all addresses: other nodes cannot connect to it"},
		{name: "unspecified v6", spec: "[::]:1", ifaces: one, bad: true, want: "no address to advertise: :: means all addresses: other nodes cannot connect to it"},
		{name: "multicast", spec: "224.0.0.1", ifaces: one, bad: true, want: "no address to advertise: 224.0.0.1 is a multicast address: other nodes cannot connect to it"},
		{name: "name", spec: "bi-1.example.com:14747", ifaces: one, bad: true, want: "no address to advertise: \"bi-1.example.com\" is not an address, interface or network: host names are not accepted, because their addresses may change"},
		{name: "bad port", spec: "10.0.0.1:0", ifaces: one, bad: true, want: "no address to advertise: port \"0\": use 1 to 65535"},
		{name: "bad network", spec: "10.0.0.0/99", ifaces: one, bad: true, want: "no address to advertise: \"10.0.0.0/99\" is not a network: write it like 10.0.0.0/8"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			if tt.bind == "" {
				tt.bind = ":14747"
			}
			got, err := AdvertiseAddr(tt.spec, tt.bind, ifaces(t, tt.ifaces...), Previous{})
			if tt.bad {
				if !errors.Is(err, ErrAdvertise) {
					t.Fatalf("AdvertiseAddr = %q, %v, want ErrAdvertise", got, err)
				}
				got = err.Error()
			} else if err != nil {
				t.Fatal(err)
			}
			if got != tt.want {
				t.Errorf("AdvertiseAddr = %s\nwant %s", got, tt.want)
			}
		})
	}
}

func TestAdvertisePrefersThePreviousAddressOrNetwork(t *testing.T) {
	const wait, ask = "wait", "ask the operator"
	for _, tt := range []struct {
		name, spec    string
		ifaces        []string
		want, givenUp string
	}{
		{"a floating address", "10.0.0.0/24", []string{"eth0 10.0.0.100/32 10.0.0.5/24"}, "10.0.0.5", ""},
		{"a floating address on the interface", "eth0", []string{"eth0 10.0.0.100/32 10.0.0.5/24"}, "10.0.0.5", ""},
		{"Docker was installed", "", []string{"docker0 172.17.0.1/16", "eth0 10.0.0.5/24"}, "10.0.0.5", ""},
		{"no lease yet", "10.0.0.0/24", []string{"eth0"}, wait, ""},
		{"no interface yet", "eth0", nil, wait, ""},
		{"only Docker yet", "", []string{"docker0 172.17.0.1/16", "eth0"}, wait, ""},
		{"only a VPN yet", "", []string{"wg0 100.64.0.5/32", "eth0"}, wait, "100.64.0.5"},
		{"only IPv6 yet", "eth0", []string{"eth0 fd00::5/64"}, wait, "[fd00::5]"},
		{"two others", "10.0.0.0/24", []string{"eth0 10.0.0.6/24 10.0.0.7/24"}, wait, ""},
		{"another lease", "", []string{"eth0 10.0.0.6/24"}, "10.0.0.6", ""},
		{"another lease with Docker installed", "", []string{"docker0 172.17.0.1/16", "eth0 10.0.0.6/24"}, "10.0.0.6", ""},
		{"another lease in the network", "10.0.0.0/8", []string{"eth0 10.9.0.6/32"}, "10.9.0.6", ""},
		{"another network was chosen", "10.1.0.0/24", []string{"eth0 10.0.0.5/24", "eth1 10.1.0.5/24"}, "10.1.0.5", ""},
		{"another interface was chosen", "eth1", []string{"eth0 10.0.0.5/24", "eth1 10.1.0.5/24"}, "10.1.0.5", ""},
		{"another address was chosen", "10.0.0.100", []string{"eth0 10.0.0.5/24"}, "10.0.0.100", ""},
		{"an ambiguous network was chosen", "10.1.0.0/24", []string{"eth1 10.1.0.5/24 10.1.0.6/24"}, ask, ""},
	} {
		for _, givenUp := range []bool{false, true} {
			prev, want := PreviousAt("10.0.0.5:14747"), tt.want
			if prev.GivenUp = givenUp; givenUp && tt.givenUp != "" {
				want = tt.givenUp
			}
			got, err := Advertise(tt.spec, "1", ifaces(t, tt.ifaces...), prev)
			switch {
			case errors.Is(Permanent(err), ErrPermanent):
				got = ask
			case errors.Is(err, ErrNoAddressYet):
				got = wait
			}
			if got = strings.TrimSuffix(got, ":1"); got != want {
				t.Errorf("%s, given up %v: Advertise = %s (%v), want %s", tt.name, givenUp, got, err, want)
			}
		}
	}
}

func TestTemporaryStartErrorsAreNotMarkedPermanent(t *testing.T) {
	unresolved := &net.DNSError{Name: "n1", IsTemporary: true}
	for cause, want := range map[error]bool{
		syscall.EMFILE: false, syscall.ENOMEM: false, syscall.ESTALE: false, os.ErrPermission: true, errors.New("malformed"): true,
		&net.OpError{Op: "listen", Err: syscall.EADDRNOTAVAIL}: false,
		&net.OpError{Op: "listen", Err: unresolved}:            false,
	} {
		if err := Permanent(fmt.Errorf("open: %w", cause)); errors.Is(err, ErrPermanent) != want || !errors.Is(err, cause) {
			t.Errorf("Permanent = %v, want it to wrap the cause and be permanent: %v", err, want)
		}
	}
}

// A --join address that cannot be reached must not be blamed on --advertise or --bind.
func TestDialErrorsAreNotReportedAsMissingLocalAddress(t *testing.T) {
	for _, cause := range []error{&net.DNSError{Name: "n2"}, &net.OpError{Op: "dial", Err: syscall.EADDRNOTAVAIL}} {
		if IsAddressMissing(fmt.Errorf("join: %w", cause)) {
			t.Errorf("IsAddressMissing(%v) = true, want false", cause)
		}
	}
}

func TestJoinAddressNeedsBalancedIPv6Brackets(t *testing.T) {
	for addr, want := range map[string]bool{
		"fd00:9::1": true, "[fd00:9::1]": true, "[fd00:9::1]:7": true, "n1": true, "[fd00:9::1": false,
		"fd00:9::1]": false, "[]": false, "n1]": false,
	} {
		if got := validContact(addr); got != want {
			t.Errorf("validContact(%s) = %v, want %v", addr, got, want)
		}
	}
}

func TestInterfacesIncludeLoopback(t *testing.T) {
	all, err := Interfaces()
	if err != nil {
		t.Skip("this machine does not tell:", err)
	}
	for _, i := range all {
		if i.Loopback && len(i.Addrs) > 0 {
			return
		}
	}
	t.Errorf("Interfaces = %+v, want a loopback interface", all)
}

func FuzzAdvertise(f *testing.F) {
	for _, s := range []string{"", "10.0.0.1:1", "[::1]:2", "eth0", "10.0.0.0/8:3", "[fe80::1%eth0]"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, spec string) {
		got, err := Advertise(spec, "14747", []Interface{
			{Name: "eth0", Up: true, Addrs: []netip.Prefix{netip.MustParsePrefix("10.0.0.5/24")}},
		}, Previous{})
		if err != nil {
			return
		}
		a, err := netip.ParseAddrPort(got)
		if err != nil || a.Addr().IsUnspecified() || a.Addr().IsMulticast() || a.Port() == 0 {
			t.Errorf("Advertise(%q) = %q, want a unicast address with a port", spec, got)
		}
	})
}
