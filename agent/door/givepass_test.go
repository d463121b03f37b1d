package door

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/door/signin"
)

// TestSignInHeaderFitsAProxyBuffer: nginx answers 502 if a response's header section exceeds 4 KiB. A user's groups must not cause
// that, and a group that a grant names must survive.
func TestSignInHeaderFitsAProxyBuffer(t *testing.T) {
	signInBubble(t, 1, func(s *signInSite) {
		var groups []string
		for i := range 1000 {
			groups = append(groups, fmt.Sprint("g", i))
		}
		s.provider.User = map[string]any{"sub": "id of ada", "preferred_username": "ada", "name": "Ada Lovelace", "groups": groups}
		s.changeSignIn(func(c *signin.Settings) { c.Groups = map[string]bool{"g999": true} })
		s.change(func(c *Settings) { c.Grants = grants("sales Sales group:g999") })
		b := s.browser()
		defer b.leaveConnections()
		a := b.get(s.nodes[0], s.callbackOf(b, "/doc/Sales?"+strings.Repeat("x", 900)), "Accept", "text/html")
		var header strings.Builder
		if err := a.header.Write(&header); err != nil || a.status != http.StatusSeeOther || header.Len() > 4000 {
			t.Errorf("status %d with a header section of %d bytes: %v", a.status, header.Len(), err)
		}
		b.ok(s.nodes[0], "/doc/Sales")
	})
}
