package admin

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"io"
	"maps"
	"mime"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// signInLinks stores one-time links that sign a browser in as the link's creator:
//
//	usher console --socket or token--> POST /v1/sign-in/links          returns a code that is valid for two minutes
//	browser GET /console/link/CODE --> GET  /v1/sign-in/links/{code}   shows the creator; link scanners do not consume the code
//	browser POST, from a button -----> POST /v1/sign-in/links/{code}   sets the sign-in cookie and consumes the code
//
// Links are kept only in this node's memory, so they work without a quorum. The zero value is ready for use.
type signInLinks struct {
	mu    sync.Mutex
	links map[[sha256.Size]byte]signInLink // by the code's hash
}

type signInLink struct {
	who   caller
	until time.Time
}

// FirstLink is a one-time link that signs a browser in as the cluster's creator. usher init prints it before the agent runs.
type FirstLink struct {
	Hash  [sha256.Size]byte // hash of the link's code
	Until time.Time
}

func (l *signInLinks) addFirst(first FirstLink) {
	if !first.Until.IsZero() {
		l.links = map[[sha256.Size]byte]signInLink{first.Hash: {caller{kind: fsm.ActorLocal, id: "init", role: fsm.RoleAdmin}, first.Until}}
	}
}

const (
	linkLifetime = 2 * time.Minute
	maxLinks     = 1000
)

func (l *signInLinks) add(code string, who caller, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.links, func(_ [sha256.Size]byte, k signInLink) bool { return !now.Before(k.until) })
	if l.links == nil {
		l.links = map[[sha256.Size]byte]signInLink{}
	}
	if len(l.links) >= maxLinks {
		return false
	}
	l.links[sha256.Sum256([]byte(code))] = signInLink{who, now.Add(linkLifetime)}
	return true
}

// find returns the creator of a valid link. If use is set, it also consumes the link.
func (l *signInLinks) find(code string, now time.Time, use bool) (who caller, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	key := sha256.Sum256([]byte(code))
	k, ok := l.links[key]
	if use {
		delete(l.links, key)
	}
	return k.who, ok && now.Before(k.until)
}

func makeSignInLink(c *call, _ api.Nothing) (api.SignInLink, error) {
	if c.s.cfg.ConsoleURL == "" {
		return api.SignInLink{}, problem(http.StatusConflict, api.CodeConflict, "this node has no console, because its admin API listens only on the socket", "give it an address with --api, or use another node")
	}
	if _, byBrowser := bearer(c.r.Header); c.from == originTCP && !byBrowser {
		return api.SignInLink{}, invalid("a browser cannot create sign-in links", "use the command line")
	}
	if c.caller.kind == fsm.ActorUser {
		return api.SignInLink{}, invalid("a sign-in from usher login cannot be transferred to a browser", "sign in with your company account in the browser")
	}
	b := make([]byte, 24)
	if _, err := io.ReadFull(c.s.cfg.Rand, b); err != nil {
		return api.SignInLink{}, err
	}
	code, now := base64.RawURLEncoding.EncodeToString(b), c.now()
	if !c.s.links.add(code, c.caller, now) {
		return api.SignInLink{}, busyProblem()
	}
	return api.SignInLink{URL: c.s.cfg.ConsoleURL + "/console/link/" + code, Expires: now.Add(linkLifetime)}, nil
}

func showSignInLink(c *call) (api.Whoami, error) { return c.followLink(false) }

func useSignInLink(c *call, _ api.Nothing) (api.Whoami, error) { return c.followLink(true) }

func (c *call) followLink(use bool) (api.Whoami, error) {
	now := c.now()
	who, ok := c.s.links.find(c.r.PathValue("code"), now, use)
	if !ok || c.from != originTCP || who.checkStillValid(c.s.cfg.Backend.View(), now) != nil {
		return api.Whoami{}, problem(http.StatusNotFound, api.CodeNotFound, "this link has expired or was already used", "create a new link with usher console")
	}
	c.caller = who
	out, err := whoami(c)
	if err != nil || !use {
		return out, err
	}
	text, err := c.s.sealCookieFor(c.s.cfg.Backend.View(), who, now)
	if err != nil {
		return api.Whoami{}, withRetry(problem(http.StatusServiceUnavailable, api.CodeNoQuorum, "this node has no key for sign-ins yet", "wait until it has connected to the other nodes"))
	}
	c.setCookie(text)
	return out, nil
}

