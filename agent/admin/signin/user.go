package signin

import (
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/fsm"
)

// userCookie is the content of the sign-in cookie of a user who signed in through the identity provider. It contains no role. Each
// node, and then the leader, derives the role from the current state on every request. The keys alone are enough to forge such a
// cookie, so it uses the keys of the doors' sign-in cookies, which are replaced when a node is removed.
//
//	"ushu_" sealed: signedIn renewed id pass
type userCookie struct {
	cookieTimes
	id uint64 // identifies this console sign-in for revocation; Pass.ID identifies the sign-in at the doors
	*pass.Pass
	terminal bool // it was sent as a token from usher login
}

const userCookiePrefix = "ushu_"

func (p *userCookie) encode() ([]byte, error) {
	var b []byte
	for _, n := range []int64{p.signedIn.UnixNano(), p.renewed.UnixNano(), int64(p.id)} { //nolint:gosec // decoding reverses the conversion
		b = binary.BigEndian.AppendUint64(b, uint64(n)) //nolint:gosec // decoding reverses the conversion
	}
	of, err := p.Encode()
	return append(b, of...), err
}

func parseUserCookie(b []byte) *userCookie {
	const fixed = 3 * 8
	if len(b) < fixed {
		return nil
	}
	of, err := pass.Decode(b[fixed:])
	if err != nil {
		return nil
	}
	at := func(i int) time.Time { return time.Unix(0, int64(binary.BigEndian.Uint64(b[8*i:]))) } //nolint:gosec // as encode wrote it
	return &userCookie{cookieTimes: cookieTimes{at(0), at(1)}, id: binary.BigEndian.Uint64(b[16:]), Pass: of}
}

// sealUserCookie encrypts p and returns the cookie's value.
func (h *Service) sealUserCookie(p *userCookie) (string, error) {
	b, err := p.encode()
	if err != nil {
		return "", err
	}
	text, err := h.UserSealer.Seal(pass.Console, b)
	return userCookiePrefix + text, err
}

// unsealUserCookie decrypts the value of a user's sign-in cookie without checking it. It returns nil for any other text.
func (h *Service) unsealUserCookie(text string) *userCookie {
	b, err := h.UserSealer.Open(pass.Console, strings.TrimPrefix(text, userCookiePrefix))
	if err != nil {
		return nil
	}
	return parseUserCookie(b)
}

// openUserCookie decrypts and checks the value of a user's sign-in cookie.
func (h *Service) openUserCookie(v fsm.View, text string, now time.Time) (who rest.Caller, why string) {
	p := h.unsealUserCookie(text)
	if p == nil {
		return rest.Caller{}, notSignedIn
	}
	return p.check(v, text, now)
}

// check validates the sign-in against a state and determines the user's role. why is "" on success. If the sign-in is valid but the
// user has no role, both why and who.SignIn are set.
func (p *userCookie) check(v fsm.View, text string, now time.Time) (who rest.Caller, why string) {
	// If user.ignore_case was set after the sign-in, normalize the name, because sign-outs use the new spelling.
	if name := rest.CanonicalUser(v, p.Name); name != p.Name {
		of, again := *p.Pass, *p
		of.Name, again.Pass = name, &of
		p = &again
	}
	ends, from := p.ends(v), p.Origin()
	// A terminal's token has no idle timeout, so only a browser's cookie is checked for activity.
	if !p.terminal && !p.valid(now) || !now.Before(ends) || v.SignInEnded(p.Provider, p.Name, p.Revision, p.ID, p.id) ||
		v.LoggedOut(p.Revision, from.Subject, from.Session) {
		return rest.Caller{}, notSignedIn
	}
	role, by := roleOf(v, p.Pass)
	if role == "" {
		return rest.Caller{SignIn: p}, p.Name + " has no role in this cluster: no entry of " + grant.SettingRoles + " matches"
	}
	return rest.Caller{Kind: fsm.ActorUser, ID: p.Provider + "/" + p.Name, Name: p.Name, Role: role, Rule: by, Expires: ends, Secret: text,
		SignIn: p}, ""
}

