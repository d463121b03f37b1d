// Package content names the bytes of a file: an ID is the SHA-256 of the SHA-256 sums of its blocks.
//
//	bytes   | 4 MiB | 4 MiB | rest |
//	sums    |  32   |  32   |  32  |
//	ID      SHA-256 of the sums; of an empty file, of none
//
// So a file can be summed by several processors, and a part of it checked by itself.
package content

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
)

// BlockSize is that of a block; the last one may be shorter.
const BlockSize = 4 << 20

// ID names a file's bytes. The zero ID names none.
type ID [sha256.Size]byte

// String is the ID in hexadecimal digits.
func (id ID) String() string { return hex.EncodeToString(id[:]) }

// Parse reads what String wrote.
func Parse(text string) (ID, error) {
	var id ID
	b, err := hex.DecodeString(text)
	if err != nil || len(b) != len(id) || hex.EncodeToString(b) != text {
		return ID{}, fmt.Errorf("%.80q does not name a file's content", text)
	}
	copy(id[:], b)
	return id, nil
}

// Hasher sums what is written to it. Make one with New.
type Hasher struct {
	block, sums hash.Hash
	size        int64
}

// New returns a Hasher that has seen nothing.
func New() *Hasher { return &Hasher{block: sha256.New(), sums: sha256.New()} }

// Write implements io.Writer; it never fails.
func (h *Hasher) Write(p []byte) (int, error) {
	n := len(p)
	for len(p) > 0 {
		room := BlockSize - h.size%BlockSize
		part := p[:min(int64(len(p)), room)]
		h.block.Write(part)
		h.size += int64(len(part))
		p = p[len(part):]
		if h.size%BlockSize == 0 {
			h.endBlock()
		}
	}
	return n, nil
}

func (h *Hasher) endBlock() {
	h.sums.Write(h.block.Sum(nil))
	h.block.Reset()
}

// Size is how many bytes were written.
func (h *Hasher) Size() int64 { return h.size }

// ID names what was written. Nothing may be written afterwards.
func (h *Hasher) ID() ID {
	if h.size%BlockSize != 0 {
		h.endBlock()
	}
	var id ID
	h.sums.Sum(id[:0])
	return id
}

// ErrChanged means that a file changed while it was read.
var ErrChanged = errors.New("the file changed while it was read: it is still being written")

// Sum names what r holds.
func Sum(r io.Reader) (ID, int64, error) {
	h := New()
	buf := make([]byte, 256<<10)
	if _, err := io.CopyBuffer(struct{ io.Writer }{h}, struct{ io.Reader }{r}, buf); err != nil {
		return ID{}, 0, err
	}
	return h.ID(), h.Size(), nil
}

// MarshalText implements encoding.TextMarshaler.
func (id ID) MarshalText() ([]byte, error) { return hex.AppendEncode(nil, id[:]), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (id *ID) UnmarshalText(text []byte) (err error) {
	*id, err = Parse(string(text))
	return err
}
