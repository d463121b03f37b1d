package admin

import (
	"bufio"
	"encoding/json"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// auditMatcher reports whether a row of the audit log matches the query.
type auditMatcher func(*fsm.Audit) bool

func listAudit(c *call) (api.List[api.Audit], error) {
	test, err := c.parseAuditFilter()
	if err != nil {
		return api.List[api.Audit]{}, err
	}
	return c.auditPage(test)
}

// parseAuditFilter parses the filter in the query. Building the matcher requires the state, because callers specify nodes by name
// and audit rows store their IDs.
func (c *call) parseAuditFilter() (func(fsm.View) auditMatcher, error) {
	action, actor, target := c.param("action"), c.param("actor"), c.param("target")
	since, err := c.sinceParam()
	if err != nil {
		return nil, err
	}
	from := fsm.StampOf(since)
	return func(v fsm.View) auditMatcher {
		targets := []string{target}
		if target != "" {
			targets = append(targets, nodeIDsByName(v, target)...)
		}
		return func(a *fsm.Audit) bool {
			return (action == "" || a.Action == action) && (actor == "" || a.Actor == actor) && a.At >= from &&
				(target == "" || slices.Contains(targets, a.Target))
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
func (c *call) auditPage(test func(fsm.View) auditMatcher) (api.List[api.Audit], error) {
	w, err := c.parsePage()
	if err != nil {
		return api.List[api.Audit]{}, err
	}
	before := ^uint64(0)
	if w.hasCursor() {
		if before, err = strconv.ParseUint(w.after, 10, 64); err != nil {
			return api.List[api.Audit]{}, invalidParameter("cursor", c.param("cursor"), "pass the field next of the previous page unchanged")
		}
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.Audit]{}, err
	}
	rows, more := newestAudit(v, before, w.limit, test(v))
	out := api.List[api.Audit]{Items: make([]api.Audit, 0, len(rows))}
	for _, a := range rows {
		out.Items = append(out.Items, auditOf(v, a))
	}
	if more {
		out.Next = cursorOf(strconv.FormatUint(rows[len(rows)-1].Revision, 10))
	}
	return out, nil
}

// newestAudit returns the last matching rows below a revision, newest first.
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
		Revision: a.Revision, At: a.At.Time(), Actor: a.Actor, From: a.From, Via: refOf(v, a.Via),
		Action: a.Action, Target: a.Target, Detail: a.Detail, Result: api.AuditDone, Code: string(a.Code),
	}
	if a.Code != "" {
		out.Result = api.AuditRefused
	}
	if id := peer.ID(a.Target); id.Valid() {
		out.Name = refOf(v, id).Name
	}
	for _, ch := range a.Changes {
		out.Changes = append(out.Changes, api.AuditChange(ch))
	}
	return out
}

// exportAudit streams the audit log, oldest row first. It starts with the rows in this node's archive files and continues with
// those in the state.
func exportAudit(c *call) {
	after, test, err := c.parseExportQuery()
	if err != nil {
		c.fail(err)
		return
	}
	v, err := c.read()
	if err != nil {
		c.fail(err)
		return
	}
	out := &streamWriter{c: c}
	w := bufio.NewWriterSize(out, 32<<10)
	enc := json.NewEncoder(w)
	enc.SetEscapeHTML(false)
	wanted := test(v)
	c.setHeaders("application/jsonl")
	err = c.forEachAudit(v, after+1, func(a *fsm.Audit) error {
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
	case !out.started:
		c.fail(err)
	default:
		c.s.log.Warn().Err(err).Msg("the export of the audit log was interrupted")
		panic(http.ErrAbortHandler) // the status has been sent already
	}
}

func (c *call) parseExportQuery() (after uint64, test func(fsm.View) auditMatcher, err error) {
	if text := c.param("after"); text != "" {
		if after, err = strconv.ParseUint(text, 10, 63); err != nil {
			return 0, nil, invalidParameter("after", text, "use the revision of the last row that you have")
		}
	}
	test, err = c.parseAuditFilter()
	return after, test, err
}

// forEachAudit calls each for every audit row from the given revision on, including rows that have moved from the state to this
// node's archive files.
func (c *call) forEachAudit(v fsm.View, from uint64, each func(*fsm.Audit) error) error {
	held := v.Revision() + 1
	for a := range v.Audit(0) {
		held = a.Revision
		break
	}
	if from < held {
		if err := c.s.cfg.ArchivedAudit(from, held, each); err != nil {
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
