package audit

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/scrub"
)

// Kind says what happened.
type Kind string

// The kinds.
const (
	Opened   Kind = "opened"    // a document, for the first time in a session
	SignedIn Kind = "signed-in" // by a provider
	Refused  Kind = "refused"   // a document, an application or a sign-in
	Lost     Kind = "lost"      // records that could not be kept; Reason says how many
)

// Kinds are all of them.
func Kinds() []Kind { return []Kind{Opened, SignedIn, Refused, Lost} }

// Record is one thing that happened at this node.
type Record struct {
	At          time.Time `json:"-"` // see line
	Kind        Kind      `json:"kind"`
	User        string    `json:"user,omitempty"`     // "": nobody is known
	Document    string    `json:"document,omitempty"` // its key; "": none was named
	Application string    `json:"application,omitempty"`
	Client      string    `json:"client,omitempty"`  // the user's address
	Session     string    `json:"session,omitempty"` // the short form of its ID
	Reason      string    `json:"reason,omitempty"`  // why it was refused, or what let the user sign in
}

// maxText bounds what others choose of a record.
const maxText = 256

// cleaner takes secrets out of names, and what is no text. It remembers names: to look for secrets takes long.
type cleaner struct {
	scrubber *scrub.Scrubber
	known    map[string]string
}

// maxKnown bounds those that a cleaner remembers.
const maxKnown = 4096

func (c *cleaner) clean(r *Record) {
	for _, f := range []*string{&r.User, &r.Document, &r.Application, &r.Client, &r.Reason} {
		if *f != "" {
			*f = c.text(*f)
		}
	}
}

func (c *cleaner) text(name string) string {
	out, ok := c.known[name]
	if !ok {
		if c.known == nil || len(c.known) >= maxKnown {
			c.known = map[string]string{}
		}
		out = c.scrubber.Text(strings.ToValidUTF8(name[:min(len(name), maxText)], ""))
		c.known[name] = out
	}
	return out
}

// timeForm is RFC 3339 in UTC with nine digits, so that times compare as texts do.
const timeForm = "2006-01-02T15:04:05.000000000Z"

const beginning = `{"at":"`

// line is a record as files have it.
type line struct {
	At string `json:"at"`
	Record
}

func (r *Record) append(b []byte) ([]byte, error) {
	out := bytes.NewBuffer(b)
	enc := json.NewEncoder(out)
	enc.SetEscapeHTML(false)
	err := enc.Encode(line{r.At.UTC().Format(timeForm), *r})
	return out.Bytes(), err
}

// timeIn is the time of a line, as text; "" when it is none of ours.
func timeIn(b []byte) string {
	rest, ok := bytes.CutPrefix(b, []byte(beginning))
	if !ok || len(rest) <= len(timeForm) || rest[len(timeForm)] != '"' || rest[len(timeForm)-1] != 'Z' {
		return ""
	}
	return string(rest[:len(timeForm)])
}

func parse(b []byte) (Record, error) {
	var l line
	if err := json.Unmarshal(b, &l); err != nil {
		return Record{}, err
	}
	at, err := time.Parse(timeForm, l.At)
	if err != nil {
		return Record{}, fmt.Errorf("time of a record: %w", err)
	}
	l.Record.At = at
	return l.Record, nil
}
