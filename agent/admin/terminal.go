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

// People at a terminal get their rights from a browser: usher login has them open the console with the hash of a secret. What the
// console seals for them they paste into the terminal, which alone has the secret. Both together are a token:
//
//	"ushl_" sealed "." secret        sealed: SHA-256 of secret, userPass
//
// No node remembers it. It is judged like the pass of a browser, but holds without use, and until its end whatever
// sign_in.recheck says, because a terminal cannot pass by the provider. sign_in.life bounds it, too.

const endedLogin = "this login has ended, or was ended"

// grantTerminal seals the caller's rights for the terminal that has a secret.
func grantTerminal(c *call, in api.TerminalRequest) (api.TerminalGrant, error) {
	user := c.caller.user
	if user == nil || user.terminal {
		return api.TerminalGrant{}, invalid("only a browser whose user has signed in with the company's account can do this", "sign out, and sign in with it")
	}
	hash, err := base64.RawURLEncoding.Strict().DecodeString(in.Hash)
	if err != nil || len(hash) != sha256.Size {
		return api.TerminalGrant{}, invalid("hash is no SHA-256 in base64url", "open the address that usher login prints")
	}
	var id [8]byte
	if _, err := io.ReadFull(c.s.cfg.Rand, id[:]); err != nil {
		return api.TerminalGrant{}, fmt.Errorf("draw the number of a login: %w", err)
	}
	v, now := c.s.cfg.Backend.View(), c.now()
	p := &userPass{passTimes: passTimes{now, now}, id: binary.BigEndian.Uint64(id[:]), Pass: onlyNamedGroups(v, user.Pass), terminal: true}
	b, err := p.encode()
	if err != nil {
		return api.TerminalGrant{}, err
	}
	text, err := c.s.cfg.UserSealer.Seal(pass.Terminal, append(hash, b...))
	if err != nil {
		return api.TerminalGrant{}, err
	}
	c.s.log.Info().Str("user", p.Name).Msg("user has given their rights to a terminal")
	return api.TerminalGrant{Text: text, Expires: p.ends(v)}, nil
}

// onlyNamedGroups leaves out the groups that give no role: a terminal takes no line of more than 4,096 characters.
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
	if s.cfg.UserSealer == nil {
		return caller{}, invalidToken
	}
	b, err := s.cfg.UserSealer.Open(pass.Terminal, sealed)
	hash := sha256.Sum256([]byte(secret))
	if err != nil || len(b) < len(hash) || subtle.ConstantTimeCompare(hash[:], b[:len(hash)]) != 1 {
		return caller{}, invalidToken
	}
	p := parseUserPass(b[len(hash):])
	if p == nil {
		return caller{}, invalidToken
	}
	p.terminal = true
	if who, why = p.check(v, text, now); why == notSignedIn {
		why = endedLogin
	}
	return who, why
}

// checkBearer looks up what a program sends: an API token, or that of a terminal.
func (s *Server) checkBearer(v fsm.View, text string, now time.Time) (who caller, why string) {
	if strings.HasPrefix(text, api.LoginPrefix) {
		return s.openTerminalToken(v, text, now)
	}
	return s.tokens.check(v, text, now)
}

func terminalRoute() route {
	return actionRoute(http.MethodPost, "/v1/sign-in/terminal", fsm.RoleViewer, "Give a terminal the rights of the browser's user for 8 hours: see usher login", grantTerminal)
}
