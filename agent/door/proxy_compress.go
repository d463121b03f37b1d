package door

import (
	"bytes"
	"compress/gzip"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/agent/wire/upstream"
)

// If compression is enabled, the entry door gzips the engines' uncompressed responses. Requests that accept gzip then take the slow
// path, whose overhead is small compared with compression.

const (
	minCompressed = 1 << 10
	// maxCompressors limits how many responses are compressed at a time, because each holds 1.2 MB until the client has read it.
	// Further responses are sent uncompressed.
	maxCompressors = 64
)

// compressors is a bounded pool of gzip writers. The zero value is ready to use.
type compressors struct {
	idle sync.Pool // of *gzip.Writer
	lent atomic.Int32
}

// take returns a writer, or nil if too many are in use. The caller must return it with give.
func (c *compressors) take() *gzip.Writer {
	if c.lent.Add(1) > maxCompressors {
		c.lent.Add(-1)
		return nil
	}
	if w, ok := c.idle.Get().(*gzip.Writer); ok {
		return w
	}
	w, _ := gzip.NewWriterLevel(nil, gzip.BestSpeed) // fails only for an invalid level
	return w
}

func (c *compressors) give(w *gzip.Writer) {
	w.Reset(nil)
	c.idle.Put(w)
	c.lent.Add(-1)
}

// acceptsGzip reports whether the client accepts gzip (RFC 9110 12.5.3).
func (r *request) acceptsGzip() bool {
	for i := r.Find("accept-encoding", 0); i >= 0; i = r.Find("accept-encoding", i+1) {
		for list, more := r.Value(i), true; more; {
			var e []byte
			e, list, more = bytes.Cut(list, []byte(","))
			coding, weight, _ := bytes.Cut(e, []byte(";"))
			if http1.EqualFold(trimBlank(coding), "gzip") {
				_, q, _ := bytes.Cut(weight, []byte("="))
				return len(q) == 0 || len(bytes.Trim(q, " \t0.")) > 0 // q=0 means that gzip is not acceptable
			}
		}
	}
	return false
}

// isCompressible reports whether a response with the headers h may be compressed and would get smaller.
func isCompressible(method string, status int, length int64, h http.Header) bool {
	switch {
	case method == http.MethodHead, status < 200, status == http.StatusNoContent, status == http.StatusResetContent,
		status == http.StatusPartialContent, status == http.StatusNotModified, length >= 0 && length < minCompressed:
		return false
	}
	// The body is already encoded, or a range or checksum refers to its exact bytes.
	for _, name := range [...]string{"Content-Encoding", "Content-Range", "Content-Md5", "Digest", "Content-Digest", "Repr-Digest"} {
		if h[name] != nil {
			return false
		}
	}
	if strings.Contains(strings.ToLower(strings.Join(h["Cache-Control"], ",")), "no-transform") {
		return false
	}
	kind, _, _ := strings.Cut(strings.ToLower(h.Get("Content-Type")), ";")
	switch kind = strings.TrimSpace(kind); kind {
	case "text/event-stream":
		return false
	case "application/javascript", "application/json", "application/wasm", "application/x-javascript", "application/x-ndjson",
		"application/xml", "font/otf", "font/ttf":
		return true
	}
	return strings.HasPrefix(kind, "text/") || strings.HasSuffix(kind, "+json") || strings.HasSuffix(kind, "+xml")
}

// compress sets up gzip for the response if that is enabled and worthwhile.
func (p *reply) compress(resp *upstream.Response) {
	h := p.w.Header()
	if p.markedTag && resp.Status == http.StatusNotModified {
		// The 304 must repeat the marked ETag, because a cache updates only the stored response that has the same tag.
		markTag(h)
	}
	if p.compressors == nil || !isCompressible(p.r.Method, resp.Status, resp.ContentLength, h) {
		return
	}
	if p.gzip = p.compressors.take(); p.gzip == nil {
		return
	}
	p.gzip.Reset(sent{p})
	h["Content-Encoding"] = []string{"gzip"}
	delete(h, "Content-Length")
	delete(h, "Accept-Ranges") // ranges would refer to the uncompressed body
	if vary := h["Vary"]; !strings.Contains(strings.ToLower(strings.Join(vary, ",")), "accept-encoding") {
		h["Vary"] = append(slices.Clip(vary), "Accept-Encoding")
	}
	markTag(h)
}

// gzipMark is the suffix of an ETag that the door has weakened. It distinguishes such a tag from an engine's own weak tag, which
// must reach the engine unchanged.
const gzipMark = "-usher-gzip"

// markTag weakens a strong ETag, because a compressed response has other bytes (RFC 9110 8.8.1).
func markTag(h http.Header) {
	if tag := h["Etag"]; len(tag) == 1 && !strings.HasPrefix(tag[0], "W/") {
		end := len(strings.TrimSuffix(tag[0], `"`)) // Some engines omit the quotes.
		h["Etag"] = []string{"W/" + tag[0][:end] + gzipMark + tag[0][end:]}
	}
}

// restoreTags undoes markTag in a conditional header of a request, and reports whether it had such a tag.
func restoreTags(h http.Header, name string) bool {
	list := strings.Join(h[name], ", ")
	if !strings.Contains(list, gzipMark) {
		return false
	}
	h[name] = []string{markedTags.ReplaceAllString(list, "$1")}
	return true
}

var markedTags = regexp.MustCompile(`(?:W/)?("?[^"\s]*)` + gzipMark)

// hasMarkedTag reports whether the request has an ETag that restoreTags must restore.
func (r *request) hasMarkedTag() bool {
	for _, name := range [...]string{"if-match", "if-none-match"} {
		for i := r.Find(name, 0); i >= 0; i = r.Find(name, i+1) {
			if indexFolded(r.Value(i), gzipMark) >= 0 {
				return true
			}
		}
	}
	return false
}

// sent writes to the user and counts the bytes.
type sent struct{ p *reply }

func (s sent) Write(b []byte) (int, error) {
	n, err := s.p.w.Write(b)
	s.p.bytes += int64(n)
	return n, err
}

// writeBody writes part of the response body, compressed if necessary.
func (p *reply) writeBody(b []byte) (err error) {
	if p.gzip != nil {
		_, err = p.gzip.Write(b)
	} else {
		_, err = sent{p}.Write(b)
	}
	return err
}

// flushBody sends buffered data to the client.
func (p *reply) flushBody() error {
	if p.gzip != nil {
		if err := p.gzip.Flush(); err != nil {
			return err
		}
	}
	return p.rc.Flush()
}

// endBody releases the gzip writer, if any. It finishes the gzip stream only if the body is complete.
func (p *reply) endBody(whole bool) (err error) {
	if p.gzip == nil {
		return nil
	}
	if whole {
		err = p.gzip.Close()
	}
	p.compressors.give(p.gzip)
	p.gzip = nil
	return err
}
