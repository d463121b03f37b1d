package portal

import (
	"fmt"
	"net/url"
	"strings"
)

// Address says where documents open: a path, perhaps with a query, that holds {document} once.
//
//	/doc/{document}
//	/tree/{document}...    the slashes in a name stay
//	/QvAJAXZfc/opendoc.htm?document={document}
type Address struct {
	before, after string
	inQuery       bool
	folders       bool
}

const documentMark = "{document}"

// ParseAddress reads one. It leads to a path of the same host, whatever a document is called.
func ParseAddress(s string) (Address, error) {
	before, after, ok := strings.Cut(s, documentMark)
	plain := before + after
	switch {
	case !ok || strings.Contains(after, documentMark):
		return Address{}, fmt.Errorf("%.128q: write {document} once, where its name belongs", s)
	case !strings.HasPrefix(before, "/") || strings.HasPrefix(before, "//"):
		return Address{}, fmt.Errorf("%.128q: begin with the path, such as /doc/{document}", s)
	case strings.ContainsAny(plain, "{}#\\\"<> ") || strings.ContainsFunc(plain, func(r rune) bool { return r <= ' ' || r >= 0x7f }):
		return Address{}, fmt.Errorf("%.128q: write the rest as browsers send it, without spaces, #, braces and letters that are not ASCII", s)
	}
	if after == "..." && !strings.Contains(before, "?") {
		return Address{before: before, folders: true}, nil
	}
	return Address{before: before, after: after, inQuery: strings.Contains(before, "?")}, nil
}

// Of is the address of a document, and its path decoded.
func (a Address) Of(name string) (address, path string) {
	escaped := url.PathEscape(name)
	if a.folders { // without a leading slash, which could make the address that of another host
		escaped = strings.ReplaceAll(url.PathEscape(strings.TrimLeft(name, "/")), "%2F", "/")
	}
	if a.inQuery {
		escaped = strings.ReplaceAll(url.QueryEscape(name), "+", "%20")
	}
	address = a.before + escaped + a.after
	raw, _, _ := strings.Cut(address, "?")
	path, err := url.PathUnescape(raw)
	if err != nil { // an operator has written a lone %
		path = raw
	}
	return address, path
}
