package door

import (
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/base/clientaddr"
)

// What the provider is asked for people who may have no account there: each answer to a login costs it a request, whatever code
// stands in it, and a browser's cookie can be sent again and again. Of each address so many may fail at once, and then so many a
// second; those that sign somebody in are not counted, because a whole office may have one address.
const (
	maxAnswersUnderWay = 64
	failuresAtOnce     = 20
	failuresPerSecond  = 0.2
)

// loginLimits count the answers to logins that the provider is asked about. The zero value is ready.
type loginLimits struct {
	underWay atomic.Int32
	failures leakyBuckets
}

// enter counts one in, or says why the provider is not asked. leave counts it out.
func (l *loginLimits) enter(addr netip.Addr, now time.Time) *problem {
	if l.failures.add(clientaddr.Key(addr), now, 0, failuresPerSecond, failuresAtOnce) > failuresAtOnce-1 {
		return problemFailedLogins
	}
	if l.underWay.Add(1) > maxAnswersUnderWay {
		l.underWay.Add(-1)
		return problemTooManyRequests
	}
	return nil
}

func (l *loginLimits) leave(addr netip.Addr, now time.Time, failed bool) {
	l.underWay.Add(-1)
	if failed {
		l.failures.add(clientaddr.Key(addr), now, 1, failuresPerSecond, failuresAtOnce)
	}
}
