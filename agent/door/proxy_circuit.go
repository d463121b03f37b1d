package door

import (
	"cmp"
	"net/http"

	"github.com/ushercluster/usher/agent/base/clientaddr"
	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/wire/upstream"
)

// testPath is what the agent requests from an engine to see whether it responds at all. Any status will do, and users cannot request it.
const testPath = "/.well-known/usher/alive"

// source describes a failed request to the engine's circuit breaker.
func (r *request) source() circuit.Source {
	user, addr := r.sender()
	return circuit.Source{Client: cmp.Or(string(user), clientaddr.Key(addr.Parse()).String()), Path: string(r.Path)}
}

// sender returns the user and the address of a request, also if another door has received it.
func (r *request) sender() (user []byte, addr session.ClientAddr) {
	if r.conn.agent != "" {
		return r.claim.user, session.ClientAddr{Text: r.claim.client}
	}
	return r.user, r.client.addr
}

// testEngine sends a request to an engine in the background, and reports the outcome to its circuit breaker. That tells an engine that
// fails every request from one that fails only those of some clients or for some paths.
func (d *Door) testEngine(e *session.LocalEngine) {
	if _, running := d.testing.LoadOrStore(e, nil); running {
		return
	}
	permit, _ := e.Circuit.Closed()
	d.spawn(func() {
		outcome := d.tryPath(e, testPath)
		if outcome == circuit.Lost { // Unknown paths may be just the ones that crash.
			outcome = d.tryPath(e, "/")
		}
		d.testing.Delete(e)
		d.owner.RecordOutcome(e, permit, circuit.Source{}, outcome)
	})
}

func (d *Door) tryPath(e *session.LocalEngine, path string) circuit.Outcome {
	resp, err := e.Pool.RoundTrip(d.life.ctx, &upstream.Request{
		Method: http.MethodGet, Target: path, Host: cmp.Or(e.HostHeader(), e.Host()), Header: http.Header{},
		HeadTimeout: d.settings().OfEngine(e.Name()).Traffic.HeadTimeout,
	})
	if err != nil {
		return session.Diagnose(d.life.ctx, err).Outcome()
	}
	_ = resp.Body.Close() // The body does not matter.
	e.NoteResponse(resp.Status)
	return circuit.Answered
}
