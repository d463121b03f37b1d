package oidc

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"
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
	case remote.ErrorCode == "invalid_client" || remote.ErrorCode == "unauthorized_client" || remote.Response.StatusCode == http.StatusUnauthorized:
		return p.unknownClient(remote.ErrorDescription)
	case remote.Response.StatusCode > http.StatusInternalServerError: // some providers respond to a made-up code with 400 or 500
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
