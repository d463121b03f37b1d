package door

// wellEscaped reports whether two hexadecimal digits follow each "%".
func wellEscaped(b []byte) bool {
	for i := range b {
		if b[i] == '%' && (i+2 >= len(b) || !isHex(b[i+1]) || !isHex(b[i+2])) {
			return false
		}
	}
	return true
}

func isHex(c byte) bool {
	return '0' <= c && c <= '9' || 'a' <= c && c <= 'f' || 'A' <= c && c <= 'F'
}

// appendUnescaped decodes b, whose percent-encoding must be valid, and appends it to dst.
func appendUnescaped(dst, b []byte, query bool) []byte {
	for i := 0; i < len(b); i++ {
		switch c := b[i]; {
		case c == '%':
			dst = append(dst, unhexPair(b[i+1:]))
			i += 2
		case c == '+' && query:
			dst = append(dst, ' ')
		default:
			dst = append(dst, c)
		}
	}
	return dst
}

// appendQueryEscaped is like url.QueryEscape but appends to dst.
func appendQueryEscaped(dst, b []byte) []byte {
	const digits = "0123456789ABCDEF"
	for _, c := range b {
		switch {
		case 'a' <= c && c <= 'z', 'A' <= c && c <= 'Z', '0' <= c && c <= '9', c == '-', c == '_', c == '.', c == '~':
			dst = append(dst, c)
		case c == ' ':
			dst = append(dst, '+')
		default:
			dst = append(dst, '%', digits[c>>4], digits[c&15])
		}
	}
	return dst
}

// unhexPair reads two hexadecimal digits, which have been checked.
func unhexPair(p []byte) byte {
	digit := func(c byte) byte {
		if c <= '9' {
			return c - '0'
		}
		return c&^0x20 - 'A' + 10
	}
	return digit(p[0])<<4 | digit(p[1])
}
