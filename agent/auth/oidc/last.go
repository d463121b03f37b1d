package oidc

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/auth/account"
)

// faultLife is how long a failure is reported as the provider's present state unless a sign-in succeeds.
const faultLife = 5 * time.Minute

// attempt records how a sign-in ended. It is immutable once it is stored.
type attempt struct {
	at      time.Time
	steps   []string
	problem string // see account.Attempt
	fault   string // see Provider.Fault
	subject string // of the ID token, once that is verified
	normal  bool   // the user canceled or is not allowed in, so there is nothing to fix
}

func (t *attempt) note(format string, args ...any) {
	t.steps = append(t.steps, fmt.Sprintf(format, args...))
}

// record completes t with the result of the sign-in and stores it as the last attempt.
func (p *Provider) record(t *attempt, u *User, err error) {
	switch e := asError(err); {
	case err == nil:
		t.note("it identified the user %.128q, in %d groups (%.512s), whose sign-in is allowed by %s", u.Name, len(u.Groups), strings.Join(u.Groups, ", "), u.By)
		// Only sub is guaranteed to be stable and unique (OpenID Connect Core 5.7).
		if slices.Contains([]string{"preferred_username", "nickname", "name", "email"}, p.cfg.NameClaim) {
			t.note("make sure that users cannot change %s at the provider: a user who takes another user's name also gets their grants", p.cfg.NameClaim)
		}
	case t.normal:
		t.note("no user was signed in: %s", err)
	default:
		t.problem, t.fault = err.Error(), e.Reason
	}
	t.at = p.cfg.Now()
	p.last.Store(t)
	// A failure after the ID token was verified may affect only one account, so the provider is blamed only once a second account
	// fails. Failures without a fault change nothing, because any visitor can cause them.
	switch {
	case t.fault != "":
		if before := p.suspect.Swap(t); t.subject == "" || before != nil && before.subject != t.subject {
			p.failed.Store(t)
		}
	case err == nil:
		p.suspect.Store(nil)
		p.failed.Store(nil)
	}
}

// LastAttempt describes the last sign-in that ended at this node, or returns nil if there was none.
func (p *Provider) LastAttempt() *account.Attempt {
	t := p.last.Load()
	if t == nil {
		return nil
	}
	return &account.Attempt{Age: p.cfg.Now().Sub(t.at), Steps: t.steps, Problem: t.problem}
}

// Fault says what is wrong with the provider if it has just made a sign-in at this node fail. Otherwise it returns "".
func (p *Provider) Fault() string {
	for _, t := range []*attempt{p.down.Load(), p.failed.Load()} {
		if t != nil && p.cfg.Now().Sub(t.at) < faultLife {
			return t.fault
		}
	}
	return ""
}
