package clustertest

import (
	"net/http"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
)

// TestApplicationAtAPath: a path of a host leads to its application from every door, with the path or without.
func TestApplicationAtAPath(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t, 2)
		spec := api.ApplicationSpec{Engines: []string{"lab*"}, Settings: map[string]string{"door.strip_prefix": "true"}}
		for _, n := range b.nodes {
			spec.Hosts = append(spec.Hosts, n.Host.IP()+"/Wiki/")
		}
		_, client := b.random()
		a, err := client.PutApplication(t.Context(), "wiki", spec)
		if err != nil {
			t.Fatal(err)
		}
		look := func(prefix string) {
			t.Helper()
			b.Settle()
			for _, n := range b.nodes {
				if s := b.user(n).get("/Wiki/x"); s.status != http.StatusOK || s.echo.Header.Get("X-Forwarded-Prefix") != prefix {
					t.Errorf("at %s: %d %v", n.Name, s.status, s.echo.Header)
				}
				if s := b.user(n).get("/x"); s.status != http.StatusServiceUnavailable { // the rest has no engine
					t.Errorf("beside it at %s: %d", n.Name, s.status)
				}
			}
		}
		look("/Wiki")
		a.Settings = nil
		if _, err := client.PutApplication(t.Context(), "wiki", a.ApplicationSpec); err != nil {
			t.Fatal(err)
		}
		look("")
	})
}
