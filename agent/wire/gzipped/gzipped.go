// Package gzipped has what the proxies that compress responses share.
package gzipped

import (
	"bytes"
	"net/http"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/wire/http1"
)

// MinSize is the size of the smallest body that is worth compressing.
const MinSize = 1 << 10

// Accepted reports whether a value of Accept-Encoding accepts gzip, and whether it names gzip at all (RFC 9110 12.5.3).
func Accepted(list []byte) (accepted, named bool) {
	for more := true; more; {
		var e []byte
		e, list, more = bytes.Cut(list, []byte(","))
		coding, weight, _ := bytes.Cut(e, []byte(";"))
		if http1.EqualFold(bytes.Trim(coding, " \t"), "gzip") {
			_, q, _ := bytes.Cut(weight, []byte("="))
			return len(q) == 0 || len(bytes.Trim(q, " \t0.")) > 0, true // q=0 means that gzip is not acceptable
		}
	}
	return false, false
}

// Facts is what the headers of a response say about compressing it. The zero value describes a response without headers.
type Facts struct {
	MediaType []byte // without parameters, in the engine's capitalization; it points into the value that Read got
	IsExact   bool   // a proxy must pass on the body's exact bytes

	isNoStore, hasVary, variesByCoding bool
}

// Read adds one header.
func (f *Facts) Read(name, value []byte) {
	is := func(lower string) bool { return http1.EqualFold(name, lower) }
	mentions := func(word string) bool { return http1.IndexFold(value, word) >= 0 } // Some engines separate words with semicolons.

	switch {
	case is("content-type") && f.MediaType == nil:
		kind, _, _ := bytes.Cut(value, []byte(";"))
		f.MediaType = bytes.TrimSpace(kind)
	// The body is already encoded, or a range or checksum refers to its bytes.
	case is("content-encoding"), is("content-range"), is("content-md5"), is("digest"), is("content-digest"), is("repr-digest"):
		f.IsExact = true
	case is("cache-control"):
		f.IsExact = f.IsExact || mentions("no-transform")
		f.isNoStore = f.isNoStore || mentions("no-store")
	case is("vary"):
		f.hasVary = true
		f.variesByCoding = f.variesByCoding || mentions("accept-encoding")
	}
}

// FactsOf reads all headers of a response.
func FactsOf(h http.Header) (f Facts) {
	for name, values := range h {
		for _, v := range values {
			f.Read([]byte(name), []byte(v))
		}
	}
	return f
}

// Is reports whether the response has one of the media types.
func (f *Facts) Is(kinds ...string) bool {
	return slices.ContainsFunc(kinds, func(kind string) bool { return bytes.EqualFold(f.MediaType, []byte(kind)) })
}

// IsAsset reports whether the response is a script or a style that browsers may store, and so is likely to be the same for many users.
func (f *Facts) IsAsset() bool {
	return !f.isNoStore && f.Is("text/javascript", "application/javascript", "application/x-javascript", "text/css")
}

// Edit is a change to the headers of a response. The zero value changes nothing.
type Edit struct {
	Compresses bool // the body is compressed, and its new length is unknown
	Varies     bool // caches must be told that the response depends on Accept-Encoding
	MarksTag   bool // a strong ETag becomes weak, because a compressed response has other bytes (RFC 9110 8.8.1)
}

// Uncompressed returns the edit for a response that other clients get compressed.
func (f *Facts) Uncompressed() Edit { return Edit{Varies: !f.variesByCoding} }

// Compressed returns the edit for a response that is compressed.
func (f *Facts) Compressed() Edit {
	return Edit{Compresses: true, Varies: !f.variesByCoding, MarksTag: true}
}

// NotModified returns the edit that makes a 304 match the compressed response that it confirms. marked says that If-None-Match had a
// marked tag, which the 304 must repeat, because a cache updates only the stored response that has the same tag. compresses says that a
// response to this request could have been compressed.
func (f *Facts) NotModified(marked, compresses bool) Edit {
	// A cache replaces its stored Vary with that of the 304, and would then serve gzip to clients that do not accept it.
	varies := marked || compresses && f.hasVary
	return Edit{Varies: varies && !f.variesByCoding, MarksTag: marked}
}

