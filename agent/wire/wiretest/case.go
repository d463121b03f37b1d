package wiretest

import "bytes"

// Case is one of the corpus. It is not changed after Load.
type Case struct {
	Category string // the file's name without its ending
	Name     string // unique in the corpus
	Line     int    // in the file
	Only     Run    // Both, or the one run that it is for
	Outcomes []Outcome
	End      End
	Rule     string // sections and why

	send    []byte
	cookies []int // where in send the session's field line goes
	placed  bool  // by \c
}

// Run is a way to send a case.
type Run uint8

// Runs.
const (
	Both  Run = iota // in Case.Only: it is for either
	New              // on a connection without a session
	Bound            // on one that has a session, with its cookie
)

// String is for people.
func (r Run) String() string { return [...]string{"both", "new", "bound"}[r] }

// End is what becomes of the connection.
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
	Pass   Kind = iota // to the engine, which answers 200
	Switch             // to the engine, which answers 101
	Own                // the door answers, and goes on
	Deny               // the door answers, and closes
	Begin              // it may reach the engine in part
)

// Outcome is what must become of a request, or of what is none.
type Outcome struct {
	Kind           Kind
	Status         int    // of Own and Deny
	Method, Target string // and Body: what the engine sees
	Body           []byte
	With           []Field
	Without        []string
}

// Field is a field line.
type Field struct{ Name, Value string }

// Sent is what the client sends in a run: cookie is the value of the session's cookie pair
// ("usher=..."), or empty.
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

// In reports whether the case is for that run.
func (c *Case) In(r Run) bool { return c.Only == Both || c.Only == r }

// placeCookie puts the session's cookie behind the first line when the case does not say where it
// goes.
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
