package disk

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"io/fs"
	"math"
	"os"
)

// bbolt maps its file into memory and trusts the contents, so a corrupt page can crash the process at any time, through a memory
// fault or a panic in one of bbolt's goroutines. Each bbolt file is therefore first parsed as plain bytes, and opened only if every
// reachable page is valid. These constants describe version 2 of bbolt's format: pages with a 16-byte header, two meta pages that
// are written alternately, and B+ trees of branch and leaf pages.

const (
	boltMagic      = 0xED0CDAED
	boltVersion    = 2
	boltHeader     = 16 // size of a page header, and also of an element
	boltMeta       = 64
	boltNoFreelist = math.MaxUint64
	boltBranch     = 0x01
	boltLeaf       = 0x02
	boltFreelist   = 0x10
	boltMinPage    = 1 << 10
	boltMaxPage    = 1 << 16
	boltMaxFile    = 64 << 20 // our files hold only a few keys
)

// buckets holds the values of a bbolt file by bucket and key.
type buckets map[string]map[string][]byte

// readBolt validates a bbolt file and returns its contents, or nil if it does not exist.
func readBolt(path string) (buckets, error) {
	st, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if !st.Mode().IsRegular() {
		return nil, damaged(path, "is not a file")
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, boltMaxFile+1))
	if err != nil {
		return nil, damaged(path, "cannot be read: %v", err)
	}
	out, err := parseBolt(b)
	if err != nil {
		return nil, damaged(path, "is damaged: %v", err)
	}
	return out, nil
}

// boltFile holds a bbolt file during validation.
type boltFile struct {
	data  []byte
	page  uint64 // page size in bytes
	end   uint64 // the first page that is not in use
	taken map[uint64]bool
}

// parseBolt validates every page that bbolt could reach, and returns the file's contents.
func parseBolt(b []byte) (buckets, error) {
	if len(b) > boltMaxFile {
		return nil, fmt.Errorf("larger than %d bytes", boltMaxFile)
	}
	m, err := newestMeta(b)
	if err != nil {
		return nil, err
	}
	f := &boltFile{data: b, page: uint64(m.pageSize), end: m.end, taken: map[uint64]bool{}}
	if f.end > uint64(len(b))/f.page {
		return nil, fmt.Errorf("truncated: %d pages of %d bytes are in use, but the file has %d bytes", f.end, f.page, len(b))
	}
	out := buckets{}
	err = f.tree(m.root, span{}, func(flags uint32, name, val []byte) error {
		if flags != 1 {
			return fmt.Errorf("%q is not a bucket", name)
		}
		keys := map[string][]byte{}
		out[string(name)] = keys
		return f.bucket(val, func(flags uint32, k, v []byte) error {
			if flags != 0 {
				return fmt.Errorf("unexpected nested bucket in bucket %q", name)
			}
			keys[string(k)] = v
			return nil
		})
	})
	if err == nil && m.freelist != boltNoFreelist {
		err = f.free(m.freelist)
	}
	return out, err
}

type boltMetaPage struct {
	pageSize            uint32
	root, freelist, end uint64
	transaction         uint64
}

// newestMeta returns the newer meta page, and requires both to be intact. bbolt would fall back to the older one and so lose a
// transaction, which might be a vote.
func newestMeta(b []byte) (boltMetaPage, error) {
	first, err := metaAt(b, 0)
	if err != nil {
		return first, fmt.Errorf("first meta page: %w", err)
	}
	second, err := metaAt(b, uint64(first.pageSize))
	if err != nil {
		return second, fmt.Errorf("second meta page: %w", err)
	}
	// bbolt writes even transactions to the first meta page, and odd ones to the second.
	if first.pageSize != second.pageSize || first.transaction%2 != 0 || second.transaction%2 != 1 {
		return first, errors.New("the meta pages do not belong together")
	}
	if second.transaction == first.transaction+1 {
		return second, nil
	}
	if first.transaction == second.transaction+1 {
		return first, nil
	}
	return first, fmt.Errorf("the meta pages belong to transactions %d and %d, which are not consecutive", first.transaction,
		second.transaction)
}

// metaAt parses and validates the meta page at offset off.
func metaAt(b []byte, off uint64) (boltMetaPage, error) {
	var m boltMetaPage
	if uint64(len(b)) < off+boltHeader+boltMeta {
		return m, fmt.Errorf("truncated after %d bytes", len(b))
	}
	p := b[off+boltHeader:][:boltMeta]
	u32, u64 := binary.NativeEndian.Uint32, binary.NativeEndian.Uint64
	if u32(p) != boltMagic || u32(p[4:]) != boltVersion {
		return m, errors.New("unknown page format")
	}
	h := fnv.New64a()
	h.Write(p[:56])
	if h.Sum64() != u64(p[56:]) {
		return m, errors.New("its checksum is wrong")
	}
	m = boltMetaPage{pageSize: u32(p[8:]), root: u64(p[16:]), freelist: u64(p[32:]), end: u64(p[40:]), transaction: u64(p[48:])}
	if m.pageSize < boltMinPage || m.pageSize > boltMaxPage || m.pageSize&(m.pageSize-1) != 0 {
		return m, fmt.Errorf("invalid page size of %d bytes", m.pageSize)
	}
	return m, nil
}

// node is a page together with its overflow pages.
type node struct {
	flags uint16
	count int
	data  []byte // including the header
}

func parseNode(b []byte) node {
	return node{binary.NativeEndian.Uint16(b[8:]), int(binary.NativeEndian.Uint16(b[10:])), b}
}

