// Package content identifies files by their content. An ID is the SHA-256 hash of the SHA-256 hashes of the file's blocks.
//
//	bytes   | 4 MiB | 4 MiB | rest |
//	hashes  |  32   |  32   |  32  |
//	ID      SHA-256 of the hashes (an empty file has none)
//
// This format allows a file to be hashed in parallel and its blocks to be verified separately.
package content

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"sync"
)

// BlockSize is the size of a block in bytes. A file's last block may be shorter.
const BlockSize = 4 << 20

// ID identifies a file's content. The zero ID means no content.
type ID [sha256.Size]byte

// String returns the ID in hexadecimal.
func (id ID) String() string { return hex.EncodeToString(id[:]) }

// Parse parses the output of String.
func Parse(text string) (ID, error) {
	var id ID
	b, err := hex.DecodeString(text)
	if err != nil || len(b) != len(id) || hex.EncodeToString(b) != text {
		return ID{}, fmt.Errorf("%.80q is not a valid content ID", text)
	}
	copy(id[:], b)
	return id, nil
}

// BlockSum is the hash of one block.
type BlockSum [sha256.Size]byte

// SumBlock returns the hash of a block.
func SumBlock(block []byte) BlockSum { return sha256.Sum256(block) }

// Blocks holds the hashes of a file's blocks, one after the other.
type Blocks []byte

// Len returns the number of blocks.
func (b Blocks) Len() int { return len(b) / sha256.Size }

// At returns the hash of block i.
func (b Blocks) At(i int) BlockSum { return BlockSum(b[i*sha256.Size:]) }

// ID returns the ID of the file.
func (b Blocks) ID() ID { return sha256.Sum256(b) }

// Hasher computes the ID of the data written to it. Create one with New.
type Hasher struct {
	block hash.Hash
	sums  Blocks
	size  int64
}

// New returns an empty Hasher.
func New() *Hasher { return &Hasher{block: sha256.New()} }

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
	h.sums = h.block.Sum(h.sums)
	h.block.Reset()
}

// AddBlock has the effect of writing a whole block with the given hash. Size must be a multiple of BlockSize.
func (h *Hasher) AddBlock(sum BlockSum) {
	h.sums = append(h.sums, sum[:]...)
	h.size += BlockSize
}

// Size returns the number of bytes written.
func (h *Hasher) Size() int64 { return h.size }

// ID returns the ID of the data written. Write must not be called afterwards.
func (h *Hasher) ID() ID {
	if h.size%BlockSize != 0 {
		h.endBlock()
	}
	return h.sums.ID()
}

// Blocks returns the hashes of the blocks written. Call ID first, which ends the last block.
func (h *Hasher) Blocks() Blocks { return h.sums }

// ErrChanged means that a file changed while it was read.
var ErrChanged = errors.New("the file changed while it was read: it is still being written")

// buffers saves an allocation that costs more than copying a small file.
var buffers = sync.Pool{New: func() any { return new([256 << 10]byte) }}

// Copy is like io.Copy, but always copies through a large buffer.
func Copy(to io.Writer, from io.Reader) error {
	buf := buffers.Get().(*[256 << 10]byte)
	defer buffers.Put(buf)

	_, err := io.CopyBuffer(struct{ io.Writer }{to}, struct{ io.Reader }{from}, buf[:])
	return err
}

// Sum reads r to the end and returns the ID and size of its content.
func Sum(r io.Reader) (ID, int64, error) {
	h := New()
	if err := Copy(h, r); err != nil {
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
