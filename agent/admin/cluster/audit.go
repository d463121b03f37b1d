package cluster

import (
	"bufio"
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/ushercluster/usher/agent/admin/fanout"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func (h *handlers) auditRoutes() []rest.Route {
	filters := func(r *rest.Route) {
		rest.WithQuery("action", "only this action, such as setting.set")(r)
		rest.WithQuery("variants",
			"if true, action also matches those that do the same in another way, such as token.issue for token.create")(r)
		rest.WithQuery("search", "only rows whose target, name, details or changes contain all of these words, ignoring case")(r)
		rest.WithQuery("actor", "only this actor, such as token:ID, or the name of a token or user")(r)
		rest.WithQuery("target", "only changes to this key, name or ID")(r)
		rest.WithQuery("since", "only rows after this time (RFC 3339, or a duration before now such as 2h)")(r)
	}
	return []rest.Route{
		rest.ReadRoute("/v1/audit", fsm.RoleOperator, "List the audit log of requested changes, newest first",
			listAudit, rest.WithTables(fsm.InAudit|fsm.InNodes), rest.WithPages, filters,
			rest.WithWholeState),
		rest.RawRoute(http.MethodGet, "/v1/audit/export", fsm.RoleOperator,
			`Export the audit log as JSON lines, oldest first, with this node's archive; the last line is {"end": REVISION}`, h.exportAudit,
			rest.WithTables(fsm.InAudit), rest.WithQuery("after", "only rows after this revision"),
			rest.WithQuery("stale", "use this node's local state, even if it may be out of date"),
			rest.WithQuery("index", "block until there are rows after this revision, or until wait has elapsed"),
			rest.WithQuery("wait", "how long to block with index, at most 60s"), filters),
		rest.ActionRoute(http.MethodPost, "/v1/audit/verify", fsm.RoleOperator, "Compare the nodes' copies of the audit log",
			verifyAudit, rest.WithFallback),
		rest.InternalRoute(http.MethodGet, "/v1/internal/audit", "Compute a digest of this node's audit rows",
			internalAudit, rest.WithQuery("from", ""), rest.WithQuery("to", "")),
	}
}

// auditMatcher reports whether a row of the audit log matches the query.
type auditMatcher func(*fsm.Audit) bool

func listAudit(c *rest.Call) (api.List[api.Audit], error) {
	test, err := parseAuditFilter(c)
	if err != nil {
		return api.List[api.Audit]{}, err
	}
	return auditPage(c, test)
}

// parseAuditFilter parses the filter in the query. Building the matcher requires the state, because callers specify nodes and tokens by
// name, and audit rows store their IDs.
func parseAuditFilter(c *rest.Call) (func(fsm.View) auditMatcher, error) {
	action, actor, target := c.Param("action"), c.Param("actor"), c.Param("target")
	since, err := c.SinceParam()
	if err != nil {
		return nil, err
	}
	variants, err := c.BoolParam("variants")
	if err != nil {
		return nil, err
	}

	from, words := fsm.StampOf(since), strings.Fields(strings.ToLower(c.Param("search")))
	return func(v fsm.View) auditMatcher {
		targets := []string{target}
		if target != "" {
			targets = append(targets, nodeIDsByName(v, target)...)
		}
		actors := []string{actor, "token:" + actor, "user:" + actor, "local:" + actor}
		for _, t := range v.Tokens() {
			if strings.EqualFold(t.Name, strings.TrimPrefix(actor, "token:")) {
				actors = append(actors, "token:"+t.ID)
			}
			if t.Name == target {
				targets = append(targets, t.ID)
			}
		}

		return func(a *fsm.Audit) bool {
			hasAction := action == "" || a.Action == action || variants && isVariant(a, action)
			hasActor := actor == "" || slices.ContainsFunc(actors, func(name string) bool { return strings.EqualFold(name, a.Actor) })
			hasTarget := target == "" || slices.Contains(targets, a.Target)
			return hasAction && hasActor && hasTarget && a.At >= from && hasWords(v, a, words)
		}
	}, nil
}

