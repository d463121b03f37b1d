package saml

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	wire "github.com/crewjam/saml"
	"github.com/russellhaering/goxmldsig/etreeutils"

	"github.com/ushercluster/usher/agent/auth/account"
)

// Answer records the content of a SAML response, or why it was rejected, for troubleshooting.
type Answer struct {
	At         time.Time
	Problem    string // "" for none
	Subject    string // the NameID, followed by its format if it has one
	Attributes []Attribute
}

// Attribute is an attribute of a user.
type Attribute struct {
	Name   string
	Values []string
}

// LastAnswer returns the last response that this node received, or nil.
func (p *Provider) LastAnswer() *Answer {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.last
}

// Read verifies the SAML response that was posted to redirect for the sign-in l, and returns the user.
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
		return nil, account.Fail(account.Unreachable, "the provider's response cannot be read: %.256s", err)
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

	// The library refuses an ended session too, but only beyond the clock skew that it allows.
	if u.Until = sessionEnd(found); !u.Until.IsZero() && !p.cfg.Now().Before(u.Until) {
		return nil, account.Fail(account.Unreachable, "the provider's session ended at %s (SessionNotOnOrAfter), so one of the two clocks is wrong",
			u.Until.UTC().Format(time.RFC3339))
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

// explain turns an error of the SAML library into one that tells operators what to fix.
func (p *Provider) explain(err error, redirect string) error {
	if invalid, ok := errors.AsType[*wire.InvalidResponseError](err); ok {
		err = invalid.PrivateErr
	}
	if status, ok := errors.AsType[wire.ErrBadStatus](err); ok {
		return account.Fail(account.Refused, "the provider did not sign the user in: %.256q", status.Error())
	}
	for _, is := range []struct {
		error
		kind account.Kind
		text string
	}{
		{wire.ErrAssertionReplayed, account.Unbelieved, "the provider's response has already been used"},
		{wire.ErrRequestIDMismatch, account.Unbelieved, "the provider's response belongs to another request"},
		{wire.ErrExpired, account.Unbelieved, "the provider's response is too old, or the clock of the provider or of this site is wrong"},
		{wire.ErrNotYetValid, account.Unbelieved, "the provider's response is dated in the future: " +
			"the clock of the provider or of this site is wrong"},
		{wire.ErrAudienceMismatch, account.Unreachable, "the provider's response is for another application: " +
			"this cluster must be registered there as " + p.EntityID(redirect)},
		{wire.ErrDestinationMismatch, account.Unreachable, "the provider's response is for another address: it must send users back to " +
			redirect},
		{wire.ErrUntrustedCertificate, account.Unreachable, "the provider's response is signed with a certificate that is not in its " +
			"metadata"},
		{wire.ErrDecryptionFailed, account.Unreachable, "the provider's response is encrypted for another key or with an unsupported " +
			"method: import this cluster's metadata there again"},
		{wire.ErrUnsupported, account.Unreachable, "the provider's response uses an unsupported feature, such as a SHA-1 signature"},
		{etreeutils.ErrTraversalLimit, account.Unreachable, "the provider's response has over 1,000 elements before its signature" + fewerGroups},
		{wire.ErrInvalidSignature, account.Unreachable, "the provider's response is not signed correctly"},
	} {
		if errors.Is(err, is.error) {
			return &account.Error{Kind: is.kind, Reason: is.text, Text: fmt.Sprintf("%s (%.256s)", is.text, err)}
		}
	}
	return account.Fail(account.Unreachable, "the provider's response is invalid: %.256s", err)
}

const transient = string(wire.TransientNameIDFormat)

// admit builds the User and checks that they are allowed to sign in.
func (p *Provider) admit(found *wire.Assertion, a *Answer) (*account.User, error) {
	// SAML makes the NameID optional, so the library accepts an assertion without one. It does require a Subject.
	id := found.Subject.NameID
	if id == nil {
		return nil, account.Fail(account.NotAllowed, "the provider's response has no NameID: configure the provider to send one")
	}

	subject := strings.TrimSpace(id.Value)
	a.Subject = strings.TrimSpace(subject + " " + id.Format)
	for _, s := range found.AttributeStatements {
		for _, attribute := range s.Attributes {
			at := slices.IndexFunc(a.Attributes, func(is Attribute) bool { return is.Name == attribute.Name })
			if at < 0 { // Keycloak repeats an attribute for each value, so repetitions are merged.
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
			return nil, account.Fail(account.NotAllowed, "the provider sends no attribute %q with a single value for the user name; "+
				"it sends %s", p.cfg.NameClaim, a.names())
		}
	}
	if id.Format == transient {
		if p.cfg.NameClaim == "" {
			return nil, account.Fail(account.NotAllowed, "the provider sends a transient NameID, which changes each time: configure "+
				"a persistent NameID, or use an attribute as the name (--name-claim); it sends %s", a.names())
		}
		u.Subject = u.Name
	}
	if u.Subject == "" || u.Name == "" {
		return nil, account.Fail(account.NotAllowed, "the provider's response names no user")
	}
	if p.cfg.GroupsClaim != "" {
		u.Groups = a.all(p.cfg.GroupsClaim)
	}
	for claim, names := range map[string][]string{
		"email": {"emailaddress", "email", "mail", "urn:oid:0.9.2342.19200300.100.1.3"},
		"name":  {"displayname", "displayName", "urn:oid:2.16.840.1.113730.3.1.241"},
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
	return nil, &account.Error{Kind: account.NotAllowed, User: u.Name, Text: fmt.Sprintf("%.128q is not allowed to sign in: "+
		"the provider allows %s; the user is in %d groups: %.512s",
		u.Name, strings.Join(p.cfg.Allow, ", "), len(u.Groups), strings.Join(u.Groups, ", "))}
}

// all returns the values of an attribute. Attribute names are usually URLs, so name may also be just the last path segment if that
// is unambiguous.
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

// one returns the value of an attribute, or "" unless it has exactly one.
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

// Limits for a SAML response, which any client of the door can send.
const (
	maxResponse = 256 << 10 // some 3,000 short groups; but goxmldsig looks for a signature only among the first 1,000 elements
	maxElements = 20_000
	maxDepth    = 32
)

const fewerGroups = ": let the provider send only the groups that are assigned to this application"

// check rejects XML features that no provider uses and that could make the signed content differ from the parsed content: a DTD
// with entities, comments that split a name, or a second assertion next to the signed one.
func check(response []byte) error {
	if len(response) > maxResponse {
		return fmt.Errorf("it is larger than %d KiB%s", maxResponse>>10, fewerGroups)
	}
	d := xml.NewDecoder(bytes.NewReader(response))
	elements, depth, once := 0, 0, map[string]bool{}
	for {
		token, err := d.RawToken()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		switch t := token.(type) {
		case xml.StartElement:
			depth++
			if elements++; elements > maxElements || depth > maxDepth {
				return fmt.Errorf("it has more than %d elements, or more than %d levels of nesting", maxElements, maxDepth)
			}
			name := t.Name.Local
			if name == "EncryptedAssertion" {
				name = "Assertion"
			}
			if once[name] {
				return fmt.Errorf("it has more than one %s", name)
			}
			once[name] = name == "Response" || name == "Assertion"
		case xml.EndElement:
			depth--
		case xml.Directive:
			return errors.New("it has a DTD")
		case xml.Comment:
			return errors.New("it has a comment")
		case xml.ProcInst:
			if t.Target != "xml" {
				return errors.New("it has a processing instruction")
			}
		}
	}
}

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
