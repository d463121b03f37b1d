package door

import (
	"slices"
	"testing"

	"github.com/ushercluster/usher/agent/door/signin"
)

// TestSameSiteImageKeepsTheSession: in an open application, the anonymous requests of the page around a frame do not replace the
// session of the frame's user.
func TestSameSiteImageKeepsTheSession(t *testing.T) {
	signInBubble(t, 2, func(s *signInSite) {
		b := s.browser()
		defer b.leaveConnections()
		session := s.signIn(b, "ada").seen.Header.Get(fieldSession)
		s.changeSignIn(func(c *signin.Settings) { c.Open, c.Frames = true, framesOf(t, sibling) })
		for _, nd := range s.nodes {
			if a := b.ok(nd, "/logo.png", "Sec-Fetch-Dest", "image", "Sec-Fetch-Site", "same-site"); a.seen.Header.Get(fieldSession) == session {
				t.Error("the image was requested in the user's session")
			}
		}
		if got := s.loadBySibling(b).seen.Header.Get(fieldSession); got != session || !slices.Equal(s.users(), []string{"ada"}) {
			t.Errorf("session %s, want %s; users %q", got, session, s.users())
		}
	})
}