// sealCookieFor returns the value of a sign-in cookie that gives a browser the permissions of who.
func (s *Server) sealCookieFor(v fsm.View, who caller, now time.Time) (string, error) {
	if who.kind == fsm.ActorLocal {
		return s.sealLocalCookie(who, now)
	}
	row, p := v.Token(who.id), new(tokenCookie)
	p.signedIn, p.renewed, p.signedOut, p.tokenProof = now, now, row.SignedOut, tokenProof{who.id, [32]byte(row.Hash)}
	return s.sealTokenCookie(p)
}

// A local sign-in cookie is issued to a user whom the operating system identified on a node's socket. There is no token that could
// be revoked, so the cookie contains the user and the role, and expires after cookieLifetime regardless of activity.
//
//	"ushm_" base64url(sealed: "local" signedIn role 0 user)
const (
	localCookiePrefix = "ushm_"
	localCookieKind   = "local" // No other plaintext under the same keys has this prefix.
)

func (s *Server) sealLocalCookie(who caller, now time.Time) (string, error) {
	b := binary.BigEndian.AppendUint64([]byte(localCookieKind), uint64(now.UnixNano())) //nolint:gosec // decoding reverses the conversion
	sealed, err := s.cfg.ConsoleSealer.Seal(append(b, string(who.role)+"\x00"+who.id...))
	return localCookiePrefix + base64.RawURLEncoding.EncodeToString(sealed), err
}

func (s *Server) openLocalCookie(text string, now time.Time) (who caller, ok bool) {
	sealed, err := base64.RawURLEncoding.DecodeString(text)
	if err != nil {
		return caller{}, false
	}
	b, err := s.cfg.ConsoleSealer.Open(sealed)
	if err != nil {
		return caller{}, false
	}
	b, ok = bytes.CutPrefix(b, []byte(localCookieKind))
	if !ok || len(b) < 8 {
		return caller{}, false
	}
	signedIn := time.Unix(0, int64(binary.BigEndian.Uint64(b))) //nolint:gosec // as sealLocalCookie wrote it
	role, id, ok := strings.Cut(string(b[8:]), "\x00")
	ok = ok && slices.Contains(fsm.Roles(), fsm.Role(role)) && now.Before(signedIn.Add(cookieLifetime)) && !now.Before(signedIn.Add(-cookieClockSkew))
	return caller{kind: fsm.ActorLocal, id: id, role: fsm.Role(role), expires: signedIn.Add(cookieLifetime)}, ok
}

// authenticateBrowser identifies a browser's user from any kind of sign-in cookie.
func (c *call) authenticateBrowser(text string) (caller, error) {
	text, isLocal := strings.CutPrefix(text, localCookiePrefix)
	if !isLocal {
		return c.authenticateCookie(text)
	}
	who, ok := c.s.openLocalCookie(text, c.now())
	if !ok {
		return caller{}, c.rejectCredential(notSignedIn)
	}
	return who, c.checkBrowserBody()
}

// checkBrowserBody requires a JSON content type for writes, which an HTML form cannot send. Together with
// http.CrossOriginProtection, this prevents cross-site request forgery.
func (c *call) checkBrowserBody() error {
	if mt, _, err := mime.ParseMediaType(c.r.Header.Get("Content-Type")); c.r.Method != http.MethodGet && c.r.Method != http.MethodHead && (err != nil || mt != "application/json") {
		return problem(http.StatusUnsupportedMediaType, api.CodeMediaType, "a browser's request must be JSON", "send Content-Type: application/json, even without a body")
	}
	return nil
}
