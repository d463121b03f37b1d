//go:build unix

package load

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"strconv"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/scripts/lab/history"
)

// apiClient calls the nodes' admin APIs. It is not safe for concurrent use.
type apiClient struct {
	l     *Load
	id    int
	rng   *rand.Rand
	route route
	wires []*wire // by node; nil: not used yet
}

func (l *Load) newAPIClient(id int) *apiClient {
	return &apiClient{l: l, id: id, rng: l.rng(id), route: newRoute(len(l.cfg.Nodes), id), wires: make([]*wire, len(l.cfg.Nodes))}
}

func (a *apiClient) close() {
	for _, w := range a.wires {
		if w != nil {
			w.close()
		}
	}
}

// ask sends one request to a node, and records the node, the times and the outcome in op.
func (a *apiClient) ask(op *history.Op, node int, method, path, body string, fields ...field) answer {
	n := a.l.cfg.Nodes[node]
	op.Client, op.Node = a.id, n.Name
	op.Begin = a.l.cfg.Rec.Now()
	got, err := a.exchange(n, node, method, path, body, fields)
	op.End = a.l.cfg.Rec.Now()
	op.Outcome, op.Detail = outcome(got, err)
	return got
}

func (a *apiClient) exchange(n Node, node int, method, path, body string, fields []field) (answer, error) {
	w := a.wires[node]
	if w == nil {
		var err error
		if w, err = a.l.newWire(n.API, a.l.pace.Patience); err != nil {
			return answer{}, fmt.Errorf("%w: %w", errNotSent, err)
		}
		a.wires[node] = w
	}
	if n.Token != "" {
		fields = append(fields, field{"Authorization", "Bearer " + n.Token})
	}
	return w.do(a.l.cut, method, w.request(method, path, body, fields...))
}

// outcome classifies an admin API response. Nothing has happened after a denial, an invalid request, a failed precondition, the code
// "busy", or the code "no_quorum" without MaybeDone. Every other error leaves the outcome unknown. For example, "closing" can occur after
// the command was sent, and "behind" occurs after it was applied.
func outcome(a answer, err error) (history.Outcome, string) {
	switch {
	case errors.Is(err, errNotSent):
		return history.Refused, err.Error()
	case err != nil:
		return history.Unknown, err.Error()
	case a.status == http.StatusOK || a.status == http.StatusCreated:
		return history.OK, ""
	case a.status == http.StatusPreconditionFailed:
		return history.Refused, history.Precondition
	}
	var p api.Problem
	if err := json.Unmarshal(a.body, &p); err != nil {
		return history.Unknown, fmt.Sprintf("answered %d without a problem document", a.status)
	}
	detail := fmt.Sprintf("%d %s: %s", a.status, p.Code, p.Detail)
	if a.status < 500 || p.Code == api.CodeBusy || p.Code == api.CodeNoQuorum && !p.MaybeDone {
		return history.Refused, detail
	}
	return history.Unknown, detail
}

// row is what a response shows of a setting.
type row struct {
	Key      string `json:"key"`
	Value    string `json:"value"`
	Modified uint64 `json:"modified"`
}

// rowOf decodes the response to an acknowledged operation. If it is not about op.Key, the outcome becomes unknown.
func rowOf(op *history.Op, a answer) (row, bool) {
	var r row
	if op.Outcome != history.OK {
		return r, false
	}
	index, err := strconv.ParseUint(a.header.Get("X-Usher-Index"), 10, 64)
	if err == nil {
		err = json.Unmarshal(a.body, &r)
	}
	if err != nil || r.Key != op.Key || r.Value == "" {
		op.Outcome, op.Detail = history.Unknown, fmt.Sprintf("the answer is not about %s", op.Key)
		return r, false
	}
	op.Index = index
	return r, true
}

// read reads a setting once, and records the operation.
func (a *apiClient) read(key string, node int, stale bool) (row, bool) {
	op := history.Op{Kind: history.Read, Key: key}
	path := "/v1/settings/" + key
	if stale {
		op.Kind, path = history.StaleRead, path+"?stale"
	}
	got := a.ask(&op, node, http.MethodGet, path, "")
	r, ok := rowOf(&op, got)
	if ok {
		op.Value, op.Revision, op.Stale = r.Value, r.Modified, got.header.Get("X-Usher-Stale") == "true"
	}
	a.l.record(op)
	return r, ok
}

// write writes a setting once, and records the operation. expected is the revision that the row must have, or 0 for any.
// It reports whether the node gave a definite answer, so that the client can stay with it.
func (a *apiClient) write(key, value string, node int, expected uint64) (answered bool) {
	op := history.Op{Kind: history.Write, Key: key, Value: value, Expected: expected}
	match := ""
	if expected != 0 {
		op.Kind, match = history.CompareAndSet, `"`+strconv.FormatUint(expected, 10)+`"`
	}
	got := a.ask(&op, node, http.MethodPut, "/v1/settings/"+key, `{"value":"`+value+`"}`, field{"If-Match", match})
	r, ok := rowOf(&op, got)
	if !ok {
		a.l.record(op)
		return op.Detail == history.Precondition
	}
	shown := op.Index
	op.Index = r.Modified
	if r.Value == value {
		op.Revision = r.Modified
		a.l.record(op)
		return true
	}
	// The response shows a later write by another client, so also record it as a read.
	a.l.record(op)
	a.l.record(history.Op{
		Client: a.id, Kind: history.Read, Node: op.Node, Key: key, Value: r.Value, Revision: r.Modified, Index: shown,
		Begin: op.Begin, End: op.End, Outcome: history.OK, Detail: "shown by the answer to a write",
	})
	return true
}

// again switches to another node and backs off if the last request was not answered. It returns false if the load stops meanwhile.
func (a *apiClient) again(answered bool) bool {
	if answered {
		a.route.worked()
		return true
	}
	return a.l.sleep(a.rng, a.route.failed(a.l.cfg.Rec.Now()))
}

const (
	homeAfter  = 2 * time.Second // after this time, a client returns to its home node
	backoffMin = 20 * time.Millisecond
	backoffMax = time.Second
)

// route selects a client's node. The client uses its home node until a request fails, then tries the following nodes, and returns
// home after a while. Times come from the recorder.
type route struct {
	nodes, home int
	at          int
	away        time.Duration // when the client left its home node
	fails       int           // consecutive failed attempts
}

func newRoute(nodes, home int) route {
	return route{nodes: nodes, home: home % nodes, at: home % nodes}
}

// next returns the node to ask now.
func (r *route) next(now time.Duration) int {
	if r.at != r.home && now-r.away >= homeAfter {
		r.at = r.home
	}
	return r.at
}

// worked resets the backoff after a request was answered.
func (r *route) worked() { r.fails = 0 }

// failed switches to the next node after a failed attempt, and returns how long to back off.
func (r *route) failed(now time.Duration) time.Duration {
	if r.at == r.home {
		r.away = now
	}
	r.at = (r.at + 1) % r.nodes
	pause := backoffMin << min(r.fails/r.nodes, 6)
	r.fails++
	return min(pause, backoffMax)
}
