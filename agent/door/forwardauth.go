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
	"github.com/ushercluster/usher/agent/door/portal"
)

// Where a service says who may come in, the door at which a user arrives asks it about each request. Reading a request waits for
// nobody: it leaves problemUnasked, which keeps the request from the fast path and from every engine, and the slow path asks.

const codeForwardAuth = "forward_auth"

var (
	problemUnasked = &problem{
		Status: http.StatusServiceUnavailable, Code: "forward_auth_away", heading: "Signing in does not work now", retry: 5 * time.Second,
		Title: "The service that says who may come in has not answered as it should. Please try again, or tell whoever runs this site.",
	}
	problemOtherHost = &problem{
		Status: http.StatusNotFound, Code: "forward_auth_host", heading: "There is nothing at this address",
		Title: "This site is not served by that name. Whoever runs it can add the name to user.forward_hosts.",
	}
)

// authService is a service with what the door has to know beside it.
type authService struct {
	*forwardauth.Service
	hosts  []string // of the default application
	fields []string // by which it speaks of users, as foldName has them

	damp logs.Damper
	told toldGroups
}

// UserService has a service asked about each request. hosts are the names of the default application, in lower case; the others
// have theirs.
func UserService(s *forwardauth.Service, hosts []string) UserSettings {
	return UserSettings{service: &authService{Service: s, hosts: hosts, fields: IdentityHeaders(s.Fields()...).names}}
}

// speaksIn reports whether engines may take a field for the service's word on the user, or serve another path by it than the
// service was asked about.
func (s *authService) speaksIn(name []byte) bool {
	return renamesPath(name) || slices.ContainsFunc(s.fields, func(folded string) bool { return sameName(name, folded) })
}

// hostForService is the host that the request is for, in one spelling; false if it is none of the application's. Services
// judge by the host, and the default application gets whatever no other one has: a user could name one at which the service
// lets everybody in.
func (r *request) hostForService() (string, bool) {
	name, port := string(r.client.host), ""
	if at := strings.LastIndexByte(name, ':'); at > strings.LastIndexByte(name, ']') {
		name, port = name[:at], name[at:]
		if _, err := strconv.ParseUint(port[1:], 10, 16); err != nil {
			return "", false
		}
	}
	name = strings.ToLower(strings.TrimSuffix(name, "."))
	if strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789.-_") != "" { // some proxies pass on what anybody writes
		return "", false
	}
	own := r.set.Application.Name != "" || slices.ContainsFunc(r.set.User.service.hosts, func(pattern string) bool { return fitsHost(pattern, name) })
	return name + port, own
}

// questionForService is the request as the service is to judge it, or the problem why it could not.
func (x *exchange) questionForService() (*forwardauth.Question, *problem) {
	r := x.req
	host, ok := r.hostForService()
	if !ok {
		return nil, problemOtherHost
	}
	r.asked.Documents = r.asked.Documents[:0]
	if !r.readAsked() || bytes.IndexByte(r.Path, '\\') >= 0 { // /public/../admin must not be judged as public
		return nil, problemTwoWays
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
		Method: x.r.Method, Secure: r.client.secure, Host: host, Target: target, Client: string(r.client.addr.text), ID: string(r.id),
		Cookies: cookies, Header: x.r.Header,
	}, nil
}

// askService finds out whether the request may come in, and whose it is. It returns false when the request has been answered.
func (x *exchange) askService() bool {
	s := x.set.User.service
	if x.req.target == toPortal && x.req.page.Public() {
		return true
	}
	q, pr := x.questionForService()
	if pr != nil {
		x.refuse(pr)
		return false
	}
	a, err := s.Ask(x.r.Context(), q)
	switch {
	case err != nil && x.r.Context().Err() != nil: // the user has gone
		x.reply.broken = true
		return false
	case err != nil:
		if show, hidden := s.damp.See("", x.d.cfg.Now()); show {
			x.d.log.Warn().Err(err).Str("application", x.set.Application.Name).Uint64("not_shown", hidden).
				Msg("nobody comes in, because the service in user.forward_url does not decide")
		}
		x.refuse(problemUnasked)
		return false
	}
	x.reply.cookies = slices.DeleteFunc(a.Cookies, setsReserved[string])
	if a.Refusal != nil {
		x.passRefusal(a.Refusal)
		return false
	}
	x.believeService(a)
	return true
}

