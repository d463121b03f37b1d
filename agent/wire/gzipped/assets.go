package gzipped

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"sync/atomic"

	"github.com/ushercluster/usher/agent/base/memo"
)

const (
	maxAssets = 32 << 20 // compressed bytes that Assets keeps
	// MaxHeld limits the bytes of all responses that are held back until they are whole.
	MaxHeld = 64 << 20
)

// Assets compresses each script or style once. It finds them by the hash of their content, so a user gets only what the engine has sent
// for that user's own request. It is safe for concurrent use, and the zero value is ready to use.
type Assets struct {
	packed memo.Cache
	held   atomic.Int64
}

// Reserve reports whether a response of size bytes may be held back. If so, the caller must call Release.
func (a *Assets) Reserve(size int64) bool {
	if a.held.Add(size) > MaxHeld {
		a.Release(size)
		return false
	}
	return true
}

// Release undoes Reserve.
func (a *Assets) Release(size int64) { a.held.Add(-size) }

// Compress returns body compressed. The caller must not change the result.
func (a *Assets) Compress(body []byte) []byte {
	key := sha256.Sum256(body)
	if packed := a.packed.Get(key); packed != nil {
		return packed
	}

	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	_, _ = w.Write(body) // Writes to a buffer cannot fail.
	_ = w.Close()

	packed := bytes.Clone(b.Bytes()) // without the buffer's spare capacity
	a.packed.Add(key, packed, maxAssets)
	return packed
}
