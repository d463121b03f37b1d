package signin

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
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
	who   rest.Caller
	until time.Time
}

// FirstLink is a one-time link that signs a browser in as the cluster's creator. usher init prints it before the agent runs.
type FirstLink struct {
	Hash  [sha256.Size]byte // hash of the link's code
	Until time.Time
}

func (l *signInLinks) addFirst(first FirstLink) {
	if !first.Until.IsZero() {
		l.links = map[[sha256.Size]byte]signInLink{first.Hash: {rest.Caller{Kind: fsm.ActorLocal, ID: "init", Role: fsm.RoleAdmin},
			first.Until}}
	}
}

// How long a sign-in link is valid, and how many a node keeps.
const (
	LinkLifetime = 2 * time.Minute
	maxLinks     = 1000
)

func (l *signInLinks) add(code string, who rest.Caller, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.links, func(_ [sha256.Size]byte, k signInLink) bool { return !now.Before(k.until) })
	if l.links == nil {
		l.links = map[[sha256.Size]byte]signInLink{}
	}
	if len(l.links) >= maxLinks {
		return false
	}
	l.links[sha256.Sum256([]byte(code))] = signInLink{who, now.Add(LinkLifetime)}
	return true
}

// find returns the creator of a valid link. If use is set, it also consumes the link.
func (l *signInLinks) find(code string, now time.Time, use bool) (who rest.Caller, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	key := sha256.Sum256([]byte(code))
	k, ok := l.links[key]
	if use {
		delete(l.links, key)
	}
	return k.who, ok && now.Before(k.until)
}

func (h *Service) makeSignInLink(c *rest.Call, _ api.Nothing) (api.SignInLink, error) {
	v, origin, node := c.Backend().View(), h.ConsoleURL, ""
	// A link to the doors names its node, because the browser may reach any of them.
	if c.AtDoor() {
		origin, node = "https://"+c.Request.Host, string(c.Self())+"."
	} else if c.Origin == rest.OriginSocket && v.ConsoleHost() != "" && v.HasCertificate(v.ConsoleHost(), fsm.StampOf(c.Now())) {
		origin, node = v.ConsoleOrigin(h.TLSPort), string(c.Self())+"."
	}
	if origin == "" {
		return api.SignInLink{}, rest.NewProblem(http.StatusConflict, api.CodeConflict,
			"this node has no console, because its admin API listens only on the socket",
			"serve it at the doors with usher console --host NAME, or use another node")
	}
	if _, hasToken := rest.Bearer(c.Request.Header); c.Origin == rest.OriginTCP && !hasToken {
		return api.SignInLink{}, rest.Invalid("a browser cannot create sign-in links", "use the command line")
	}
	if c.Caller.Kind == fsm.ActorUser {
		return api.SignInLink{}, rest.Invalid("a sign-in from usher login cannot be transferred to a browser",
			"sign in with your company account in the browser")
	}
	b := make([]byte, 24)
	if _, err := io.ReadFull(h.Rand, b); err != nil {
		return api.SignInLink{}, err
	}
	code, now := node+base64.RawURLEncoding.EncodeToString(b), c.Now()
	if !h.links.add(code, c.Caller, now) {
		return api.SignInLink{}, rest.BusyProblem()
	}
	out := api.SignInLink{URL: origin + "/console/link/" + code, Expires: now.Add(LinkLifetime)}
	if c.Origin == rest.OriginSocket && h.ConsoleURL != "" && origin != h.ConsoleURL {
		out.LocalURL = h.ConsoleURL + "/console/link/" + code
	}
	return out, nil
}

// nodeOfLink returns the other node that holds the requested link, if there is one.
func nodeOfLink(c *rest.Call) []peer.ID {
	id, _, _ := strings.Cut(c.Request.PathValue("code"), ".")
	if n := c.Backend().View().Node(peer.ID(id)); n != nil && n.ID != c.Self() {
		return []peer.ID{n.ID}
	}
	return nil
}

