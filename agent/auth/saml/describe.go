package saml

import (
	"context"
	"fmt"
	"strings"

	"github.com/ushercluster/usher/agent/auth/account"
)

// maxTold limits how many values of an attribute are shown.
const maxTold = 10

// Describe summarizes the provider's metadata for operators, calling trace for each line.
func (p *Provider) Describe(ctx context.Context, tell func(format string, args ...any)) error {
	m, err := p.about.Answer(ctx)
	if err != nil {
		return err
	}
	tell("the provider is %s, and signs users in at %s", m.EntityID, m.at)
	now := p.cfg.Now()
	for _, c := range m.certificates {
		ends := "expires"
		if now.After(c.NotAfter) {
			ends = "is still accepted, although it expired"
		}
		tell("its certificate %.128q %s on %s", c.Subject, ends, c.NotAfter.UTC().Format("2006-01-02"))
	}
	if m.Role.WantsSigned {
		tell("it requires signed requests, so usher signs them")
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

// Describe lists the subject and attributes of the response, calling trace for each line.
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
