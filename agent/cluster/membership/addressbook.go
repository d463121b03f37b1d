package membership

import (
	"errors"
	"fmt"
	"sync"

	"github.com/ushercluster/usher/fsm/peer"
)

// maxNodes limits how many nodes we track, so that peers cannot exhaust our memory.
const maxNodes = 4096

var (
	errSuperseded   = errors.New("a later start of the node is known")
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
