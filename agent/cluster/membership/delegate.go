package membership

import (
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/fsm/peer"
)

// duplicateLogInterval limits how often a duplicate identity is logged.
const duplicateLogInterval = time.Minute

// delegate receives memberlist's callbacks. memberlist holds its locks meanwhile, so
// nothing here may block.
type delegate struct {
	self          peer.ID
	boot          uint64
	meta          []byte
	addresses     *addressBook
	reports       *reports
	onChange      func()
	onJoin        func(id peer.ID, boot uint64)
	onFailedProbe func(peer.ID)
	now           func() time.Time
	log           zerolog.Logger

	mu         sync.Mutex
	lastLogged time.Time
}

var (
	_ memberlist.Delegate         = (*delegate)(nil)
	_ memberlist.EventDelegate    = (*delegate)(nil)
	_ memberlist.AliveDelegate    = (*delegate)(nil)
	_ memberlist.MergeDelegate    = (*delegate)(nil)
	_ memberlist.ConflictDelegate = (*delegate)(nil)
)

// NodeMeta implements memberlist.Delegate.
func (d *delegate) NodeMeta(limit int) []byte {
	if len(d.meta) > limit { // cannot happen given maxMeta, but memberlist would panic
		return nil
	}
	return d.meta
}

// NotifyMsg implements memberlist.Delegate.
func (d *delegate) NotifyMsg(b []byte) { d.reports.receive(b) }

// GetBroadcasts implements memberlist.Delegate.
func (d *delegate) GetBroadcasts(overhead, limit int) [][]byte {
	return d.reports.broadcasts(overhead, limit)
}

// LocalState implements memberlist.Delegate.
func (d *delegate) LocalState(bool) []byte { return d.reports.localState() }

// MergeRemoteState implements memberlist.Delegate.
func (d *delegate) MergeRemoteState(b []byte, _ bool) { d.reports.mergeState(b) }

// NotifyJoin implements memberlist.EventDelegate. It is also called for nodes that return.
func (d *delegate) NotifyJoin(n *memberlist.Node) {
	id, boot, _ := parseName(n.Name) // NotifyAlive has validated the name.
	d.onJoin(id, boot)
}

// NotifyLeave implements memberlist.EventDelegate. It is called for failed nodes too.
func (d *delegate) NotifyLeave(*memberlist.Node) { d.onChange() }

// NotifyUpdate implements memberlist.EventDelegate.
func (d *delegate) NotifyUpdate(*memberlist.Node) { d.onChange() }

// errDuplicateNode means that another process is using our identity.
var errDuplicateNode = errors.New("another agent is running with this node's identity")

// NotifyAlive implements memberlist.AliveDelegate: an error keeps the node out.
func (d *delegate) NotifyAlive(n *memberlist.Node) error {
	id, boot, m, err := parseNode(n)
	if err != nil {
		return err
	}
	// Reject any other start of this node. An earlier start is only stale gossip, but a later one is a second process, which is worth
	// logging.
	if id == d.self && boot != d.boot {
		if boot > d.boot {
			d.logDuplicate(n.Address(), "another start of this node is alive: was its data directory copied?")
		}
		return fmt.Errorf("%w: %d", errDuplicateNode, boot)
	}
	return d.addresses.admit(id, boot, addrOf(n.Addr, n.Port, m))
}

// NotifyMerge implements memberlist.MergeDelegate: an error refuses the whole join.
func (d *delegate) NotifyMerge(nodes []*memberlist.Node) error {
	for _, n := range nodes {
		if _, _, _, err := parseNode(n); err != nil {
			return err
		}
	}
	return nil
}

// NotifyConflict implements memberlist.ConflictDelegate.
func (d *delegate) NotifyConflict(existing, other *memberlist.Node) {
	d.logDuplicate(other.Address(), "two addresses claim one node: was a data directory copied?")
}

// logDuplicate logs, at a limited rate, a clash that an operator must resolve.
func (d *delegate) logDuplicate(addr, msg string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	now := d.now()
	if !d.lastLogged.IsZero() && now.Sub(d.lastLogged) < duplicateLogInterval {
		return
	}
	d.lastLogged = now
	d.log.Error().Func(logs.Notify("copied node")).Str(logs.Addr, addr).Msg(msg)
}

