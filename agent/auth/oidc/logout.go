package oidc

import (
	"context"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"

	"github.com/ushercluster/usher/agent/auth/account"
)

// logoutAge is how long a logout token is accepted, regardless of its own expiry. Anyone who has the token can replay it to sign
// the user out again.
const logoutAge = 10 * time.Minute

// ReadLogout verifies the token with which the provider announces a sign-out (OpenID Connect Back-Channel Logout 1.0, 2.6).
func (p *Provider) ReadLogout(ctx context.Context, token string) (account.Logout, error) {
	a, err := p.metadata.Get(ctx)
	if err != nil {
		return account.Logout{}, err
	}
	t, err := p.verifier(a).VerifyLogout(oidc.ClientContext(ctx, p.client), token)
	if err != nil {
		return account.Logout{}, tokenError("logout token", err)
	}
	if p.cfg.Now().Sub(t.IssuedAt).Abs() > logoutAge {
		return account.Logout{}, fail(Unbelieved, "the logout token was issued at %s: it is too old, or a clock is wrong", t.IssuedAt.UTC().Format(time.RFC3339))
	}
	return account.Logout{Subject: t.Subject, Session: t.SessionID}, nil
}