// readNode returns a page and marks it as used. It fails if the page was referenced before.
func (f *boltFile) readNode(id uint64) (node, error) {
	// Pages 0 and 1 are the meta pages, so they cannot hold a node.
	if id < 2 || id >= f.end {
		return node{}, fmt.Errorf("page %d is out of range (%d pages)", id, f.end)
	}
	b := f.data[id*f.page:]
	more := uint64(binary.NativeEndian.Uint32(b[12:]))
	if binary.NativeEndian.Uint64(b) != id || more >= f.end-id {
		return node{}, fmt.Errorf("page %d has the header of another page", id)
	}
	for i := id; i <= id+more; i++ {
		if f.taken[i] {
			return node{}, fmt.Errorf("page %d is used twice", i)
		}
		f.taken[i] = true
	}
	return parseNode(b[:(1+more)*f.page]), nil
}

// span is the key range [low, high). A nil high means that there is no upper bound.
type span struct{ low, high []byte }

type visit func(flags uint32, key, val []byte) error

// tree walks one B+ tree. The recursion terminates because readNode rejects a page that is referenced twice.
func (f *boltFile) tree(id uint64, keys span, fn visit) error {
	n, err := f.readNode(id)
	if err != nil {
		return err
	}
	if n.flags == boltLeaf {
		if err := n.leaf(keys, fn); err != nil {
			return fmt.Errorf("page %d: %w", id, err)
		}
		return nil
	}
	if n.flags != boltBranch || n.count == 0 {
		return fmt.Errorf("page %d: not a branch or leaf page", id)
	}
	children := make([]uint64, n.count)
	first := make([][]byte, n.count, n.count+1)
	for i := range n.count {
		e, err := n.element(i)
		if err != nil {
			return fmt.Errorf("page %d: %w", id, err)
		}
		pos, size := binary.NativeEndian.Uint32(e), binary.NativeEndian.Uint32(e[4:])
		if first[i], err = n.cut(i, uint64(pos), uint64(size)); err != nil {
			return fmt.Errorf("page %d: %w", id, err)
		}
		children[i] = binary.NativeEndian.Uint64(e[8:])
		if err := keys.admit(first[i]); err != nil {
			return fmt.Errorf("page %d: %w", id, err)
		}
		keys.low = append(bytes.Clone(first[i]), 0)
	}
	first = append(first, keys.high)
	for i, c := range children {
		if err := f.tree(c, span{first[i], first[i+1]}, fn); err != nil {
			return err
		}
	}
	return nil
}

// leaf visits the elements of a leaf page in order.
func (n node) leaf(keys span, fn visit) error {
	for i := range n.count {
		e, err := n.element(i)
		if err != nil {
			return err
		}
		u32 := binary.NativeEndian.Uint32
		pos, ksize, vsize := uint64(u32(e[4:])), uint64(u32(e[8:])), uint64(u32(e[12:]))
		both, err := n.cut(i, pos, ksize+vsize)
		if err != nil {
			return err
		}
		key, val := both[:ksize:ksize], both[ksize:]
		if err := keys.admit(key); err != nil {
			return err
		}
		keys.low = append(bytes.Clone(key), 0) // the smallest key that may follow
		if err := fn(u32(e), key, val); err != nil {
			return err
		}
	}
	return nil
}

// element returns the header of the page's i-th element.
func (n node) element(i int) ([]byte, error) {
	off := boltHeader * (i + 1)
	if off+boltHeader > len(n.data) {
		return nil, fmt.Errorf("%d elements do not fit in the page", n.count)
	}
	return n.data[off : off+boltHeader], nil
}

// cut returns the data that element i points to. pos is relative to the element.
func (n node) cut(i int, pos, size uint64) ([]byte, error) {
	from := uint64(boltHeader*(i+1)) + pos
	if from < uint64(boltHeader*(n.count+1)) || from+size > uint64(len(n.data)) {
		return nil, fmt.Errorf("element %d points outside its page", i)
	}
	return n.data[from : from+size], nil
}

// admit returns an error if key is empty or outside the range.
func (s span) admit(key []byte) error {
	if len(key) == 0 || bytes.Compare(key, s.low) < 0 || s.high != nil && bytes.Compare(key, s.high) >= 0 {
		return fmt.Errorf("key %q is out of order", key)
	}
	return nil
}

// bucket walks a bucket, which is either a separate tree or a single page stored inline in val.
func (f *boltFile) bucket(val []byte, fn visit) error {
	if len(val) < boltHeader {
		return errors.New("a bucket has no header")
	}
	if root := binary.NativeEndian.Uint64(val); root != 0 {
		return f.tree(root, span{}, fn)
	}
	if len(val) < 2*boltHeader {
		return errors.New("a bucket has no page")
	}
	n := parseNode(val[boltHeader:])
	if n.flags != boltLeaf {
		return errors.New("a bucket's inline page is not a leaf")
	}
	return n.leaf(span{}, fn)
}

// free checks that the list of free pages contains no page that is in use.
func (f *boltFile) free(id uint64) error {
	n, err := f.readNode(id)
	if err != nil {
		return fmt.Errorf("list of free pages: %w", err)
	}
	ids := n.data[boltHeader:]
	if n.flags != boltFreelist || n.count == math.MaxUint16 || n.count*8 > len(ids) {
		return fmt.Errorf("page %d: not a list of free pages", id)
	}
	for i := range n.count {
		free := binary.NativeEndian.Uint64(ids[8*i:])
		if free < 2 || free >= f.end || f.taken[free] {
			return fmt.Errorf("page %d is listed as free", free)
		}
		f.taken[free] = true
	}
	return nil
}
