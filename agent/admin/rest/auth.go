package rest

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
	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Caller is the authenticated client of a request.
type Caller struct {
	Kind    fsm.ActorKind
	ID      string // token ID, user name on the socket, or PROVIDER/NAME
	Name    string // name of the token or the user
	Role    fsm.Role
	Rule    string // the entry of sign_in.roles that gives a user the role
	Expires time.Time
	Secret  string // the token or the cookie's value, which the leader checks again
	Scope   *Scope // the token's limits; nil if it has none
	from    string // the caller's address, if it came over TCP

	Peer  peer.ID // the calling node, on internal routes
	class peer.Class

	SignIn SignIn // nil for a plain API token, and for users of the socket
}

// SignIn is the sign-in of a browser or a terminal.
type SignIn interface {
	// Recheck returns an error if, in the state v, the sign-in has ended or no longer gives the role who.Role.
	Recheck(who Caller, v fsm.View, now time.Time) error
}

// SignIns checks the credentials that are not API tokens.
type SignIns interface {
	// Authenticate identifies the user of the request's sign-in cookie, and may renew the cookie. found is false if there is none.
	Authenticate(c *Call, v fsm.View) (who Caller, found bool, err error)
	// Check checks the value of a sign-in cookie, or a token from usher login. found is false if text is neither. why is "" if
	// it is valid.
	Check(v fsm.View, text string, now time.Time) (who Caller, why string, found bool)
}

// Actor returns the caller as the audit log records it. via is the node that received the request.
func (a Caller) Actor(via peer.ID) fsm.Actor {
	return fsm.Actor{Kind: a.Kind, ID: a.ID, Via: via, From: a.from}
}

// CheckStillValid checks the caller's token or sign-in again, against a newer state.
func (a Caller) CheckStillValid(v fsm.View, now time.Time) error {
	if a.Kind == fsm.ActorToken && !TokenValid(v.Token(a.ID), now) {
		return Unauthenticated(InvalidToken)
	}
	if a.SignIn != nil {
		return a.SignIn.Recheck(a, v, now)
	}
	return nil
}

// authenticate identifies the caller. On the socket, that is the operating system's user. Over TCP, even on loopback, it is the
// owner of the bearer token or sign-in cookie.
func (c *Call) authenticate() (Caller, error) {
	if c.Origin == OriginSocket {
		return socketCaller(c.Request)
	}

	v, err := c.ViewForCredentials()
	if err != nil {
		return Caller{}, err
	}

	who, err := c.authenticateTCP(v)
	// Remember the revision, so that authorizeView can skip a second check against the same state.
	if err == nil && !v.Cached() {
		c.authRevision = v.Revision()
	}
	return who, err
}

// ViewForCredentials returns the state against which credentials are checked. It fails while the node replays the cluster's history,
// in which revoked tokens are still valid.
func (c *Call) ViewForCredentials() (fsm.View, error) {
	if c.s.cfg.Opened != nil {
		select {
		case <-c.s.cfg.Opened:
		default:
			return fsm.View{}, fsm.ErrNoState
		}
	}
	return c.s.cfg.Backend.View(), nil
}

// authenticateTCP checks the request's bearer token or, without an Authorization header, its sign-in cookie.
func (c *Call) authenticateTCP(v fsm.View) (Caller, error) {
	text, given := Bearer(c.Request.Header)
	if !given {
		if who, found, err := c.s.cfg.SignIns.Authenticate(c, v); found {
			return who, err
		}
		c.s.stats.refused.WithLabelValues("no_token").Inc()
		return Caller{}, Unauthenticated("this request needs an API token")
	}
	who, why := c.s.checkBearer(v, text, c.Now())
	if why != "" {
		return Caller{}, c.RejectCredential(why)
	}
	return who, nil
}

// checkBearer checks an API token or a token from usher login. The value of a sign-in cookie is not a valid bearer token.
func (s *Server) checkBearer(v fsm.View, text string, now time.Time) (who Caller, why string) {
	if strings.HasPrefix(text, api.LoginPrefix) {
		return s.CheckCredential(v, text, now)
	}
	return s.tokens.check(v, text, now)
}

