package door

import (
	"testing"
	"time"
)

func TestSessionWhoseCookieNeverReturnsEndsSoon(t *testing.T) {
	bubbleWith(t, 2, func(*node, *Config) {}, func(s *site) {
		sessions := func() int { return len(s.nodes[0].door.Sessions(nil)) + len(s.nodes[1].door.Sessions(nil)) }
		user, reader := s.browser(), s.browser()
		user.ok(s.nodes[0], "/")
		user.ok(s.nodes[0], "/style.css")
		first := reader.ok(s.nodes[0], "/")
		for range 4 {
			s.browser().ok(s.nodes[0], "/", "User-Agent", "Mozilla/5.0 (compatible; a monitor that is on no list)")
		}
		time.Sleep(3 * time.Minute)
		if got := sessions(); got != 1 {
			t.Errorf("%d sessions remain, want the one whose cookie came back", got)
		}
		if late := reader.ok(s.nodes[1], "/"); late.seen.Engine != first.seen.Engine || late.seen.Header.Get(fieldSession) != first.seen.Header.Get(fieldSession) {
			t.Error("a cookie that comes back late has lost its session")
		}
		time.Sleep(3 * time.Minute)
		if got := sessions(); got != 2 {
			t.Errorf("%d sessions remain, want 2", got)
		}
	})
}
