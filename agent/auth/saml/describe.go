package saml

import (
	"context"
	"fmt"
	"strings"

	"github.com/ushercluster/usher/agent/auth/account"
)

// maxTold bounds the values of an attribute that are told.
const maxTold = 10

// Describe tells what the provider says of itself.
func (p *Provider) Describe(ctx context.Context, tell func(format string, args ...any)) error {
	m, err := p.about.Answer(ctx)
	if err != nil {
		return err
	}
	tell("the provider is %s, and signs users in at %s", m.EntityID, m.at)
	now := p.cfg.Now()
	for _, c := range m.certificates {
		ends := "ends"
		if now.After(c.NotAfter) {
			ends = "counts still, though it ended"
		}
		tell("its certificate %.128q %s on %s", c.Subject, ends, c.NotAfter.UTC().Format("2006-01-02"))
	}
	if m.Role.WantsSigned {
		tell("it wants requests to be signed, and they are")
	}
	if _, err := p.reach.probes.Answer(ctx); err != nil {
		tell("this node cannot tell whether it is up, so rechecks may send signed-in users there while it is down (%s)", err)
	}
	return nil
}

// LastAttempt describes the last response that this node has read, or returns nil if there was none.
func (p *Provider) LastAttempt() *account.Attempt {
	a := p.LastAnswer()
	if a == nil {
		return nil
	}
	t := &account.Attempt{Age: p.cfg.Now().Sub(a.At), Problem: a.Problem}
	a.Describe(func(format string, args ...any) { t.Steps = append(t.Steps, fmt.Sprintf(format, args...)) })
	return t
}

// Describe tells what it says of the user.
func (a *Answer) Describe(tell func(format string, args ...any)) {
	if a.Subject != "" {
		tell("NameID: %.512s", a.Subject)
	}
	for _, is := range a.Attributes {
		more := ""
		if n := len(is.Values) - maxTold; n > 0 {
			more = fmt.Sprintf(" and %d more", n)
		}
		tell("%.256s: %.1024s%s", is.Name, strings.Join(is.Values[:min(len(is.Values), maxTold)], ", "), more)
	}
}