// ends returns when the user must sign in again regardless of activity, so that the provider confirms the user's groups.
func (p *userCookie) ends(v fsm.View) time.Time {
	ends := p.signedIn.Add(CookieLifetime)
	if life := p.End(fsm.SignInLife.In(v)); life.Before(ends) {
		ends = life
	}
	if fresh := p.At.Add(fsm.SignInRecheck.In(v)); !p.terminal && fresh.Before(ends) {
		return fresh
	}
	return ends
}

// Recheck implements rest.SignIn.
func (p *userCookie) Recheck(who rest.Caller, v fsm.View, now time.Time) error {
	again, why := p.check(v, who.Secret, now)
	switch {
	case why != "":
		return rest.Unauthenticated(why)
	case !again.Role.Includes(who.Role):
		return rest.Unauthenticated("your role changed while the request was running")
	}
	return nil
}

// roleOf returns the user's role and the entry of sign_in.roles that grants it. If no entry matches, the role is "".
func roleOf(v fsm.View, p *pass.Pass) (role fsm.Role, by string) {
	return grant.RoleOf(v, grant.Account{Provider: p.Provider, Name: p.Name, In: p.In, Local: grant.LocalUser(v, p.Subject)})
}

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
func (h *Service) grantTerminal(c *rest.Call, in api.TerminalRequest) (api.TerminalGrant, error) {
	user, ok := c.Caller.SignIn.(*userCookie)
	if !ok || user.terminal {
		return api.TerminalGrant{}, rest.Invalid("only a browser that is signed in with a company account can authorize a terminal",
			"sign out, then sign in with your company account")
	}
	hash, err := base64.RawURLEncoding.Strict().DecodeString(in.Hash)
	if err != nil || len(hash) != sha256.Size {
		return api.TerminalGrant{}, rest.Invalid("hash is not a SHA-256 hash in base64url", "open the address that usher login prints")
	}
	var id [8]byte
	if _, err := io.ReadFull(h.Rand, id[:]); err != nil {
		return api.TerminalGrant{}, fmt.Errorf("generate a login ID: %w", err)
	}
	v, now := c.Backend().View(), c.Now()
	p := &userCookie{
		cookieTimes: cookieTimes{now, now}, id: binary.BigEndian.Uint64(id[:]), Pass: onlyNamedGroups(v, user.Pass), terminal: true,
	}
	b, err := p.encode()
	if err != nil {
		return api.TerminalGrant{}, err
	}
	text, err := h.UserSealer.Seal(pass.Terminal, append(hash, b...))
	if err != nil {
		return api.TerminalGrant{}, err
	}
	c.Log().Info().Str("user", p.Name).Msg("user authorized a terminal")
	return api.TerminalGrant{Text: text, Expires: p.ends(v)}, nil
}

// onlyNamedGroups returns a copy of p without the groups that give no role. The token must be short, because terminals limit a line
// to 4,096 characters.
func onlyNamedGroups(v fsm.View, p *pass.Pass) *pass.Pass {
	short, named := *p, []string(nil)
	all, _ := grant.Operators(fsm.TextKey(fsm.SignInRoles).In(v))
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
func (h *Service) openTerminalToken(v fsm.View, text string, now time.Time) (who rest.Caller, why string) {
	sealed, secret, _ := strings.Cut(strings.TrimPrefix(text, api.LoginPrefix), ".")
	b, err := h.UserSealer.Open(pass.Terminal, sealed)
	hash := sha256.Sum256([]byte(secret))
	if err != nil || len(b) < len(hash) || subtle.ConstantTimeCompare(hash[:], b[:len(hash)]) != 1 {
		return rest.Caller{}, rest.InvalidToken
	}
	p := parseUserCookie(b[len(hash):])
	if p == nil {
		return rest.Caller{}, rest.InvalidToken
	}
	p.terminal = true
	if who, why = p.check(v, text, now); why == notSignedIn {
		why = endedLogin
	}
	return who, why
}
