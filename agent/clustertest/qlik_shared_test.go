package clustertest

import (
	"crypto/tls"
	"encoding/base64"
	"encoding/pem"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine/presets"
	"github.com/ushercluster/usher/agent/engine/qlik/qliktest"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/fsm"
)

// newSharedQlik returns two nodes that have Qlik's certificates, and one server without an agent. saves counts its finished reloads.
func newSharedQlik(t *testing.T, preset string) (c *sharedCluster, saves *atomic.Int32) {
	site, saves := qliktest.NewSite(t), new(atomic.Int32)
	c = newSharedCluster(t, 2, 0, func(n *Node) {
		n.Config.Engine.Qlik = config.Qlik{Certificates: site.Dir, ServerName: qliktest.ServerName}
	})
	host, public := c.Net.Host("qlik", "10.7.0.1"), site.TLS.Clone()
	public.ClientAuth = tls.NoClientCert
	qliktest.Serve(t, host, "10.7.0.1:443", public, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	qliktest.Serve(t, host, "10.7.0.1:4747", site.TLS, &qliktest.Engine{OnCall: func(call qliktest.Call) {
		if call.Method == "DoSave" {
			saves.Add(1)
		}
	}})
	text, err := os.ReadFile(filepath.Join(site.Dir, "root.pem"))
	testkit.OK(t, err)
	root, _ := pem.Decode(text)
	c.spec.EngineURLs, c.spec.Settings = []string{"https://10.7.0.1"}, presets.All()[preset]
	c.spec.Settings[string(fsm.EngineCertificateAuthorities)] = base64.StdEncoding.EncodeToString(root.Bytes)
	c.spec.Settings[string(fsm.EngineCertificateNames)] = qliktest.ServerName
	c.share()
	return c, saves
}

func TestSharedQlikServerNeedsNoCredentials(t *testing.T) {
	for _, preset := range []string{"qliksense", "qlikview"} {
		t.Run(preset, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c, _ := newSharedQlik(t, preset)
				time.Sleep(3 * time.Minute) // A driver's failure becomes a warning only if it lasts.
				for _, n := range c.Up() {
					if got := c.user(n).Get("/"); got.status != http.StatusOK {
						t.Errorf("a user at %s gets %+v, want status 200", n.Name, got)
					}
					if got := n.statusWarnings(); strings.Contains(got, "engine wiki") {
						t.Errorf("%s warns %q, want nothing about the engine", n.Name, got)
					}
					lines, _ := runDoctor(t, n)
					for _, l := range lines {
						if strings.HasPrefix(l.Check, "engine wiki") && l.Verdict != api.VerdictOK {
							t.Errorf("the doctor on %s reports %+v, want no problem", n.Name, l)
						}
					}
				}
			})
		})
	}
}

func TestSharedSenseServerReloadsOnceTheNodesListIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, saves := newSharedQlik(t, "qliksense")
		task := api.TaskSpec{Engine: "wiki", Document: "sales", Triggers: []string{"every 1m"}}
		c.succeeds(c.Node(1).API().PutTask(t.Context(), "sales", task))
		time.Sleep(90 * time.Second)
		if n := saves.Load(); n != 0 {
			t.Errorf("a server that no node lists has had %d reloads, want none", n)
		}
		for _, n := range c.Up() {
			n.Stop()
			n.Config.Engines = []string{"wiki=" + c.spec.EngineURLs[0]}
			n.Start()
			n.WaitReady()
		}
		c.awaitRoutes()
		c.Eventually(5*time.Minute, "a reload", func() bool { return saves.Load() > 0 })
	})
}
