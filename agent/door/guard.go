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
)

// GuardSettings say what requests of users may go on to engines. Make one with NewGuard.
type GuardSettings struct {
	method *problem      // the answer to others; nil: all methods are allowed
	every  time.Duration // a user may send one request in this time; 0: any number
	burst  time.Duration // and those of so long at once
}

// NewGuard lets users send those methods alone, and so many requests a minute, of which burst may come at once. No methods are all,
// and 0 is any number. It is nil where everything is allowed.
func NewGuard(methods []string, perMinute, burst int) *GuardSettings {
	if len(methods) == 0 && perMinute <= 0 {
		return nil
	}
	s := &GuardSettings{}
	if len(methods) > 0 {
		if slices.Contains(methods, http.MethodGet) && !slices.Contains(methods, http.MethodHead) {
			methods = append(slices.Clip(methods), http.MethodHead)
		}
		pr := *problemMethod
		pr.allow = strings.Join(methods, ", ")
		pr.methods, s.method = methods, &pr
	}
	if perMinute > 0 {
		s.every = time.Minute / time.Duration(perMinute)
		s.burst = s.every * time.Duration(max(burst, 1)-1)
	}
	return s
}

const codeRate = "rate_limited"

// guard refuses a request of a user that may not go on. It is called once for each, at the door where the user arrived.
func (d *Door) guard(r *request) {
	s := r.set.Guard
	mayGoOn := r.refused == nil || r.refused == problemSignIn && len(r.user) > 0 // without the provider, if that is away
	if r.target != toEngine || !mayGoOn {
		return
	}
	if s.method != nil && !slices.Contains(s.method.methods, string(r.Method)) {
		r.refused = s.method
		return
	}
	if s.every == 0 || len(r.user) == 0 && r.client.trusted && r.client.addr.addr == r.client.peer.addr {
		return // a proxy's own request
	}
	if wait := d.rates.take(rateKey(r), r.began, s.every, s.burst); wait > 0 {
		r.refused = &problem{
			Status: http.StatusTooManyRequests, Code: codeRate, heading: "Too many requests", retry: wait,
			Title: "You have sent more requests than one user may send here. Please wait a moment.",
		}
	}
}

// rated is who has a limit of its own: a user of an application, or a network where no user is known.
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
	return rated{application: r.set.Application.Name, network: clientaddr.Key(r.client.addr.addr)}
}

// maxRated bounds the memory for rates to some 10 MB. Who comes when it is full is not counted.
const maxRated = 1 << 17

// rates count requests by who sends them. The zero value is ready.
type rates struct {
	mu   sync.Mutex
	free map[rated]time.Time // when all requests of each are paid for, at one in every
}

// take counts a request, or says after how long it may come again.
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

// sweep forgets those who may send as many requests as newcomers.
func (l *rates) sweep(now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.free, func(_ rated, free time.Time) bool { return !free.After(now) })
}