// serviceWord is what a service has said of a request that it lets in.
type serviceWord struct {
	in     func(group string) bool // in the form of grant.Group
	header http.Header             // for the engine
}

// believeService does what readUser does once the user is known.
func (x *exchange) believeService(a *forwardauth.Answer) {
	groups := make(map[string]bool, len(a.Groups))
	for _, g := range a.Groups {
		groups[grant.Group(g)] = true
	}
	r, s := x.req, x.set.User.service
	x.vouched = &serviceWord{in: func(g string) bool { return groups[g] }, header: a.Header}
	r.refused, r.user, r.groups, x.user = nil, []byte(a.User), r.set.Assertion.groupsOf(x.vouched.in), a.User
	if a.User != "" && s.KnowsGroups() && x.d.cfg.Member != nil && s.told.isNews(a.User, a.Groups, r.began) {
		x.tellGroups(a.User, a.Groups)
	}
	if r.set.Grants != nil {
		r.may = r.set.Grants.Holder(a.User, x.vouched.in)
	}
	if r.target != toEngine {
		return
	}
	r.readDocument()
	if r.set.Grants != nil {
		r.asked.Documents = r.asked.Documents[:0]
		x.d.judge(r)
	}
	if x.document = string(r.document); r.set.Guard != nil {
		x.d.guard(r)
	}
}

// addVouched gives the engine what the service has said for it. What the user wrote in these fields is gone: see speaksIn.
func (x *exchange) addVouched() {
	if x.vouched == nil {
		return
	}
	for name, values := range x.vouched.header {
		if !x.set.assertsIn([]byte(name)) && !changes(x.set.Application.Request, []byte(name)) {
			x.header[name] = values
		}
	}
}

// tellVouchedOpening is tellOpening for a user whom a service has named.
func (x *exchange) tellVouchedOpening() {
	if x.vouched != nil && x.user != "" && x.d.cfg.Member != nil {
		x.tellMember(Membership{User: x.user, In: x.vouched.in, Opens: true})
	}
}

// passRefusal gives the user the service's answer.
func (x *exchange) passRefusal(no *forwardauth.Refusal) {
	x.d.metrics.refuse(codeForwardAuth)
	if no.Status == http.StatusForbidden { // the others ask to sign in
		x.req.readDocument()
		x.document = string(x.req.document)
		if x.d.turned.add("", x.document, "The service in user.forward_url has refused it.", x.d.cfg.Now()) {
			x.record(audit.Refused, "", codeForwardAuth)
		}
	}
	h := x.reply.w.Header()
	h[fieldPolicy] = []string{} // the page is the service's, which the door's policy would break
	maps.Copy(h, no.Header)
	h.Set(fieldError, codeForwardAuth)
	h.Set(fieldRequestID, string(x.req.id))
	kind := no.Header.Get("Content-Type")
	if kind == "" {
		kind = "text/plain; charset=utf-8"
	}
	x.reply.send(no.Status, kind, no.Body)
}

// addCookies adds those of a service to the head of whatever answer the user gets: services renew theirs as users work.
func (p *reply) addCookies(h http.Header) {
	if len(p.cookies) > 0 {
		h["Set-Cookie"] = slices.Concat(h["Set-Cookie"], p.cookies)
	}
}

const (
	maxToldGroups = 1 << 16
	// tellGroupsAgain is after how long the same groups are news again: another door may have heard of others meanwhile.
	tellGroupsAgain = 10 * time.Minute
)

// toldGroups remembers in which groups users were, so that the cluster does not hear of it at each request. The zero value is ready.
type toldGroups struct {
	mu    sync.Mutex
	users map[uint64]toldGroup // by hashes of names
}

type toldGroup struct {
	groups uint64 // the sum of their hashes: services name them in any order
	at     time.Time
}

// isNews notes a user's groups, and reports whether they are to be told.
func (t *toldGroups) isNews(user string, groups []string, now time.Time) bool {
	key, sum := maphash.String(documentSeed, user), uint64(0)
	for _, g := range groups {
		sum += maphash.String(documentSeed, g)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if old, ok := t.users[key]; ok && old.groups == sum && now.Sub(old.at) < tellGroupsAgain {
		return false
	}
	if t.users == nil || len(t.users) >= maxToldGroups {
		t.users = map[uint64]toldGroup{}
	}
	t.users[key] = toldGroup{sum, now}
	return true
}
