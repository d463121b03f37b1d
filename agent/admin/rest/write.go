package rest

import (
	"context"
	"crypto/sha256"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
)

// Precondition is the request's If-Match or If-None-Match.
type Precondition struct {
	Given bool
	Match fsm.Match
}

// checkCondition reads the precondition. Routes that cannot check one refuse it: ignoring it could
// overwrite somebody's update (RFC 9110, 13.1).
func (c *Call) checkCondition() error {
	match, none := c.Request.Header.Values("If-Match"), c.Request.Header.Values("If-None-Match")
	if len(match)+len(none) == 0 || c.Request.Method == http.MethodGet || c.Request.Method == http.MethodHead {
		return nil
	}
	switch {
	case !c.Route.conditional:
		return Malformed("this request takes neither If-Match nor If-None-Match", "leave it out")
	case len(match)+len(none) > 1:
		return Malformed("give one of If-Match and If-None-Match, once", "")
	case len(none) == 1 && none[0] == "*":
		c.Condition = Precondition{true, fsm.Absent}
		return nil
	case len(none) == 1:
		return Malformed("If-None-Match accepts only * for this request", "")
	case match[0] == "*":
		return c.requireRow()
	}
	text, ok := strings.CutPrefix(match[0], `"`)
	text, closed := strings.CutSuffix(text, `"`)
	rev, err := strconv.ParseUint(text, 10, 64)
	// Zero and fsm.Absent have special meanings in a command's condition, so they cannot be etags.
	if !ok || !closed || err != nil || rev == 0 || fsm.Match(rev) == fsm.Absent {
		return Malformed(fmt.Sprintf("If-Match: %s is not a valid etag", excerpt.Of(match[0], 64)),
			`use the resource's etag in quotes, as in If-Match: "812"`)
	}
	c.Condition = Precondition{true, fsm.Match(rev)}
	return nil
}

