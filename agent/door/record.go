package door

import (
	"hash/maphash"
	"net/http"
	"net/netip"

	"github.com/ushercluster/usher/agent/auth/audit"
)

// The door that signs a user in or refuses one tells Config.Record of it, and the owner of a session of documents that are
// opened in it: the first time that its engine answers for one.

// record tells what became of a user at this door.
func (x *exchange) record(kind audit.Kind, user, reason string) {
	if x.d.cfg.Record != nil {
		x.d.cfg.Record(audit.Record{
			Kind: kind, User: user, Document: x.document, Application: x.set.Application.Name, Client: string(x.req.client.addr.text), Reason: reason,
		})
	}
}

// opens reports whether an answer shows a document.
func opens(status int) bool { return status < http.StatusBadRequest }

// recordOpening tells that a session has a document open, unless it had before.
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

// openedDocuments are those of a session for which its engine has answered.
type openedDocuments struct {
	known uint16              // by their places in row.documents
	more  map[uint64]struct{} // hashes of those that have none there
}

const (
	// maxMoreOpened bounds more: what is opened again after so many others counts as opened anew.
	maxMoreOpened = 1024
	_             = uint16(1 << (maxRowDocuments - 1)) // each has a place
)

var documentSeed = maphash.MakeSeed()

// hasOpened reports whether the engine has answered for a document in this session.
func (r *row) hasOpened(document []byte) bool {
	for i := range r.documents {
		if r.documents[i] == string(document) {
			return r.opened.known&(1<<i) != 0
		}
	}
	_, ok := r.opened.more[maphash.Bytes(documentSeed, document)]
	return ok
}

// opens notes that the engine has answered for a document, and says whose session it is. first is false when it was known.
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
