package wiretest

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// maxText limits the size of one line after its escapes are expanded.
const maxText = 4 << 20

// errCookie reports a \c where it is not allowed.
var errCookie = errors.New(`\c belongs to a send line, outside of repetitions`)

// unescape expands the escapes in s, and returns the offsets at which \c occurred.
func unescape(s string) (out []byte, cookies []int, err error) {
	for s != "" {
		c := s[0]
		if c < ' ' || c > '~' {
			return nil, nil, fmt.Errorf("character %#x: write it as an escape", c)
		}
		if c != '\\' {
			out, s = append(out, c), s[1:]
			continue
		}
		if strings.HasPrefix(s, `\c`) {
			cookies, s = append(cookies, len(out)), s[2:]
			continue
		}
		var piece []byte
		if piece, s, err = escape(s[1:]); err != nil {
			return nil, nil, err
		}
		if len(out)+len(piece) > maxText {
			return nil, nil, fmt.Errorf("more than %d bytes", maxText)
		}
		out = append(out, piece...)
	}
	return out, cookies, nil
}

// escape expands the escape that follows a backslash, and returns the remaining text.
func escape(s string) (piece []byte, rest string, err error) {
	if s == "" {
		return nil, "", errors.New("a backslash at the end: write two")
	}
	const letters, values = `rnt0s\`, "\r\n\t\x00 \\"
	if i := strings.IndexByte(letters, s[0]); i >= 0 {
		return []byte{values[i]}, s[1:], nil
	}
	switch s[0] {
	case 'x':
		if len(s) < 3 {
			return nil, "", errors.New(`\x without two hexadecimal digits`)
		}
		v, err := strconv.ParseUint(s[1:3], 16, 8)
		if err != nil {
			return nil, "", errors.New(`\x without two hexadecimal digits`)
		}
		return []byte{byte(v)}, s[3:], nil
	case '(':
		return repetition(s[1:])
	}
	return nil, "", fmt.Errorf(`unknown escape \%c`, s[0])
}

// repetition reads "3:ab\)".
func repetition(s string) (piece []byte, rest string, err error) {
	count, s, ok := strings.Cut(s, ":")
	n, err := strconv.ParseUint(count, 10, 24)
	if !ok || err != nil || n == 0 {
		return nil, "", errors.New(`\( without a count and a colon`)
	}
	text, rest, ok := strings.Cut(s, `\)`)
	if !ok {
		return nil, "", errors.New(`\( without \)`)
	}
	if strings.Contains(text, `\(`) {
		return nil, "", errors.New("repetitions cannot be nested")
	}
	one, cookies, err := unescape(text)
	switch {
	case err != nil:
		return nil, "", err
	case len(cookies) > 0:
		return nil, "", errCookie
	case len(one) == 0 || len(one)*int(n) > maxText:
		return nil, "", fmt.Errorf("a repetition is empty or has more than %d bytes", maxText)
	}
	return []byte(strings.Repeat(string(one), int(n))), rest, nil
}