// CheckCredential checks a token or the value of a sign-in cookie, such as one that a follower has forwarded. why is "" if it
// is valid.
func (s *Server) CheckCredential(v fsm.View, text string, now time.Time) (who Caller, why string) {
	if who, why, found := s.cfg.SignIns.Check(v, text, now); found {
		return who, why
	}
	return s.tokens.check(v, text, now)
}

// CheckAPIToken checks an API token. why is "" if it is valid.
func (c *Call) CheckAPIToken(v fsm.View, text string) (who Caller, why string) {
	return c.s.tokens.check(v, text, c.Now())
}

// RejectCredential returns the error for an invalid token or sign-in cookie, and counts the failure against the client's address.
func (c *Call) RejectCredential(why string) error {
	c.s.stats.refused.WithLabelValues("wrong_token").Inc()
	if wait := c.s.failures.count(c.Request.RemoteAddr); wait > 0 {
		p := NewProblem(http.StatusTooManyRequests, api.CodeTooMany, "too many invalid tokens came from this address",
			"wait, then try again with a valid one")
		p.RetryAfter = int(wait/time.Second) + 1
		return p
	}
	return Unauthenticated(why)
}

// Bearer returns the token in the Authorization header (RFC 6750). Another scheme, or more than one header, is treated as an
// invalid token.
func Bearer(h http.Header) (token string, given bool) {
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
	InvalidToken = "the token is not valid"
	expiredToken = "the token has expired or was revoked"
)

// TokenProof is a parsed token: its ID and the hash that the state must have.
type TokenProof struct {
	ID   string
	Hash [32]byte
}

// Check compares the proof with the stored token and returns its owner. why is "" if the token is valid.
func (p TokenProof) Check(v fsm.View, text string, now time.Time) (who Caller, why string) {
	row := v.Token(p.ID)
	if row == nil || subtle.ConstantTimeCompare(p.Hash[:], row.Hash) != 1 {
		return Caller{}, InvalidToken
	}
	if row.SuspendedWith != 0 && row.Revoked == 0 {
		return Caller{}, "the token is suspended, because its user was disabled"
	}
	if !TokenValid(row, now) {
		return Caller{}, expiredToken
	}
	return Caller{
		Kind: fsm.ActorToken, ID: row.ID, Name: row.Name, Role: row.Role, Expires: row.Expires.Time(), Secret: text, Scope: scopeOf(row),
	}, ""
}

// maxCachedTokens is the number of proofs at which the tokenCache is emptied.
const maxCachedTokens = 1024

// tokenCache keeps the proofs of tokens that were valid once, so that their text is not parsed with
// every request. Whether a token is still valid is read from the state each time. Texts are kept as
// hashes. The zero value is ready for use.
type tokenCache struct {
	mu     sync.RWMutex
	proofs map[[sha256.Size]byte]TokenProof
}

// check validates an API token against the state and returns its owner. It parses the token only if its proof is not cached. why is
// "" if the token is valid.
func (k *tokenCache) check(v fsm.View, text string, now time.Time) (who Caller, why string) {
	sum := sha256.Sum256([]byte(text))
	k.mu.RLock()
	p, ok := k.proofs[sum]
	k.mu.RUnlock()
	if ok {
		return p.Check(v, text, now)
	}
	t, err := pki.ParseAPIToken(text)
	if err != nil {
		return Caller{}, InvalidToken
	}
	p = TokenProof{t.ID(), t.Hash()}
	// Only valid tokens are cached, so that clients without one cannot evict them.
	if who, why = p.Check(v, text, now); why == "" {
		k.add(sum, p)
	}
	return who, why
}

func (k *tokenCache) add(sum [sha256.Size]byte, p TokenProof) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.proofs == nil || len(k.proofs) >= maxCachedTokens {
		k.proofs = map[[sha256.Size]byte]TokenProof{}
	}
	k.proofs[sum] = p
}

