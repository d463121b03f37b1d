package door

import (
	"bytes"
	"net/http"

	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/wire/gzipped"
	"github.com/ushercluster/usher/agent/wire/http1"
)

// bodyForm is the framing of the response body sent to the client.
type bodyForm uint8

const (
	bodyAsIs    bodyForm = iota // with Content-Length, or no body
	bodyChunked                 // chunked by the door
	bodyToClose                 // ended by closing the connection
)

// compress sets up gzip for the response if that is worthwhile. It returns head, the status line and the headers so far, with the
// changes that compression needs.
func (x *fastPath) compress(head []byte, resp *http1.Response) []byte {
	var facts gzipped.Facts
	for line := range bytes.Lines(head) {
		facts.Read(gzipped.CutLine(line))
	}

	var edit gzipped.Edit
	edit, x.gzip = x.d.compressors.begin(x.r, resp.Status, resp.ContentLength, &facts, (*compressedBody)(x))
	if edit == (gzipped.Edit{}) {
		return head
	}
	edited := edit.Append(head[len(head):], head)
	return append(head[:0], edited...)
}

// formOf chooses the framing as net/http does.
func (x *fastPath) formOf(f http1.Framing) bodyForm {
	switch {
	case f.Kind == http1.NoBody, f.Kind == http1.Sized && x.gzip == nil:
		return bodyAsIs
	case x.r.Minor > 0:
		return bodyChunked
	}
	x.c.EndAfter()
	return bodyToClose
}

// appendResponseHead appends the status line and the headers of the response.
func (x *fastPath) appendResponseHead(dst []byte, resp *http1.Response) []byte {
	dst, _ = http1.AppendStatusLine(dst, resp.Status, http.StatusText(resp.Status)) // the parser has validated the status
	f := &resp.Fields
	edits := x.r.set.Application.Answer // the configured header changes, which both the owner and the entry door apply
	private, translates := x.keepsPrivate(), x.r.translatesPaths()
	rewrites := x.r.set.Rewrite != nil || translates
	x.caching = nil

	for i := range f.Len() {
		if f.HopByHop(i) {
			continue
		}
		name := f.Name(i)
		switch len(name) { // comparing lengths first spares most headers the comparison of names
		case 7:
			if http1.EqualFold(name, "trailer") {
				continue
			}
		case 10:
			// An engine must not set the cookies of sign-in or the console.
			if http1.EqualFold(name, "set-cookie") && setsReserved(f.Value(i)) {
				continue
			}
		case 13:
			if private && http1.EqualFold(name, cacheControl) {
				x.caching = joinDirectives(x.caching, f.Value(i))
				continue
			}
			// Forward the owner's error code. The owner has stripped any such header that the engine sent.
			if x.row == nil && http1.EqualFold(name, "x-usher-error") {
				dst = f.AppendTo(dst, i)
				continue
			}
		case 14:
			if http1.EqualFold(name, "content-length") { // skip it here, because appendFraming writes it
				continue
			}
		}

		// Drop the headers that are not meant for users, and those that appendOwnFields supersedes.
		isInternal := proxyAuth(name) || foldedPrefix(name, "x-usher-")
		isEdited := len(edits) > 0 && changes(edits, name)
		isSuperseded := private && isForCaches(name)
		if isInternal || isEdited || isSuperseded {
			continue
		}

		isTranslatedLink := translates && isLink(name)
		if rewrites && namesAddress(name) || isTranslatedLink {
			if out, ok := x.appendRewritten(dst, name, f.Value(i), f.Find("set-cookie", 0) >= 0); ok {
				dst = out
				continue
			}
		}
		dst = f.AppendTo(dst, i)
	}
	return dst
}

// keepsPrivate reports whether this door must mark the response as private. Only the entry door does so.
func (x *fastPath) keepsPrivate() bool { return x.r.conn.agent == "" && x.r.set.private() }

// appendOwnFields appends the door's own headers.
func (x *fastPath) appendOwnFields(dst []byte, resp *http1.Response) []byte {
	dst = appendChanges(dst, x.r.set.Application.Answer)
	if policy := x.r.enginePolicy(resp.Status); policy != "" {
		dst = append(append(append(dst, page.HeaderCSP+": "...), policy...), '\r', '\n')
	}

	if x.result.isStarting && x.r.conn.agent != "" {
		dst = append(dst, fieldWaiting+": 1\r\n"...)
	}
	if x.keepsPrivate() {
		dst = appendPrivate(dst, x.caching)
	}
	if resp.Find("date", 0) < 0 {
		dst = x.d.date.Append(dst, x.d.wall())
	}
	if x.r.set.ShowNode && x.r.conn.agent == "" {
		dst = append(append(dst, fieldNode+": "...), x.nodeName...)
		dst = append(dst, '\r', '\n')
	}
	if x.r.client.secure && x.r.set.HSTS > 0 && resp.Find("strict-transport-security", 0) < 0 {
		dst = append(x.r.set.appendHSTS(append(dst, fieldHSTS+": "...)), '\r', '\n')
	}
	return dst
}

// appendFraming appends the framing headers, and ends the header section.
func (x *fastPath) appendFraming(dst []byte, resp *http1.Response) []byte {
	switch {
	case x.form == bodyChunked:
		dst = append(dst, "Transfer-Encoding: chunked\r\n"...)
	case x.form == bodyAsIs && resp.ContentLength >= 0 && resp.Status != http.StatusNoContent: // a 204 has no length (RFC 9110 8.6)
		dst = http1.AppendLength(dst, resp.ContentLength)
	}

	switch {
	case x.c.LastAnswer():
		dst = append(dst, "Connection: close\r\n"...)
	case x.r.Minor == 0: // an HTTP/1.0 client would otherwise assume that the connection closes
		dst = append(dst, "Connection: keep-alive\r\n"...)
	}
	return http1.AppendEnd(dst)
}
