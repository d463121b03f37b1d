package saml

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	wire "github.com/crewjam/saml"

	"github.com/ushercluster/usher/agent/auth/account"
)

// Answer is what a provider has said of a user, or why that does not count, for whoever sets it up.
type Answer struct {
	At         time.Time
	Problem    string // "" for none
	Subject    string // and the format of it, if there is one
	Attributes []Attribute
}

// Attribute is one of a user.
type Attribute struct {
	Name   string
	Values []string
}

// LastAnswer is the last that came; nil for none.
func (p *Provider) LastAnswer() *Answer {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.last
}

// Read takes what the provider's form has sent to redirect, as an answer to l.
func (p *Provider) Read(ctx context.Context, redirect, response string, l account.Login) (*account.User, error) {
	m, err := p.known(ctx)
	if err != nil {
		return nil, err
	}
	a := &Answer{At: p.cfg.Now()}
	u, err := p.read(ctx, m, redirect, response, l, a)
	if err != nil {
		a.Problem = err.Error()
	}
	p.mu.Lock()
	p.last = a
	p.mu.Unlock()
	return u, err
}

func (p *Provider) read(ctx context.Context, m *metadata, redirect, response string, l account.Login, a *Answer) (*account.User, error) {
	text, err := base64.StdEncoding.DecodeString(response)
	if err == nil {
		err = check(text)
	}
	if err != nil {
		return nil, account.Fail(account.Unreachable, "the provider's answer cannot be read: %.256s", err)
	}
	s, err := p.service(m, redirect)
	if err != nil {
		return nil, err
	}
	found, err := s.ParseXMLResponse(text, []string{l.ID}, s.AcsURL)
	if err != nil {
		return nil, p.explain(err, redirect)
	}
	p.reach.noteSignIn(ctx)
	u, err := p.admit(found, a)
	if err != nil {
		return nil, err
	}
	if u.Until = sessionEnd(found); !u.Until.IsZero() && !p.cfg.Now().Before(u.Until) {
		return nil, account.Fail(account.Unreachable, "the provider's session ended at %s (SessionNotOnOrAfter), so one of the two clocks is wrong", u.Until.UTC().Format(time.RFC3339))
	}
	return u, nil
}

// sessionEnd returns the earliest SessionNotOnOrAfter of an assertion in whole seconds, or the zero time if it has none.
func sessionEnd(found *wire.Assertion) (end time.Time) {
	for _, s := range found.AuthnStatements {
		if at := s.SessionNotOnOrAfter; at != nil && !at.IsZero() && (end.IsZero() || at.Before(end)) {
			end = at.Truncate(time.Second)
		}
	}
	return end
}

// explain says what is wrong in words that help whoever runs the cluster.
func (p *Provider) explain(err error, redirect string) error {
	var invalid *wire.InvalidResponseError
	if errors.As(err, &invalid) {
		err = invalid.PrivateErr
	}
	var status wire.ErrBadStatus
	if errors.As(err, &status) {
		return account.Fail(account.Refused, "the provider has signed nobody in: %.256s", status.Status)
	}
	for _, is := range []struct {
		error
		kind account.Kind
		text string
	}{
		{wire.ErrAssertionReplayed, account.Unbelieved, "the provider's answer was taken before"},
		{wire.ErrRequestIDMismatch, account.Unbelieved, "the provider's answer is to another request"},
		{wire.ErrExpired, account.Unbelieved, "the provider's answer is too old, or one of the two clocks is wrong"},
		{wire.ErrNotYetValid, account.Unbelieved, "the provider's answer is from the future: one of the two clocks is wrong"},
		{wire.ErrAudienceMismatch, account.Unreachable, "the provider's answer is for another application: it has to know this cluster as " + p.EntityID(redirect)},
		{wire.ErrDestinationMismatch, account.Unreachable, "the provider's answer is for another address: it has to send users back to " + redirect},
		{wire.ErrUntrustedCertificate, account.Unreachable, "the provider's answer is signed with a certificate that its metadata does not name"},
		{wire.ErrDecryptionFailed, account.Unreachable, "the provider has encrypted its answer for another key, or by a method that is not known: give it this cluster's metadata again"},
		{wire.ErrUnsupported, account.Unreachable, "the provider's answer uses what is not taken here, such as a signature by SHA-1"},
		{wire.ErrInvalidSignature, account.Unreachable, "the provider's answer is not signed as it should be"},
	} {
		if errors.Is(err, is.error) {
			return &account.Error{Kind: is.kind, Reason: is.text, Text: fmt.Sprintf("%s (%.256s)", is.text, err)}
		}
	}
	return account.Fail(account.Unreachable, "the provider's answer does not count: %.256s", err)
}

