package door

import (
	"cmp"
	"context"
	"net/url"

	"github.com/ushercluster/usher/agent/auth/account"
)

// Provider is an identity provider with its own sign-in page. redirect is the door's callback URL. For errors, see account.Error.
//
// Every Provider is also an AnsweringProvider or a PostingProvider.
type Provider interface {
	// Address returns the URL of the provider's sign-in page.
	Address(ctx context.Context, redirect string, l account.Login) (string, error)
	// AddressSoon is Address for rechecking a signed-in user, who can continue if it fails.
	AddressSoon(ctx context.Context, redirect string, l account.Login) (string, error)
	// SignOutAddress returns the URL for signing out of the provider, or "" if there is none.
	SignOutAddress(ctx context.Context) string
}

// AnsweringProvider returns its response in the callback's query string, as in OpenID Connect.
type AnsweringProvider interface {
	Provider
	Finish(ctx context.Context, redirect string, answer url.Values, l account.Login) (*account.User, error)
}

// LogoutProvider calls a door directly when it has signed a user out.
type LogoutProvider interface {
	ReadLogout(ctx context.Context, token string) (account.Logout, error)
}

// PostingProvider has the browser post its response in a form, as in SAML.
type PostingProvider interface {
	Provider
	Read(ctx context.Context, redirect, response string, l account.Login) (*account.User, error)
	// OwnMetadata returns the metadata that describes this site to the provider.
	OwnMetadata(ctx context.Context, redirect string) ([]byte, error)
}

// FaultReporter is a Provider or Accounts that notices when nobody can sign in.
type FaultReporter interface {
	// Fault returns the cause as a clause that anonymous users may read, or "".
	Fault() string
}

// providerFault returns why a required sign-in fails at this door, or "" if no fault is known.
func (s *Settings) providerFault() string {
	for _, own := range s.all() {
		in := own.SignIn
		if in == nil || in.Open {
			continue
		}
		used := cmp.Or[any](in.Provider, in.Accounts)
		if used == nil {
			return "sign-in fails because no provider is in use (see sign_in.provider)"
		}
		if p, ok := used.(FaultReporter); ok {
			if why := p.Fault(); why != "" {
				return "sign-in fails because " + why + " (see usher provider test " + in.Name + ")"
			}
		}
	}
	return ""
}
