package clustertest

import (
	"bytes"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/setup"
)

func TestDrillContactsNothingUntilItsHoldIsLifted(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, ctx := New(t, 1), t.Context()
		n, spare := c.Node(1), c.Add()
		sharedCertificates(spare)

		// Each service that the original uses records whether the spare machine has connected.
		var mu sync.Mutex
		contacted := map[string]bool{}
		outside := c.Net.Host("outside", "192.0.2.10")
		services := map[string]string{"task": ":81", "receiver": ":82", "ACME": ":83", "license peer": ":84", "edge": ":85"}
		for name, port := range services {
			ln, err := outside.Listen(ctx, "tcp", outside.IP()+port)
			testkit.OK(t, err)
			s := &http.Server{Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { io.Copy(io.Discard, r.Body) })}
			s.ConnState = func(conn net.Conn, _ http.ConnState) {
				mu.Lock()
				defer mu.Unlock()
				contacted[name] = contacted[name] || netip.MustParseAddrPort(conn.RemoteAddr().String()).Addr().String() == spare.Host.IP()
			}
			go s.Serve(ln)
			t.Cleanup(func() { s.Close() })
		}

		// The original cluster uses every service, and is then restored on the spare machine as a drill.
		c.succeeds(n.API().PutTask(ctx, "call", api.TaskSpec{
			HTTP: &api.HTTPCall{URL: "http://192.0.2.10:81/"}, Every: api.Duration(time.Minute),
		}))
		c.succeeds(n.API().PutReceiver(ctx, "ops", api.ReceiverChange{Address: "http://192.0.2.10:82/"}))
		c.license(aLicense)
		for key, value := range map[string]string{
			"acme.directory": "https://192.0.2.10:83/", "acme.hosts": "bi.example.com", "license.peers": "192.0.2.10:84",
			"edge.addresses": "192.0.2.10:85", "edge.secret": edgeSecret,
		} {
			set(t, n, key, value)
		}
		var file bytes.Buffer
		testkit.OK(t, n.API().Snapshot(ctx, &file))
		n.Crash()
		c.succeeds(setup.Restore(ctx, spare.Config, setup.RestoreOptions{From: &file, Key: c.Recovery, Drill: true, Now: time.Now}))
		spare.Start()
		spare.WaitReady()
		spare.tagForEdge("edge")

		expect := func(acts bool) {
			t.Helper()
			time.Sleep(5 * time.Minute)
			w, err := spare.API().Warnings(ctx)
			if slices.ContainsFunc(w.Items, func(w api.Warning) bool { return w.Code == api.WarnClusterHeld }) == acts {
				t.Errorf("warnings %+v (%v), want cluster_held: %v", w.Items, err, !acts)
			}
			if files := spare.savedSnapshots(t); len(files) > 0 != acts {
				t.Errorf("the drill has saved %q, want a snapshot: %v", files, acts)
			}
			mu.Lock()
			defer mu.Unlock()
			for name := range services {
				if contacted[name] != acts {
					t.Errorf("the drill has contacted the %s: %v, want %v", name, contacted[name], acts)
				}
			}
		}

		// The drill contacts nothing and saves nothing until an operator lifts the hold.
		exported, err := spare.API().ExportSettings(ctx, false)
		testkit.OK(t, err)
		c.succeeds(spare.API().ImportSettings(ctx, api.Settings{Settings: exported.Settings, Reset: true})) // This must not lift the hold.
		expect(false)
		c.succeeds(spare.API().UnsetSetting(ctx, "cluster.hold"))
		c.succeeds(spare.API().UnsetSetting(ctx, "scheduler.pause"))
		expect(true)
	})
}
