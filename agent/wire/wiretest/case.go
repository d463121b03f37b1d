package wiretest

import "bytes"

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

// Runs.
const (
	Both  Run = iota // in Case.Only, no restriction
	New              // on a connection without a session
	Bound            // on one that has a session, with its cookie
)

// String returns the run's name.
func (r Run) String() string { return [...]string{"both", "new", "bound"}[r] }

// End is the expected state of the connection after a case.
type End uint8

// Ends.
const (
	Stays  End = iota // another request can be made
	Closes            // the door closes it
	Waits             // the door needs more bytes
)

// Kind is what the door does with the next request.
type Kind uint8

// Kinds.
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
	Status         int    // of Own and Deny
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
