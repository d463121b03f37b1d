package oidc

import (
	"context"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"

	"github.com/ushercluster/usher/agent/auth/internal/discovery"
)

// Finish completes a sign-in when the browser returns. response holds the parameters that the provider added to the redirect URI.
// The caller must have matched the state parameter to l, using the browser's own cookie.
func (p *Provider) Finish(ctx context.Context, redirect string, response url.Values, l Login) (*User, error) {
	t := &attempt{}
	u, err := p.finish(ctx, redirect, response, l, t)
	if !errors.Is(ctx.Err(), context.Canceled) { // A browser that disconnects says nothing about the provider.
		p.record(t, u, err)
	}
	return u, err
}

func (p *Provider) finish(ctx context.Context, redirect string, response url.Values, l Login, t *attempt) (*User, error) {
	a, err := p.metadata.Get(ctx)
	if err != nil {
		return nil, err
	}
	token, text, err := p.redeem(ctx, a, redirect, response, l, t)
	if err != nil {
		return nil, err
	}
	ctx = oidc.ClientContext(ctx, p.client)
	id, err := p.verifier(a).Verify(ctx, text)
	if err != nil {
		return nil, tokenError("ID token", err)
	}
	if subtle.ConstantTimeCompare([]byte(id.Nonce), []byte(l.Nonce)) != 1 {
		return nil, fail(Unbelieved, "the ID token is for another sign-in: its nonce does not match")
	}
	var c claims
	if err := id.Claims(&c); err != nil {
		return nil, fault(Unbelieved, "the provider's ID token cannot be read", err)
	}
	// The authorized party must be this client if the token names one or has several audiences (OpenID Connect Core 3.1.3.7).
	if azp := c.text("azp"); azp != p.cfg.ClientID && (azp != "" || len(id.Audience) > 1) {
		return nil, fault(Unbelieved, "the provider's ID token is for another application", fmt.Sprintf("its claim azp is %.128q", azp))
	}
	if id.Subject == "" {
		return nil, fault(Unbelieved, "the provider's ID token names no user", "it has no claim sub")
	}
	t.subject = id.Subject
	incomplete := p.complete(ctx, a, token, id.Subject, c)
	t.note("it had the claims %s", c.names())
	if asError(incomplete).Kind == Unbelieved {
		return nil, incomplete
	}
	u, err := p.admit(id.Subject, c, t)
	if incomplete == nil {
		return u, err
	}
	// The userinfo request has failed. The ID token alone is enough if it admits the user, unless the user would lose groups that
	// only userinfo supplies. In the other cases, report that failure.
	if err != nil && !c.hasOverage(p.cfg.GroupsClaim) || c.get(p.cfg.GroupsClaim) == nil && p.userInfoHasGroups.Load() {
		t.normal = false
		return nil, incomplete
	}
	t.note("only the ID token was used, because %s", incomplete)
	return u, err
}

// redeem exchanges the authorization code in a response for the provider's tokens. It also returns the ID token, unverified.
func (p *Provider) redeem(
	ctx context.Context, a *metadata, redirect string, response url.Values, l Login, t *attempt,
) (*oauth2.Token, string, error) {
	// If the response names an issuer, or the provider has announced that it will, it must be the configured one (RFC 9207).
	if iss := response.Get("iss"); iss != p.cfg.Issuer && (iss != "" || a.NamesIssuer) {
		return nil, "", fail(Unbelieved, "the response is from %.128q, but the sign-in request was sent to %s", iss, p.cfg.Issuer)
	}
	if code := response.Get("error"); code != "" {
		t.normal = code == "access_denied"
		return nil, "", fail(Refused, "the provider says %.64q: %.256q", code, response.Get("error_description"))
	}
	ctx = oidc.ClientContext(ctx, p.client)
	token, err := p.oauth(a, redirect).Exchange(ctx, response.Get("code"), oauth2.VerifierOption(l.Verifier))
	if err != nil {
		return nil, "", p.blame(ctx, a, redirect, err)
	}
	idToken, _ := token.Extra("id_token").(string)
	if idToken == "" {
		return nil, "", fault(Unreachable, "the provider sends no ID token", "is the client registered for OpenID Connect?")
	}
	return token, idToken, nil
}

