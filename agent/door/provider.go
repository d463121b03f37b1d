package door

import (
	"cmp"
	"context"
	"net/url"

	"github.com/ushercluster/usher/agent/auth/account"
)

// Provider signs users in at a page of its own. redirect is the address of the door to which it sends browsers back. An error says
// in words what is wrong: see account.Error.
//
// It is an AnsweringProvider or a PostingProvider, too.
type Provider interface {
	// Address is where the browser goes to sign in.
	Address(ctx context.Context, redirect string, l account.Login) (string, error)
	// AddressSoon is Address for a user who is signed in still, and can go on without it.
	AddressSoon(ctx context.Context, redirect string, l account.Login) (string, error)
	// SignOutAddress is where a user signs out of the provider, too; "" for nowhere.
	SignOutAddress(ctx context.Context) string
}

// AnsweringProvider leads the browser back with its answer in the address, as OpenID Connect does.
type AnsweringProvider interface {
	Provider
	Finish(ctx context.Context, redirect string, answer url.Values, l account.Login) (*account.User, error)
}

// LogoutProvider tells a door when it has signed somebody out, by a request of its own.
type LogoutProvider interface {
	ReadLogout(ctx context.Context, token string) (account.Logout, error)
}

// PostingProvider has the browser post its answer in a form, as SAML does.
type PostingProvider interface {
	Provider
	Read(ctx context.Context, redirect, response string, l account.Login) (*account.User, error)
	// OwnMetadata is what the provider has to know of this site.
	OwnMetadata(ctx context.Context, redirect string) ([]byte, error)
}

// FaultReporter is a Provider or Accounts that notices when nobody can sign in.
type FaultReporter interface {
	// Fault returns the cause as a clause that anonymous users may read, or "".
	Fault() string
}

// providerFault says why users who have to sign in cannot do so at this door, or returns "" if no such fault is known.
func (s *Settings) providerFault() string {
	for _, own := range s.all() {
		in := own.SignIn
		if in == nil || in.Open {
			continue
		}
		used := cmp.Or[any](in.Provider, in.Accounts)
		if used == nil {
			return "signing in fails, because no provider is in use (see sign_in.provider)"
		}
		if p, ok := used.(FaultReporter); ok {
			if why := p.Fault(); why != "" {
				return "signing in fails, because " + why + " (see usher provider test " + in.Name + ")"
			}
		}
	}
	return ""
}
