package wiretest

import (
	"bytes"
	"slices"
	"strings"
)

// Stream is a case translated to an HTTP/2 request.
type Stream struct {
	Head []Field // pseudo-headers first; values may contain any bytes
	Body []byte
}

// hopByHop lists the headers whose cases cannot be translated to HTTP/2 (RFC 9113 8.2.2).
var hopByHop = []string{"connection", "keep-alive", "proxy-connection", "te", "trailer", "upgrade", "http2-settings", "expect"}

// Stream translates a single-request case to HTTP/2 literally, preserving its defects. It returns false if HTTP/2 cannot express
// the case, as with defects in line endings, chunks, versions or connection handling.
func (c *Case) Stream(cookie string) (Stream, bool) {
	head, body, ok := bytes.Cut(c.Sent(cookie), []byte("\r\n\r\n"))
	if !ok || len(c.Outcomes) != 1 || c.End == Waits || c.Outcomes[0].Kind == Begin || c.Outcomes[0].Kind == Switch {
		return Stream{}, false
	}
	lines := strings.Split(string(head), "\r\n")
	words := strings.Split(lines[0], " ")
	if len(words) != 3 || words[2] != "HTTP/1.1" || words[0] == "" || !strings.HasPrefix(words[1], "/") && words[1] != "*" {
		return Stream{}, false
	}
	s := Stream{Head: []Field{{":method", words[0]}, {":scheme", "https"}, {":path", words[1]}}, Body: body}
	sized, passes := false, c.Outcomes[0].Kind == Pass
	var hosts []Field
	for _, l := range lines[1:] {
		name, value, ok := strings.Cut(l, ":")
		name, value = strings.ToLower(name), strings.Trim(value, " \t")
		switch {
		// The last condition detects long runs of white space.
		case !ok, strings.ContainsAny(name, " \t"), slices.Contains(hopByHop, name), len(l) > len(name)+len(value)+1<<10:
			return Stream{}, false
		case name == "host":
			hosts = append(hosts, Field{name, value})
			continue
		case name == "transfer-encoding":
			if !passes || value != "chunked" || !bytes.HasSuffix(body, []byte("\r\n0\r\n\r\n")) {
				return Stream{}, false
			}
			s.Body, sized = c.Outcomes[0].Body, true
			continue
		case name == "content-length":
			sized = true
		}
		s.Head = append(s.Head, Field{name, value})
	}
	if len(hosts) == 1 && hosts[0].Value != "" {
		hosts[0].Name = ":authority"
	}
	s.Head = slices.Insert(s.Head, 3, hosts...)
	if o := c.Outcomes[0]; passes && string(body) == string(o.Body)+"\r\n" { // an empty line before the next request
		s.Body = o.Body
	}
	return s, sized || len(body) == 0
}
