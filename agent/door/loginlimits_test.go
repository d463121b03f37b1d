package door

import (
	"net/netip"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/door/page"
)

// TestLoginLimits checks that failed logins limit only their own network, and only temporarily.
func TestLoginLimits(t *testing.T) {
	var l loginLimits
	now := time.Unix(1_800_000_000, 0)
	for range failuresAtOnce {
		from := netip.MustParseAddr("2001:db8::1")
		if pr := l.enter(from, now); pr != nil {
			t.Fatal(pr.Code)
		}
		l.leave(from, now, true)
	}
	for _, c := range []struct {
		from  string
		later time.Duration
		want  *page.Problem
	}{
		{"2001:db8::1", 0, problemFailedLogins}, {"2001:db8::2:3", 0, problemFailedLogins},
		{"2001:db8:0:1::1", 0, nil}, {"10.0.0.1", 0, nil}, {"2001:db8::1", 5 * time.Second, nil},
	} {
		if got := l.enter(netip.MustParseAddr(c.from), now.Add(c.later)); got != c.want {
			t.Errorf("%s after %v: %v", c.from, c.later, got)
		}
	}
	for range maxAnswersUnderWay - 3 {
		l.enter(netip.Addr{}, now)
	}
	if got := l.enter(netip.Addr{}, now); got != page.TooManyRequests {
		t.Errorf("one too many: %v", got)
	}
}
