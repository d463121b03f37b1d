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

// Where a site wants it, the door at which a user arrives compresses what engines send as it is. Requests that could get such an answer
// take the slow path, since compressing costs many times what that does.

const (
	minCompressed = 1 << 10
	// maxCompressors bounds how many answers are compressed at a time, since each takes 1.2 MB for as long as its user reads. Others go as they are.
	maxCompressors = 64
)

// compressors lends writers. The zero value is ready.
type compressors struct {
	idle sync.Pool // of *gzip.Writer
	lent atomic.Int32
}

// take lends one, or nil when too many are lent. Give it back.
func (c *compressors) take() *gzip.Writer {
	if c.lent.Add(1) > maxCompressors {
		c.lent.Add(-1)
		return nil
	}
	if w, ok := c.idle.Get().(*gzip.Writer); ok {
		return w
	}
	w, _ := gzip.NewWriterLevel(nil, gzip.BestSpeed) // the level is one that there is
	return w
}

func (c *compressors) give(w *gzip.Writer) {
	w.Reset(nil)
	c.idle.Put(w)
	c.lent.Add(-1)
}

// acceptsGzip reports whether the user's browser takes gzip (RFC 9110 12.5.3).
func (r *request) acceptsGzip() bool {
	for i := r.Find("accept-encoding", 0); i >= 0; i = r.Find("accept-encoding", i+1) {
		for list, more := r.Value(i), true; more; {
			var e []byte
			e, list, more = bytes.Cut(list, []byte(","))
			coding, weight, _ := bytes.Cut(e, []byte(";"))
			if http1.EqualFold(trimBlank(coding), "gzip") {
				_, q, _ := bytes.Cut(weight, []byte("="))
				return len(q) == 0 || len(bytes.Trim(q, " \t0.")) > 0
			}
		}
	}
	return false
}

// isCompressible reports whether an answer gets smaller, and may be changed. h is its head.
func isCompressible(method string, status int, length int64, h http.Header) bool {
	switch {
	case method == http.MethodHead, status < 200, status == http.StatusNoContent, status == http.StatusResetContent,
		status == http.StatusPartialContent, status == http.StatusNotModified, length >= 0 && length < minCompressed:
		return false
	}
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
	case "application/javascript", "application/json", "application/wasm", "application/x-javascript", "application/x-ndjson", "application/xml", "font/otf", "font/ttf":
		return true
	}
	return strings.HasPrefix(kind, "text/") || strings.HasSuffix(kind, "+json") || strings.HasSuffix(kind, "+xml")
}

// compress prepares to send an answer by gzip, if that is wanted and worth it.
func (p *reply) compress(resp *upstream.Response) {
	h := p.w.Header()
	if p.markedTag && resp.Status == http.StatusNotModified {
		markTag(h) // A cache updates only the stored response that has the same tag.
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
	delete(h, "Accept-Ranges") // they would be of other bytes
	if vary := h["Vary"]; !strings.Contains(strings.ToLower(strings.Join(vary, ",")), "accept-encoding") {
		h["Vary"] = append(slices.Clip(vary), "Accept-Encoding")
	}
	markTag(h)
}

// gzipMark ends an ETag that the door has weakened. It tells such a tag from an engine's own weak one, which must come back as it is.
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

// hasMarkedTag reports whether restoreTags has something to do.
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

// writeBody passes a part of the body on.
func (p *reply) writeBody(b []byte) (err error) {
	if p.gzip != nil {
		_, err = p.gzip.Write(b)
	} else {
		_, err = sent{p}.Write(b)
	}
	return err
}

// flushBody passes on what is there.
func (p *reply) flushBody() error {
	if p.gzip != nil {
		if err := p.gzip.Flush(); err != nil {
			return err
		}
	}
	return p.rc.Flush()
}

// endBody ends a compressed body, if it is whole.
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