// nodeIDsByName returns the IDs of the nodes with that name, removed ones included.
func nodeIDsByName(v fsm.View, name string) (ids []string) {
	if n := v.FindNode(name); n != nil {
		ids = append(ids, string(n.ID))
	}
	for _, r := range v.RemovedNodes() {
		if strings.EqualFold(r.Name, name) {
			ids = append(ids, string(r.ID))
		}
	}
	return ids
}

// auditPage lists the matching audit rows, newest first. The cursor is the last revision of the
// previous page.
func auditPage(c *rest.Call, test func(fsm.View) auditMatcher) (api.List[api.Audit], error) {
	w, err := c.ParsePage()
	if err != nil {
		return api.List[api.Audit]{}, err
	}
	before := ^uint64(0)
	if w.HasCursor() {
		if before, err = strconv.ParseUint(w.After, 10, 64); err != nil {
			return api.List[api.Audit]{}, rest.InvalidParameter("cursor", c.Param("cursor"),
				"pass the field next of the previous page unchanged")
		}
	}
	v, err := c.Read()
	if err != nil {
		return api.List[api.Audit]{}, err
	}
	rows, more := newestAudit(v, before, w.Limit, test(v))
	out := api.List[api.Audit]{Items: make([]api.Audit, 0, len(rows))}
	for _, a := range rows {
		out.Items = append(out.Items, auditOf(v, a))
	}
	if more {
		out.Next = rest.CursorOf(strconv.FormatUint(rows[len(rows)-1].Revision, 10))
	}
	return out, nil
}

// newestAudit returns up to limit matching audit rows below the revision before, newest first. more reports whether older rows match
// too.
func newestAudit(v fsm.View, before uint64, limit int, test auditMatcher) (rows []*fsm.Audit, more bool) {
	for a := range v.AuditBefore(before) {
		if !test(a) {
			continue
		}
		if len(rows) == limit {
			return rows, true
		}
		rows = append(rows, a)
	}
	return rows, false
}

func auditOf(v fsm.View, a *fsm.Audit) api.Audit {
	out := api.Audit{
		Revision: a.Revision, At: a.At.Time(), Actor: a.Actor, From: a.From, Via: rest.RefOf(v, a.Via),
		Action: a.Action, Target: a.Target, Detail: a.Detail, Result: api.AuditDone, Code: string(a.Code),
	}
	if a.Code != "" {
		out.Result = api.AuditRefused
	}
	if id := peer.ID(a.Target); id.Valid() {
		out.Name = rest.RefOf(v, id).Name
	}
	if t := v.Token(strings.TrimPrefix(a.Actor, "token:")); t != nil {
		out.ActorName = t.Name
	}
	for _, ch := range a.Changes {
		out.Changes = append(out.Changes, api.AuditChange(ch))
	}
	return out
}

// exportAudit streams the audit log, oldest row first. It starts with the rows in this node's archive files and continues with
// those in the state.
func (h *handlers) exportAudit(c *rest.Call) {
	after, test, err := parseExportQuery(c)
	if err != nil {
		c.Fail(err)
		return
	}
	v, err := c.Read()
	if err != nil {
		c.Fail(err)
		return
	}
	out := &rest.StreamWriter{C: c}
	w := bufio.NewWriterSize(out, 32<<10)
	enc := json.NewEncoder(w)
	enc.SetEscapeHTML(false)
	wanted := test(v)
	c.SetHeaders("application/jsonl")
	err = h.forEachAudit(v, after+1, func(a *fsm.Audit) error {
		if !wanted(a) {
			return nil
		}
		return enc.Encode(auditOf(v, a))
	})
	if err == nil {
		err = enc.Encode(api.AuditEnd{End: v.Revision()})
	}
	if err == nil {
		err = w.Flush()
	}
	switch {
	case err == nil:
	case !out.Started:
		c.Fail(err)
	default:
		c.Log().Warn().Err(err).Msg("the export of the audit log was interrupted")
		panic(http.ErrAbortHandler) // The status 200 has been sent, so only aborting shows the client that the export is incomplete.
	}
}

