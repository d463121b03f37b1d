package admin

import (
	"context"
	"crypto/sha256"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// precondition is the request's If-Match or If-None-Match.
type precondition struct {
	given bool
	match fsm.Match
}

// checkCondition reads the precondition. Routes that cannot check one refuse it: ignoring it could
// overwrite somebody's update (RFC 9110, 13.1).
func (c *call) checkCondition() error {
	match, none := c.r.Header.Values("If-Match"), c.r.Header.Values("If-None-Match")
	if len(match)+len(none) == 0 || c.r.Method == http.MethodGet || c.r.Method == http.MethodHead {
		return nil
	}
	switch {
	case !c.route.conditional:
		return malformed("this request takes neither If-Match nor If-None-Match", "leave it out")
	case len(match)+len(none) > 1:
		return malformed("give one of If-Match and If-None-Match, once", "")
	case len(none) == 1 && none[0] == "*":
		c.condition = precondition{true, fsm.Absent}
		return nil
	case len(none) == 1:
		return malformed("If-None-Match accepts only * for this request", "")
	case match[0] == "*":
		return c.requireRow()
	}
	text, ok := strings.CutPrefix(match[0], `"`)
	text, closed := strings.CutSuffix(text, `"`)
	rev, err := strconv.ParseUint(text, 10, 64)
	if !ok || !closed || err != nil || rev == 0 || fsm.Match(rev) == fsm.Absent {
		return malformed(fmt.Sprintf("If-Match: %s is not a valid etag", truncate(match[0], 64)), `use the resource's etag in quotes, as in If-Match: "812"`)
	}
	c.condition = precondition{true, fsm.Match(rev)}
	return nil
}

// requireRow implements If-Match: *. For a PUT, which would otherwise create the row, it requires an existing row and pins its
// current revision. All other methods need an existing row anyway.
func (c *call) requireRow() error {
	if c.r.Method != http.MethodPut {
		return nil
	}
	v, found := c.s.cfg.Backend.View(), fsm.Meta{}
	switch name := c.r.PathValue("name"); c.route.kind {
	case fsm.KindSetSetting:
		if row := v.SettingRow(c.r.PathValue("key")); row != nil {
			found = row.Meta
		}
	case fsm.KindPutRule:
		if row := v.Rule(name); row != nil {
			found = row.Meta
		}
	case fsm.KindPutTask:
		if row := v.Task(name); row != nil {
			found = row.Meta
		}
	case fsm.KindSealTaskSecret:
		if row := v.Secret(fsm.TaskSecret(name)); row != nil {
			found = row.Meta
		}
	case fsm.KindApplyLicense:
		_, found = lastLicenseChange(v)
	}
	if found.Modified == 0 {
		return problem(http.StatusPreconditionFailed, api.CodePrecondition, "the resource does not exist", "leave If-Match out to create it")
	}
	c.condition = precondition{true, fsm.Match(found.Modified)}
	return nil
}

// unchanged reports whether a GET's If-None-Match header matches the etag (RFC 9110, 13.1.2). An etag covers only the stored row,
// so the result is false for responses that include other data.
func (c *call) unchanged(out api.Answer, etag string) bool {
	_, whole := out.(interface{ OnlyRow() })
	if !whole || c.r.Method != http.MethodGet && c.r.Method != http.MethodHead {
		return false
	}
	for _, list := range c.r.Header.Values("If-None-Match") {
		for e := range strings.SplitSeq(list, ",") {
			if e = strings.TrimPrefix(strings.TrimSpace(e), "W/"); e == etag || e == "*" {
				return true
			}
		}
	}
	return false
}

// proposal checks the caller's permission and wraps a command in a proposal. An Idempotency-Key determines the proposal's ID.
func (c *call) proposal(cmd fsm.Command) (fsm.Proposal, error) {
	v := c.s.cfg.Backend.View()
	p := fsm.Proposal{Known: v.Revision(), Actor: c.caller.actor(c.self()), Command: cmd}
	if refused := checkPermission(v, c.caller, cmd); refused != nil {
		return p, refused
	}
	key := c.r.Header.Get(api.HeaderIdempotency)
	if key == "" && len(c.r.Header.Values(api.HeaderIdempotency)) == 0 {
		return p, nil
	}
	if !printable(key) || len(key) > 128 {
		return p, malformed(api.HeaderIdempotency+" is malformed", "use 1 to 128 printable ASCII characters")
	}
	sum := sha256.Sum256([]byte(p.Actor.String() + "\x00" + key))
	copy(p.ID[:], sum[:])
	if cluster := v.Cluster(); cluster != nil && cluster.FeatureLevel >= fsm.LevelKeys {
		p.Known |= fsm.WithKey
	}
	return p, nil
}

func printable(s string) bool {
	for _, b := range []byte(s) {
		if b < 0x21 || b > 0x7e {
			return false
		}
	}
	return s != ""
}

// propose applies a command for the caller, and returns when this node's state has it.
func (c *call) propose(cmd fsm.Command) (fsm.Result, error) {
	p, err := c.proposal(cmd)
	if err == nil {
		err = c.guardAccess(cmd)
	}
	if err != nil {
		return fsm.Result{}, err
	}
	r, err := c.s.cfg.Backend.Apply(c.contextWithCredential(), p)
	return c.awaitApplied(r, err)
}

// contextWithCredential returns a context that carries the caller's token or sign-in cookie to the leader.
func (c *call) contextWithCredential() context.Context {
	return rpc.WithCredential(c.boundedContext(), c.caller.secret)
}

func (c *call) awaitApplied(r fsm.Result, err error) (fsm.Result, error) {
	if err == nil {
		err = r.Err()
	}
	if err != nil {
		return r, err
	}
	v := c.s.cfg.Backend.View()
	if v.Revision() < r.Revision {
		ctx, cancel := context.WithTimeout(c.boundedContext(), catchUp)
		defer cancel()
		v, err = c.waitForRevision(ctx, r.Revision)
	}
	if err != nil {
		p := problem(http.StatusServiceUnavailable, api.CodeBehind,
			fmt.Sprintf("the change was applied at revision %d, which this node has not reached yet", r.Revision), "read the result later; do not repeat the change")
		p.RetryAfter, p.MaybeDone = 1, true
		return r, p
	}
	c.setView(v)
	return r, nil
}

// The timeout and polling interval of awaitOthers.
const (
	othersWait  = 2 * time.Second
	othersPause = 5 * time.Millisecond
)

// awaitOthers waits briefly until every live node has reached a revision, because each door opens sessions based on its local
// state.
func (c *call) awaitOthers(revision uint64) {
	ctx, cancel := context.WithTimeout(c.boundedContext(), othersWait)
	defer cancel()
	var all sync.WaitGroup
	for _, p := range c.s.cfg.Backend.Peers() {
		if p.ID == c.self() || p.Status != peer.StatusAlive {
			continue
		}
		all.Go(func() {
			for {
				if at, err := c.s.cfg.Peers.Boot(ctx, p.ID); err != nil || at.Revision >= revision {
					return
				}
				select {
				case <-time.After(othersPause):
				case <-ctx.Done():
					return
				}
			}
		})
	}
	all.Wait()
}
