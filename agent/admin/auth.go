package admin

import (
	"cmp"
	"crypto/sha256"
	"crypto/subtle"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/clientaddr"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// caller is the authenticated client of a request.
type caller struct {
	kind    fsm.ActorKind
	id      string // token ID, user name on the socket, or PROVIDER/NAME
	name    string // name of the token or the user
	role    fsm.Role
	rule    string // the entry of settingRoles that gives a user the role
	expires time.Time
	secret  string // the token's text, which the leader checks again
	scope   *scope // the token's limits; nil if it has none
	from    string // address of a caller over TCP

	peer  peer.ID // the calling node, on internal routes
	class peer.Class

	pass *tokenCookie // set if a browser signed in with a token; secret is then the cookie's value
	user *userCookie  // set if the user signed in through the identity provider
}

// cookieTimes returns the times in the caller's sign-in cookie. The caller must have one.
func (a caller) cookieTimes() cookieTimes {
	if a.user != nil {
		return a.user.cookieTimes
	}
	return a.pass.cookieTimes
}

func (a caller) actor(via peer.ID) fsm.Actor {
	return fsm.Actor{Kind: a.kind, ID: a.id, Via: via, From: a.from}
}

// checkStillValid checks the caller's token or sign-in again, against a newer state.
func (a caller) checkStillValid(v fsm.View, now time.Time) error {
	if a.user != nil {
		if again, why := a.user.check(v, a.secret, now); why != "" {
			return unauthenticated(why)
		} else if !again.role.Includes(a.role) {
			return unauthenticated("your role changed while the request was running")
		}
		return nil
	}
	row := v.Token(a.id)
	if a.kind != fsm.ActorToken || tokenValid(row, now) && (a.pass == nil || a.pass.valid(row, now)) {
		return nil
	}
	return unauthenticated(invalidToken)
}

// authenticate identifies the caller. On the socket, that is the operating system's user. Over TCP, even on loopback, it is the
// owner of the bearer token or sign-in cookie.
func (c *call) authenticate() (caller, error) {
	if c.from == originSocket {
		return socketCaller(c.r)
	}
	text, given := bearer(c.r.Header)
	if !given {
		if pass := c.cookieValue(); pass != "" {
			return c.authenticateBrowser(pass)
		}
		c.s.stats.refused.WithLabelValues("no_token").Inc()
		return caller{}, unauthenticated("this request needs an API token")
	}
	v := c.s.cfg.Backend.View()
	who, why := c.s.checkBearer(v, text, c.now())
	if why == "" {
		if !v.Cached() {
			c.authRevision = v.Revision()
		}
		return who, nil
	}
	return caller{}, c.rejectCredential(why)
}

// rejectCredential returns the error for an invalid token or sign-in cookie, and counts the failure against the client's address.
func (c *call) rejectCredential(why string) error {
	c.s.stats.refused.WithLabelValues("wrong_token").Inc()
	if wait := c.s.failures.count(c.r.RemoteAddr); wait > 0 {
		p := problem(http.StatusTooManyRequests, api.CodeTooMany, "too many invalid tokens came from this address", "wait, then try again with a valid one")
		p.RetryAfter = int(wait/time.Second) + 1
		return p
	}
	return unauthenticated(why)
}

// bearer returns the token in the Authorization header (RFC 6750). Another scheme, or more than one header, is treated as an
// invalid token.
func bearer(h http.Header) (token string, given bool) {
	values := h.Values("Authorization")
	if len(values) == 0 {
		return "", false
	}
	scheme, token, _ := strings.Cut(values[0], " ")
	if len(values) > 1 || !strings.EqualFold(scheme, "Bearer") {
		return "", true
	}
	return token, true
}

// Reasons for rejecting a token. Only a caller with the right secret learns that the token was once valid.
const (
	invalidToken = "the token is not valid"
	expiredToken = "the token has expired or was revoked"
)

// tokenProof is a parsed token: its ID and the hash that the state must have.
type tokenProof struct {
	id   string
	hash [32]byte
}

func (p tokenProof) check(v fsm.View, text string, now time.Time) (who caller, why string) {
	row := v.Token(p.id)
	if row == nil || subtle.ConstantTimeCompare(p.hash[:], row.Hash) != 1 {
		return caller{}, invalidToken
	}
	if !tokenValid(row, now) {
		return caller{}, expiredToken
	}
	return caller{
		kind: fsm.ActorToken, id: row.ID, name: row.Name, role: row.Role, expires: row.Expires.Time(), secret: text, scope: scopeOf(row),
	}, ""
}

// maxCachedTokens bounds the tokenCache.
const maxCachedTokens = 1024

// tokenCache keeps the proofs of tokens that were valid once, so that their text is not parsed with
// every request. Whether a token is still valid is read from the state each time. Texts are kept as
// hashes. The zero value is ready for use.
type tokenCache struct {
	mu     sync.RWMutex
	proofs map[[sha256.Size]byte]tokenProof
}

// check looks a token up. why is "" if it is valid.
func (k *tokenCache) check(v fsm.View, text string, now time.Time) (who caller, why string) {
	sum := sha256.Sum256([]byte(text))
	k.mu.RLock()
	p, ok := k.proofs[sum]
	k.mu.RUnlock()
	if ok {
		return p.check(v, text, now)
	}
	t, err := pki.ParseAPIToken(text)
	if err != nil {
		return caller{}, invalidToken
	}
	p = tokenProof{t.ID(), t.Hash()}
	if who, why = p.check(v, text, now); why == "" {
		k.add(sum, p)
	}
	return who, why
}

func (k *tokenCache) add(sum [sha256.Size]byte, p tokenProof) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.proofs == nil || len(k.proofs) >= maxCachedTokens {
		k.proofs = map[[sha256.Size]byte]tokenProof{}
	}
	k.proofs[sum] = p
}

