package door

import (
	"net/http"

	"github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/door/session"
)

// The entry door reports sign-ins and refusals to Config.Record. The owner reports each document of a session when the engine first
// serves it.

// record writes an audit record for this request.
func (x *exchange) record(kind audit.Kind, user, reason string) {
	if x.d.cfg.Record != nil {
		x.d.cfg.Record(audit.Record{
			Kind: kind, User: user, Document: x.document, Application: x.set.Application.Name, Client: string(x.req.client.addr.Text), Reason: reason,
		})
	}
}

// opens reports whether a response with this status counts as opening a document.
func opens(status int) bool { return status < http.StatusBadRequest }

// recordOpening writes an audit record the first time that a session opens a document.
func (d *Door) recordOpening(r *session.Session, document string) {
	user, client, first := d.owner.MarkOpened(r, document)
	if !first || d.cfg.Record == nil {
		return
	}
	a := audit.Record{
		Kind: audit.Opened, User: user, Document: document, Application: d.settings().OfEngine(r.Engine.Name()).Application.Name, Session: r.ID.Short(),
	}
	if client.IsValid() {
		a.Client = client.String()
	}
	d.cfg.Record(a)
}
