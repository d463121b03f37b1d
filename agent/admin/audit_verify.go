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

// internalAudit returns a digest of this node's rows.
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

// sumAudit waits briefly if this node has not reached the revision to.
func (c *call) sumAudit(from, to uint64) (rpc.AuditSum, error) {
	ctx, cancel := context.WithTimeout(c.boundedContext(), askTimeout/2)
	defer cancel()
	v, err := c.waitForRevision(ctx, to)
	if errors.Is(err, context.DeadlineExceeded) {
		at := c.s.cfg.Backend.View().Revision()
		return rpc.AuditSum{}, problem(http.StatusServiceUnavailable, api.CodeBehind, fmt.Sprintf("it is at revision %d and has not reached %d", at, to), "")
	}
	if err != nil {
		return rpc.AuditSum{}, err
	}
	return rpc.AuditSum{AuditDigest: v.AuditDigest(from, to), Level: fsm.AuditLevel}, nil
}

// auditCopy is a server's digest of its rows, or why there is none.
type auditCopy struct {
	node peer.ID
	rpc.AuditSum
	err error
}

// verifyAudit compares the audit rows of all servers.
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
		return api.AuditCheck{}, problem(http.StatusConflict, api.CodeConflict, "only a server may ask the others for their copies, and this node is not one", "ask a server, with --address")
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

// maxRangeAttempts bounds how often the servers are asked for a shorter range.
const maxRangeAttempts = 5

// alignedAuditCopies asks the servers for digests of the same rows. If one has dropped rows that
// others still have, all are asked again from a little after that point, because it keeps dropping
// rows.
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
					copies[i].err = errors.New("it drops rows faster than they can be compared: try again")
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

// auditCopies asks servers, this one included, for the digest of their rows.
func (c *call) auditCopies(servers []peer.ID, from, to uint64) []auditCopy {
	out := make([]auditCopy, len(servers))
	askEach(c.boundedContext(), refsOf(c.s.cfg.Backend.View(), servers), func(ctx context.Context, n api.Ref) {
		id, s := n.ID, &out[slices.Index(servers, n.ID)]
		s.node = id
		switch f := c.s.cfg.Peers; {
		case id == c.self():
			s.AuditSum, s.err = c.sumAudit(from, to)
		case f == nil:
			s.err = errNoPeers
		default:
			s.AuditSum, s.err = f.SumAudit(ctx, id, from, to)
		}
		if s.err == nil && s.Level != fsm.AuditLevel {
			s.err = errors.New("it runs another version of usher, so its rows cannot be compared")
		}
	})
	return out
}

// compareAuditCopies reports for each copy whether it equals the majority's. Without a majority
// among those that answered, nobody can say which one is right.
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

// digest is the part that must be equal.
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

// firstDifference returns the revision of the first row that differs, or 0 if a server stops
// answering.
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
