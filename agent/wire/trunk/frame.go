package trunk

import "encoding/binary"

// kind is the type of a frame. The values are part of the protocol.
type kind uint8

const (
	kindOpen kind = 1 + iota
	kindData
	kindCredit
	kindClose
	kindRetire
	kindPing
	kindPong
)

// Sizes of the protocol.
const (
	headSize   = 8
	maxData    = 16 << 10
	window     = 256 << 10
	maxStreams = 256
)

// head is a frame header.
type head struct {
	kind   kind
	n      int // below 1<<24
	stream uint32
}

func (h head) append(dst []byte) []byte {
	dst = append(dst, byte(h.kind), byte(h.n>>16), byte(h.n>>8), byte(h.n))
	return binary.BigEndian.AppendUint32(dst, h.stream)
}

func parseHead(b []byte) head {
	return head{kind(b[0]), int(b[1])<<16 | int(b[2])<<8 | int(b[3]), binary.BigEndian.Uint32(b[4:])}
}
