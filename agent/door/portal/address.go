package portal

import (
	"fmt"
	"net/url"
	"strings"
)

// Address is the URL template for opening documents. It is a path with an optional query, and contains {document} exactly once.
//
//	/doc/{document}
//	/tree/{document}...        slashes in the name are not escaped
//	/QvAJAXZfc/opendoc.htm?document={document}
type Address struct {
	before, after string
	inQuery       bool
	folders       bool
}

const documentMark = "{document}"

// ParseAddress parses a URL template. The resulting URLs stay on the same host regardless of the document's name.
func ParseAddress(s string) (Address, error) {
	before, after, ok := strings.Cut(s, documentMark)
	plain := before + after
	switch {
	case !ok || strings.Contains(after, documentMark):
		return Address{}, fmt.Errorf("%.128q must contain {document} exactly once, in place of the document's name", s)
	case !strings.HasPrefix(before, "/") || strings.HasPrefix(before, "//"):
		return Address{}, fmt.Errorf("%.128q must start with a path, such as /doc/{document}", s)
	case strings.ContainsAny(plain, "{}#\\\"<> ") || strings.ContainsFunc(plain, func(r rune) bool { return r <= ' ' || r >= 0x7f }):
		return Address{}, fmt.Errorf("%.128q must be URL-encoded: spaces, #, extra braces and non-ASCII characters are not allowed", s)
	}
	if after == "..." && !strings.Contains(before, "?") {
		return Address{before: before, folders: true}, nil
	}
	return Address{before: before, after: after, inQuery: strings.Contains(before, "?")}, nil
}

// Of returns the URL of a document and the decoded path of that URL.
func (a Address) Of(name string) (address, path string) {
	escaped := url.PathEscape(name)
	if a.folders { // trim leading slashes, which could make the URL point to another host
		escaped = strings.ReplaceAll(url.PathEscape(strings.TrimLeft(name, "/")), "%2F", "/")
	}
	if a.inQuery {
		escaped = strings.ReplaceAll(url.QueryEscape(name), "+", "%20")
	}
	address = a.before + escaped + a.after
	raw, _, _ := strings.Cut(address, "?")
	path, err := url.PathUnescape(raw)
	if err != nil { // the configured template contains a stray %
		path = raw
	}
	return address, path
}
