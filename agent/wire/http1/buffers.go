package http1

import (
	"sync"
	"sync/atomic"
)

const (
	smallBuffer = 8 << 10 // fits the header section of nearly every request, and pieces of its body
	minPiece    = 2 << 10 // minimum space for the body after the header section

	// largeBody is the body size at which the connection's next response is read into a large buffer. If that response is similar,
	// a single read is enough.
	largeBody = 16 << 10

	// maxSpareLarge limits how many bodies at a time may use a large buffer merely for speed, so that slow readers cannot tie up
	// much memory.
	maxSpareLarge = 128
)

// Buffers is a pool of memory for Readers, so that idle connections hold none. Create one
// with NewBuffers and share it; it is safe for concurrent use.
type Buffers struct {
	limits Limits
	blocks sync.Pool // *block
	large  sync.Pool // *[]byte, for a head of any size and a trailer section

	spareLarge atomic.Int32 // bodies with a large buffer that they do not need
}

// NewBuffers returns a pool for Readers of messages within the limits.
func NewBuffers(l Limits) *Buffers {
	return &Buffers{limits: l.withDefaults()}
}

// block is the memory of a Reader that is reading a message.
type block struct {
	buf      []byte // small, or *large
	small    []byte
	large    *[]byte
	spare    bool // large is used only for speed
	request  Request
	response Response
	body     Body
}

// allowLarge reports whether a block may get a large buffer that it does not need.
func (p *Buffers) allowLarge(b *block) bool {
	if p.spareLarge.Add(1) > maxSpareLarge {
		p.spareLarge.Add(-1)
		return false
	}
	b.spare = true
	return true
}

func (p *Buffers) get() *block {
	if b, ok := p.blocks.Get().(*block); ok {
		return b
	}
	small := make([]byte, max(smallBuffer, p.limits.Trailer))
	return &block{buf: small, small: small}
}

// grow gives the block the large buffer, with the bytes [from, to) at its beginning.
func (p *Buffers) grow(b *block, from, to int) {
	l, ok := p.large.Get().(*[]byte)
	if !ok {
		s := make([]byte, p.limits.Head+max(p.limits.Trailer, smallBuffer))
		l = &s
	}
	copy(*l, b.buf[from:to])
	b.buf, b.large = *l, l
}

func (p *Buffers) put(b *block) {
	if b.spare {
		b.spare = false
		p.spareLarge.Add(-1)
	}
	if b.large != nil {
		p.large.Put(b.large)
		b.buf, b.large = b.small, nil
	}
	p.blocks.Put(b)
}
