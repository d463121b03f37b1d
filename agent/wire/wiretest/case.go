package wiretest

import (
	"bytes"
	"slices"
	"strings"
)

// Case is one test case of the corpus. It is immutable after Load.
type Case struct {
	Category string // the file's name without its extension
	Name     string // unique in the corpus
	Line     int    // in the file
	Only     Run    // Both, or the only run that the case applies to
	Outcomes []Outcome
	End      End
	Rule     string // the relevant sections and the rationale

	send    []byte
	cookies []int // offsets in send at which the session's Cookie header is inserted
	placed  bool  // the offsets were given with \c
}

// Run is a way to send a case.
type Run uint8

// The connections on which a case can be sent.
const (
	Both  Run = iota // in Case.Only, no restriction
	New              // on a connection without a session
	Bound            // on a connection that has a session, with the session's cookie
)

// String returns the run's name.
func (r Run) String() string { return [...]string{"both", "new", "bound"}[r] }

// End is the expected state of the connection after a case.
type End uint8

// The states in which a case can leave its connection.
const (
	Stays  End = iota // another request can be made
	Closes            // the door closes it
	Waits             // the door needs more bytes
)

// Kind is what the door does with the next request.
type Kind uint8

// The ways in which a door can handle a request.
const (
	Pass   Kind = iota // forwards it to the engine, which responds with 200
	Switch             // forwards it to the engine, which responds with 101
	Own                // responds itself and keeps the connection
	Deny               // responds itself and closes the connection
	Begin              // may forward part of it to the engine
)

// Outcome is the expected handling of one request, which may be malformed.
type Outcome struct {
	Kind           Kind
	Status         int    // the status of the door's own response, for Own and Deny
	Method, Target string // what the engine must receive, together with Body
	Body           []byte
	With           []Field
	Without        []string
}

// Field is a field line.
type Field struct{ Name, Value string }

// Sent returns the bytes that the client sends. cookie is the session's cookie pair ("usher=..."), or empty.
func (c *Case) Sent(cookie string) []byte {
	if cookie == "" {
		return c.send
	}
	line, at := "Cookie: "+cookie+"\r\n", 0
	var b bytes.Buffer
	for _, i := range c.cookies {
		b.Write(c.send[at:i])
		b.WriteString(line)
		at = i
	}
	b.Write(c.send[at:])
	return b.Bytes()
}

// In reports whether the case applies to run r.
func (c *Case) In(r Run) bool { return c.Only == Both || c.Only == r }

// placeCookie places the session's cookie after the first line, unless the case specifies a position.
func (c *Case) placeCookie() {
	if c.placed {
		return
	}
	for from := 0; ; {
		i := bytes.Index(c.send[from:], []byte("\r\n"))
		if i < 0 {
			return
		}
		if i > 0 {
			c.cookies = []int{from + i + 2}
			return
		}
		from += 2
	}
}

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
		// HTTP/2 cannot express malformed or hop-by-hop header lines. The last condition detects over 1 KiB of white space around the
		// value, which the trimming above would remove.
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
	// The extra CR LF after the body is an empty line before the next request, so it is not sent as body data.
	if o := c.Outcomes[0]; passes && string(body) == string(o.Body)+"\r\n" {
		s.Body = o.Body
	}
	return s, sized || len(body) == 0
}
