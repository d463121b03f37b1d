package door

import (
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/base/clientaddr"
	"github.com/ushercluster/usher/agent/door/internal/leaky"
	"github.com/ushercluster/usher/agent/door/page"
)

// These limits protect the provider from unauthenticated clients. Every callback costs the provider a request, even with a made-up
// code, and a login cookie can be replayed. Each address may have a burst of failuresAtOnce failures, and then failuresPerSecond.
// Successful sign-ins are not counted, because a whole office may share one address.
const (
	maxAnswersUnderWay = 64
	failuresAtOnce     = 20
	failuresPerSecond  = 0.2
)

// loginLimits limits the calls to the provider that clients can cause. The zero value is ready to use.
type loginLimits struct {
	underWay atomic.Int32
	failures leaky.Buckets
}

// enter registers a call, or returns the error page if a limit is reached. After a nil result, the caller must call leave.
func (l *loginLimits) enter(addr netip.Addr, now time.Time) *page.Problem {
	if l.failures.Add(clientaddr.Key(addr), now, 0, failuresPerSecond, failuresAtOnce) > failuresAtOnce-1 {
		return problemFailedLogins
	}
	if l.underWay.Add(1) > maxAnswersUnderWay {
		l.underWay.Add(-1)
		return page.TooManyRequests
	}
	return nil
}

func (l *loginLimits) leave(addr netip.Addr, now time.Time, failed bool) {
	l.underWay.Add(-1)
	if failed {
		l.failures.Add(clientaddr.Key(addr), now, 1, failuresPerSecond, failuresAtOnce)
	}
}
