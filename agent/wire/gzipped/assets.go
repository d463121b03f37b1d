package gzipped

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"

	"github.com/ushercluster/usher/agent/base/memo"
)

// maxAssets limits the compressed bytes that Assets keeps.
const maxAssets = 32 << 20

// Assets compresses each script or style once. It finds them by the hash of their content, so a user gets only what the engine has sent
// for that user's own request. It is safe for concurrent use, and the zero value is ready to use.
type Assets struct{ packed memo.Cache }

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
