package api

import "github.com/ushercluster/usher/fsm/peer"

// Meta describes how current a response is. It is set at the top level of every response, and is empty in the items of a list.
type Meta struct {
	// Revision is the revision of the state that the response is based on, from the header X-Usher-Index. Pass it to WaitIndex to
	// wait for changes.
	Revision uint64 `json:"-"`
	// Stale means that the response comes from the node's local state and no quorum has confirmed it.
	Stale bool `json:"stale,omitempty"`
	// Age is the maximum age of a stale response.
	Age Duration `json:"age,omitzero"`
	// Cautions is set in the response to a change that has any. It is a pointer so that responses can be compared with ==.
	Cautions *[]Caution `json:"cautions,omitempty"`
}

// AtRevision returns m.Revision, so that Watch can read the revision of any type of response.
func (m Meta) AtRevision() uint64 { return m.Revision }

// Metadata implements Answer.
func (m *Meta) Metadata() *Meta { return m }

// MaxPage is how many items a page may have.
const MaxPage = 1000

// List is a page of a collection.
type List[T any] struct {
	Meta
	Items []T    `json:"items"`
	Next  string `json:"next,omitempty"` // cursor of the next page; "" on the last one
	// Missing names the nodes that did not respond in time. Their items are not in the list.
	Missing []Ref `json:"missing,omitempty"`
	// Failures holds the errors that some of the missing nodes returned. Only the list of snapshots sets it.
	Failures []string `json:"failures,omitempty"`
	// Failed names the nodes that returned those errors.
	Failed []Ref `json:"failed,omitempty"`
	// Gathering and Renewing are set only with the option Soon, while nodes are still being queried. Gathering means that the list
	// is partial. Renewing means that it is the previous result.
	Gathering bool `json:"gathering,omitempty"`
	Renewing  bool `json:"renewing,omitempty"`
	// Totals is set for searchable lists.
	Totals *Totals `json:"totals,omitempty"`
}

// Omitted returns l.Missing, for code that does not know the type of the items.
func (l List[T]) Omitted() []Ref { return l.Missing }

// Row holds the version information of a stored object.
type Row struct {
	Etag     string `json:"etag,omitempty"`     // for If-Match; "" if the object is not stored
	Created  uint64 `json:"created,omitempty"`  // revision that created it
	Modified uint64 `json:"modified,omitempty"` // revision of its last change
}

// RowEtag returns Etag, for code that does not know the type that embeds the Row.
func (r Row) RowEtag() string { return r.Etag }

// Ref names a node. Name is "" when the node is unknown (removed long ago).
type Ref struct {
	ID   peer.ID `json:"id"`
	Name string  `json:"name"`
}

// Nothing is an empty JSON object, for requests that have no result.
type Nothing struct {
	Meta
}
