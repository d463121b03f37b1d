package projection

import (
	"crypto/sha256"
	"crypto/subtle"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/auth/user"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
)

// takesSignedTokens reports whether programs may authenticate with a JWT to an application that requires sign-in. Issuer and
// audience are required. Without them, any token signed with the keys would be accepted, even one meant for another service.
func takesSignedTokens(v fsm.View) bool {
	return wantsSignedTokens(v) && fsm.UserJWTIssuer.In(v) != "" && fsm.UserJWTAudience.In(v) != ""
}

func wantsSignedTokens(v fsm.View) bool { return signsIn(v) && fsm.SignInJWT.In(v) }

// programsOf returns the function that authenticates programs' tokens for an application (nil for the default one). v must be the
// application's view.
func (p *Projection) programsOf(v fsm.View, a *fsm.Application) door.Programs {
	application, ignoreCase := fsm.DefaultApplication, fsm.UserIgnoreCase.In(v)
	if a != nil {
		application = a.Name
	}
	var signed *user.Identifier
	if takesSignedTokens(v) {
		signed = p.newIdentifier(v)
	}
	return func(token string) (*door.Program, error) {
		if signed != nil && strings.Count(token, ".") == 2 {
			return signedProgram(signed, token)
		}
		k, err := checkUserToken(p.View(), token, application, p.Now())
		if err != nil {
			return nil, err
		}
		out := &door.Program{ID: tokenNumber(k), User: user.Canonical(k.User, ignoreCase), Until: k.Expires.Time()}
		for _, g := range k.Groups {
			out.Groups = append(out.Groups, grant.Group(g))
		}
		return out, nil
	}
}

// checkUserToken returns the row of a user token if the token is valid for the application.
func checkUserToken(v fsm.View, token, application string, now time.Time) (*fsm.UserToken, error) {
	id, hash, err := pki.ParseUserToken(token)
	if err != nil {
		return nil, err
	}
	switch k := v.UserToken(id); {
	case k == nil || subtle.ConstantTimeCompare(k.Hash, hash[:]) != 1:
		return nil, errors.New("it is unknown to this cluster")
	case k.Revoked != 0:
		return nil, errors.New("it was revoked")
	case !now.Before(k.Expires.Time()):
		return nil, errors.New("it has expired")
	case k.Application != application:
		return nil, fmt.Errorf("it is for application %s, not %s", k.Application, application)
	default:
		return k, nil
	}
}

// tokenNumber returns the number that identifies a user token in place of a sign-in cookie ID.
func tokenNumber(k *fsm.UserToken) uint64 { return binary.BigEndian.Uint64(k.Hash) | 1 }

// signedProgram authenticates a program by its JWT. The ID depends only on the user name, so the program keeps its session when it
// gets a new token.
func signedProgram(by *user.Identifier, token string) (*door.Program, error) {
	name, until, err := by.Name("Bearer " + token)
	if err != nil {
		return nil, err
	}
	sum := sha256.Sum256([]byte(name))
	return &door.Program{ID: binary.BigEndian.Uint64(sum[:]) | 1, User: name, Until: until}, nil
}
