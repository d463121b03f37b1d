package door

import (
	"bytes"
	"hash/maphash"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/auth/forwardauth"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/door/internal/hostname"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/portal"
	"github.com/ushercluster/usher/agent/door/signin"
)

// With forward authentication, the entry door asks an external service about every request. The request reader never blocks, so it
// only sets problemAuthPending. That keeps the request off the fast path and away from engines until the slow path has called the
// service.

const codeForwardAuth = "forward_auth"

var (
	problemAuthPending = &page.Problem{
		Status: http.StatusServiceUnavailable, Code: "forward_auth_away", Heading: "Sign-in is temporarily unavailable",
		RetryAfter: 5 * time.Second,
		Title:      "The authentication service did not respond correctly. Please try again or contact your administrator.",
	}
	problemOtherHost = &page.Problem{
		Status: http.StatusNotFound, Code: "forward_auth_host", Heading: "Site not found",
		Title: "This site is not available under this host name. An administrator can add the name to user.forward_hosts.",
	}
)

// authService is a forward authentication service with the door's state for it.
type authService struct {
	*forwardauth.Service
	hosts  []string // hosts of the default application and of fsm.AnyHost
	fields []string // the service's identity headers, normalized by foldName

	damp     logs.Damper
	reported reportedGroups
}

// UserService returns settings that authenticate each request with s. hosts are the lowercase host names of the default
// application, and those that fsm.AnyHost may match. Other applications use their own hosts.
func UserService(s *forwardauth.Service, hosts []string) UserSettings {
	return UserSettings{service: &authService{Service: s, hosts: hosts, fields: IdentityHeaders(s.Fields()...).names}}
}

// controlsHeader reports whether an engine might mistake a header for one of the service's, or use it to serve a different path
// than the service authorized.
func (s *authService) controlsHeader(name []byte) bool {
	return renamesPath(name) || slices.ContainsFunc(s.fields, func(folded string) bool { return sameName(name, folded) })
}

// hostForService returns the request's normalized host and reports whether it belongs to the application. The check matters because
// services authorize by host, and the default application and fsm.AnyHost get all unclaimed hosts: a user could otherwise name a host
// for which the service allows everyone.
func (r *request) hostForService() (string, bool) {
	name, port := string(r.client.host), ""
	if at := strings.LastIndexByte(name, ':'); at > strings.LastIndexByte(name, ']') { // a colon inside an IPv6 address starts no port
		name, port = name[:at], name[at:]
		if _, err := strconv.ParseUint(port[1:], 10, 16); err != nil {
			return "", false
		}
	}
	name = strings.ToLower(strings.TrimSuffix(name, "."))
	// Reject characters that no host name has, because some proxies forward whatever the client sent.
	if strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789.-_") != "" {
		return "", false
	}

	isListed := slices.ContainsFunc(r.set.User.service.hosts, func(pattern string) bool { return hostname.Matches(pattern, name) })
	return name + port, isListed || r.set.Application.listsHost(name)
}

// authRequest builds the request to the service, or returns why the user's request is refused.
func (x *exchange) authRequest() (*forwardauth.Question, *page.Problem) {
	r := x.req
	host, ok := r.hostForService()
	if !ok {
		return nil, problemOtherHost
	}
	r.access.Documents = r.access.Documents[:0]
	if !r.readAccess() || bytes.IndexByte(r.Path, '\\') >= 0 { // /public/../admin must not be authorized as public
		return nil, page.AmbiguousURL
	}
	target := string(r.wholePath())
	if r.Query != nil {
		target += "?" + string(r.Query)
	}
	var cookies []string
	for _, line := range r.otherCookies() {
		for pair := range strings.SplitSeq(line, ";") {
			if name, _, _ := pairName(pair); name != "" && name != portal.MarksCookie {
				cookies = append(cookies, strings.Trim(pair, " \t"))
			}
		}
	}
	return &forwardauth.Question{
		Method: x.r.Method, Secure: r.client.secure, Host: host, Target: target, Client: string(r.client.addr.Text), ID: string(r.id),
		Cookies: cookies, Header: x.r.Header,
	}, nil
}

// callAuthService asks the service to authenticate and authorize the request. It returns false if it has already ended the request.
func (x *exchange) callAuthService() bool {
	s := x.set.User.service
	if x.req.target == toPortal && x.req.page.Public() {
		return true
	}
	q, pr := x.authRequest()
	if pr != nil {
		x.refuse(pr)
		return false
	}
	a, err := s.Ask(x.r.Context(), q)
	switch {
	case err != nil && x.r.Context().Err() != nil: // the client has disconnected
		x.reply.broken = true
		return false
	case err != nil:
		if show, hidden := s.damp.See("", x.d.cfg.Now()); show {
			x.d.log.Warn().Err(err).Str("application", x.set.Application.Name).Uint64("not_shown", hidden).
				Msg("refusing all requests because the service in user.forward_url returns no decision")
		}
		x.refuse(problemAuthPending)
		return false
	}
	x.reply.cookies = slices.DeleteFunc(a.Cookies, setsReserved[string])
	if a.Refusal != nil {
		x.forwardRefusal(a.Refusal)
		return false
	}
	x.applyAuthResult(a)
	return true
}