// parseNode validates a node's name, metadata and address.
func parseNode(n *memberlist.Node) (peer.ID, uint64, meta, error) {
	id, boot, ok := parseName(n.Name)
	if !ok {
		return "", 0, meta{}, fmt.Errorf("%w: node name %q", errMalformed, n.Name)
	}
	m, err := decodeMeta(n.Meta)
	if err != nil {
		return "", 0, meta{}, fmt.Errorf("node %s: %w", n.Name, err)
	}
	if len(n.Addr) != net.IPv4len && len(n.Addr) != net.IPv6len {
		return "", 0, meta{}, fmt.Errorf("%w: address of node %s", errMalformed, n.Name)
	}
	return id, boot, m, nil
}

// memberlistLogger returns a logger that writes memberlist's lines at debug level. They are useful only for debugging the protocol;
// logTransition logs what operators need. memberlist's own debug lines, one per stream, are dropped.
func memberlistLogger(l zerolog.Logger, onFailedProbe func(peer.ID)) *log.Logger {
	return log.New(memberlistLog{logs.Std(l, zerolog.DebugLevel).Writer(), onFailedProbe}, "", 0)
}

// memberlistLog removes memberlist's level prefix. It also reports failed probes, for which memberlist has no callback.
type memberlistLog struct {
	w             io.Writer
	onFailedProbe func(peer.ID)
}

// failedProbe returns the node that a line of memberlist's log reports as having failed a probe.
func failedProbe(line string) (peer.ID, bool) {
	var name string
	if _, err := fmt.Sscanf(line, "memberlist: Suspect %s has failed, no acks received", &name); err != nil {
		return "", false
	}
	id, _, ok := parseName(name)
	return id, ok
}

func (u memberlistLog) Write(p []byte) (int, error) {
	line := string(p)
	if strings.HasPrefix(line, "[DEBUG]") {
		return len(p), nil
	}
	if _, rest, ok := strings.Cut(line, "] "); ok && strings.HasPrefix(line, "[") {
		line = rest
	}
	if id, ok := failedProbe(line); ok {
		u.onFailedProbe(id)
	}
	if _, err := u.w.Write([]byte(line)); err != nil {
		return 0, err
	}
	return len(p), nil
}

// maxNodes limits how many nodes we track, so that peers cannot exhaust our memory.
const maxNodes = 4096

var (
	errSuperseded   = errors.New("the announcement is outdated: its node has restarted since")
	errTooManyNodes = fmt.Errorf("more than %d nodes", maxNodes)
)

// addressBook holds the newest boot of each node and its address. memberlist consults
// it before it admits a node, so the address is known before the first packet is sent.
// It is safe for concurrent use.
type addressBook struct {
	mu      sync.Mutex
	entries map[peer.ID]address
}

type address struct {
	boot uint64
	addr string
}

func newAddressBook() *addressBook { return &addressBook{entries: make(map[peer.ID]address)} }

// admit records a node's boot and address, and refuses an earlier boot.
func (b *addressBook) admit(id peer.ID, boot uint64, addr string) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	known, ok := b.entries[id]
	switch {
	case ok && boot < known.boot:
		return fmt.Errorf("%w: start %d after %d", errSuperseded, known.boot, boot)
	case !ok && len(b.entries) >= maxNodes:
		return errTooManyNodes
	}
	b.entries[id] = address{boot, addr}
	return nil
}

// addr returns the address of a node, or "" if it is unknown. The second result is false if a later boot has superseded boot.
func (b *addressBook) addr(id peer.ID, boot uint64) (string, bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	known := b.entries[id]
	return known.addr, boot >= known.boot
}

// forget drops the nodes that are in last and not in next, both sorted.
func (b *addressBook) forget(last, next []peer.Peer) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, p := range last {
		if _, ok := findPeer(next, p.ID); !ok {
			delete(b.entries, p.ID)
		}
	}
}
