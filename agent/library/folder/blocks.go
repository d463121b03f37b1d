package folder

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"slices"

	"github.com/ushercluster/usher/agent/library/content"
)

// storeBlocks keeps the block hashes of new content, so that other nodes can get them without another pass over the file. The list is
// not synced, because BlocksOf verifies it, and without it a file is merely sent whole.
func (f *Folder) storeBlocks(id content.ID, list content.Blocks) {
	if list.Len() < 2 {
		return
	}
	if err := errors.Join(f.root.MkdirAll(blocks, 0o700), f.root.WriteFile(blocks+"/"+id.String(), list, 0o600)); err != nil {
		f.cfg.Log.Debug().Err(err).Msg("cannot store the block hashes of a file, so other nodes will fetch all of it")
	}
}

// maxBlockList limits the size of a list of block hashes in bytes. It is enough for a file of 2 TiB.
const maxBlockList = 16 << 20

// BlocksOf returns the block hashes of the given content, or nil if the folder has no intact list of them.
func (f *Folder) BlocksOf(id content.ID) content.Blocks {
	file, _ := f.openRegular(blocks + "/" + id.String())
	if file == nil {
		return nil
	}
	defer file.Close()
	return ReadBlocks(file, id)
}

// ReadBlocks reads a list of block hashes. It returns nil unless the list is that of the given content.
func ReadBlocks(r io.Reader, id content.ID) content.Blocks {
	list, err := io.ReadAll(io.LimitReader(r, maxBlockList))
	if err != nil || content.Blocks(list).ID() != id {
		return nil
	}
	return list
}

// lookAhead is the most blocks that Reuse examines before it fetches those that differ. It keeps a download from seeming stalled.
const lookAhead = 32

// Reuse continues the file with the whole blocks that the content base has at the same offsets. want holds the hashes of the new
// content. For the bytes before each reused block it calls fetch, which must write up to the offset end. The caller fetches whatever
// follows the last one, and then calls Finish. If base is damaged or missing, Reuse copies less or nothing.
func (in *Incoming) Reuse(ctx context.Context, base content.ID, want content.Blocks, fetch func(end int64) error,
	progress func(int)) error {
	from := in.f.openUnverified(base)
	if from == nil {
		return nil
	}
	defer from.Close()
	defer Yield(from)()
	had, block := in.f.BlocksOf(base), make([]byte, content.BlockSize)
	for i := int((in.Offset() + content.BlockSize - 1) / content.BlockSize); i < want.Len(); i++ {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		at := int64(i) * content.BlockSize
		if i < had.Len() && had.At(i) != want.At(i) { // The block is known to differ, so it need not be read.
			continue
		}
		if _, err := from.ReadAt(block, at); err != nil { // The base has no further whole block, or is unreadable.
			return nil
		}
		// The hash is taken from the very bytes that are written, so a program that changes the base meanwhile does no harm.
		sum := content.SumBlock(block)
		if sum != want.At(i) && at-in.Offset() < lookAhead*content.BlockSize {
			continue
		}
		if err := fetch(at); err != nil {
			return err
		}
		if sum == want.At(i) {
			if err := in.writeBlock(block, sum); err != nil {
				return err
			}
			progress(len(block))
		}
	}
	return nil
}

// copyBlocks begins the copy of a changed file of the given size with the whole blocks that its agreed version also has. A block that
// equals the one in that version's sealed copy has a known hash, and comparing costs a fraction of hashing. The caller copies the rest.
func (in *Incoming) copyBlocks(source io.Reader, name string, size int64) error {
	if size <= content.BlockSize {
		return nil
	}
	base, _ := in.f.Installed(name) //nolint:errcheck // without a base, every block is hashed
	had := in.f.BlocksOf(base.Content)
	old, info := in.f.openRegular(past + "/" + base.Content.String())
	if old == nil {
		return nil
	}
	defer old.Close()
	if !isSealed(info) {
		return nil
	}
	block, piece := make([]byte, content.BlockSize), make([]byte, bufferSize)
	for i := range min(had.Len(), int(min(size, base.Size)/content.BlockSize)) {
		_, err := io.ReadFull(source, block)
		switch {
		case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
			return content.ErrChanged
		case err != nil:
		case hasAt(old, in.Offset(), block, piece):
			err = in.writeBlock(block, had.At(i))
		default:
			_, err = in.Write(block)
		}
		if err != nil {
			return err
		}
	}
	if info, err := old.Stat(); err != nil || !isSealed(info) { // A program has written to the copy meanwhile.
		return content.ErrChanged
	}
	return nil
}

// hasAt reports whether a file has the given bytes at an offset. It reads them into piece, and stops at the first difference.
func hasAt(file io.ReaderAt, at int64, want, piece []byte) bool {
	for part := range slices.Chunk(want, len(piece)) {
		if _, err := file.ReadAt(piece[:len(part)], at); err != nil || !bytes.Equal(piece[:len(part)], part) {
			return false
		}
		at += int64(len(part))
	}
	return true
}

// writeBlock is Write for a whole block whose hash is known.
func (in *Incoming) writeBlock(block []byte, sum content.BlockSum) error {
	in.f.cfg.step()
	n, err := in.file.Write(block)
	if err == nil {
		in.sum.AddBlock(sum)
	}
	return in.wrote(n, len(block), err)
}

// openUnverified is like Open, but does not hash a file that may have changed. It returns nil if there is no file.
func (f *Folder) openUnverified(id content.ID) *os.File {
	f.moving.RLock()
	defer f.moving.RUnlock()
	file, doubtful := f.find(id)
	for _, d := range doubtful {
		if file == nil {
			file = d.file
		} else {
			d.file.Close()
		}
	}
	return file
}