// requireRow implements If-Match: *. For a PUT, which would otherwise create the row, it requires an existing row and pins its
// current revision. All other methods need an existing row anyway.
func (c *Call) requireRow() error {
	if c.Request.Method != http.MethodPut {
		return nil
	}
	v, found := c.s.cfg.Backend.View(), fsm.Meta{}
	switch name := c.Request.PathValue("name"); c.Route.Kind {
	case fsm.KindSetSetting:
		if row := v.SettingRow(c.Request.PathValue("key")); row != nil {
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
	case fsm.KindSetAppSecret:
		app := c.Request.PathValue("app")
		if row := v.Secret(fsm.AppSecret(app, name)); row != nil && c.Caller.Scope.IncludesApp(app) {
			found = row.Meta
		}
	case fsm.KindPutApplication:
		if row := v.Application(name); row != nil {
			found = row.Meta
		}
	case fsm.KindPutGrant:
		if row := v.Grant(name); row != nil {
			found = row.Meta
		}
	case fsm.KindPutReceiver:
		if row := v.Receiver(name); row != nil {
			found = row.Meta
		}
	case fsm.KindPutProvider:
		if row := v.Provider(name); row != nil {
			found = row.Meta
		}
	case fsm.KindPutLibrary:
		if row := v.Library(name); row != nil {
			found = row.Meta
		}
	case fsm.KindPutUser:
		if row := v.User(CanonicalUser(v, c.Request.PathValue("user"))); row != nil {
			found = row.Meta
		}
	case fsm.KindPutCatalogueEntry:
		if row := v.CatalogueEntry(DocumentKey(v, c.Request.PathValue("document"))); row != nil {
			found = row.Meta
		}
	case fsm.KindPublishFiles:
		path := norm.NFC.String(c.Request.PathValue("path"))
		if library := v.Library(name); library != nil && c.Caller.Scope.IncludesFile(name, path) {
			row := v.File(library.ID(), path)
			if _, ok := row.Present(); ok {
				found = row.Meta
			}
		}
	case fsm.KindApplyLicense:
		_, found = LastLicenseChange(v)
	}
	if found.Modified == 0 {
		return NewProblem(http.StatusPreconditionFailed, api.CodePrecondition, "the resource does not exist",
			"leave If-Match out to create it")
	}
	c.Condition = Precondition{true, fsm.Match(found.Modified)}
	return nil
}

// unchanged reports whether a GET's If-None-Match header matches the etag (RFC 9110, 13.1.2). An etag covers only the stored row,
// so the result is false for responses that include other data.
func (c *Call) unchanged(out api.Answer, etag string) bool {
	_, whole := out.(interface{ OnlyRow() })
	if !whole || c.Request.Method != http.MethodGet && c.Request.Method != http.MethodHead {
		return false
	}
	for _, list := range c.Request.Header.Values("If-None-Match") {
		for e := range strings.SplitSeq(list, ",") {
			if e = strings.TrimPrefix(strings.TrimSpace(e), "W/"); e == etag || e == "*" {
				return true
			}
		}
	}
	return false
}

// Proposal checks the caller's permission and wraps a command in a proposal. An Idempotency-Key determines the proposal's ID.
func (c *Call) Proposal(cmd fsm.Command) (fsm.Proposal, error) {
	v := c.s.cfg.Backend.View()
	p := fsm.Proposal{Known: v.Revision(), Actor: c.Caller.Actor(c.Self()), Command: cmd}
	if refused := checkPermission(v, c.Caller, cmd); refused != nil {
		return p, refused
	}
	key := c.Request.Header.Get(api.HeaderIdempotency)
	if key == "" && len(c.Request.Header.Values(api.HeaderIdempotency)) == 0 {
		return p, nil
	}
	if !printable(key) || len(key) > 128 {
		return p, Malformed(api.HeaderIdempotency+" is malformed", "use 1 to 128 printable ASCII characters")
	}
	// The actor is part of the ID, so that one caller's key never returns another caller's result.
	sum := sha256.Sum256([]byte(p.Actor.String() + "\x00" + key))
	copy(p.ID[:], sum[:])
	p.Known |= fsm.WithKey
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

// Propose applies a command for the caller, and returns when this node's state has it.
func (c *Call) Propose(cmd fsm.Command) (fsm.Result, error) { return c.ProposeWidening(cmd, nil) }

// ProposeWidening is like Propose, for a handler that knows further ways in which its command widens access.
func (c *Call) ProposeWidening(cmd fsm.Command, widens []api.Widening) (fsm.Result, error) {
	p, err := c.Proposal(cmd)
	if err != nil {
		return fsm.Result{}, err
	}
	closing, err := c.judgeCommand(cmd)
	if err != nil {
		return fsm.Result{}, err
	}

	// A refusal promises that nothing was changed, so only wider access stops a request after its first change.
	c.verdict.Widenings = append(c.verdict.Widenings, widens...)
	if !c.hasConsent || len(c.openWidenings()) > 0 {
		if err := c.RequireConsent(cmd); err != nil {
			return fsm.Result{}, err
		}
	}

	// Close the engines first, so that they are never exposed. Closing has no effect while the application still owns those engines.
	if closing != nil {
		first := fsm.Proposal{Known: p.Known &^ fsm.WithKey, Actor: p.Actor, Command: closing}
		if _, err := c.AwaitApplied(c.s.cfg.Backend.Apply(c.ContextWithCredential(), first)); err != nil {
			return fsm.Result{}, err
		}
	}

	result, err := c.AwaitApplied(c.s.cfg.Backend.Apply(c.ContextWithCredential(), p))
	if err == nil && (c.verdict.TakesAccess || safeguard.Revokes(cmd)) {
		c.NameUnreachedNodes()
	}
	return result, err
}

// NameUnreachedNodes adds the caution that follows each change that has taken access away. Propose calls it.
func (c *Call) NameUnreachedNodes() {
	if c.s.cfg.OutOfContact != nil {
		c.Caution(safeguard.UnreachedNodes(c.Locale(), c.s.cfg.OutOfContact(c), c.Caller.Scope != nil)...)
	}
}

// ProposeTransaction applies commands atomically, unless the configuration has changed since the state v, or the caller does not accept
// the verdict that Judge has given on them. The response does not get its cautions, which the plan has.
func (c *Call) ProposeTransaction(v fsm.View, commands []fsm.Command, verdict safeguard.Verdict) error {
	c.verdict = verdict
	err := c.RequireConsent(commands...)
	c.verdict = safeguard.Verdict{TakesAccess: verdict.TakesAccess}
	if err != nil {
		return err
	}

	stages, commit, err := fsm.NewTransaction(v.ConfigurationVersion(), commands)
	if err != nil {
		return err
	}
	return c.ProposeStaged(v, stages, commit)
}

// ProposeStaged proposes the parts of a large change, and then the command that makes it.
func (c *Call) ProposeStaged(v fsm.View, stages []fsm.Command, commit fsm.Command) error {
	for _, stage := range stages {
		c.RestartTimeout()
		// Only the final commit carries the request's Idempotency-Key, so the stages do not use c.Proposal.
		p := fsm.Proposal{Known: v.Revision(), Actor: c.Caller.Actor(c.Self()), Command: stage}
		if _, err := c.AwaitApplied(c.s.cfg.Backend.Apply(c.ContextWithCredential(), p)); err != nil {
			return err
		}
	}
	c.RestartTimeout()
	_, err := c.Propose(commit)
	return err
}

// ContextWithCredential returns a context that carries the caller's token or sign-in cookie to the leader.
func (c *Call) ContextWithCredential() context.Context {
	return rpc.WithCredential(c.BoundedContext(), c.Caller.Secret)
}

// AwaitApplied takes the result and error of a proposal. If the proposal succeeded, it waits until this node's state includes the
// change, and bases the response on that state. It fails if this node does not catch up in time.
func (c *Call) AwaitApplied(r fsm.Result, err error) (fsm.Result, error) {
	if err == nil {
		err = r.Err()
	}
	if err != nil {
		return r, err
	}
	v := c.s.cfg.Backend.View()
	if v.Revision() < r.Revision {
		ctx, cancel := context.WithTimeout(c.BoundedContext(), CatchUpTimeout+c.s.cfg.Backend.Raft().ExtraTime)
		defer cancel()
		v, err = c.WaitForRevision(ctx, r.Revision)
	}
	if err != nil {
		p := NewProblem(http.StatusServiceUnavailable, api.CodeBehind,
			fmt.Sprintf("the change was applied at revision %d, which this node has not reached yet", r.Revision),
			"read the result later; do not repeat the change")
		p.RetryAfter, p.MaybeDone = 1, true
		return r, p
	}
	c.SetView(v)
	return r, nil
}

// LastLicenseChange returns the latest license row as the precondition for the next change. It returns fsm.Absent if there has
// never been a license.
func LastLicenseChange(v fsm.View) (fsm.Match, fsm.Meta) {
	if all := v.Licenses(); len(all) > 0 {
		last := all[len(all)-1].Meta
		return fsm.Match(last.Modified), last
	}
	return fsm.Absent, fsm.Meta{}
}
