package h2

import (
	"strconv"

	"github.com/ushercluster/usher/agent/wire/http1"
)

// Headers are encoded as literals without indexing (RFC 7541 6.2.2) and without Huffman coding. Header blocks are therefore
// independent of each other, streams can encode them in any order, and a connection needs no encoder state.

// noTable sets the size of the dynamic table to zero. It is always sent, because some clients require a size update after they
// lower the limit.
const noTable = 0x20

// appendStatusField appends :status, using the static table for common values.
func appendStatusField(dst []byte, status int) []byte {
	switch status {
	case 200:
		return append(dst, 0x88)
	case 204:
		return append(dst, 0x89)
	case 206:
		return append(dst, 0x8a)
	case 304:
		return append(dst, 0x8b)
	case 400:
		return append(dst, 0x8c)
	case 404:
		return append(dst, 0x8d)
	case 500:
		return append(dst, 0x8e)
	}
	return strconv.AppendInt(append(dst, 0x08, 3), int64(status), 10) // 0x08 names :status, and 3 is the length of its value.
}

// appendUnavailable ends an interrupted gRPC response with the status UNAVAILABLE, after which many clients retry automatically.
// They would report a stream reset as an internal error.
func appendUnavailable(dst []byte, stream uint32) []byte {
	begin := len(dst)
	dst = append(appendHeader(dst, 0, frameHeaders, flagEndHeaders|flagEndStream, stream), noTable)
	dst = appendField(dst, []byte("grpc-status"), []byte("14"))
	dst = appendField(dst, []byte("grpc-message"), []byte("the connection to the engine was lost"))
	appendHeader(dst[:begin], len(dst)-begin-headerLen, frameHeaders, flagEndHeaders|flagEndStream, stream)
	return dst
}

// appendField appends a response header. It replaces control characters with spaces, because HTTP/2 does not allow them (RFC 9113
// 8.2.1).
func appendField(dst, name, value []byte) []byte {
	if len(name) <= len("strict-transport-security") {
		var lower [32]byte
		if i := staticName(http1.AppendLower(lower[:0], name)); i > 0 {
			return appendValue(appendInt(dst, 0, 4, i), value)
		}
	}
	dst = http1.AppendLower(appendInt(append(dst, 0), 0, 7, len(name)), name)
	return appendValue(dst, value)
}

func appendValue(dst, value []byte) []byte {
	dst = appendInt(dst, 0, 7, len(value))
	begin := len(dst)
	dst = append(dst, value...)
	for i, c := range dst[begin:] {
		if c < ' ' && c != '\t' || c == 0x7f {
			dst[begin+i] = ' '
		}
	}
	return dst
}

// appendInt appends an HPACK integer with a prefix of the given number of bits (RFC 7541 5.1).
func appendInt(dst []byte, first byte, bits, n int) []byte {
	most := 1<<bits - 1
	if n < most {
		return append(dst, first|byte(n))
	}
	dst = append(dst, first|byte(most))
	for n -= most; n >= 0x80; n >>= 7 {
		dst = append(dst, byte(n)|0x80)
	}
	return append(dst, byte(n))
}

// staticName returns the index of a response header's name in the static table (RFC 7541 A), or 0.
func staticName(lower []byte) int {
	switch string(lower) {
	case "accept-ranges":
		return 18
	case "access-control-allow-origin":
		return 20
	case "age":
		return 21
	case "allow":
		return 22
	case "cache-control":
		return 24
	case "content-disposition":
		return 25
	case "content-encoding":
		return 26
	case "content-language":
		return 27
	case "content-length":
		return 28
	case "content-location":
		return 29
	case "content-range":
		return 30
	case "content-type":
		return 31
	case "date":
		return 33
	case "etag":
		return 34
	case "expires":
		return 36
	case "last-modified":
		return 44
	case "link":
		return 45
	case "location":
		return 46
	case "retry-after":
		return 53
	case "server":
		return 54
	case "set-cookie":
		return 55
	case "strict-transport-security":
		return 56
	case "vary":
		return 59
	case "www-authenticate":
		return 61
	}
	return 0
}
