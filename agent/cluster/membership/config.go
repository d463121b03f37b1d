package membership

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/fsm/peer"
)

// Config holds the parameters of Open. Contacts, Large, Joining, Delayed, Leads, Votes, Delivers, Now and Registerer may be nil.
type Config struct {
	Self    peer.ID
	Boot    uint64 // the number of this start of the node; a higher one supersedes lower ones
	Name    string // display name; shortened to 63 bytes
	Version string // version of this binary; shortened to 64 bytes
	Class   peer.Class
	API     string // see peer.Peer

	// Advertise is the host:port at which other nodes reach us. The host is an IP address or a DNS name, which the dialing node
	// resolves.
	Advertise string

	// Packets and Streams accept connections that are already authenticated. Open
	// takes ownership even when it fails: they are closed with the Membership.
	Packets, Streams net.Listener

	// Dial connects to a node, for packets or for one stream. to is empty when only an
	// address is known; otherwise the other side must prove that it is that node. Dial
	// resolves names and respects ctx.
	Dial func(ctx context.Context, to peer.ID, addr string, stream bool) (net.Conn, error)

	// Contacts returns addresses to join unless they belong to live members. It is called about once a second and must not block.
	Contacts func() []string

	// Large reports whether the cluster is large, so that load reports travel along the ring. It is called at least once a second.
	// Nodes may disagree for a while.
	Large func() bool

	// Joining returns nil if this node has the state from which Large follows, and otherwise a channel that is closed when to ask again.
	// A node without that state behaves as in a large cluster, because needless handshakes would delay its arrival.
	Joining func() <-chan struct{}

	// StateWait is how long a joining node waits for that state before it contacts any node.
	StateWait time.Duration

	// Delayed reports whether a node is known to be running, but may be too slow for gossip's probes. Such a node stays suspect
	// instead of failing. It must not block.
	Delayed func(peer.ID) bool

	// Leads reports whether a node is Raft's leader, and Votes whether this one is a voter. They must not block. A leader that accepts
	// no connections notices that from the voters' missing reports. So voters report at the full rate, and no node sends on a
	// connection that the leader has dialed.
	Leads func(peer.ID) bool
	Votes func() bool

	// Delivers reports whether a connection is known to work, even if its peer is slow. It must not block.
	Delivers func(net.Conn) bool

	// PeerOf returns the authenticated identity of a connection's other end. It is called for connections from Packets and Streams,
	// and for those that Dial returned. It may return false for the latter.
	PeerOf func(net.Conn) (peer.ID, bool)

	Now        func() time.Time // the clock for Peer.Since and Load.Received; nil means time.Now
	Log        zerolog.Logger
	Registerer prometheus.Registerer
}

// maxHost is the longest DNS name in text form (RFC 1035, section 2.3.4).
const maxHost = 253

// check validates c and fills in defaults.
func (c *Config) check() error {
	switch {
	case !c.Self.Valid():
		return fmt.Errorf("node id %q is malformed", c.Self)
	case c.Packets == nil, c.Streams == nil, c.Dial == nil, c.PeerOf == nil:
		return errors.New("listeners, Dial and PeerOf are required")
	}
	if _, _, err := splitAddr(c.Advertise); err != nil {
		return fmt.Errorf("advertise address %q: %w", c.Advertise, err)
	}
	if c.Contacts == nil {
		c.Contacts = func() []string { return nil }
	}
	if c.Large == nil {
		c.Large = func() bool { return false }
	}
	if c.Joining == nil {
		c.Joining = func() <-chan struct{} { return nil }
	}
	if c.Delayed == nil {
		c.Delayed = func(peer.ID) bool { return false }
	}
	if c.Votes == nil {
		c.Votes = func() bool { return false }
	}
	if c.Leads == nil {
		c.Leads = func(peer.ID) bool { return false }
	}
	if c.Delivers == nil {
		c.Delivers = func(net.Conn) bool { return false }
	}
	if c.Now == nil {
		c.Now = time.Now
	}
	return nil
}

// splitAddr parses a host:port and checks that other nodes can dial it.
func splitAddr(addr string) (host string, port int, err error) {
	host, text, err := net.SplitHostPort(addr)
	if err != nil {
		return "", 0, errors.New("want host:port")
	}
	p, err := strconv.ParseUint(text, 10, 16)
	if err != nil || p == 0 {
		return "", 0, errors.New("the port must be a number from 1 to 65535")
	}
	if host == "" || len(host) > maxHost {
		return "", 0, fmt.Errorf("the host must have 1 to %d characters", maxHost)
	}
	if ip := net.ParseIP(host); ip != nil && ip.IsUnspecified() {
		return "", 0, errors.New("give the address that other nodes dial, not a wildcard address")
	}
	return host, int(p), nil
}

// advertisedAddr converts addr to the IP and port that memberlist needs. For a DNS name, which is sent in the node's metadata
// instead, it returns a placeholder from the discard-only range (RFC 6666).
func advertisedAddr(addr string) (ip net.IP, port int, err error) {
	host, port, err := splitAddr(addr)
	if err != nil {
		return nil, 0, err
	}
	if ip = net.ParseIP(host); ip == nil {
		return placeholder(), port, nil
	}
	if v4 := ip.To4(); v4 != nil {
		ip = v4
	}
	return ip, port, nil
}

func placeholder() net.IP { return net.IP{0x01, 0x00, 15: 0x01} } // 100::1

// packetSize limits memberlist's packets. A larger one could hold more than the 255
// messages that its compound header can count.
const packetSize = 8 << 10

const (
	probeInterval    = time.Second
	exchangeInterval = 15 * time.Second // between a node's exchanges of its whole state with a random other one
)

// memberlistConfig returns memberlist's LAN defaults with usher's changes.
func memberlistConfig(c Config, f *transport, d *delegate) *memberlist.Config {
	mc := memberlist.DefaultLANConfig()
	mc.Name = nodeName(c.Self, c.Boot)
	mc.Transport = f
	mc.Delegate, mc.Events, mc.Alive, mc.Merge, mc.Conflict = d, d, d, d, d
	mc.Logger = memberlistLogger(c.Log, d.onFailedProbe)
	mc.LogOutput = nil

	// Every send names the node, so that its certificate is always checked.
	mc.RequireNodeNames = true
	// Packets already travel on streams, so a fallback ping over a stream adds nothing.
	mc.DisableTcpPings = true
	// Half of the probe interval is enough for a first packet that needs TCP and TLS handshakes, and leaves the other half for
	// indirect probes.
	mc.ProbeTimeout = ProbeTimeout
	mc.ProbeInterval = probeInterval
	mc.PushPullInterval = exchangeInterval
	mc.GossipToTheDeadTime = 30 * time.Second
	mc.TCPTimeout = streamTimeout
	mc.UDPBufferSize = packetSize
	mc.EnableCompression = false // LZW would cost more than it saves
	return mc
}

// localMeta returns this node's metadata.
func localMeta(c Config) meta {
	m := meta{Name: c.Name, Version: c.Version, Class: c.Class, API: c.API}
	if host, _, _ := net.SplitHostPort(c.Advertise); net.ParseIP(host) == nil {
		m.Addr = c.Advertise
	}
	return m
}

func closeAll(closers ...io.Closer) error {
	var errs []error
	for _, c := range closers {
		if err := c.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}
