package apps

import (
	"net/http"
	"strconv"
	"strings"

	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/wire/gzipped"
)

// The engine compresses the apps' scripts and styles, which most Python frameworks send as they are. See docs/adr/0086.

const maxAsset = 16 << 20 // a larger script or style is sent uncompressed

// isAsset reports whether a response is a script or style that may be compressed, and returns its size. Streams have no size. Other
// types are left alone, and so is no-store, because they may hold a secret next to text from the request (BREACH).
func isAsset(status int, h http.Header, f *gzipped.Facts) (size int64, ok bool) {
	size, err := strconv.ParseInt(h.Get("Content-Length"), 10, 64)
	hasSize := err == nil && size >= gzipped.MinSize && size <= maxAsset
	mayChange := status == http.StatusOK && !f.IsExact
	return size, hasSize && mayChange && f.IsAsset()
}

// assetWriter holds back a script or style until it is complete, and sends it compressed. It passes on all other responses.
type assetWriter struct {
	http.ResponseWriter
	assets    *gzipped.Assets
	on        bool   // door.compress is not set to false
	wanted    bool   // the request is a GET that accepts gzip
	markedTag bool   // see gzipped.RestoreTags
	body      []byte // what has been held back; nil if the response is passed on
	reserved  int64  // see gzipped.Assets.Reserve
}

// newAssetWriter returns the writer for the response to r, and restores the ETags in r. The caller must close it.
func newAssetWriter(assets *gzipped.Assets, w http.ResponseWriter, r *http.Request) *assetWriter {
	accepted, _ := gzipped.Accepted([]byte(strings.Join(r.Header["Accept-Encoding"], ",")))
	return &assetWriter{
		ResponseWriter: w, assets: assets, on: r.Header.Get(engine.HeaderCompress) != engine.CompressOff,
		wanted: accepted && r.Method == http.MethodGet, markedTag: gzipped.RestoreTags(r.Header),
	}
}

func (w *assetWriter) close() { w.assets.Release(w.reserved) }

// Unwrap lets streams flush, and WebSockets take over the connection.
func (w *assetWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w *assetWriter) WriteHeader(status int) {
	h := w.Header()
	facts := gzipped.FactsOf(h)
	switch size, ok := isAsset(status, h, &facts); {
	case status == http.StatusNotModified:
		facts.NotModified(w.markedTag, w.on && w.wanted).Apply(h)
	case ok && w.on:
		facts.Uncompressed().Apply(h)
		if w.wanted && w.assets.Reserve(size) {
			w.reserved, w.body = size, make([]byte, 0, size)
			return
		}
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *assetWriter) Write(b []byte) (int, error) {
	if w.body == nil {
		return w.ResponseWriter.Write(b)
	}
	if w.body = append(w.body, b...); int64(len(w.body)) < w.reserved {
		return len(b), nil
	}
	packed, h := w.assets.Compress(w.body), w.Header()
	w.body = nil
	gzipped.Edit{Compresses: true, MarksTag: true}.Apply(h)
	h.Set("Content-Length", strconv.Itoa(len(packed)))
	h.Set("Accept-Ranges", "none") // A browser would otherwise complete a partial download with a range of the uncompressed body.
	_, err := w.ResponseWriter.Write(packed)
	return len(b), err
}