func (p *Provider) verifier(a *metadata) *oidc.IDTokenVerifier {
	return a.provider.Verifier(&oidc.Config{ClientID: p.cfg.ClientID, Now: p.cfg.Now})
}

// complete asks the provider for claims that the ID token lacks (OpenID Connect Core 5.3).
func (p *Provider) complete(ctx context.Context, a *metadata, token *oauth2.Token, subject string, c claims) error {
	lacksGroups := p.cfg.GroupsClaim != "" && c.get(p.cfg.GroupsClaim) == nil
	lacks := lacksGroups || c.get(p.cfg.NameClaim) == nil || p.cfg.needsEmail() && !c.describesEmail()
	if !lacks || a.provider.UserInfoEndpoint() == "" {
		return nil
	}
	var more claims
	info, err := a.provider.UserInfo(ctx, oauth2.StaticTokenSource(token))
	if err == nil {
		err = info.Claims(&more)
	}
	if err != nil {
		return fault(Unreachable, "the provider's userinfo endpoint fails, and its ID token lacks claims", err)
	}
	if info.Subject != subject {
		return fault(Unbelieved, "the provider's userinfo endpoint describes another user",
			"its claim sub differs from that of the ID token")
	}
	c.add(more)
	if lacksGroups && c.get(p.cfg.GroupsClaim) != nil {
		p.userInfoHasGroups.Store(true)
	}
	return nil
}

const (
	unverifiedAdvice = "the provider sends no verified e-mail address (email_verified; for Microsoft Entra ID add the optional claims email and xms_edov)"
	overageAdvice    = "the provider has left out the groups, because the user is in too many (group overage): " +
		`in Microsoft Entra ID choose "Groups assigned to the application" for the groups claim, or use app roles with --groups-claim roles`
)

// admit builds the User and checks that they are allowed to sign in.
func (p *Provider) admit(subject string, c claims, t *attempt) (*User, error) {
	u := &User{Subject: subject, Name: c.text(p.cfg.NameClaim), Session: c.text("sid"), Claims: map[string]string{}}
	email, overage := c.verifiedEmail(), c.hasOverage(p.cfg.GroupsClaim)
	switch {
	case p.cfg.NameClaim == "email" && email == "":
		return nil, fail(NotAllowed, "the user %.128q cannot be named by e-mail address, because %s; or use another claim for the name",
			subject, unverifiedAdvice)
	case u.Name == "":
		return nil, fail(NotAllowed, "the provider sends no claim %q for the user name; it sends %s", p.cfg.NameClaim, c.names())
	}
	if p.cfg.GroupsClaim != "" {
		u.Groups = c.list(p.cfg.GroupsClaim)
	}
	for name, value := range map[string]string{"email": email, "name": c.text("name"), "preferred_username": c.text("preferred_username")} {
		if value != "" {
			u.Claims[name] = value
		}
	}
	for _, allow := range p.cfg.Allow {
		kind, value, _ := strings.Cut(allow, ":")
		if allow == Everybody || kind == "group" && slices.Contains(u.Groups, value) || kind == "domain" && p.inDomain(value, c) {
			if u.By = allow; overage {
				t.note("%s", overageAdvice)
			}
			return u, nil
		}
	}
	t.normal = !overage || !p.cfg.allows("group:")
	return nil, &Error{Kind: NotAllowed, User: u.Name, Text: fmt.Sprintf("%.128q is not allowed to sign in: the provider allows %s; %s",
		u.Name, strings.Join(p.cfg.Allow, ", "), p.whyNotAllowed(u, c))}
}

// whyNotAllowed describes the claims that the entries of Allow were compared with.
func (p *Provider) whyNotAllowed(u *User, c claims) string {
	var why []string
	switch email := c.verifiedEmail(); {
	case !p.cfg.allows("domain:"):
	case p.cfg.Issuer == googleIssuer:
		why = append(why, fmt.Sprintf("the account's organization at Google (the claim hd, empty for private accounts) is %.128q", c.text("hd")))
	case email == "":
		why = append(why, unverifiedAdvice)
	default:
		why = append(why, fmt.Sprintf("the user's verified e-mail address is %.128q", email))
	}
	switch {
	case !p.cfg.allows("group:"):
	case c.hasOverage(p.cfg.GroupsClaim):
		why = append(why, overageAdvice)
	case c.get(p.cfg.GroupsClaim) == nil:
		why = append(why, fmt.Sprintf("the provider sends no claim %q with groups; it sends %s", p.cfg.GroupsClaim, c.names()))
	default:
		why = append(why, fmt.Sprintf("the user is in %d groups: %.512s", len(u.Groups), strings.Join(u.Groups, ", ")))
	}
	return strings.Join(why, "; ")
}

