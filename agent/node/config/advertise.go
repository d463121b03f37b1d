package config

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// Interface holds the properties of a network interface that Advertise needs.
type Interface struct {
	Name     string
	Up       bool
	Loopback bool
	Addrs    []netip.Prefix // addresses with their prefix lengths
}

// Interfaces lists the machine's network interfaces.
func Interfaces() ([]Interface, error) {
	all, err := net.Interfaces()
	if err != nil {
		return nil, fmt.Errorf("list network interfaces: %w", err)
	}
	var out []Interface
	for _, n := range all {
		i := Interface{Name: n.Name, Up: n.Flags&net.FlagUp != 0, Loopback: n.Flags&net.FlagLoopback != 0}
		addrs, err := n.Addrs()
		if err != nil {
			return nil, fmt.Errorf("list addresses of interface %s: %w", n.Name, err)
		}
		for _, a := range addrs {
			if p, err := netip.ParsePrefix(a.String()); err == nil {
				i.Addrs = append(i.Addrs, netip.PrefixFrom(p.Addr().Unmap().WithZone(""), p.Bits()))
			}
		}
		out = append(out, i)
	}
	return out, nil
}

// ErrAdvertise is wrapped by every error of Advertise: without an address other nodes cannot reach
// this one, and the operator has to choose it.
var ErrAdvertise = errors.New("no address to advertise")

// ErrNoAddressYet is also wrapped if the address may still appear, for example from a slow DHCP server.
var ErrNoAddressYet = errors.New("the address is not available yet")

// notYetError adds ErrNoAddressYet to an error without changing its text.
type notYetError struct{ error }

func (e notYetError) Unwrap() []error { return []error{e.error, ErrNoAddressYet} }

// Previous is the address that a node advertised when it last ran. It is the zero value for a new node.
type Previous struct {
	Addr netip.Addr
	// GivenUp means that the wait for Addr has timed out, so the node may move to another network.
	GivenUp bool
}

// PreviousAt returns the Previous of a node that last advertised hostPort. If hostPort is empty or not IP:port, it returns the zero
// value.
func PreviousAt(hostPort string) Previous {
	a, _ := netip.ParseAddrPort(hostPort) // the zero address means that there is none
	return Previous{Addr: a.Addr()}
}

// AdvertiseAddr calls Advertise for a cluster port that listens on bind, which must include the actual port. If spec is empty and
// bind has a specific address, even a loopback address, that address is used.
func AdvertiseAddr(spec, bind string, ifaces []Interface, prev Previous) (string, error) {
	host, port, err := net.SplitHostPort(bind)
	if err != nil {
		return "", fmt.Errorf("%w: listener %q: %w", ErrAdvertise, bind, err)
	}
	if host == "localhost" {
		host = "127.0.0.1"
	}
	if spec == "" && !isWildcard(host) {
		spec = host
	}
	return Advertise(spec, port, ifaces, prev)
}

// Advertise finds the host:port at which other nodes reach this one. spec is an address, an
// interface's name or a network in CIDR form, each with an optional port ("10.0.0.5",
// "[fd00::5]:14747", "eth1:14800", "10.0.0.0/8"); port is the default. An empty spec selects the
// only global unicast address of the interfaces that are up; if there are several or none, the
// error lists every candidate with the flag to use. Loopback needs an explicit spec; unspecified
// and multicast addresses are refused. A node keeps its previous address as long as spec allows it.
func Advertise(spec, port string, ifaces []Interface, prev Previous) (string, error) {
	want, err := parseAdvertise(spec)
	if err != nil {
		return "", fmt.Errorf("%w: %w", ErrAdvertise, err)
	}
	if want.port != "" {
		port = want.port
	}
	if want.addr.IsValid() {
		return net.JoinHostPort(want.addr.String(), port), nil
	}
	addr, err := want.choose(ifaces, prev)
	if err != nil {
		return "", err
	}
	return net.JoinHostPort(addr.String(), port), nil
}

