package door

import (
	"crypto/sha256"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/base/clientaddr"
	"github.com/ushercluster/usher/agent/door/page"
)

// GuardSettings restrict the methods and the rate of users' requests. NewGuard creates them.
type GuardSettings struct {
	methods []string
	method  *page.Problem // the error page that lists the allowed methods; nil allows all
	every   time.Duration // interval between the requests of one user; 0 for no limit
	burst   time.Duration // how far a user may run ahead of that rate
}

// NewGuard returns settings that allow only the given methods, and perMinute requests per user with bursts of up to burst. An empty
// list allows all methods, and a perMinute of 0 any rate. It returns nil if nothing is restricted.
func NewGuard(methods []string, perMinute, burst int) *GuardSettings {
	if len(methods) == 0 && perMinute <= 0 {
		return nil
	}
	s := &GuardSettings{}
	if len(methods) > 0 {
		if slices.Contains(methods, http.MethodGet) && !slices.Contains(methods, http.MethodHead) {
			methods = append(slices.Clip(methods), http.MethodHead)
		}
		pr := *page.MethodNotAllowed
		pr.Allow = strings.Join(methods, ", ")
		s.methods, s.method = methods, &pr
	}
	if perMinute > 0 {
		s.every = time.Minute / time.Duration(perMinute)
		s.burst = s.every * time.Duration(max(burst, 1)-1)
	}
	return s
}

const codeRate = "rate_limited"

// guard enforces the method and rate limits. The entry door calls it once per request.
func (d *Door) guard(r *request) {
	s := r.set.Guard
	// a user who is due for a recheck continues if the provider is unreachable
	mayGoOn := r.refused == nil || r.refused == page.SignInRequired && len(r.user) > 0
	if r.target != toEngine || !mayGoOn {
		return
	}
	if s.method != nil && !slices.Contains(s.methods, string(r.Method)) {
		r.refused = s.method
		return
	}
	if s.every == 0 || len(r.user) == 0 && r.client.trusted && r.client.addr.IP == r.client.peer.IP {
		return // a proxy's own request
	}
	if wait := d.rates.take(rateKey(r), r.began, s.every, s.burst); wait > 0 {
		r.refused = &page.Problem{
			Status: http.StatusTooManyRequests, Code: codeRate, Heading: "Too many requests", RetryAfter: wait,
			Title: "You have sent too many requests. Please wait a moment and try again.",
		}
	}
}

// rated is the key of a rate limit: an application and a user or, for anonymous users, a network.
type rated struct {
	application string
	user        [16]byte // a hash of the name
	network     netip.Addr
}

func rateKey(r *request) rated {
	if len(r.user) > 0 {
		sum := sha256.Sum256(r.user)
		return rated{application: r.set.Application.Name, user: [16]byte(sum[:])}
	}
	return rated{application: r.set.Application.Name, network: clientaddr.Key(r.client.addr.IP)}
}

// maxRated limits the rate table to about 10 MB. While it is full, new clients are not limited.
const maxRated = 1 << 17

// rates limits request rates per client. The zero value is ready to use.
type rates struct {
	mu   sync.Mutex
	free map[rated]time.Time // when each client will have its full burst again
}

// take counts a request and returns 0, or returns how long the client must wait.
func (l *rates) take(by rated, now time.Time, every, burst time.Duration) (wait time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	free, known := l.free[by]
	if free.Before(now) {
		free = now
	}
	if wait = free.Sub(now) - burst; wait > 0 {
		return wait
	}
	if !known && len(l.free) >= maxRated {
		return 0
	}
	if l.free == nil {
		l.free = map[rated]time.Time{}
	}
	l.free[by] = free.Add(every)
	return 0
}

// sweep removes the clients that have their full burst again.
func (l *rates) sweep(now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.free, func(_ rated, free time.Time) bool { return !free.After(now) })
}