// Apply changes the headers h.
func (e Edit) Apply(h http.Header) {
	if e.Compresses {
		h["Content-Encoding"] = []string{"gzip"}
		delete(h, "Content-Length")
		delete(h, "Accept-Ranges") // ranges would refer to the uncompressed body
	}
	if e.Varies {
		h["Vary"] = append(slices.Clip(h["Vary"]), "Accept-Encoding")
	}
	if e.MarksTag && h["Etag"] != nil {
		var tags []string
		for _, tag := range h["Etag"] {
			tags = append(tags, string(appendMarked(nil, []byte(tag))))
		}
		h["Etag"] = tags
	}
}

// Append is like Apply for header lines that end with CRLF, and have no Content-Length. It appends the changed lines to dst.
func (e Edit) Append(dst, lines []byte) []byte {
	for line := range bytes.Lines(lines) {
		name, value := CutLine(line)
		switch {
		case e.Compresses && http1.EqualFold(name, "accept-ranges"):
		case e.MarksTag && http1.EqualFold(name, "etag"):
			dst = append(appendMarked(append(dst, "ETag: "...), value), '\r', '\n')
		default:
			dst = append(dst, line...)
		}
	}

	if e.Compresses {
		dst = append(dst, "Content-Encoding: gzip\r\n"...)
	}
	if e.Varies {
		dst = append(dst, "Vary: Accept-Encoding\r\n"...)
	}
	return dst
}

// CutLine returns the name and the value of a valid header line.
func CutLine(line []byte) (name, value []byte) {
	name, value, _ = bytes.Cut(line, []byte(":"))
	return name, bytes.Trim(value, " \t\r\n")
}

// tagSuffix ends an ETag that usher has weakened. It distinguishes such a tag from an engine's own weak tag, which must reach the
// engine unchanged.
const tagSuffix = "-usher-gzip"

const weak = "W/"

// appendMarked appends an ETag, weakened if it is strong.
func appendMarked(dst, tag []byte) []byte {
	if bytes.HasPrefix(tag, []byte(weak)) {
		return append(dst, tag...)
	}

	end := len(bytes.TrimSuffix(tag, []byte(`"`))) // Some engines omit the quotes.
	dst = append(append(dst, weak...), tag[:end]...)
	return append(append(dst, tagSuffix...), tag[end:]...)
}

// HasMarkedTag reports whether a request's header is a condition with an ETag that an Edit has marked.
func HasMarkedTag(name, value []byte) bool {
	isCondition := http1.EqualFold(name, "if-none-match") || http1.EqualFold(name, "if-match")
	return isCondition && bytes.Contains(value, []byte(tagSuffix))
}

// AppendRestored appends a list of ETags as the engine has sent them.
func AppendRestored(dst, list []byte) []byte {
	for {
		before, after, found := bytes.Cut(list, []byte(tagSuffix))
		if !found {
			return append(dst, list...)
		}

		if quote := bytes.LastIndexByte(before, '"'); quote >= 0 && bytes.HasPrefix(after, []byte(`"`)) {
			dst = append(append(dst, bytes.TrimSuffix(before[:quote], []byte(weak))...), before[quote:]...)
		} else { // A tag without quotes begins after a separator.
			start := bytes.LastIndexAny(before, ", \t") + 1
			dst = append(append(dst, before[:start]...), bytes.TrimPrefix(before[start:], []byte(weak))...)
		}
		list = after
	}
}

// RestoreTags gives the conditional headers of a request the engine's own ETags. It reports whether If-None-Match had a marked one.
func RestoreTags(h http.Header) (marked bool) {
	for _, name := range [...]string{"If-Match", "If-None-Match"} {
		list := strings.Join(h[name], ", ")
		marked = strings.Contains(list, tagSuffix)
		if marked {
			h[name] = []string{string(AppendRestored(nil, []byte(list)))}
		}
	}
	return marked
}
