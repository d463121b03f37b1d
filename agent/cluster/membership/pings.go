package membership

import (
	"bytes"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/memberlist"
)

// memberlist's Shutdown does not wait for a probe in progress, whose goroutine keeps running until the ack times out. That takes up
// to eight seconds if the node has been unhealthy. So the transport records the pings that it sends, and acknowledges them itself
// at shutdown.

// longestProbe is when memberlist gives up on a ping: ProbeInterval times
// AwarenessMaxMultiplier.
const longestProbe = 8 * time.Second

// ProbeTimeout is how long a ping waits for its ack. If another node requests an indirect ping just as Close is called, an idle
// memberlist goroutine outlives Close by this long.
const ProbeTimeout = 500 * time.Millisecond

// sequence is the part of a ping and of an ack that matters here.
type sequence struct{ SeqNo uint32 }

// pings tracks the pings that may still await an ack: our own probes, one at a time, and indirect pings that other nodes requested.
type pings struct {
	mu     sync.Mutex
	sent   map[uint32]time.Time
	closed bool
}

// note records an outgoing packet if it is a ping. After close it returns false; the packet must then not be sent, which makes
// memberlist abandon its probe immediately.
func (p *pings) note(packet []byte) bool {
	seq, isPing := pingIn(packet)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return false
	}
	if !isPing {
		return true
	}
	now := time.Now()
	for old, at := range p.sent {
		if now.Sub(at) > longestProbe {
			delete(p.sent, old)
		}
	}
	if p.sent == nil {
		p.sent = make(map[uint32]time.Time)
	}
	p.sent[seq] = now
	return true
}

// close stops further sends and returns a fabricated ack for each recorded ping.
func (p *pings) close() ([]*memberlist.Packet, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	var acks []*memberlist.Packet
	for seq := range p.sent {
		b := bytes.NewBuffer([]byte{typeAck})
		if err := codec.NewEncoder(b, new(codec.MsgpackHandle)).Encode(sequence{seq}); err != nil {
			return acks, fmt.Errorf("encode ack: %w", err)
		}
		acks = append(acks, &memberlist.Packet{Buf: b.Bytes(), From: memoryAddr{}, Timestamp: time.Now()})
	}
	p.sent = nil
	return acks, nil
}

// pingIn returns the sequence number of the ping at the start of a packet, if there is one.
func pingIn(packet []byte) (seq uint32, ok bool) {
	all := messagesIn(packet)
	if len(all) == 0 || all[0][0] != typePing {
		return 0, false
	}
	var s sequence
	if err := codec.NewDecoderBytes(all[0][1:], new(codec.MsgpackHandle)).Decode(&s); err != nil {
		return 0, false
	}
	return s.SeqNo, true
}

// answerPings acknowledges the recorded pings while memberlist still accepts packets.
func (t *transport) answerPings() error {
	acks, err := t.pings.close()
	deadline := time.NewTimer(time.Second)
	defer deadline.Stop()
	for _, ack := range acks {
		select {
		case t.packets <- ack:
		case <-deadline.C:
			return fmt.Errorf("answer pings: %w", net.ErrClosed)
		}
	}
	return err
}
