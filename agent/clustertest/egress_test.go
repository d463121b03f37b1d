package clustertest

import (
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/egress"
	"github.com/ushercluster/usher/fsm/peer"
)

const metadataIP = "169.254.169.254"

// warns reports whether a warning of the node's status holds all the parts.
func (b *bench) warns(n *Node, parts ...string) bool {
	st, err := b.apis[n.Name].Status(b.T.Context())
	if err != nil {
		b.T.Errorf("status of %s: %v", n.Name, err)
	}
	return slices.ContainsFunc(st.Warnings, func(w string) bool {
		return !slices.ContainsFunc(parts, func(p string) bool { return !strings.Contains(w, p) })
	})
}

// egressChange: the keys of users are at an address that is dialled only if it is allowed;
// then it refuses connections.
func egressChange() change {
	return change{
		key: egress.Setting, value: "169.254.0.0/16", with: map[string]string{"user.source": "jwt", "user.jwt_keys": "https://" + metadataIP + "/keys"},
		begin: func(b *bench) { b.Net.Host("metadata", metadataIP) },
		felt: func(b *bench, n *Node) bool {
			tried, forbidden := b.warns(n, "users may not be known", "connection refused"), b.warns(n, "users may not be known", egress.Setting)
			if tried == forbidden {
				b.T.Errorf("%s: tried %t, forbidden %t", n.Name, tried, forbidden)
			}
			return tried
		},
	}
}

// TestEngineAtAForbiddenAddress: the agent starts and says what is wrong; nobody is asked
// there until the cluster allows it.
func TestEngineAtAForbiddenAddress(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var asked atomic.Int64
		b := &bench{apis: map[string]*api.Client{}}
		b.Cluster = New(t, 1, func(n *Node) { n.Config.Engines, n.Unhealthy = []string{"odd=http://" + metadataIP}, []string{"odd"} })
		ln, err := b.Net.Host("metadata", metadataIP).Listen(t.Context(), "tcp", metadataIP+":80")
		if err != nil {
			t.Fatal(err)
		}
		s := &http.Server{Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) { asked.Add(1) })}
		go func() { _ = s.Serve(ln) }() // ends with Close
		t.Cleanup(func() { _ = s.Close() })
		n := b.Up()[0]
		b.apis[n.Name] = n.API()
		odd := func() api.Engine {
			e, err := b.apis[n.Name].Engine(t.Context(), peer.MakeEngineID(n.ID(), "odd"))
			if err != nil {
				t.Fatal(err)
			}
			return e
		}
		time.Sleep(10 * time.Second)
		if e := odd(); e.Health != peer.Unhealthy || !strings.Contains(e.Error, egress.Setting) || asked.Load() != 0 {
			t.Errorf("at first: %s, %q, asked %d times", e.Health, e.Error, asked.Load())
		}
		if !b.warns(n, "engine odd cannot be used", "link-local", egress.Setting) {
			t.Error("the status does not warn")
		}
		if _, err := b.apis[n.Name].SetSetting(t.Context(), egress.Setting, metadataIP); err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Second)
		if e := odd(); e.Health != peer.Healthy || asked.Load() == 0 || b.warns(n, "engine odd") {
			t.Errorf("allowed: %s, %q, asked %d times", e.Health, e.Error, asked.Load())
		}
	})
}