const googleIssuer = "https://accounts.google.com"

// inDomain reports whether the account belongs to a domain. At Google only the claim hd shows that: a private account can have a
// verified company address, and keeps it when its owner leaves the company.
func (p *Provider) inDomain(domain string, c claims) bool {
	email := c.verifiedEmail()
	at := strings.LastIndexByte(email, '@')
	return strings.EqualFold(c.text("hd"), domain) || p.cfg.Issuer != googleIssuer && at > 0 && strings.EqualFold(email[at+1:], domain)
}

// Try checks, without involving a user, that the provider accepts this cluster's client credentials. redirect is the redirect URI.
func (p *Provider) Try(ctx context.Context, redirect string) error {
	a, err := p.metadata.Get(ctx)
	if err != nil {
		return err
	}
	if err := p.tryExchange(ctx, a, redirect); err != nil {
		return err
	}
	return p.tryToRevoke(ctx, a)
}

// tryExchange sends a made-up code, and returns an error unless the provider refuses only that code.
func (p *Provider) tryExchange(ctx context.Context, a *metadata, redirect string) error {
	_, err := p.oauth(a, redirect).Exchange(oidc.ClientContext(ctx, p.client), fakeCode, oauth2.VerifierOption(oauth2.GenerateVerifier()))
	if err == nil {
		return nil
	}
	if err = p.exchangeError(err); asError(err).Kind == Unbelieved {
		return nil
	}
	return err
}

// blame explains why the exchange of a visitor's authorization code failed, and decides whether the error counts as the provider's
// fault. A firewall or gateway may drop a request because of what the code contains. The provider is therefore at fault only if a
// harmless code fails as well, or if the provider has refused the client.
func (p *Provider) blame(ctx context.Context, a *metadata, redirect string, err error) error {
	e := asError(p.exchangeError(err))
	if e.Reason != "" && e.Reason != clientRefused && asError(p.tryExchange(ctx, a, redirect)).Reason == "" {
		e.Reason = ""
	}
	return e
}

// fakeCode is the made-up authorization code and token that Try sends.
const fakeCode = "usher-provider-test"

// tryToRevoke tests the client secret at providers that reject a wrong code before they check the client. A provider must
// authenticate the client before it revokes a token (RFC 7009 2.1).
func (p *Provider) tryToRevoke(ctx context.Context, a *metadata) error {
	if u, err := url.Parse(a.Revocation); err != nil || !discovery.IsSafe(u) || p.cfg.Secret == "" {
		return nil
	}
	form := url.Values{"token": {fakeCode}}
	inHeader := p.oauth(a, "").Endpoint.AuthStyle == oauth2.AuthStyleInHeader
	if !inHeader {
		form.Set("client_id", p.cfg.ClientID)
		form.Set("client_secret", p.cfg.Secret)
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, a.Revocation, strings.NewReader(form.Encode()))
	if err != nil {
		return err
	}
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	if inHeader {
		r.SetBasicAuth(url.QueryEscape(p.cfg.ClientID), url.QueryEscape(p.cfg.Secret)) // RFC 6749 2.3.1
	}
	resp, err := p.client.Do(r)
	if err != nil {
		return nil //nolint:nilerr // sign-in does not need this endpoint
	}
	defer func() { _ = resp.Body.Close() }() // the rest is not needed
	var remote struct {
		Error       string `json:"error"`
		Description string `json:"error_description"`
	}
	_ = json.NewDecoder(resp.Body).Decode(&remote) // A body that is not JSON is ignored.
	if resp.StatusCode == http.StatusUnauthorized || remote.Error == "invalid_client" {
		return p.unknownClient(remote.Description)
	}
	return nil
}