// choose selects the address to advertise: the node's previous address if the machine still has it, and otherwise the only one that
// matches s. It fails if none or several match, or if the previous address is missing but may still come back.
func (s advertiseSpec) choose(ifaces []Interface, prev Previous) (netip.Addr, error) {
	found := s.candidates(ifaces)
	if slices.ContainsFunc(found, func(c candidate) bool { return c.addr == prev.Addr }) {
		return prev.Addr, nil
	}
	// expected means that the previous address may still come back. That is the case unless the operator has chosen another network
	// since.
	expected := prev.Addr.IsValid() && (s.iface != "" || s.accepts(Interface{}, prev.Addr))
	// If no interface or network is configured, ignore container bridges. One of them could be the only candidate while the real network
	// is still coming up.
	if expected && s.iface == "" && !s.network.IsValid() {
		found = slices.DeleteFunc(found, candidate.isContainerBridge)
	}
	switch {
	case len(found) == 0, len(found) > 1 && expected:
		return netip.Addr{}, notYetError{s.choiceError(found, ifaces)}
	case len(found) > 1:
		return netip.Addr{}, s.choiceError(found, ifaces)
	case expected && !prev.GivenUp && !s.replaces(found[0], prev.Addr):
		return netip.Addr{}, notYetError{fmt.Errorf("%w: this node's address %s is missing, and there is only %s (%s)",
			ErrAdvertise, prev.Addr, found[0].addr, found[0].iface)}
	}
	return found[0].addr, nil
}

// replaces reports whether the address c can be taken as the successor of prev, which the node advertised before. If not, c may belong
// to a network that merely came up first, such as a VPN.
func (s advertiseSpec) replaces(c candidate, prev netip.Addr) bool {
	if s.iface != "" {
		return c.addr.Is4() == prev.Is4()
	}
	return s.network.IsValid() || c.subnet.Contains(prev)
}

// advertiseSpec is a parsed spec; at most one of the first three fields is set.
type advertiseSpec struct {
	addr    netip.Addr
	network netip.Prefix
	iface   string
	port    string
}

func parseAdvertise(spec string) (advertiseSpec, error) {
	var s advertiseSpec
	host := spec
	if h, p, err := net.SplitHostPort(spec); err == nil {
		if n, err := strconv.ParseUint(p, 10, 16); err != nil || n == 0 {
			return s, fmt.Errorf("port %q: use 1 to 65535", truncate(p))
		}
		host, s.port = h, p
	}
	host = strings.TrimSuffix(strings.TrimPrefix(host, "["), "]")
	if strings.Contains(host, "/") {
		p, err := netip.ParsePrefix(host)
		if err != nil {
			return s, fmt.Errorf("%q is not a network: write it like 10.0.0.0/8", truncate(host))
		}
		s.network = p.Masked()
		return s, nil
	}
	ip, err := netip.ParseAddr(host)
	switch {
	case err != nil && (len(host) > 15 || strings.ContainsAny(host, " \t\r\n")):
		return s, fmt.Errorf("%q is not an address, interface or network: host names are not accepted, because their addresses may change",
			truncate(host))
	case err != nil:
		s.iface = host // The host is no IP address, so it names an interface. It is empty if the spec is.
	case ip.IsUnspecified():
		return s, fmt.Errorf("%s means all addresses: other nodes cannot connect to it", ip)
	case ip.IsMulticast():
		return s, fmt.Errorf("%s is a multicast address: other nodes cannot connect to it", ip)
	default:
		s.addr = ip.Unmap()
	}
	return s, nil
}

type candidate struct {
	iface  string
	addr   netip.Addr
	subnet netip.Prefix
}

// isContainerBridge reports whether the address serves this machine's containers or virtual machines. Other machines
// cannot reach it, and it exists before the real network does.
func (c candidate) isContainerBridge() bool {
	return slices.ContainsFunc([]string{"docker", "br-", "podman", "cni", "virbr", "lxcbr", "lxdbr"}, func(prefix string) bool {
		return strings.HasPrefix(c.iface, prefix)
	})
}

