package door

import (
	"hash/maphash"
	"net/http"
	"net/netip"

	"github.com/ushercluster/usher/agent/auth/audit"
)

// The entry door reports sign-ins and refusals to Config.Record. The owner reports each document of a session when the engine first
// serves it.

// record writes an audit record for this request.
func (x *exchange) record(kind audit.Kind, user, reason string) {
	if x.d.cfg.Record != nil {
		x.d.cfg.Record(audit.Record{
			Kind: kind, User: user, Document: x.document, Application: x.set.Application.Name, Client: string(x.req.client.addr.text), Reason: reason,
		})
	}
}

// opens reports whether a response with this status counts as opening a document.
func opens(status int) bool { return status < http.StatusBadRequest }

// recordOpening writes an audit record the first time that a session opens a document.
func (d *Door) recordOpening(r *row, document string) {
	user, client, first := d.owner.table.opens(r, document)
	if !first || d.cfg.Record == nil {
		return
	}
	a := audit.Record{
		Kind: audit.Opened, User: user, Document: document, Application: d.settings().OfEngine(r.engine.Name()).Application.Name, Session: r.id.Short(),
	}
	if client.IsValid() {
		a.Client = client.String()
	}
	d.cfg.Record(a)
}

// openedDocuments is the set of documents that the engine has served in a session.
type openedDocuments struct {
	known uint16              // bit i stands for the session's i-th document
	more  map[uint64]struct{} // hashes of the documents that do not fit into the session's list
}

const (
	// maxMoreOpened limits openedDocuments.more. When the map is full it is cleared, so a document may be recorded again.
	maxMoreOpened = 1024
	_             = uint16(1 << (maxRowDocuments - 1)) // compile-time check that known has a bit for each document
)

var documentSeed = maphash.MakeSeed()

// hasOpened reports whether the engine has served a document in this session.
func (r *row) hasOpened(document []byte) bool {
	for i := range r.documents {
		if r.documents[i] == string(document) {
			return r.opened.known&(1<<i) != 0
		}
	}
	_, ok := r.opened.more[maphash.Bytes(documentSeed, document)]
	return ok
}

// opens records that the engine has served a document. If this is the first time, it returns the session's user and address and
// true.
func (t *table) opens(r *row, document string) (user string, client netip.Addr, first bool) {
	s := t.shard(r.id)
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.hasOpened([]byte(document)) {
		return "", netip.Addr{}, false
	}
	for i := range r.documents {
		if r.documents[i] == document {
			r.opened.known |= 1 << i
			return r.user, r.addr, true
		}
	}
	if r.opened.more == nil || len(r.opened.more) >= maxMoreOpened {
		r.opened.more = map[uint64]struct{}{}
	}
	r.opened.more[maphash.String(documentSeed, document)] = struct{}{}
	return r.user, r.addr, true
}
