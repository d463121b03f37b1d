package egress

import (
	"net/netip"
	"strings"
	"testing"
)

func TestForbidden(t *testing.T) {
	for addr, want := range map[string]string{
		"127.0.0.1": "", "::1": "", "10.0.0.1": "", "172.16.0.1": "", "192.168.1.1": "", "fd00::1": "", "fd12:3456::1": "",
		"100.64.0.1": "", "8.8.8.8": "", "2001:db8::1": "", "169.253.255.255": "", "169.255.0.0": "", "168.63.129.17": "",
		"223.255.255.255": "", "240.0.0.1": "", "fec0::1": "", "fd00:ec3::254": "",
		"::ffff:127.0.0.1": "", "::ffff:10.0.0.1": "", "64:ff9b::10.0.0.1": "", "2002:a00:1::1": "",

		"169.254.0.0": "link-local", "169.254.169.254": "link-local", "169.254.170.2": "link-local", "169.254.255.255": "link-local",
		"fe80::1": "link-local", "fe80::1%eth0": "link-local", "febf::1": "link-local", "fe80::a9fe:a9fe": "link-local",
		"0.0.0.0": "unspecified", "::": "unspecified",
		"224.0.0.1": "multicast", "239.255.255.255": "multicast", "ff02::1": "multicast",
		"fd00:ec2::254": "Amazon", "fd00:ec2::23": "Amazon", "fd20:ce::254": "Google", "fd00:42::42": "Scaleway", "fd00:a9fe:a9fe::1": "Akamai",
		"100.100.100.200": "Alibaba", "fd00:100::100:200": "Alibaba", "168.63.129.16": "Azure",
		"192.0.0.192": "Oracle", "fd00:c1::a9fe:a9fe": "Oracle",

		"::ffff:169.254.169.254": "link-local", "::ffff:169.254.169.254%eth0": "link-local", "::ffff:0.0.0.0": "unspecified",
		"::169.254.169.254": "link-local", "64:ff9b::169.254.169.254": "link-local", "64:ff9b:1::169.254.169.254": "link-local",
		"2002:a9fe:a9fe::": "link-local", "2002:a9fe:a9fe:1234::5": "link-local",
		"::ffff:100.100.100.200": "Alibaba", "64:ff9b::168.63.129.16": "Azure", "2002:c000:c0::1": "Oracle",
	} {
		why := Forbidden(netip.MustParseAddr(addr))
		if (why == "") != (want == "") || !strings.Contains(why, want) {
			t.Errorf("%s: %q, want %q", addr, why, want)
		}
	}
	if Forbidden(netip.Addr{}) == "" {
		t.Error("the zero address is good")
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
			t.Errorf("%s with a zone: %q, without %q", a, got, want)
		}
		if a.Is6() {
			return
		}
		if want := a.IsLinkLocalUnicast() || a.IsMulticast() || a.IsUnspecified(); want && Forbidden(a) == "" {
			t.Errorf("%s is good", a)
		}
		for form, b := range map[string][16]byte{
			"mapped":     a.As16(),
			"compatible": carried(a, nil, 12),
			"NAT64":      carried(a, []byte{0, 0x64, 0xff, 0x9b}, 12),
			"6to4":       carried(a, []byte{0x20, 0x02}, 2),
		} {
			if got := Forbidden(netip.AddrFrom16(b)); got != want {
				t.Errorf("%s as %s, %s: %q, as such %q", a, netip.AddrFrom16(b), form, got, want)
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
