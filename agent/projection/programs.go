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

// takesSignedTokens reports whether programs may come with a JWT where users sign in. Without issuer and audience every token that
// the keys have signed would do, for whomever it was made.
func takesSignedTokens(v fsm.View) bool {
	return wantsSignedTokens(v) && v.Text("user.jwt_issuer") != "" && v.Text("user.jwt_audience") != ""
}

func wantsSignedTokens(v fsm.View) bool { return signsIn(v) && v.Bool("sign_in.jwt") }

// programsOf are those of an application, which is nil for the default one. v has its settings.
func (p *Projection) programsOf(v fsm.View, a *fsm.Application) door.Programs {
	application, ignoreCase := fsm.DefaultApplication, v.Bool("user.ignore_case")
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

// checkUserToken finds the row of a token that counts at an application.
func checkUserToken(v fsm.View, token, application string, now time.Time) (*fsm.UserToken, error) {
	id, hash, err := pki.ParseUserToken(token)
	if err != nil {
		return nil, err
	}
	switch k := v.UserToken(id); {
	case k == nil || subtle.ConstantTimeCompare(k.Hash, hash[:]) != 1:
		return nil, errors.New("this cluster does not know it")
	case k.Revoked != 0:
		return nil, errors.New("it was revoked")
	case !now.Before(k.Expires.Time()):
		return nil, errors.New("it has expired")
	case k.Application != application:
		return nil, fmt.Errorf("it is for the application %s, and this is %s", k.Application, application)
	default:
		return k, nil
	}
}

// tokenNumber stands for a token among the IDs of passes.
func tokenNumber(k *fsm.UserToken) uint64 { return binary.BigEndian.Uint64(k.Hash) | 1 }

// signedProgram has the same ID, and so the same session, whenever it gets a new token.
func signedProgram(by *user.Identifier, token string) (*door.Program, error) {
	name, until, err := by.Name("Bearer " + token)
	if err != nil {
		return nil, err
	}
	sum := sha256.Sum256([]byte(name))
	return &door.Program{ID: binary.BigEndian.Uint64(sum[:]) | 1, User: name, Until: until}, nil
}