func tokenValid(row *fsm.Token, now time.Time) bool {
	return row != nil && row.Revoked == 0 && (row.Expires == 0 || fsm.StampOf(now) < row.Expires)
}

func unauthenticated(detail string) *api.Problem {
	return problem(http.StatusUnauthorized, api.CodeUnauthenticated, detail,
		"pass a token in USHER_TOKEN or with --token-file; to create one, run this on a node: usher token create")
}

// socketUser is the user that ConnContext found at the other end of a socket connection.
type socketUser struct {
	name string
	role fsm.Role
	err  error
}

type socketKey struct{}

func socketCaller(r *http.Request) (caller, error) {
	u, ok := r.Context().Value(socketKey{}).(socketUser)
	if !ok || u.err != nil || u.name == "" {
		return caller{}, problem(http.StatusForbidden, api.CodeDenied, "only root, the agent's own user and members of --socket-group may use the socket",
			"run this as one of them, or use --address http://... with a token")
	}
	return caller{kind: fsm.ActorLocal, id: u.name, role: u.role}, nil
}

// Rate limits for requests with invalid tokens.
const (
	maxAuthFailures     = 10
	authFailureWindow   = time.Minute
	maxFailingAddresses = 4096
)

// failureLimiter counts invalid tokens per address and throttles clients that send many. Valid tokens are always accepted: 192
// random bits cannot be guessed, and blocking a shared address (a proxy or loopback) would lock out the operators.
type failureLimiter struct {
	now   func() time.Time
	mu    sync.Mutex
	table map[netip.Addr]*authFailures
}

type authFailures struct {
	count int
	until time.Time // end of the window
}

func newFailureLimiter(now func() time.Time) *failureLimiter {
	return &failureLimiter{now: now, table: map[netip.Addr]*authFailures{}}
}

// count records an invalid token from host:port and returns how long such requests get status 429. It returns zero for the first
// ten failures in a window.
func (l *failureLimiter) count(remote string) time.Duration {
	key, now := limitedAddress(remote), l.now()
	l.mu.Lock()
	defer l.mu.Unlock()
	g := l.table[key]
	if g == nil || !now.Before(g.until) {
		l.makeRoom(now)
		g = &authFailures{until: now.Add(authFailureWindow)}
		l.table[key] = g
	}
	if g.count++; g.count <= maxAuthFailures {
		return 0
	}
	return g.until.Sub(now)
}

// makeRoom keeps the table bounded. It evicts expired entries first, and then the oldest one.
func (l *failureLimiter) makeRoom(now time.Time) {
	if len(l.table) < maxFailingAddresses {
		return
	}
	var oldest netip.Addr
	var until time.Time
	for a, g := range l.table {
		if !now.Before(g.until) {
			delete(l.table, a)
		} else if until.IsZero() || g.until.Before(until) {
			oldest, until = a, g.until
		}
	}
	if len(l.table) >= maxFailingAddresses {
		delete(l.table, oldest)
	}
}

