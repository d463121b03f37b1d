package oidc

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"

	"github.com/ushercluster/usher/agent/auth/account"
)

// fault returns an error that is the provider's fault. Users and the cluster's status show the reason, so a visitor must not be
// able to cause it with a made-up response. Only operators see the details.
func fault(kind Kind, reason string, details any) error {
	return &Error{Kind: kind, Reason: reason, Text: fmt.Sprintf("%s: %.512s", reason, details)}
}

// asError returns the Error in err, or an empty one.
func asError(err error) *Error {
	e := &Error{}
	errors.As(err, &e)
	return e
}

// tokenError says why a token was not verified. The library distinguishes most causes only by their text.
func tokenError(token string, err error) error {
	var expired *oidc.TokenExpiredError
	reason := "cannot be verified"
	switch text := err.Error(); {
	case strings.Contains(text, "fetching keys"):
		return fault(Unreachable, "the provider's signing keys cannot be loaded", err)
	case errors.As(err, &expired):
		reason = "has expired, or the clock of the provider or of this site is wrong"
	case strings.Contains(text, "nbf"):
		reason = "is not valid yet, so the clock of the provider or of this site is wrong"
	case strings.Contains(text, "different provider"):
		reason = "is from another issuer"
	case strings.Contains(text, "expected audience"):
		reason = "is for another application"
	}
	return fault(Unbelieved, "the provider's "+token+" "+reason, err)
}

// exchangeError explains why exchanging an authorization code for tokens failed.
func (p *Provider) exchangeError(err error) error {
	var remote *oauth2.RetrieveError
	if !errors.As(err, &remote) {
		return fault(Unreachable, "the provider's token endpoint does not respond", err)
	}
	description := p.redact(remote.ErrorDescription)
	details := fmt.Sprintf("%s %.64q %.256q", remote.Response.Status, remote.ErrorCode, description)
	switch {
	case remote.ErrorCode == "invalid_grant":
		return fail(Unbelieved, "the provider rejected the authorization code: %.256q", description)
	case remote.ErrorCode == "invalid_client" || remote.ErrorCode == "unauthorized_client" ||
		remote.Response.StatusCode == http.StatusUnauthorized:
		return p.unknownClient(remote.ErrorDescription)
	// Only a status above 500 is blamed on the provider. Some providers respond with 400 or 500 to a made-up code, which any
	// visitor can send.
	case remote.Response.StatusCode > http.StatusInternalServerError:
		return fault(Unreachable, "the provider's token endpoint is unavailable", details)
	}
	return fail(Unreachable, "the provider issued no tokens: %s", details)
}

const clientRefused = "the provider does not accept this site's client ID and secret"

// unknownClient says that the provider refuses the client. description is its own explanation, such as an expired secret.
func (p *Provider) unknownClient(description string) error {
	return fault(Unreachable, clientRefused,
		fmt.Sprintf("for the client %.128q it says %.320q", p.cfg.ClientID, cmp.Or(p.redact(description), "invalid_client")))
}

// redact removes the client secret from a text of the provider's, because some providers repeat what they received.
func (p *Provider) redact(text string) string {
	if p.cfg.Secret == "" {
		return text
	}
	return strings.ReplaceAll(text, p.cfg.Secret, "[secret]")
}

// attempt records how a sign-in ended. It is immutable once it is stored.
type attempt struct {
	at      time.Time
	steps   []string
	problem string // see account.Attempt
	fault   string // see Provider.Fault
	subject string // the ID token's subject, once the token is verified
	normal  bool   // the user canceled or is not allowed in, so there is nothing to fix
}

func (t *attempt) note(format string, args ...any) {
	t.steps = append(t.steps, fmt.Sprintf(format, args...))
}

// record completes t with the result of the sign-in and stores it as the last attempt.
func (p *Provider) record(t *attempt, u *User, err error) {
	switch e := asError(err); {
	case err == nil:
		t.note("it identified the user %.128q, in %d groups (%.512s), whose sign-in is allowed by %s", u.Name, len(u.Groups),
			strings.Join(u.Groups, ", "), u.By)
		// Only the claim sub is guaranteed to be stable and unique (OpenID Connect Core 5.7), so warn about claims that users can
		// often edit.
		if slices.Contains([]string{"preferred_username", "nickname", "name", "email"}, p.cfg.NameClaim) {
			t.note("make sure that users cannot change %s at the provider: a user who takes another user's name also gets their grants",
				p.cfg.NameClaim)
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
		if t != nil && p.cfg.Now().Sub(t.at) < account.FaultLife {
			return t.fault
		}
	}
	return ""
}
