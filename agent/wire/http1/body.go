package http1

import "io"

// Body locates the body's data in the bytes that follow the header section. It copies nothing and allocates only for trailers. One
// value can be reused for many bodies, and the zero value is an empty body. It is not safe for concurrent use.
type Body struct {
	kind           Kind
	loose          bool // apply the lenient rules for responses: see the package documentation
	state          chunkState
	left           int64 // bytes remaining in a sized body or in the current chunk
	consumed       int64 // bytes that Next has consumed
	digits         int   // digits of the chunk size that were read so far
	extensionBytes int   // bytes of chunk extensions that no data has offset yet; maxExtensionBytes limits them
	limits         Limits

	trailer Fields
	section section
}

// Start prepares b for the next body. It uses Limits.Fields and Limits.Trailer.
func (b *Body) Start(f Framing, l Limits) { b.reset(f, l.withDefaults()) }

func (b *Body) reset(f Framing, l Limits) {
	*b = Body{kind: f.Kind, loose: f.Loose, left: f.Length, limits: l, trailer: Fields{spans: b.trailer.spans[:0]}}
	if b.kind == Sized && b.left <= 0 {
		b.kind = NoBody
	}
}

// Next decodes the next bytes p: p[:skip] is framing, p[skip:skip+data] is data, and the
// rest is for the next call. When both are zero and Done is false, it needs more: call it
// again with the same bytes followed by more of them, up to Limits.Trailer. An Error has
// the status 400, or 431 for a trailer section that is too large; in a response from an
// engine the same errors are a 502.
func (b *Body) Next(p []byte) (skip, data int, err error) {
	switch b.kind {
	case Sized:
		data = int(min(b.left, int64(len(p))))
		b.Advance(int64(data))
	case Chunked:
		skip, data, err = b.chunk(p)
		b.consumed += int64(skip + data)
	case UntilClose:
		data = len(p)
	}
	return skip, data, err
}

// Done reports whether the body has ended: the next bytes belong to the next message.
func (b *Body) Done() bool { return b.kind == NoBody }

// Remaining is how many bytes of data follow without framing between them: the rest of a
// sized body, or of the current chunk. They can bypass Next, for example by splice; then
// call Advance.
func (b *Body) Remaining() int64 {
	if b.kind == Chunked && b.state != chunkData {
		return 0 // Outside a chunk's data, left may hold a partly parsed size, which is no count of bytes.
	}
	return b.left
}

// Advance records that n of the Remaining bytes bypassed Next.
func (b *Body) Advance(n int64) {
	b.left -= n
	switch {
	case b.left > 0:
	case b.kind == Sized:
		b.kind = NoBody
	case b.kind == Chunked && b.state == chunkData:
		b.state = dataCR
	}
}

// End tells b that the connection has ended. It returns nil if the body is complete, and io.ErrUnexpectedEOF otherwise.
func (b *Body) End() error {
	if b.kind == UntilClose {
		b.kind = NoBody
	}
	if b.kind != NoBody {
		return io.ErrUnexpectedEOF
	}
	return nil
}

// Trailer is the trailer section of a chunked body that has ended, without fields that are
// not allowed there. It points into the last p and is valid as long as that is.
func (b *Body) Trailer() *Fields { return &b.trailer }

// Kind is how the end of a body is determined (RFC 9112 6.3).
type Kind uint8

// The ways in which a body can be delimited.
const (
	NoBody     Kind = iota // the message has no body
	Sized                  // a known length
	Chunked                // chunks and a trailer section
	UntilClose             // until the connection ends; responses only
)

// Framing is how a body is framed.
type Framing struct {
	Kind   Kind
	Length int64 // of a Sized body

	Loose bool // apply the lenient rules for responses: see the package documentation
}

const (
	maxDigits = 15 // of a chunk size; fits int64

	// maxExtensionBytes is the amount by which a body's chunk extensions may exceed its data. Signed chunks have 85 bytes of
	// extension for 8 KiB or more of data.
	maxExtensionBytes = 2 << 10
)

// chunkState is what the decoder of a chunked body expects next (RFC 9112 7.1).
type chunkState uint8

const (
	chunkSize    chunkState = iota
	chunkPadding            // white space after the size, allowed in responses
	chunkExtension
	sizeLF
	chunkData
	dataCR
	dataLF
	trailerSection
)

// chunk is Next for a chunked body.
func (b *Body) chunk(p []byte) (skip, data int, err error) {
	i := 0
	for i < len(p) {
		c := p[i]
		switch b.state {
		case chunkSize:
			if err := b.sizeByte(c, i); err != nil {
				return 0, 0, err
			}
		case chunkPadding:
			if !isBlank(c) {
				if err := b.sizeByte(c, i); err != nil {
					return 0, 0, err
				}
			} else if b.extensionBytes++; b.extensionBytes > maxExtensionBytes {
				return 0, 0, b.malformed(i, "chunk extensions are too large")
			}
		case chunkExtension:
			if i, err = b.extension(p, i); err != nil {
				return 0, 0, err
			}
			continue
		case sizeLF:
			if c != '\n' {
				return 0, 0, b.malformed(i, "bare CR after a chunk size")
			}
			b.sizeEnd()
		case chunkData:
			data = int(min(b.left, int64(len(p)-i)))
			b.Advance(int64(data))
			return i, data, nil
		case dataCR:
			switch {
			case c == '\r':
				b.state = dataLF
			case c == '\n' && b.loose:
				b.state = chunkSize
			default:
				return 0, 0, b.malformed(i, "chunk is longer than its size")
			}
		case dataLF:
			if c != '\n' {
				return 0, 0, b.malformed(i, "bare CR after a chunk")
			}
			b.state = chunkSize
		case trailerSection:
			n, err := b.readTrailer(p[i:])
			return i + n, 0, err
		}
		i++
	}
	return i, 0, nil
}