// limitedAddress returns the rate limiter's key for a client. For IPv6 it is the whole /64, because one machine can use any address
// in it. All unparsable addresses share one key.
func limitedAddress(remote string) netip.Addr {
	ap, err := netip.ParseAddrPort(remote)
	if err != nil {
		return netip.Addr{}
	}
	return clientaddr.Key(ap.Addr())
}

func isLoopback(remote string) bool {
	ap, err := netip.ParseAddrPort(remote)
	return err == nil && ap.Addr().Unmap().IsLoopback()
}

// lacksRole refuses a caller whose role is not sufficient, and names the roles that are.
func lacksRole(needs, has fsm.Role) *api.Problem {
	var able []string
	for _, r := range fsm.Roles() {
		if r.Includes(needs) {
			able = append(able, string(r))
		}
	}
	roles := able[0]
	if n := len(able) - 1; n > 0 {
		roles = strings.Join(able[:n], ", ") + " or " + able[n]
	}
	return problem(http.StatusForbidden, api.CodeDenied, "this request needs the role "+roles+", but you have the role "+string(has),
		"use sudo on a node, or a token with such a role: sudo usher token create NAME --role "+able[0])
}

// tokenUses records when and from where each token was last used at this node. The zero value is
// ready for use.
type tokenUses struct {
	mu   sync.Mutex
	last map[string]fsm.Use // by token ID
}

func (u *tokenUses) record(id, from string, at time.Time) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.last == nil {
		u.last = map[string]fsm.Use{}
	}
	u.last[id] = fsm.Use{ID: id, At: fsm.StampOf(at), From: from}
}

// pending returns the uses that are not in the state yet, sorted by token ID. It returns nil unless at least one of them is newer
// than the stored use by behind or more. It drops uses that the state already has, and uses of unknown tokens.
func (u *tokenUses) pending(v fsm.View, behind time.Duration) []fsm.Use {
	u.mu.Lock()
	defer u.mu.Unlock()
	var out []fsm.Use
	due := false
	for id, use := range u.last {
		known := fsm.Stamp(0)
		if row := v.TokenUse(id); row != nil {
			known = row.At
		}
		if use.At <= known || v.Token(id) == nil {
			delete(u.last, id)
			continue
		}
		due = due || use.At >= known.Add(behind)
		out = append(out, use)
	}
	if !due {
		return nil
	}
	slices.SortFunc(out, func(a, b fsm.Use) int { return cmp.Compare(a.ID, b.ID) })
	return out[:min(len(out), fsm.MaxEntryItems)] // The next call returns the rest.
}

// TokenUses returns the latest uses of API tokens on this node that are not in the state yet, up to the capacity of a fsm.NoteUses.
// It returns nil unless at least one of them is newer than the stored use by behind or more.
func (s *Server) TokenUses(v fsm.View, behind time.Duration) []fsm.Use {
	return s.tokenUses.pending(v, behind)
}

// recordTokenUse records the use of a token, and adds the client's address to a caller over TCP.
func (c *call) recordTokenUse(who caller) caller {
	if who.kind == fsm.ActorLocal {
		return who
	}
	if from, _, err := net.SplitHostPort(c.r.RemoteAddr); err == nil {
		who.from = from
	}
	if who.kind == fsm.ActorToken {
		c.s.tokenUses.record(who.id, who.from, c.now())
	}
	return who
}

// parseAddress normalizes a client address that another agent sent; "" if it is not valid.
func parseAddress(s string) string {
	a, err := netip.ParseAddr(s)
	if err != nil {
		return ""
	}
	return a.WithZone("").String()
}

func whoami(c *call) (api.Whoami, error) {
	if err := c.waitForIndex(); err != nil {
		return api.Whoami{}, err
	}
	v, err := c.readLocal()
	c.stale, c.age = false, 0 // the token has just been checked
	if err != nil {
		return api.Whoami{}, err
	}
	kind := "token"
	switch c.caller.kind {
	case fsm.ActorLocal:
		kind = "local"
	case fsm.ActorUser:
		kind = "user"
	}
	out := api.Whoami{
		Kind: kind, ID: c.caller.id, Name: c.caller.name, Role: string(c.caller.role), Rule: c.caller.rule, Expires: c.caller.expires, Node: refOf(v, c.self()),
	}
	if s := c.caller.scope; s != nil {
		out.Documents, out.Tags, out.Tasks = s.Documents, s.Tags, s.Tasks
	}
	return out, nil
}