func (h *Service) showSignInLink(c *rest.Call) (api.Whoami, error) { return h.followLink(c, false) }

func (h *Service) useSignInLink(c *rest.Call, _ api.Nothing) (api.Whoami, error) {
	return h.followLink(c, true)
}

func (h *Service) followLink(c *rest.Call, use bool) (api.Whoami, error) {
	now := c.Now()
	who, ok := h.links.find(c.Request.PathValue("code"), now, use)
	if !ok || c.Origin != rest.OriginTCP || who.CheckStillValid(c.Backend().View(), now) != nil {
		return api.Whoami{}, rest.NewProblem(http.StatusNotFound, api.CodeNotFound, "this link has expired or was already used",
			"create a new link with usher console")
	}
	c.Caller = who
	out, err := rest.Whoami(c)
	if err != nil || !use {
		return out, err
	}
	text, err := h.sealCookieFor(c.Backend().View(), who, now)
	if err != nil {
		return api.Whoami{}, rest.WithRetry(rest.NewProblem(http.StatusServiceUnavailable, api.CodeNoQuorum,
			"this node has no key for sign-ins yet", "wait until it has connected to the other nodes"))
	}
	setCookie(c, text)
	return out, nil
}

// sealCookieFor returns the value of a sign-in cookie that gives a browser the permissions of who.
func (h *Service) sealCookieFor(v fsm.View, who rest.Caller, now time.Time) (string, error) {
	if who.Kind == fsm.ActorLocal {
		return h.sealLocalCookie(who, h.begin(now))
	}
	row, p := v.Token(who.ID), new(tokenCookie)
	p.signedIn, p.renewed, p.signedOut, p.TokenProof = h.begin(now), now, row.SignedOut, rest.TokenProof{ID: who.ID, Hash: [32]byte(row.Hash)}
	return h.sealTokenCookie(p)
}

// A local sign-in cookie is issued to a user whom the operating system identified on a node's socket. There is no token that could
// be revoked, so the cookie contains the user and the role, and expires after CookieLifetime regardless of activity.
//
//	"ushm_" base64url(sealed: "local" signedIn role 0 user)
const (
	localCookiePrefix = "ushm_"
	localCookieKind   = "local" // starts the plaintext, so that no other value sealed with the same keys can pass as this cookie
)

func (h *Service) sealLocalCookie(who rest.Caller, now time.Time) (string, error) {
	b := binary.BigEndian.AppendUint64([]byte(localCookieKind), uint64(now.UnixNano())) //nolint:gosec // decoding reverses the conversion
	sealed, err := h.ConsoleSealer.Seal(append(b, string(who.Role)+"\x00"+who.ID...))
	return localCookiePrefix + base64.RawURLEncoding.EncodeToString(sealed), err
}

func (h *Service) openLocalCookie(v fsm.View, text string, now time.Time) (who rest.Caller, ok bool) {
	sealed, err := base64.RawURLEncoding.DecodeString(text)
	if err != nil {
		return rest.Caller{}, false
	}
	b, err := h.ConsoleSealer.Open(sealed)
	if err != nil {
		return rest.Caller{}, false
	}
	b, ok = bytes.CutPrefix(b, []byte(localCookieKind))
	if !ok || len(b) < 8 {
		return rest.Caller{}, false
	}
	signedIn := time.Unix(0, int64(binary.BigEndian.Uint64(b))) //nolint:gosec // as sealLocalCookie wrote it
	role, id, ok := strings.Cut(string(b[8:]), "\x00")
	s := consoleSignIn{fsm.Actor{Kind: fsm.ActorLocal, ID: id}, signedIn}
	ok = ok && slices.Contains(fsm.Roles(), fsm.Role(role)) && now.Before(signedIn.Add(CookieLifetime)) &&
		!now.Before(signedIn.Add(-CookieClockSkew)) && !s.hasEnded(v)
	return rest.Caller{Kind: fsm.ActorLocal, ID: id, Role: fsm.Role(role), Expires: signedIn.Add(CookieLifetime), SignIn: s}, ok
}