func parseExportQuery(c *rest.Call) (after uint64, test func(fsm.View) auditMatcher, err error) {
	if text := c.Param("after"); text != "" {
		if after, err = strconv.ParseUint(text, 10, 63); err != nil {
			return 0, nil, rest.InvalidParameter("after", text, "use the revision of the last row that you have")
		}
	}
	test, err = parseAuditFilter(c)
	return after, test, err
}

// forEachAudit calls each for every audit row from the given revision on, including rows that have moved from the state to this
// node's archive files.
func (h *handlers) forEachAudit(v fsm.View, from uint64, each func(*fsm.Audit) error) error {
	held := v.Revision() + 1
	for a := range v.Audit(0) {
		held = a.Revision
		break
	}
	if from < held {
		if err := h.ArchivedAudit(from, held, each); err != nil {
			return err
		}
	}
	for a := range v.Audit(from) {
		if err := each(a); err != nil {
			return err
		}
	}
	return nil
}

// internalAudit returns a digest of this node's audit rows.
func internalAudit(c *rest.Call, _ api.Nothing) (rpc.AuditSum, error) {
	from, err := strconv.ParseUint(c.Param("from"), 10, 64)
	if err != nil {
		return rpc.AuditSum{}, rest.InvalidParameter("from", c.Param("from"), "use a revision")
	}
	to, err := strconv.ParseUint(c.Param("to"), 10, 64)
	if err != nil {
		return rpc.AuditSum{}, rest.InvalidParameter("to", c.Param("to"), "use a revision")
	}
	return sumAudit(c, from, to)
}

// sumAudit returns the digest of the local audit rows in a range of revisions. If this node has not reached the end of the range,
// it waits briefly.
func sumAudit(c *rest.Call, from, to uint64) (rpc.AuditSum, error) {
	ctx, cancel := context.WithTimeout(c.BoundedContext(), rest.PeerTimeout/2)
	defer cancel()
	v, err := c.WaitForRevision(ctx, to)
	if errors.Is(err, context.DeadlineExceeded) {
		at := c.Backend().View().Revision()
		return rpc.AuditSum{}, rest.NewProblem(http.StatusServiceUnavailable, api.CodeBehind,
			fmt.Sprintf("the node is at revision %d and has not reached %d", at, to), "")
	}
	if err != nil {
		return rpc.AuditSum{}, err
	}
	return rpc.AuditSum{AuditDigest: v.AuditDigest(from, to)}, nil
}

// auditCopy is one node's digest of its audit rows, or the error that prevented getting it.
type auditCopy struct {
	node peer.ID
	rpc.AuditSum
	err error
}

// verifyAudit compares the audit logs of all nodes that store the Raft log.
func verifyAudit(c *rest.Call, _ api.Nothing) (api.AuditCheck, error) {
	v, err := c.Read()
	if err != nil {
		return api.AuditCheck{}, err
	}
	var servers []peer.ID
	for _, n := range v.Nodes() {
		if n.Class == peer.ClassServer {
			servers = append(servers, n.ID)
		}
	}
	if !slices.Contains(servers, c.Self()) {
		return api.AuditCheck{}, rest.NewProblem(http.StatusConflict, api.CodeConflict,
			"this node cannot compare audit logs, because it does not store the Raft log",
			"use --address to send the request to another node")
	}
	out := api.AuditCheck{To: v.Revision()}
	copies := alignedAuditCopies(c, servers, &out)
	results := compareAuditCopies(copies)
	if out.Result = auditResult(results); out.Result == api.AuditDifferent {
		out.Differ = firstDifference(c, copies, out.From, out.To)
	}
	for i, s := range copies {
		row := api.AuditCopy{Node: rest.RefOf(v, s.node), Result: results[i], Rows: s.Rows, First: s.First, Last: s.Last}
		if s.err != nil {
			row.Error = s.err.Error()
		} else {
			row.SHA256 = hex.EncodeToString(s.Sum[:])
		}
		out.Copies = append(out.Copies, row)
	}
	slices.SortFunc(out.Copies, func(a, b api.AuditCopy) int { return cmp.Compare(a.Node.Name, b.Node.Name) })
	return out, nil
}

