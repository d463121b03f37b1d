package admin

import (
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/fsm"
)

// A terminal gets its permissions from a browser. usher login generates a secret and has the user open the console with the
// secret's hash. The console returns an encrypted text, which the user pastes into the terminal. That text and the secret, which
// only the terminal knows, form a token:
//
//	"ushl_" sealed "." secret       sealed: SHA-256 of secret, userCookie
//
// No node stores the token. It is checked like a browser's sign-in cookie, but has no idle timeout. It also ignores
// sign_in.recheck, because a terminal cannot be redirected to the provider. sign_in.life still applies.

const endedLogin = "this login has expired or was revoked"

// grantTerminal encrypts the caller's identity for the terminal that knows the secret behind in.Hash.
func grantTerminal(c *call, in api.TerminalRequest) (api.TerminalGrant, error) {
	user := c.caller.user
	if user == nil || user.terminal {
		return api.TerminalGrant{}, invalid("only a browser that is signed in with a company account can authorize a terminal", "sign out, then sign in with your company account")
	}
	hash, err := base64.RawURLEncoding.Strict().DecodeString(in.Hash)
	if err != nil || len(hash) != sha256.Size {
		return api.TerminalGrant{}, invalid("hash is not a SHA-256 hash in base64url", "open the address that usher login prints")
	}
	var id [8]byte
	if _, err := io.ReadFull(c.s.cfg.Rand, id[:]); err != nil {
		return api.TerminalGrant{}, fmt.Errorf("generate a login ID: %w", err)
	}
	v, now := c.s.cfg.Backend.View(), c.now()
	p := &userCookie{cookieTimes: cookieTimes{now, now}, id: binary.BigEndian.Uint64(id[:]), Pass: onlyNamedGroups(v, user.Pass), terminal: true}
	b, err := p.encode()
	if err != nil {
		return api.TerminalGrant{}, err
	}
	text, err := c.s.cfg.UserSealer.Seal(pass.Terminal, append(hash, b...))
	if err != nil {
		return api.TerminalGrant{}, err
	}
	c.s.log.Info().Str("user", p.Name).Msg("user authorized a terminal")
	return api.TerminalGrant{Text: text, Expires: p.ends(v)}, nil
}

// onlyNamedGroups returns a copy of p without the groups that give no role. The token must be short, because terminals limit a line
// to 4,096 characters.
func onlyNamedGroups(v fsm.View, p *pass.Pass) *pass.Pass {
	short, named := *p, []string(nil)
	all, _ := grant.Operators(v.Text(settingRoles))
	for _, o := range all {
		if o.IsGroup && p.In(o.Name) {
			named = append(named, o.Name)
		}
	}
	short.Claims = nil
	short.NameGroups(named)
	return &short
}

// openTerminalToken identifies the user of a terminal.
func (s *Server) openTerminalToken(v fsm.View, text string, now time.Time) (who caller, why string) {
	sealed, secret, _ := strings.Cut(strings.TrimPrefix(text, api.LoginPrefix), ".")
	b, err := s.cfg.UserSealer.Open(pass.Terminal, sealed)
	hash := sha256.Sum256([]byte(secret))
	if err != nil || len(b) < len(hash) || subtle.ConstantTimeCompare(hash[:], b[:len(hash)]) != 1 {
		return caller{}, invalidToken
	}
	p := parseUserCookie(b[len(hash):])
	if p == nil {
		return caller{}, invalidToken
	}
	p.terminal = true
	if who, why = p.check(v, text, now); why == notSignedIn {
		why = endedLogin
	}
	return who, why
}

// checkBearer checks a bearer token, which is either an API token or a token from usher login.
func (s *Server) checkBearer(v fsm.View, text string, now time.Time) (who caller, why string) {
	if strings.HasPrefix(text, api.LoginPrefix) {
		return s.openTerminalToken(v, text, now)
	}
	return s.tokens.check(v, text, now)
}

func terminalRoute() route {
	return actionRoute(http.MethodPost, "/v1/sign-in/terminal", fsm.RoleViewer, "Give a terminal the permissions of the browser's user for 8 hours: see usher login", grantTerminal)
}
