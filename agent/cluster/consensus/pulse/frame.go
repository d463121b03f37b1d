package pulse

import (
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// A frame is frameSize bytes, numbers in big-endian order:
//
//	offset  size
//	     0     1  version, 1
//	     1     1  kind
//	     2     1  flags          1: slow, 2: stalls
//	     3     1  zero
//	     4     8  term           of the sender
//	    12     8  last log term
//	    20     8  last log index
//	    28     8  revision
//	    36     8  boot
//	    44     8  wall clock, nanoseconds since 1970
//	    52     8  nonce
//	    60     8  argument: a term
//	    68     8  argument: an index or revision
//	    76    16  argument: a node ID, or zero
//	    92     4  chain          upper half of the chain checksum at the sender's revision, or zero
//
// A beat has no arguments. Instead it carries the checksum of the whole state at offset 60, and that state's revision at 68.
const (
	frameSize    = 96
	frameVersion = 1
	idSize       = 16
	flagSlow     = 1
	flagStalls   = 2
)

type kind byte

const (
	kindLost     kind = 0 // never sent; stands in for the response if the connection ends
	kindBeat     kind = 1 // only the sender's state
	kindAsk      kind = 2 // requests an immediate kindAnswer
	kindAnswer   kind = 3
	kindRead     kind = 4 // requests the revision that a linearizable read must reflect
	kindRevision kind = 5 // response to kindRead; argIndex is the revision
	kindRefused  kind = 6 // response to kindRead: the leader did not confirm the read
	kindCrashed  kind = 7 // the sender reports that argNode, the leader of argTerm, refuses connections
	kindStand    kind = 8 // start an election if the term is still argTerm and the log has reached argIndex
)

// State describes a node's replication progress.
type State struct {
	Term      uint64
	LastTerm  uint64 // term of the last log entry, or of the snapshot if that is later
	LastIndex uint64
	Revision  uint64
	Chain     uint32 // checksum of all commands up to Revision; zero if not reported
	Whole     Whole
	Stalls    bool // the agent has stalled repeatedly
}

// Whole is a checksum of the entire state at a revision. Only beat frames carry it.
type Whole struct{ Revision, Sum uint64 }

type frame struct {
	kind kind
	slow bool
	State
	boot     uint64
	clock    int64
	nonce    uint64
	argTerm  uint64
	argIndex uint64
	argNode  peer.ID
}

func (f *frame) append(b []byte) []byte {
	var flags byte
	if f.slow {
		flags = flagSlow
	}
	if f.Stalls {
		flags |= flagStalls
	}
	b = append(b, frameVersion, byte(f.kind), flags, 0)
	first, second := f.argTerm, f.argIndex
	if f.kind == kindBeat {
		first, second = f.Whole.Sum, f.Whole.Revision
	}
	for _, v := range [...]uint64{
		f.Term, f.LastTerm, f.LastIndex, f.Revision, f.boot, uint64(f.clock), f.nonce, first, second,
	} {
		b = binary.BigEndian.AppendUint64(b, v)
	}
	var id [idSize]byte
	copy(id[:], f.argNode)
	b = append(b, id[:]...)
	return binary.BigEndian.AppendUint32(b, f.Chain)
}

var errFrame = errors.New("malformed pulse frame")

// parse decodes a frame. For compatibility with later versions, it accepts unknown kinds (which the caller ignores), arguments that
// a kind does not use, and nonzero reserved bytes.
func (f *frame) parse(b []byte) error {
	if len(b) != frameSize {
		return fmt.Errorf("%w: %d bytes", errFrame, len(b))
	}
	if b[0] != frameVersion {
		return fmt.Errorf("%w: version %d", errFrame, b[0])
	}
	u := func(off int) uint64 { return binary.BigEndian.Uint64(b[off:]) }
	*f = frame{
		kind: kind(b[1]), slow: b[2]&flagSlow != 0,
		State: State{Term: u(4), LastTerm: u(12), LastIndex: u(20), Revision: u(28), Chain: binary.BigEndian.Uint32(b[92:])},
		boot:  u(36), clock: int64(u(44)), nonce: u(52), argTerm: u(60), argIndex: u(68),
	}
	f.Stalls = b[2]&flagStalls != 0
	if f.kind == kindBeat {
		f.Whole, f.argTerm, f.argIndex = Whole{Revision: f.argIndex, Sum: f.argTerm}, 0, 0
	}
	id := b[76 : 76+idSize]
	if [idSize]byte(id) != [idSize]byte{} {
		f.argNode = peer.ID(id)
		if !f.argNode.Valid() {
			return fmt.Errorf("%w: node id %q", errFrame, id)
		}
	}
	if f.kind == kindCrashed && f.argNode == "" {
		return fmt.Errorf("%w: kind %d without a node", errFrame, f.kind)
	}
	return nil
}

// Beat is the information in the latest frame of any kind from another node.
type Beat struct {
	State
	Boot     uint64        // the number of the node's current start
	Received time.Time     // by our clock
	Ahead    time.Duration // its wall clock minus ours on receipt; too low by the network latency
}
