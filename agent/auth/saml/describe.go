package saml

import (
	"context"
	"fmt"
	"strings"

	"github.com/ushercluster/usher/agent/auth/account"
)

// maxShown limits how many values of an attribute are shown.
const maxShown = 10

// Describe summarizes the provider's metadata for operators, calling trace for each line.
func (p *Provider) Describe(ctx context.Context, trace func(format string, args ...any)) error {
	m, err := p.metadataCache.Get(ctx)
	if err != nil {
		return err
	}
	trace("the provider is %s, and signs users in at %s", m.EntityID, m.at)
	now := p.cfg.Now()
	for _, c := range m.certificates {
		ends := "expires"
		if now.After(c.NotAfter) {
			ends = "is still accepted, although it expired"
		}
		trace("its certificate %.128q %s on %s", c.Subject, ends, c.NotAfter.UTC().Format("2006-01-02"))
	}
	if m.Role.WantsSigned {
		trace("it requires signed requests, so usher signs them")
	}
	if _, err := p.reach.probes.Get(ctx); err != nil {
		trace("this node cannot tell whether it is up, so rechecks may send signed-in users there while it is down (%s)", err)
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
func (a *Answer) Describe(trace func(format string, args ...any)) {
	if a.Subject != "" {
		trace("NameID: %.512s", a.Subject)
	}
	for _, is := range a.Attributes {
		more := ""
		if n := len(is.Values) - maxShown; n > 0 {
			more = fmt.Sprintf(" and %d more", n)
		}
		trace("%.256s: %.1024s%s", is.Name, strings.Join(is.Values[:min(len(is.Values), maxShown)], ", "), more)
	}
}
