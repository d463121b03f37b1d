package saml

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/auth/account"
)

func fromFile(c *Config) { c.MetadataURL, c.Metadata = "", there.Metadata() }

// wantRecheck checks whether a signed-in user is sent to the provider once earlier results are out of date.
func (s *site) wantRecheck(when string, want bool) {
	s.Helper()
	time.Sleep(2 * time.Minute)
	if _, err := s.here.AddressSoon(s.Context(), callback, account.Login{ID: "id-2"}); (err == nil) != want {
		s.Errorf("%s: %v", when, err)
	}
}

func TestRecheckWhileProviderIsDown(t *testing.T) {
	elsewhere := func(c *Config) { c.MetadataURL = "https://federation.example.com/metadata" }
	for _, source := range []func(*Config){fromFile, elsewhere} {
		bubble(t, source, func(s *site) {
			if _, err := s.signIn(nil); err != nil {
				t.Fatal(err)
			}
			s.down = true
			s.wantRecheck("connections are refused", false)
			s.down = false
			s.wantRecheck("it is back", true)
			for status, up := range map[int]bool{http.StatusBadGateway: false, http.StatusServiceUnavailable: false, http.StatusInternalServerError: true} {
				s.there.Serve = func(w http.ResponseWriter, r *http.Request) bool {
					if strings.HasPrefix(r.Host, "login.") {
						w.WriteHeader(status)
						return true
					}
					return false
				}
				s.wantRecheck(http.StatusText(status), up)
			}
		})
	}
}

// TestRecheckBehindAFirewall checks that rechecks take place if browsers reach the provider and the node does not.
func TestRecheckBehindAFirewall(t *testing.T) {
	bubble(t, fromFile, func(s *site) {
		s.down = true
		s.wantRecheck("nothing shows that it is up", false)
		if _, err := s.signIn(nil); err != nil {
			t.Fatal(err)
		}
		s.wantRecheck("a browser has reached it", true)
	})
}
