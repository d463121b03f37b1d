package api

import (
	"context"
	"time"
)

// Access is a record in the access log: something that a user did, was denied, or lost at a door.
type Access struct {
	At          time.Time `json:"at"`
	Kind        string    `json:"kind"`              // AccessOpened, AccessSignedIn, AccessRefused, AccessEnded or AccessLost
	User        string    `json:"user"`              // "" for an anonymous user
	Document    string    `json:"document"`          // "" if the request named no document
	Application string    `json:"application"`       // "" means the default application
	Client      string    `json:"client"`            // the user's address
	Session     string    `json:"session,omitempty"` // prefix of the ID of the session that opened the document, or that was affected
	Reason      string    `json:"reason,omitempty"`  // why it was denied or ended, what allowed the sign-in, or how many records were lost
	Node        Ref       `json:"node"`              // where it happened

	Explanation string `json:"explanation,omitempty"` // with AccessEnded: Reason as an English sentence
}

// Kinds of Access.
const (
	AccessOpened   = "opened"    // a session opened a document for the first time
	AccessSignedIn = "signed-in" // a user signed in through the identity provider
	AccessRefused  = "refused"   // a document, application or sign-in was denied; repeats are recorded once a minute
	AccessEnded    = "ended"     // a door ended or moved something that a user had open
	AccessLost     = "lost"      // a node could not store some records
)

// AccessFilter narrows a list of accesses; empty fields match all.
type AccessFilter struct {
	Since    string // see ParseSince
	Until    string // see ParseSince
	Kind     string
	User     string
	Document string // a trailing * matches a prefix
}

// Accesses lists sign-ins, opened documents, denied requests and endings at all doors, newest first. List.Missing names the nodes
// that did not respond. A page may be empty even though another page follows.
func (c *Client) Accesses(ctx context.Context, f AccessFilter, opts ...Option) (List[Access], error) {
	return c.get[List[Access]](ctx, "/v1/audit/access", append(opts[:len(opts):len(opts)],
		param("since", f.Since), param("until", f.Until), param("kind", f.Kind), param("user", f.User), param("document", f.Document)))
}

// FoundAccesses is the result of searching one node's access log. Only agents exchange it.
type FoundAccesses struct {
	Meta
	Items []Access `json:"items"`
	// Reached is how far back the search went. Items has all matching records from that time on. It is zero if the search was
	// complete.
	Reached time.Time `json:"reached"`
}