// authResult is the service's response to a request that it allows.
type authResult struct {
	in     func(group string) bool // takes a name normalized by grant.Group
	header http.Header             // for the engine
}

// applyAuthResult adopts the user that the service named, and then runs the remaining steps of readUser.
func (x *exchange) applyAuthResult(a *forwardauth.Answer) {
	groups := make(map[string]bool, len(a.Groups))
	for _, g := range a.Groups {
		groups[grant.Group(g)] = true
	}
	r, s := x.req, x.set.User.service
	x.auth = &authResult{in: func(g string) bool { return groups[g] }, header: a.Header}
	r.refused, r.user, r.groups, x.user = nil, []byte(a.User), r.set.Assertion.groupsOf(x.auth.in), a.User
	r.inGroup = x.auth.in
	if a.User != "" && s.KnowsGroups() && x.d.cfg.Member != nil && s.reported.needsReport(a.User, a.Groups, r.began) {
		x.d.signIn.ReportGroups(x.r.Context(), a.User, a.Groups)
	}
	if r.set.Grants != nil {
		r.grants = r.set.Grants.Holder(a.User, x.auth.in)
	}
	if r.target != toEngine {
		return
	}
	r.readDocument()
	if r.set.Grants != nil {
		r.access.Documents = r.access.Documents[:0]
		r.authorize(x.d.cfg.Rules)
	}
	if x.document = string(r.document); r.set.Guard != nil {
		x.d.guard(r)
	}
}

// addAuthHeaders adds the service's headers to the request for the engine. The client's own values were already removed; see
// controlsHeader.
func (x *exchange) addAuthHeaders() {
	if x.auth == nil {
		return
	}
	for name, values := range x.auth.header {
		if !x.set.assertsIn([]byte(name)) && !changes(x.set.Application.Request, []byte(name)) {
			x.header[name] = values
		}
	}
}

// reportAuthOpening is reportOpening for a user whom a service has named.
func (x *exchange) reportAuthOpening() {
	if x.auth != nil && x.user != "" && x.d.cfg.Member != nil {
		x.d.signIn.ReportMembership(x.r.Context(), signin.Membership{User: x.user, In: x.auth.in, Opens: true})
	}
}

// forwardRefusal forwards the service's refusal to the user.
func (x *exchange) forwardRefusal(no *forwardauth.Refusal) {
	x.d.metrics.refuse(codeForwardAuth)
	if no.Status == http.StatusForbidden { // Only a 403 is recorded as a denial. Other statuses merely ask the user to sign in.
		x.req.readDocument()
		x.document = string(x.req.document)
		if x.turnAway(&page.Problem{Reason: "The service in user.forward_url denied the request."}) {
			x.record(audit.Refused, "", codeForwardAuth)
		}
	}
	h := x.reply.w.Header()
	h[page.HeaderCSP] = []string{} // omit the door's security policy, which would break the service's page
	maps.Copy(h, no.Header)
	h.Set(page.HeaderError, codeForwardAuth)
	h.Set(page.HeaderRequestID, string(x.req.id))
	kind := no.Header.Get("Content-Type")
	if kind == "" {
		kind = "text/plain; charset=utf-8"
	}
	x.reply.send(no.Status, kind, no.Body)
}

// addCookies adds the authentication service's cookies to a response. Services renew their cookies while users are active.
func (p *reply) addCookies(h http.Header) {
	if len(p.cookies) > 0 {
		h["Set-Cookie"] = slices.Concat(h["Set-Cookie"], p.cookies)
	}
}

const (
	maxReportedUsers = 1 << 16
	// reportGroupsEvery is how soon unchanged groups are reported again, because another door may have reported different ones
	// meanwhile.
	reportGroupsEvery = 10 * time.Minute
)

// reportedGroups remembers the groups last reported for each user, so that they are not reported on every request. The zero value is
// ready to use.
type reportedGroups struct {
	mu    sync.Mutex
	users map[uint64]groupReport // keyed by the hash of the user name
}

type groupReport struct {
	groups uint64 // sum of the group hashes, because services list groups in any order
	at     time.Time
}

var groupSeed = maphash.MakeSeed()

// needsReport records a user's groups and reports whether the cluster should be notified.
func (t *reportedGroups) needsReport(user string, groups []string, now time.Time) bool {
	key, sum := maphash.String(groupSeed, user), uint64(0)
	for _, g := range groups {
		sum += maphash.String(groupSeed, g)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if old, ok := t.users[key]; ok && old.groups == sum && now.Sub(old.at) < reportGroupsEvery {
		return false
	}
	if t.users == nil || len(t.users) >= maxReportedUsers {
		t.users = map[uint64]groupReport{}
	}
	t.users[key] = groupReport{sum, now}
	return true
}
