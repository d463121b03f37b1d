package http1

import (
	"bytes"
	"encoding/binary"
	"math/bits"
)

const (
	nothing32 = "\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00"

	// lower maps a token character (RFC 9110 5.6.2) to its lower case and any other byte to zero, so that one lookup both validates and
	// lowercases a byte.
	lower = nothing32 +
		"\x00!\x00#$%&'\x00\x00*+\x00-.\x000123456789\x00\x00\x00\x00\x00\x00" +
		"\x00abcdefghijklmnopqrstuvwxyz\x00\x00\x00^_" +
		"`abcdefghijklmnopqrstuvwxyz\x00|\x00~\x00" +
		nothing32 + nothing32 + nothing32 + nothing32
)

// Masks for scanning eight bytes at a time. Each repeats one pattern in every byte of a word.
const (
	ones = 0x0101010101010101
	tops = 0x8080808080808080
	dels = 0x7f * ones
)

// below sets the top bit of the lowest byte of x that is less than n, and perhaps of higher
// ones; n is at most 0x80. equals does the same for bytes equal to the pattern's. Only the
// lowest bit that is set is reliable, and callers need only that one.
func below(x uint64, n uint64) uint64 { return (x - n*ones) &^ x & tops }

func equals(x uint64, pattern uint64) uint64 {
	x ^= pattern
	return (x - ones) &^ x & tops
}

// unlikeText returns a word in which at least one byte has its top bit set, unless all bytes of x are printable ASCII.
func unlikeText(x uint64) uint64 { return x | (x + ones) | (x - ' '*ones) }

// skipText returns the index of the first byte at or after i that is a tab or not allowed in
// a field value (RFC 9110 5.5), or len(b). Bytes above 0x7f are allowed.
func skipText(b []byte, i int) int {
	for ; i+16 <= len(b); i += 16 { // fast path for long values such as cookies
		p := (*[16]byte)(b[i:])
		x, y := binary.LittleEndian.Uint64(p[:8]), binary.LittleEndian.Uint64(p[8:])
		if (unlikeText(x)|unlikeText(y))&tops != 0 {
			break
		}
	}
	for ; i+8 <= len(b); i += 8 {
		x := binary.LittleEndian.Uint64(b[i:])
		if m := below(x, ' ') | equals(x, dels); m != 0 {
			return i + bits.TrailingZeros64(m)/8
		}
	}
	for i < len(b) && b[i] >= ' ' && b[i] != 0x7f {
		i++
	}
	return i
}

// skipVisible returns the index of the first byte at or after i that is not visible ASCII.
func skipVisible(b []byte, i int) int {
	for ; i+8 <= len(b); i += 8 {
		x := binary.LittleEndian.Uint64(b[i:])
		if m := below(x, '!') | equals(x, dels) | x&tops; m != 0 {
			return i + bits.TrailingZeros64(m)/8
		}
	}
	for i < len(b) && b[i] > ' ' && b[i] < 0x7f {
		i++
	}
	return i
}

// skipValue is skipText but also skips tabs.
func skipValue(b []byte, i int) int {
	for {
		i = skipText(b, i)
		if i == len(b) || b[i] != '\t' {
			return i
		}
		i++
	}
}

func isBlank(c byte) bool { return c == ' ' || c == '\t' }

func isDigit(c byte) bool { return '0' <= c && c <= '9' }

// EqualFold reports whether b equals the token s, ignoring case. s must be in lowercase.
func EqualFold(b []byte, s string) bool {
	if len(b) != len(s) {
		return false
	}
	for i, c := range b {
		if lower[c] != s[i] {
			return false
		}
	}
	return true
}

// IndexFold returns the index of the first s in b, ignoring case, or -1.
func IndexFold(b []byte, s string) int {
	for i := 0; i+len(s) <= len(b); i++ {
		if bytes.EqualFold(b[i:i+len(s)], []byte(s)) {
			return i
		}
	}
	return -1
}

// nextElement splits off the first element of a comma-separated list without quoted strings
// (RFC 9110 5.6.1), and trims it. It may be empty.
func nextElement(list []byte) (first, rest []byte) {
	i := 0
	for i < len(list) && list[i] != ',' {
		i++
	}
	first = trim(list[:i])
	if i < len(list) {
		i++
	}
	return first, list[i:]
}

// HasToken reports whether a comma-separated list contains token, ignoring case. token must be in lowercase.
func HasToken(list []byte, token string) bool {
	for len(list) > 0 {
		var e []byte
		if e, list = nextElement(list); EqualFold(e, token) {
			return true
		}
	}
	return false
}

// trim removes optional white space, which is only space and tab.
func trim(b []byte) []byte {
	for len(b) > 0 && isBlank(b[0]) {
		b = b[1:]
	}
	for len(b) > 0 && isBlank(b[len(b)-1]) {
		b = b[:len(b)-1]
	}
	return b
}