func (b *Body) malformed(i int, reason string) *Error {
	return &Error{Status: 400, Reason: reason, Offset: b.consumed + int64(i)}
}

// sizeByte parses the byte c, at index i, of the line with the chunk size.
func (b *Body) sizeByte(c byte, i int) error {
	v := unhex(c)
	switch {
	case v <= 15 && b.state == chunkPadding:
		return b.malformed(i, "white space in a chunk size")
	case v <= 15 && b.digits == maxDigits:
		return b.malformed(i, "chunk size is too large")
	case v <= 15:
		b.left = b.left<<4 | int64(v)
		b.digits++
	case b.digits == 0:
		return b.malformed(i, "missing chunk size")
	case c == '\r':
		b.state = sizeLF
	case c == ';':
		b.state = chunkExtension
		b.extensionBytes++
	case c == '\n' && b.loose:
		b.sizeEnd()
	case c == '\n':
		return b.malformed(i, "bare LF after a chunk size")
	case isBlank(c) && b.loose:
		b.state = chunkPadding
	default:
		return b.malformed(i, "character that is not allowed in a chunk size")
	}
	return nil
}

// sizeEnd handles the end of the line with the chunk size.
func (b *Body) sizeEnd() {
	b.digits = 0
	b.state = chunkData
	if b.left == 0 { // a chunk of size 0 is the last
		b.state = trailerSection
		b.section = section{phase: atLine, loose: b.loose}
		return
	}
	b.extensionBytes -= int(min(b.left, int64(b.extensionBytes))) // each byte of data allows one more byte of extensions
}

// extension skips a chunk extension from i on, and returns the index after its last byte so far.
func (b *Body) extension(p []byte, i int) (int, error) {
	room := max(maxExtensionBytes-b.extensionBytes, 0)
	end := skipValue(p[:min(len(p), i+room+1)], i)
	switch {
	case end-i > room:
		return 0, b.malformed(i+room, "chunk extensions are too large")
	case end < len(p) && p[end] == '\n' && b.loose:
		b.extensionBytes += end - i
		b.sizeEnd()
		return end + 1, nil
	case end < len(p) && p[end] != '\r':
		e := badText(p[end], end, "chunk extension")
		e.Offset += b.consumed
		return 0, e
	case end < len(p):
		b.state = sizeLF
		b.extensionBytes += end - i
		return end + 1, nil
	}
	b.extensionBytes += end - i
	return end, nil
}

// readTrailer parses the trailer section once it is complete, and returns its length.
func (b *Body) readTrailer(p []byte) (int, error) {
	whole := len(p) >= b.limits.Trailer
	p = p[:min(len(p), b.limits.Trailer)]
	done, err := b.section.scan(&b.trailer, p, b.limits.Fields)
	switch {
	case err != nil:
		return 0, err
	case done:
		b.trailer.buf = p
		b.trailer.dropForbidden()
		b.kind = NoBody
		return b.section.pos, nil
	case whole:
		return 0, newError(431, b.limits.Trailer, "the trailer section is too large")
	}
	return 0, nil
}

// dropForbidden removes the fields that are not allowed in a trailer section (RFC 9110
// 6.5.1): those for framing, routing, authentication, conditions or the description of a
// message, because a program that merges trailers into the head would trust them.
func (f *Fields) dropForbidden() {
	kept := f.spans[:0]
	for i, s := range f.spans {
		if !forbiddenTrailer(f.Name(i)) {
			kept = append(kept, s)
		}
	}
	f.spans = kept
}

func forbiddenTrailer(name []byte) bool {
	// Digests are the only Content- headers that are meant for trailers.
	for _, prefix := range [...]string{"content-", "proxy-", "if-", "sec-", "access-control-"} {
		if len(name) > len(prefix) && EqualFold(name[:len(prefix)], prefix) &&
			!EqualFold(name, "content-digest") && !EqualFold(name, "content-md5") {
			return true
		}
	}
	for _, n := range [...]string{
		"host", "transfer-encoding", "trailer", "te", "connection", "keep-alive", "upgrade", "http2-settings", "via", // framing, routing
		"forwarded", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip",
		"authorization", "cookie", "set-cookie", "www-authenticate", "authentication-info", // authentication
		"expect", "range", "max-forwards", "cache-control", "pragma", // request controls
		"age", "date", "expires", "location", "retry-after", "vary", "warning", // response controls
	} {
		if EqualFold(name, n) {
			return true
		}
	}
	return false
}
