package http1

import (
	"net/http"
	"strconv"
	"sync/atomic"
	"time"
)

// Text is the type of names and values.
type Text interface{ ~string | ~[]byte }

// AppendRequestLine appends an HTTP/1.1 request line with the method, path and query of r,
// always in origin-form. r was parsed; it is not checked again.
func AppendRequestLine(dst []byte, r *Request) []byte {
	dst = append(dst, r.Method...)
	dst = append(dst, ' ')
	dst = r.AppendTarget(dst)
	return append(dst, " HTTP/1.1\r\n"...)
}

// AppendTarget appends path and query.
func (r *Request) AppendTarget(dst []byte) []byte {
	dst = append(dst, r.Path...)
	if r.Query != nil {
		dst = append(dst, '?')
		dst = append(dst, r.Query...)
	}
	return dst
}

// AppendStatusLine appends an HTTP/1.1 status line. The reason may be empty. It returns
// ErrValue, and dst unchanged, for a status outside 100 to 999 and for a reason with characters
// that are not allowed.
func AppendStatusLine[R Text](dst []byte, status int, reason R) ([]byte, error) {
	if status < 100 || status > 999 || !isText(reason) {
		return dst, ErrValue
	}
	dst = append(dst, "HTTP/1.1 "...)
	dst = strconv.AppendInt(dst, int64(status), 10)
	dst = append(dst, ' ')
	dst = append(dst, reason...)
	return append(dst, '\r', '\n'), nil
}

// AppendField appends one header line. It returns ErrValue, and dst unchanged, if name is not a token or value contains CR, LF or
// NUL. Other control characters pass unchanged.
func AppendField[N, V Text](dst []byte, name N, value V) ([]byte, error) {
	if !isToken(name) || !isValue(value) {
		return dst, ErrValue
	}
	dst = append(dst, name...)
	dst = append(dst, ':', ' ')
	dst = append(dst, value...)
	return append(dst, '\r', '\n'), nil
}

// AppendLength appends a Content-Length. n is not negative.
func AppendLength(dst []byte, n int64) []byte {
	dst = append(dst, "Content-Length: "...)
	dst = strconv.AppendInt(dst, n, 10)
	return append(dst, '\r', '\n')
}

// AppendTo appends header i as a line, without white space around the value. It validates nothing, because the parser has done so.
func (f *Fields) AppendTo(dst []byte, i int) []byte {
	dst = append(dst, f.Name(i)...)
	dst = append(dst, ':', ' ')
	dst = append(dst, f.Value(i)...)
	return append(dst, '\r', '\n')
}

// AppendEnd appends the empty line that ends a head or a trailer section.
func AppendEnd(dst []byte) []byte { return append(dst, '\r', '\n') }

// AppendChunk appends data as one chunk. Without data it appends nothing, because an
// empty chunk would end the body.
func AppendChunk(dst, data []byte) []byte {
	if len(data) == 0 {
		return dst
	}
	dst = AppendChunkSize(dst, int64(len(data)))
	dst = append(dst, data...)
	return append(dst, '\r', '\n')
}

// AppendChunkSize appends the size line of a chunk of n bytes. After the data a line end must
// follow (AppendEnd). n is more than 0.
func AppendChunkSize(dst []byte, n int64) []byte {
	dst = strconv.AppendInt(dst, n, 16)
	return append(dst, '\r', '\n')
}

// AppendLastChunk appends the chunk that ends the data. The trailer section must follow:
// fields, if there are any, and AppendEnd.
func AppendLastChunk(dst []byte) []byte { return append(dst, '0', '\r', '\n') }

// AppendLower appends a header name in lowercase. The name must come from a parsed message, because it is not validated.
func AppendLower(dst, name []byte) []byte {
	for _, c := range name {
		dst = append(dst, lower[c])
	}
	return dst
}

// IsToken reports whether s can be a method or a name (RFC 9110 5.6.2).
func IsToken[T Text](s T) bool { return isToken(s) }

func isToken[T Text](s T) bool {
	for i := range len(s) {
		if lower[s[i]] == 0 {
			return false
		}
	}
	return len(s) > 0
}

func isValue[T Text](s T) bool {
	for i := range len(s) {
		if c := s[i]; c == '\r' || c == '\n' || c == 0 {
			return false
		}
	}
	return true
}

func isText[T Text](s T) bool {
	for i := range len(s) {
		if c := s[i]; c < ' ' && c != '\t' || c == 0x7f {
			return false
		}
	}
	return true
}

// Date writes Date headers and formats the time at most once a second. The zero value is ready to use.
type Date struct{ last atomic.Pointer[dateText] }

type dateText struct {
	second int64
	field  string
}

// Append appends the Date header line.
func (d *Date) Append(dst []byte, now time.Time) []byte {
	last := d.last.Load()
	if second := now.Unix(); last == nil || last.second != second {
		last = &dateText{second, "Date: " + now.UTC().Format(http.TimeFormat) + "\r\n"}
		d.last.Store(last)
	}
	return append(dst, last.field...)
}
