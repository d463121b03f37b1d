package egress

import "net/netip"

// forbiddenNetwork is a network that must not be dialed, with a description for error messages.
type forbiddenNetwork struct {
	network netip.Prefix
	why     string
}

// forbiddenNetworks lists the forbidden networks. They do not overlap, so their order does not matter.
var forbiddenNetworks = []forbiddenNetwork{
	{netip.MustParsePrefix("0.0.0.0/32"), "the unspecified address, which refers to this machine"}, // RFC 1122 3.2.1.3
	{netip.MustParsePrefix("::/128"), "the unspecified address, which refers to this machine"},     // RFC 4291 2.5.2
	{netip.MustParsePrefix("224.0.0.0/4"), "multicast"},                                            // RFC 5771
	{netip.MustParsePrefix("ff00::/8"), "multicast"},                                               // RFC 4291 2.7

	// RFC 3927. Nearly every cloud's metadata service is 169.254.169.254.
	{netip.MustParsePrefix("169.254.0.0/16"), "link-local, where cloud metadata services expose a machine's credentials"},
	{netip.MustParsePrefix("fe80::/10"), "link-local"}, // RFC 4291 2.5.6

	// Amazon's services for an instance: metadata at ::254 (EC2 user guide, "Access instance
	// metadata"), credentials of pods at ::23 (EKS user guide, "Set up the Pod Identity Agent").
	{netip.MustParsePrefix("fd00:ec2::/32"), "Amazon's metadata service"},
	// Compute Engine, "View and query VM metadata", for instances with IPv6 alone.
	{netip.MustParsePrefix("fd20:ce::254/128"), "Google's metadata service"},
	// Alibaba Cloud ECS user guide, "Instance metadata".
	{netip.MustParsePrefix("100.100.100.200/32"), "Alibaba's metadata service"},
	{netip.MustParsePrefix("fd00:100::100:200/128"), "Alibaba's metadata service"},
	// Azure Virtual Network, "What is IP address 168.63.129.16?": its wire server gives
	// machines their certificates and settings.
	{netip.MustParsePrefix("168.63.129.16/32"), "Azure's metadata service"},
	// Oracle Cloud Infrastructure Classic, instance metadata.
	{netip.MustParsePrefix("192.0.0.192/32"), "Oracle's metadata service"},
	// Oracle Cloud Infrastructure, "Getting Instance Metadata", by IPv6.
	{netip.MustParsePrefix("fd00:c1::a9fe:a9fe/128"), "Oracle's metadata service"},
	// Scaleway's own client, scaleway-sdk-go, api/instance/v1.
	{netip.MustParsePrefix("fd00:42::42/128"), "Scaleway's metadata service"},
	// Akamai Cloud (Linode), "Overview of the Metadata service".
	{netip.MustParsePrefix("fd00:a9fe:a9fe::1/128"), "Akamai's metadata service"},
}

// embedding is an IPv6 network whose addresses are routed to an embedded IPv4 address.
type embedding struct {
	network netip.Prefix
	at      int // first byte of the IPv4 address
}

var embeddings = []embedding{
	{netip.MustParsePrefix("::/96"), 12},          // IPv4-compatible, RFC 4291 2.5.5.1
	{netip.MustParsePrefix("64:ff9b::/96"), 12},   // NAT64, RFC 6052 2.1
	{netip.MustParsePrefix("64:ff9b:1::/96"), 12}, // local-use NAT64 in its usual configuration, RFC 8215
	{netip.MustParsePrefix("2002::/16"), 2},       // 6to4, RFC 3056 2
}

// Forbidden describes why an address must not be dialed, for example "link-local", or returns "" if it is allowed. It also
// recognizes IPv4 addresses in their IPv6 forms: mapped, compatible, NAT64 and 6to4. Zones are ignored. The zero Addr is forbidden.
func Forbidden(a netip.Addr) (why string) {
	if !a.IsValid() {
		return "not a valid address"
	}
	a = plain(a)
	for i := range forbiddenNetworks {
		if forbiddenNetworks[i].network.Contains(a) {
			return forbiddenNetworks[i].why
		}
	}
	if a.Is4() {
		return ""
	}
	for _, c := range embeddings {
		if c.network.Contains(a) {
			b := a.As16()
			return Forbidden(netip.AddrFrom4([4]byte(b[c.at : c.at+4])))
		}
	}
	return ""
}

// plain normalizes an address for prefix matching by unmapping IPv4 and removing the zone.
func plain(a netip.Addr) netip.Addr { return a.Unmap().WithZone("") }
