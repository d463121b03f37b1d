package door

import (
	"bytes"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/wire/http1"
)

// maxStartWait limits how long a starting door waits for the cluster's state. It must serve even if no quorum appears.
const maxStartWait = 2 * time.Second

// startWait delays the first requests with a credential of the cluster, which may have been revoked while the node was down.
type startWait struct {
	once   sync.Once
	isOver atomic.Bool
}

// awaitState blocks a request with such a credential until Config.CaughtUp is closed. All requests share one wait.
func (d *Door) awaitState(q *http1.Request) {
	select {
	case <-d.cfg.CaughtUp:
		d.startWait.isOver.Store(true)
		return
	default:
	}
	if d.cfg.CaughtUp == nil || !hasCredential(q) {
		return
	}

	d.startWait.once.Do(func() {
		select {
		case <-d.cfg.CaughtUp:
		case <-time.After(maxStartWait):
		}
		d.startWait.isOver.Store(true)
	})
}

// hasCredential reports whether a request may have a sign-in cookie or a user token. It comes before the request is read, which needs
// the settings that are awaited.
func hasCredential(q *http1.Request) bool {
	for i := range q.Len() {
		if bytes.Contains(q.Value(i), []byte(cookie.Pass)) || bytes.Contains(q.Value(i), []byte(userTokenPrefix)) {
			return true
		}
	}
	return false
}
