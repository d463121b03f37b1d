package signin

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"io"
	"time"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/pass"
)

// pendingLogin is the content of a login cookie.
type pendingLogin struct {
	secret [32]byte
	until  time.Time // whole seconds
	spent  byte      // number of recent responses to this login, or failedLogin
	back   string    // the page to return to, if the state has no room for it: see shortenState
}

// failedLogin marks a login that ended on an error page. Reloading that page is a new start, not a sign that cookies get lost.
const failedLogin = 0xff

const loginLen = 32 + 8 + 1

func (l *pendingLogin) encode() []byte {
	//nolint:gosec // the conversion round-trips
	b := binary.BigEndian.AppendUint64(l.secret[:len(l.secret):len(l.secret)], uint64(l.until.Unix()))
	return append(append(b, l.spent), l.back...)
}

func decodeLogin(b []byte) (l pendingLogin, ok bool) {
	if len(b) < loginLen {
		return l, false
	}
	copy(l.secret[:], b)
	l.until, l.spent = time.Unix(int64(binary.BigEndian.Uint64(b[32:])), 0), b[40] //nolint:gosec // the conversion round-trips
	l.back = string(b[loginLen:])
	return l, true
}

// derive returns a value for one purpose that depends on the secret but does not reveal it.
func (l *pendingLogin) derive(use string) []byte {
	h := hmac.New(sha256.New, l.secret[:])
	_, _ = io.WriteString(h, use) // a hash never fails
	return h.Sum(nil)
}

func (l *pendingLogin) forProvider(state string) account.Login {
	text := base64.RawURLEncoding.EncodeToString
	return account.Login{
		State: state, Nonce: text(l.derive("nonce")), Verifier: text(l.derive("verifier")), ID: requestID(l.derive("state")),
	}
}

// requestID returns the ID of a SAML request. It is derived from the ID in the state, so a response can be checked without cookies.
// XML requires it to begin with a letter.
func requestID(mark []byte) string { return "id-" + hex.EncodeToString(mark[:16]) }

// loginState is the content of the state parameter, which the provider sends back with the browser.
type loginState struct {
	mark  [16]byte // identifies the login
	tries byte
	back  string // the path and query to return to, or another host's encoded pass.Ask
}

func (s *loginState) encode() []byte {
	return append(append(s.mark[:len(s.mark):len(s.mark)], s.tries), s.back...)
}

func decodeState(b []byte) (s loginState, ok bool) {
	if len(b) < len(s.mark)+1 {
		return s, false
	}
	copy(s.mark[:], b)
	s.tries, s.back = b[len(s.mark)], string(b[len(s.mark)+1:])
	return s, true
}

// newLogin returns a login with a random secret.
func (x *flow) newLogin() (*pendingLogin, error) {
	var l pendingLogin
	if _, err := io.ReadFull(x.svc.cfg.Rand, l.secret[:]); err != nil {
		return nil, fmt.Errorf("generate login secret: %w", err)
	}
	return &l, nil
}

// storeLogin stores l in the named cookie for the duration life.
func (x *flow) storeLogin(name string, l *pendingLogin, life time.Duration) error {
	l.until = x.svc.cfg.Wall().Add(life)
	value, err := x.svc.cfg.Sealer.Seal(pass.Begun, l.encode())
	if err == nil {
		x.setSignInCookie(name, value, life)
	}
	return err
}

// loginEnded marks a login's cookie as used.
func (x *flow) loginEnded(slot int, l *pendingLogin) {
	l.spent = 1
	if err := x.storeLogin(cookie.Login(slot), l, spentFor); err != nil {
		x.svc.log.Warn().Err(err).Msg("cannot mark a sign-in attempt as finished")
	}
}

// loginIn returns the login in the named cookie, or nil if it is missing, invalid or expired.
func (x *flow) loginIn(name string) *pendingLogin {
	return x.loginAs(name, false)
}

// loginAs is loginIn for either the ordinary cookie or its variant for frames.
func (x *flow) loginAs(name string, frame bool) *pendingLogin {
	for _, value := range x.Cookies(name, frame) {
		plain, err := x.svc.cfg.Sealer.Open(pass.Begun, value)
		if err != nil {
			continue
		}
		if l, ok := decodeLogin(plain); ok && x.svc.cfg.Wall().Before(l.until) {
			return &l
		}
	}
	return nil
}

// logins returns the browser's logins by slot.
func (x *flow) logins() (out [maxLogins]*pendingLogin) {
	for slot := range out {
		out[slot] = x.loginIn(cookie.Login(slot))
	}
	return out
}

// cookieAge returns the value for http.Cookie.MaxAge.
func cookieAge(value string, life time.Duration) int {
	if value == "" {
		return -1
	}
	return int(life / time.Second)
}

// setSignInCookie sets one of the cookies of the sign-in flow. An empty value deletes it and its frame variant.
func (x *flow) setSignInCookie(name, value string, life time.Duration) {
	x.SetCookie(name, value, cookieAge(value, life), false)
	if value == "" && len(x.Cookies(name, true)) > 0 {
		x.setFrameCookie(name, "", 0)
	}
}

// setFrameCookie is setSignInCookie for a frame.
func (x *flow) setFrameCookie(name, value string, life time.Duration) {
	x.SetCookie(name, value, cookieAge(value, life), true)
}
