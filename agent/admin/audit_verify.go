package admin

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// internalAudit returns a digest of this node's audit rows.
func internalAudit(c *call, _ api.Nothing) (rpc.AuditSum, error) {
	from, err := strconv.ParseUint(c.param("from"), 10, 64)
	if err != nil {
		return rpc.AuditSum{}, invalidParameter("from", c.param("from"), "use a revision")
	}
	to, err := strconv.ParseUint(c.param("to"), 10, 64)
	if err != nil {
		return rpc.AuditSum{}, invalidParameter("to", c.param("to"), "use a revision")
	}
	return c.sumAudit(from, to)
}

// sumAudit returns the digest of the local audit rows in a range of revisions. If this node has not reached the end of the range,
// it waits briefly.
func (c *call) sumAudit(from, to uint64) (rpc.AuditSum, error) {
	ctx, cancel := context.WithTimeout(c.boundedContext(), peerTimeout/2)
	defer cancel()
	v, err := c.waitForRevision(ctx, to)
	if errors.Is(err, context.DeadlineExceeded) {
		at := c.s.cfg.Backend.View().Revision()
		return rpc.AuditSum{}, problem(http.StatusServiceUnavailable, api.CodeBehind, fmt.Sprintf("the node is at revision %d and has not reached %d", at, to), "")
	}
	if err != nil {
		return rpc.AuditSum{}, err
	}
	return rpc.AuditSum{AuditDigest: v.AuditDigest(from, to), Level: fsm.AuditLevel}, nil
}

// auditCopy is one node's digest of its audit rows, or the error that prevented getting it.
type auditCopy struct {
	node peer.ID
	rpc.AuditSum
	err error
}

// verifyAudit compares the audit logs of all nodes that store the Raft log.
func verifyAudit(c *call, _ api.Nothing) (api.AuditCheck, error) {
	v, err := c.read()
	if err != nil {
		return api.AuditCheck{}, err
	}
	var servers []peer.ID
	for _, n := range v.Nodes() {
		if n.Class == peer.ClassServer {
			servers = append(servers, n.ID)
		}
	}
	if !slices.Contains(servers, c.self()) {
		return api.AuditCheck{}, problem(http.StatusConflict, api.CodeConflict, "this node cannot compare audit logs, because it does not store the Raft log", "use --address to send the request to another node")
	}
	out := api.AuditCheck{To: v.Revision()}
	copies := c.alignedAuditCopies(servers, &out)
	results := compareAuditCopies(copies)
	if out.Result = auditResult(results); out.Result == api.AuditDifferent {
		out.Differ = c.firstDifference(copies, out.From, out.To)
	}
	for i, s := range copies {
		row := api.AuditCopy{Node: refOf(v, s.node), Result: results[i], Rows: s.Rows, First: s.First, Last: s.Last}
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
func (c *call) alignedAuditCopies(servers []peer.ID, out *api.AuditCheck) []auditCopy {
	for n := 0; ; n++ {
		copies := c.auditCopies(servers, out.From, out.To)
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
func (c *call) auditCopies(servers []peer.ID, from, to uint64) []auditCopy {
	out := make([]auditCopy, len(servers))
	fanOut(c.boundedContext(), refsOf(c.s.cfg.Backend.View(), servers), func(ctx context.Context, n api.Ref) {
		id, s := n.ID, &out[slices.Index(servers, n.ID)]
		s.node = id
		if id == c.self() {
			s.AuditSum, s.err = c.sumAudit(from, to)
		} else {
			s.AuditSum, s.err = c.s.cfg.Peers.SumAudit(ctx, id, from, to)
		}
		if s.err == nil && s.Level != fsm.AuditLevel {
			s.err = errors.New("the node runs another version of usher, so its rows cannot be compared")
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
func (c *call) firstDifference(copies []auditCopy, from, to uint64) uint64 {
	var servers []peer.ID
	for _, s := range copies {
		if s.err == nil {
			servers = append(servers, s.node)
		}
	}
	for from < to {
		middle := from + (to-from)/2
		part := c.auditCopies(servers, from, middle)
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
