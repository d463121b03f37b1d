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

// The events that the log records.
const (
	Opened   Kind = "opened"    // a session opened a document for the first time
	SignedIn Kind = "signed-in" // a user signed in through a provider
	Refused  Kind = "refused"   // a sign-in, or access to a document or application, was denied
	Ended    Kind = "ended"     // a door ended or moved something that a user had open
	Lost     Kind = "lost"      // records were dropped; Reason holds their number
)

// Kinds returns all kinds.
func Kinds() []Kind { return []Kind{Opened, SignedIn, Refused, Ended, Lost} }

// Record is one event on this node.
type Record struct {
	At          time.Time `json:"-"` // stored as text by the type line
	Kind        Kind      `json:"kind"`
	User        string    `json:"user,omitempty"`     // "" for an anonymous user
	Document    string    `json:"document,omitempty"` // the document's key, if the request named one
	Application string    `json:"application,omitempty"`
	Client      string    `json:"client,omitempty"`  // the user's address
	Session     string    `json:"session,omitempty"` // short form of the session ID
	Reason      string    `json:"reason,omitempty"`  // why access was denied or something ended, or what allowed the sign-in

	// Adopted means that the session was open before this agent started. Its opening is dropped if the log already has it.
	Adopted bool `json:"-"`
}

// maxText limits the length in bytes of the fields that clients control.
const maxText = 256

// cleaner removes secrets and invalid UTF-8 from a record's fields. It caches the results, because searching for secrets is slow.
type cleaner struct {
	scrubber *scrub.Scrubber
	known    map[string]string
}

// maxKnown limits the size of a cleaner's cache.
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

// timeForm is RFC 3339 in UTC with nine fractional digits, so that timestamps can be compared as strings.
const timeForm = "2006-01-02T15:04:05.000000000Z"

const beginning = `{"at":"`

// line is the stored form of a Record.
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

// timeIn returns the timestamp at the start of a line, or "" if the line is not a record.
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
