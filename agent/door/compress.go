package door

import (
	"bufio"
	"cmp"
	"compress/gzip"
	"io"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/ushercluster/usher/agent/wire/gzipped"
	"github.com/ushercluster/usher/agent/wire/http1"
)

// If compression is enabled, the entry door gzips the engines' uncompressed responses. This file has what both paths share.

const (
	minCompressed = gzipped.MinSize
	// maxCompressors limits how many responses are compressed at a time, because each holds about 1 MB until the client has read it.
	// Further responses are sent uncompressed.
	maxCompressors = 64
	// compressedPiece is the most that a compressor writes at once. It must not exceed gatherSlack.
	compressedPiece = 8 << 10
)

// maxAsset is the size up to which a script or style is held back until it is whole, for gzipped.Assets. These are most of the bytes that
// a door compresses.
const maxAsset = 4 << 20

// compressor compresses one response.
type compressor struct {
	gzip   *gzip.Writer
	pieces *bufio.Writer // gzip writes a few hundred bytes at a time, and each write would become a chunk
	pool   *compressors

	held  int64  // the length of a body that is held back for gzipped.Assets, or else 0
	asset []byte // that body so far
}

// compressors is a bounded pool. The zero value is ready to use.
type compressors struct {
	idle   sync.Pool // of *compressor
	lent   atomic.Int32
	assets gzipped.Assets
}

// take returns a compressor that writes to w, or nil if too many are in use. The caller must call its method end.
func (c *compressors) take(w io.Writer) *compressor {
	if c.lent.Add(1) > maxCompressors {
		c.lent.Add(-1)
		return nil
	}

	z, ok := c.idle.Get().(*compressor)
	if !ok {
		z = &compressor{pieces: bufio.NewWriterSize(nil, compressedPiece), pool: c}
		z.gzip, _ = gzip.NewWriterLevel(nil, gzip.BestSpeed) // fails only for an invalid level
	}

	z.pieces.Reset(w)
	z.gzip.Reset(z.pieces)
	return z
}

// write adds a piece of the body.
func (z *compressor) write(p []byte) error {
	if z.held > 0 {
		z.asset = append(z.asset, p...)
		return nil
	}
	_, err := z.gzip.Write(p)
	return err
}

// flush writes what the client needs to decompress the body so far, unless that is held back. z may be nil.
func (z *compressor) flush() error {
	if z == nil || z.held > 0 {
		return nil
	}
	return cmp.Or(z.gzip.Flush(), z.pieces.Flush())
}

// end returns the compressor to its pool. It finishes the gzip stream only if the body is whole. z may be nil.
func (z *compressor) end(isWhole bool) (err error) {
	if z == nil {
		return nil
	}

	var packed []byte
	if isWhole && z.held > 0 {
		packed = z.pool.assets.Compress(z.asset)
	}
	z.pool.assets.Release(z.held)
	z.held = 0
	if cap(z.asset) > maxScratch { // Neither a slow client nor the pool may hold that much.
		z.asset = nil
	}

	switch {
	case packed != nil:
		for piece := range slices.Chunk(packed, compressedPiece) {
			_, _ = z.pieces.Write(piece) // Flush returns the error.
		}
		err = z.pieces.Flush()
	case isWhole:
		err = cmp.Or(z.gzip.Close(), z.pieces.Flush())
	}

	z.pieces.Reset(nil)
	z.pool.idle.Put(z)
	z.pool.lent.Add(-1)
	return err
}

// compresses reports whether this door compresses responses to the request.
func (r *request) compresses() bool { return r.set.Compress && r.conn.agent == "" }

// acceptsGzip reports whether the client accepts gzip (RFC 9110 12.5.3).
func (r *request) acceptsGzip() bool {
	for i := r.Find("accept-encoding", 0); i >= 0; i = r.Find("accept-encoding", i+1) {
		if accepted, named := gzipped.Accepted(r.Value(i)); named {
			return accepted
		}
	}
	return false
}

// begin decides whether a response is compressed. It returns the change to its headers, and the compressor if it is, which
// writes to w. length is that of the body, or -1.
func (c *compressors) begin(r *request, status int, length int64, f *gzipped.Facts, w io.Writer) (gzipped.Edit, *compressor) {
	if status == http.StatusNotModified {
		return f.NotModified(r.hasMarkedTag, r.acceptsGzip()), nil
	}

	hasLittleBody := string(r.Method) == http.MethodHead || length >= 0 && length < minCompressed
	if hasLittleBody || !isCompressible(status, f) || !r.acceptsGzip() {
		return gzipped.Edit{}, nil
	}

	z := c.take(w)
	if z == nil {
		return gzipped.Edit{}, nil
	}

	// An HTTP/1.0 client would take a body that breaks off while it is held back for an empty one.
	mayHold := length > 0 && length <= maxAsset && r.Minor > 0
	if mayHold && f.IsAsset() && c.assets.Reserve(length) {
		z.held, z.asset = length, slices.Grow(z.asset[:0], int(length))
	}
	return f.Compressed(), z
}

// isCompressible reports whether a response may be compressed and would get smaller.
func isCompressible(status int, f *gzipped.Facts) bool {
	switch {
	case status == http.StatusNoContent, status == http.StatusResetContent, status == http.StatusPartialContent:
		return false
	case f.IsExact, f.Is("text/event-stream"):
		return false
	}

	kind := f.MediaType
	isText := foldedPrefix(kind, "text/") || foldedSuffix(kind, "+json") || foldedSuffix(kind, "+xml")
	return isText || f.Is("application/javascript", "application/json", "application/wasm", "application/x-javascript",
		"application/x-ndjson", "application/xml", "font/otf", "font/ttf")
}

func foldedSuffix(b []byte, lower string) bool {
	return len(b) >= len(lower) && http1.EqualFold(b[len(b)-len(lower):], lower)
}