// maxRangeAttempts limits how often the comparison is retried with a shorter range.
const maxRangeAttempts = 5

// alignedAuditCopies fetches digests of the same range of rows from all given nodes. If one node has already dropped the oldest
// rows, it retries with a later start. Further retries add a margin, because that node keeps dropping rows.
func alignedAuditCopies(c *rest.Call, servers []peer.ID, out *api.AuditCheck) []auditCopy {
	for n := 0; ; n++ {
		copies := auditCopies(c, servers, out.From, out.To)
		since := latestStart(copies)
		if since <= out.From {
			return copies
		}
		if n == maxRangeAttempts {
			for i := range copies {
				if copies[i].Since > out.From {
					copies[i].err = errors.New("the node drops old rows faster than they can be compared; try again")
				}
			}
			return copies
		}
		out.From = since
		if n > 0 && out.To > since {
			out.From += (out.To - since) / 64
		}
	}
}

func latestStart(copies []auditCopy) (since uint64) {
	for _, s := range copies {
		if s.err == nil {
			since = max(since, s.Since)
		}
	}
	return since
}

// auditCopies fetches the digest of a range of rows from the given nodes, which may include this one.
func auditCopies(c *rest.Call, servers []peer.ID, from, to uint64) []auditCopy {
	out := make([]auditCopy, len(servers))
	fanout.Each(c.BoundedContext(), rest.RefsOf(c.Backend().View(), servers), func(ctx context.Context, n api.Ref) {
		id, s := n.ID, &out[slices.Index(servers, n.ID)]
		s.node = id
		if id == c.Self() {
			s.AuditSum, s.err = sumAudit(c, from, to)
		} else {
			s.AuditSum, s.err = c.Peers().SumAudit(ctx, id, from, to)
		}
	})
	return out
}

// compareAuditCopies reports for each copy whether it equals the majority of the copies received. If there is no majority, all are
// reported as different, because the correct one is unknown.
func compareAuditCopies(copies []auditCopy) []string {
	count, answered := map[fsm.AuditDigest]int{}, 0
	for _, s := range copies {
		if s.err == nil {
			answered++
			count[s.digest()]++
		}
	}
	out := make([]string, len(copies))
	for i, s := range copies {
		switch {
		case s.err != nil:
			out[i] = api.AuditMissing
		case 2*count[s.digest()] > answered:
			out[i] = api.AuditSame
		default:
			out[i] = api.AuditDifferent
		}
	}
	return out
}

// digest returns the fields that must be equal on all nodes.
func (s auditCopy) digest() fsm.AuditDigest {
	d := s.AuditDigest
	d.Since = 0
	return d
}

func auditResult(copies []string) string {
	switch {
	case slices.Contains(copies, api.AuditDifferent):
		return api.AuditDifferent
	case slices.Contains(copies, api.AuditMissing):
		return api.AuditIncomplete
	}
	return api.AuditSame
}

// firstDifference finds the revision of the first differing row by bisection. It returns 0 if a node stops responding.
func firstDifference(c *rest.Call, copies []auditCopy, from, to uint64) uint64 {
	var servers []peer.ID
	for _, s := range copies {
		if s.err == nil {
			servers = append(servers, s.node)
		}
	}
	for from < to {
		middle := from + (to-from)/2
		part := auditCopies(c, servers, from, middle)
		results := compareAuditCopies(part)
		if slices.Contains(results, api.AuditMissing) || latestStart(part) > from {
			return 0
		}
		if slices.Contains(results, api.AuditDifferent) {
			to = middle
		} else {
			from = middle + 1
		}
	}
	return from
}