func (s advertiseSpec) candidates(ifaces []Interface) []candidate {
	var out []candidate
	for _, i := range ifaces {
		for _, p := range i.Addrs {
			if i.Up && s.accepts(i, p.Addr()) {
				out = append(out, candidate{i.Name, p.Addr(), p})
			}
		}
	}
	if s.iface == "" {
		return out
	}
	// A named interface usually has both IPv4 and IPv6 addresses. Prefer IPv4.
	if v4 := slices.DeleteFunc(slices.Clone(out), func(c candidate) bool { return !c.addr.Is4() }); len(v4) > 0 {
		return v4
	}
	return out
}

// accepts reports whether addr of interface i may be advertised. Link-local addresses may not, because other nodes cannot dial them
// without a zone.
func (s advertiseSpec) accepts(i Interface, addr netip.Addr) bool {
	switch {
	case s.network.IsValid():
		return s.network.Contains(addr) && !addr.IsLinkLocalUnicast()
	case s.iface != "":
		return i.Name == s.iface && !addr.IsLinkLocalUnicast()
	}
	return addr.IsGlobalUnicast() && !i.Loopback
}

// choiceError says why there is not exactly one candidate, and lists the alternatives.
func (s advertiseSpec) choiceError(found []candidate, ifaces []Interface) error {
	what := "this machine has %s"
	switch {
	case s.network.IsValid():
		what = "network " + s.network.String() + " has %s"
	case s.iface != "" && !slices.ContainsFunc(ifaces, func(i Interface) bool { return i.Name == s.iface }):
		what = "there is no interface " + strconv.Quote(truncate(s.iface)) + ", and host names are not accepted, so there is %s"
	case s.iface != "":
		what = "interface " + strconv.Quote(truncate(s.iface)) + " has %s"
	}
	number := "no address that others can connect to"
	if len(found) > 0 {
		number = fmt.Sprintf("%d addresses", len(found))
	} else {
		found = advertiseSpec{}.candidates(ifaces)
	}
	text := fmt.Sprintf(what, number)
	if len(found) == 0 {
		return fmt.Errorf("%w: %s: give the address with --advertise; 127.0.0.1 is enough if all nodes are on this machine",
			ErrAdvertise, text)
	}
	var b strings.Builder
	for _, c := range found {
		fmt.Fprintf(&b, "\n  --advertise %-24s (%s)", c.addr, c.iface)
	}
	return fmt.Errorf("%w: %s: choose one with%s", ErrAdvertise, text, b.String())
}

// AdvertisedAddr returns the address at which other nodes reach this one, given that its cluster port listens on bound. It is for a
// node that has no previous address.
func (c Config) AdvertisedAddr(bound string) (string, error) {
	return c.AdvertisedAddrAfter(Previous{}, bound, Interfaces)
}

// AdvertisedAddrAfter is AdvertisedAddr for a node that may have run before. list is normally Interfaces.
func (c Config) AdvertisedAddrAfter(prev Previous, bound string, list func() ([]Interface, error)) (string, error) {
	ifaces, unlisted := list()
	addr, err := AdvertiseAddr(c.Cluster.Advertise, bound, ifaces, prev)
	if err != nil && unlisted != nil { // a failure to list interfaces does not matter for an explicit address
		return "", unlisted
	}
	return addr, err
}

// AddressNear returns the only address of ifaces whose subnet contains one of peers. It reports false if there is none, or several.
func AddressNear(peers []netip.Addr, ifaces []Interface) (netip.Addr, bool) {
	near := slices.DeleteFunc(advertiseSpec{}.candidates(ifaces), func(c candidate) bool {
		return !slices.ContainsFunc(peers, c.subnet.Contains)
	})
	if len(near) != 1 {
		return netip.Addr{}, false
	}
	return near[0].addr, true
}

// DoorAddr returns the address at which other machines reach a node's door. If the door listens on all interfaces, it uses the host
// of the advertised address.
func DoorAddr(advertise, listen string) string {
	host, port, err := net.SplitHostPort(listen)
	if err != nil {
		return ""
	}
	if ip := net.ParseIP(host); host == "" || ip != nil && ip.IsUnspecified() {
		host, _, _ = net.SplitHostPort(advertise)
	}
	return net.JoinHostPort(host, port)
}