const transient = string(wire.TransientNameIDFormat)

// admit names the user, and checks that they may come in.
func (p *Provider) admit(found *wire.Assertion, a *Answer) (*account.User, error) {
	id := found.Subject.NameID
	subject := strings.TrimSpace(id.Value)
	a.Subject = strings.TrimSpace(subject + " " + id.Format)
	for _, s := range found.AttributeStatements {
		for _, attribute := range s.Attributes {
			at := slices.IndexFunc(a.Attributes, func(is Attribute) bool { return is.Name == attribute.Name })
			if at < 0 { // else it is one with a part of the values, as Keycloak sends them
				at, a.Attributes = len(a.Attributes), append(a.Attributes, Attribute{Name: attribute.Name})
			}
			for _, v := range attribute.Values {
				if text := strings.TrimSpace(v.Value); text != "" {
					a.Attributes[at].Values = append(a.Attributes[at].Values, text)
				}
			}
		}
	}
	u := &account.User{Subject: subject, Name: subject, Claims: map[string]string{}}
	if p.cfg.NameClaim != "" {
		if u.Name = a.one(p.cfg.NameClaim); u.Name == "" {
			return nil, account.Fail(account.NotAllowed, "the provider sends no attribute %q with one value, which is to name the user; it sends %s", p.cfg.NameClaim, a.names())
		}
	}
	if id.Format == transient {
		if p.cfg.NameClaim == "" {
			return nil, account.Fail(account.NotAllowed, "the provider gives the user another name each time: have it send a lasting NameID, or an attribute that names them (--name-claim); it sends %s", a.names())
		}
		u.Subject = u.Name
	}
	if u.Subject == "" || u.Name == "" {
		return nil, account.Fail(account.NotAllowed, "the provider's answer names nobody")
	}
	if p.cfg.GroupsClaim != "" {
		u.Groups = a.all(p.cfg.GroupsClaim)
	}
	for claim, names := range map[string][]string{
		"email": {"emailaddress", "email", "mail", "urn:oid:0.9.2342.19200300.100.1.3"}, "name": {"displayname", "displayName", "urn:oid:2.16.840.1.113730.3.1.241"},
	} {
		for _, name := range names {
			if v := a.one(name); v != "" {
				u.Claims[claim] = v
				break
			}
		}
	}
	u.Claims["preferred_username"] = u.Name
	for _, allow := range p.cfg.Allow {
		if group, is := strings.CutPrefix(allow, "group:"); allow == account.Everybody || is && slices.Contains(u.Groups, group) {
			u.By = allow
			return u, nil
		}
	}
	return nil, &account.Error{Kind: account.NotAllowed, User: u.Name, Text: fmt.Sprintf("%.128q may not come in: the provider allows %s; the user is in %d groups: %.512s",
		u.Name, strings.Join(p.cfg.Allow, ", "), len(u.Groups), strings.Join(u.Groups, ", "))}
}

// all are the values of an attribute. Names are mostly addresses, of which the last part will do where no other ends so.
func (a *Answer) all(name string) []string {
	var short []Attribute
	for _, is := range a.Attributes {
		if is.Name == name {
			return is.Values
		}
		if strings.HasSuffix(is.Name, "/"+name) {
			short = append(short, is)
		}
	}
	if len(short) == 1 {
		return short[0].Values
	}
	return nil
}

// one is the value of an attribute that has one, else "".
func (a *Answer) one(name string) string {
	if all := a.all(name); len(all) == 1 {
		return all[0]
	}
	return ""
}

func (a *Answer) names() string {
	var out []string
	for _, is := range a.Attributes {
		out = append(out, is.Name)
	}
	if len(out) == 0 {
		return "none"
	}
	return fmt.Sprintf("%.512s", strings.Join(out, ", "))
}
