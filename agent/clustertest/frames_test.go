package clustertest

import (
	"net/http"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
)

// TestSitesThatMayFrame: every door tells browsers the sites of the cluster, or those of the application, and what is no site is refused.
func TestSitesThatMayFrame(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSignInSite(t)
		client := s.Node(1).API()
		if _, err := client.SetSetting(t.Context(), "sign_in.frames", "*"); err == nil || !strings.Contains(err.Error(), "https://intranet.example.com") {
			t.Errorf("every site: %v", err)
		}
		set(t, s.Node(1), "sign_in.access", "open")
		set(t, s.Node(1), "sign_in.frames", "https://intranet.example")
		wiki := api.ApplicationSpec{Hosts: []string{"wiki.localhost"}, Engines: []string{"wiki"}, Settings: map[string]string{"sign_in.frames": "https://*.shop.example"}}
		if _, err := client.PutApplication(t.Context(), "wiki", wiki); err != nil {
			t.Fatal(err)
		}
		s.Settle()
		for door := range s.up {
			for host, want := range map[string]string{"localhost": "https://intranet.example:443", "wiki.localhost": "https://*.shop.example:443"} {
				r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, s.Node(door+1).Door()+"/", nil)
				if err != nil {
					t.Fatal(err)
				}
				r.Host = host
				resp, err := s.Browser().Do(r)
				if err != nil {
					t.Fatal(err)
				}
				_ = resp.Body.Close()
				if got := resp.Header.Get("Content-Security-Policy"); got != "frame-ancestors 'self' "+want {
					t.Errorf("%s at door %d: %s, %q", host, door+1, resp.Status, got)
				}
			}
		}
	})
}