// TokenValid reports whether a token exists, is not suspended, and has neither expired nor been revoked.
func TokenValid(row *fsm.Token, now time.Time) bool {
	if row == nil {
		return false
	}
	hasExpired := row.Expires != 0 && fsm.StampOf(now) >= row.Expires
	return row.Revoked == 0 && row.SuspendedWith == 0 && !hasExpired
}

// Unauthenticated returns the problem for missing or invalid credentials (401).
func Unauthenticated(detail string) *api.Problem {
	return NewProblem(http.StatusUnauthorized, api.CodeUnauthenticated, detail,
		"pass a token in USHER_TOKEN or with --token-file; to create one, run this on a node: usher token create")
}

// socketUser is the user that ConnContext found at the other end of a socket connection.
type socketUser struct {
	name    string
	role    fsm.Role
	err     error
	relayed bool // the socket is another node's
}

type socketKey struct{}

func socketCaller(r *http.Request) (Caller, error) {
	u, ok := r.Context().Value(socketKey{}).(socketUser)
	if !ok || u.err != nil || u.name == "" {
		return Caller{}, NewProblem(http.StatusForbidden, api.CodeDenied,
			"only root, the agent's own user and members of --socket-group may use the socket",
			"run this as one of them, or use --address http://... with a token")
	}
	return Caller{Kind: fsm.ActorLocal, ID: u.name, Role: u.role}, nil
}

// Rate limits for requests with invalid tokens.
const (
	MaxAuthFailures     = 10
	AuthFailureWindow   = time.Minute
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
	until time.Time // when the current window ends, and count starts again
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
		g = &authFailures{until: now.Add(AuthFailureWindow)}
		l.table[key] = g
	}
	if g.count++; g.count <= MaxAuthFailures {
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

// lacksRole returns the problem for a caller whose role is not sufficient. The problem names the roles that would be.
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
	return NewProblem(http.StatusForbidden, api.CodeDenied, "this request needs the role "+roles+", but you have the role "+string(has),
		"use "+hint.Local().Privileged+" on a node, or a token with such a role: "+
			hint.Local().Sudo+"usher token create NAME --role "+able[0])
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
// than the stored use by at least the duration behind. It drops uses that the state already has, and uses of unknown tokens.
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
	return out[:min(len(out), fsm.MaxEntryItems)] // One command holds only this many uses. The next call returns the rest.
}

// TokenUses returns the latest uses of API tokens on this node that are not in the state yet, up to the capacity of a fsm.NoteUses.
// It returns nil unless at least one of them is newer than the stored use by at least the duration behind.
func (s *Server) TokenUses(v fsm.View, behind time.Duration) []fsm.Use {
	return s.tokenUses.pending(v, behind)
}

// recordTokenUse records the use of a token, and adds the client's address to a caller over TCP.
func (c *Call) recordTokenUse(who Caller) Caller {
	if who.Kind == fsm.ActorLocal {
		return who
	}
	if from, _, err := net.SplitHostPort(c.Request.RemoteAddr); err == nil {
		who.from = from
	}
	if who.Kind == fsm.ActorToken {
		c.s.tokenUses.record(who.ID, who.from, c.Now())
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

// Whoami describes the caller. It needs no quorum.
func Whoami(c *Call) (api.Whoami, error) {
	if err := c.waitForIndex(); err != nil {
		return api.Whoami{}, err
	}
	v, err := c.readLocal()
	c.Stale, c.Age = false, 0 // The response is not stale, because the token has just been checked.
	if err != nil {
		return api.Whoami{}, err
	}
	kind := "token"
	switch c.Caller.Kind {
	case fsm.ActorLocal:
		kind = "local"
	case fsm.ActorUser:
		kind = "user"
	}
	out := api.Whoami{
		Kind: kind, ID: c.Caller.ID, Name: c.Caller.Name, Role: string(c.Caller.Role), Rule: c.Caller.Rule, Expires: c.Caller.Expires,
		Node: RefOf(v, c.Self()), AgentLevel: fsm.FeatureLevel,
	}
	if s := c.Caller.Scope; s != nil {
		out.Documents, out.Tags, out.Tasks = s.Documents, s.Tags, s.Tasks
	}
	return out, nil
}
