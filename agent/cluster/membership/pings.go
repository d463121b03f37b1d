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

// memberlist's Shutdown does not wait for a probe in progress: its goroutine stays
// until the ack is overdue, up to eight seconds when the node has been unhealthy. So we
// record the pings that were sent, and Shutdown answers them itself.

// longestProbe is when memberlist gives up on a ping: ProbeInterval times
// AwarenessMaxMultiplier.
const longestProbe = 8 * time.Second

// ProbeTimeout is how long a ping waits for its answer. A goroutine of memberlist outlives Close by so long, doing nothing, if
// another node has asked for a ping in that very moment.
const ProbeTimeout = 500 * time.Millisecond

// sequence is the part of a ping and of an ack that matters here.
type sequence struct{ SeqNo uint32 }

// pings are those that may be unanswered: our own probes, one at a time, and those
// that others asked of us.
type pings struct {
	mu     sync.Mutex
	sent   map[uint32]time.Time
	closed bool
}

// note records a ping that is about to be sent. It reports false after close: then
// nothing may be sent, and memberlist gives up its probe at once.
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

// close ends the sending and returns an answer to each ping.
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

// pingIn finds the number of the ping that a packet begins with.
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
