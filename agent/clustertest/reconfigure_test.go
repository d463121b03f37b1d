package clustertest

import (
	"crypto/tls"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/node/config"
)

// reconfigure makes the agent apply n.Config, and returns the applied and the pending keys.
func (n *Node) reconfigure() string {
	n.c.T.Helper()
	r, err := n.API().ReloadConfig(n.c.T.Context())
	testkit.OK(n.c.T, err)
	return fmt.Sprint(r.Applied, r.NeedsRestart)
}

func (n *Node) statusWarnings() string {
	n.c.T.Helper()
	s, err := n.API().Status(n.c.T.Context())
	testkit.OK(n.c.T, err)
	return strings.Join(s.Warnings, "\n")
}

// workloads describes the node's engines and programs as the node table, the door and the metrics show them.
func (n *Node) workloads() string {
	n.c.T.Helper()
	time.Sleep(3 * time.Second)
	n.c.Settle()
	metrics, err := n.API().Metrics(n.c.T.Context())
	testkit.OK(n.c.T, err)
	series := regexp.MustCompile(`usher_engine_health\{.*|\w+\{engine="\w+"\}`).FindAllString(string(metrics), -1)
	row := n.Agent.View().Node(n.ID())
	return fmt.Sprintln(row.Engines, row.Programs, len(n.Agent.Directory().Engines), series)
}

func TestReconfigureKeepsWebSockets(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var e *fakeEngine
		c := New(t, 1, func(n *Node) { e = newFakeEngine(t, n) })
		n := c.Node(1)
		u := c.NewBrowser(n)
		session := u.Get("/").session()
		ws, _ := u.dialEcho()
		defer func() { _ = ws.CloseNow() }()
		echo := func() error {
			_ = ws.Write(t.Context(), websocket.MessageText, []byte("x")) // a failure shows in Read
			_, _, err := ws.Read(t.Context())
			return err
		}

		// Adding an engine and changing the probe interrupts nothing.
		n.Config.Engines = []string{"fake=http://" + e.addr(), "second=http://" + e.addr()}
		n.Config.Engine.Health = "/slow?ms=500"
		if got := n.reconfigure(); got != "[engines engine.health] []" {
			t.Errorf("the reload applied and deferred %s, want [engines engine.health] []", got)
		}
		if c.metric(n, `usher_engine_health{engine="fake",health="healthy"}`) != 1 {
			t.Error("the engine is unhealthy until its new probe has finished, want it to stay healthy")
		}
		probes := e.probes.Load()
		time.Sleep(15 * time.Second)
		if err := echo(); err != nil || e.probes.Load() != probes {
			t.Fatalf("WebSocket: %v; the old probe ran %d more times; want an echo and 0", err, e.probes.Load()-probes)
		}

		// Removing the engine closes its WebSockets, lets its requests finish, and moves the session.
		slow := make(chan response)
		go func() { slow <- u.Get("/slow?ms=3000") }()
		time.Sleep(time.Second)
		n.Config.Engines = n.Config.Engines[1:]
		n.reconfigure()
		if err := echo(); websocket.CloseStatus(err) != websocket.StatusServiceRestart {
			t.Errorf("the WebSocket of a removed engine: %v, want the close status \"service restart\"", err)
		}
		for _, got := range []response{<-slow, u.Get("/")} {
			if got.status != http.StatusOK || got.session() != session {
				t.Errorf("GET after the engine was removed: %v in session %q, want 200 in %q", got, got.session(), session)
			}
		}

		// An engine's URL can change.
		n.Config.Engines = []string{"second=builtin"}
		n.reconfigure()
		if got := u.Get("/doc/sales"); got.status != http.StatusOK || got.Node != "" {
			t.Errorf("GET after the engine's URL changed: %v from the echo of %q, want 200 from the built-in engine", got, got.Node)
		}
	})
}

func TestConfigReloadGivesSameResultAsRestart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var e *fakeEngine
		c := New(t, 1, func(n *Node) { e = newFakeEngine(t, n) })
		n, random, program := c.Node(1), rand.New(rand.NewPCG(1, 2)), filepath.Join(t.TempDir(), "program")
		for i := range 12 {
			n.Config.Engines, n.Config.Programs = nil, nil
			for _, name := range []string{"a", "b", "c"} {
				if kind := random.IntN(3); kind < 2 {
					n.Config.Engines = append(n.Config.Engines, name+"="+[]string{"builtin", "http://" + e.addr()}[kind])
					n.Config.Programs = append(n.Config.Programs, name+"="+program)
				}
			}
			var burst sync.WaitGroup
			for range 3 {
				burst.Go(func() { _, _ = n.Agent.Reload(t.Context()) })
			}
			if burst.Wait(); !reflect.DeepEqual(n.Agent.Config(), n.Config) {
				t.Fatalf("running with %+v, want %+v", n.Agent.Config(), n.Config)
			}
			if i%3 < 2 {
				continue
			}
			reloaded := n.workloads()
			n.Stop()
			n.Start()
			n.WaitReady()
			if fresh := n.workloads(); fresh != reloaded {
				t.Errorf("after reloads:\n%swant, as after a restart:\n%s", reloaded, fresh)
			}
		}
	})
}

func TestReconfigureIsAllOrNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		certify := func(n *Node, serial int64) {
			cert, key := filepath.Join(dir, fmt.Sprint(serial, ".crt")), filepath.Join(dir, fmt.Sprint(serial, ".key"))
			writeCertificate(t, cert, key, n.Host.IP(), serial)
			n.Config.API.Listen, n.Config.API.TLSCert, n.Config.API.TLSKey = n.Host.IP()+":14748", cert, key
			n.Config.Door.TLSCerts, n.Config.Door.TLSKeys = []string{cert}, []string{key}
		}
		c := New(t, 1, func(n *Node) { certify(n, 1) })
		n := c.Node(1)
		serials := func() (out string) {
			tr := &http.Transport{DialContext: c.User.DialContext, DisableKeepAlives: true}
			tr.TLSClientConfig = &tls.Config{InsecureSkipVerify: true} //nolint:gosec // only the serial number matters
			for _, addr := range []string{n.Config.Door.Listen, n.Config.API.Listen} {
				resp, err := (&http.Client{Transport: tr}).Get("https://" + addr + "/usher/status")
				testkit.OK(t, err)
				resp.Body.Close()
				out += resp.TLS.PeerCertificates[0].SerialNumber.String()
			}
			return out
		}

		// One invalid option keeps all valid ones from being applied.
		before, first, missing := n.workloads(), n.Config, filepath.Join(dir, "missing")
		certify(n, 2)
		n.Config.Engines, n.Config.Programs, n.Config.Stop.Timeout = []string{"new=builtin"}, []string{"p=" + missing}, time.Minute
		valid := n.Config
		for what, spoil := range map[string]func(*config.Config){
			"--door-key":  func(c *config.Config) { c.Door.TLSKeys = first.Door.TLSKeys },
			"--api-cert":  func(c *config.Config) { c.API.TLSCert = missing },
			"--engine-ca": func(c *config.Config) { c.Engine.CA = missing },
			"--program":   func(c *config.Config) { c.Programs = slices.Repeat(c.Programs, 2) },
			"missing":     func(c *config.Config) { c.Engine.Documents = missing },
		} {
			spoil(&n.Config)
			if _, err := n.API().ReloadConfig(t.Context()); err == nil || !strings.Contains(err.Error(), what) {
				t.Errorf("ReloadConfig with an invalid %s: %v, want an error that names it", what, err)
			}
			if got := n.workloads(); got != before || serials() != "11" || !strings.Contains(n.statusWarnings(), "could not be reloaded") {
				t.Errorf("after an invalid %s: %scertificates %s, warnings %q; want no change and a warning",
					what, got, serials(), n.statusWarnings())
			}
			n.Config = valid
		}

		// A valid configuration is applied, except for what needs a restart.
		n.reconfigure()
		if got := n.reconfigure(); got != "[] [stop.timeout]" || serials() != "22" {
			t.Errorf("second reload: %s, certificates %s; want [] [stop.timeout] and 22", got, serials())
		}
		if w := n.statusWarnings(); !strings.Contains(w, "to apply stop.timeout") || strings.Contains(w, "reloaded") {
			t.Errorf("the warnings are %q, want one about stop.timeout and none about a failed reload", w)
		}
		n.Config.Stop = first.Stop
		n.reconfigure()
		writeCertificate(t, valid.API.TLSCert, valid.API.TLSKey, n.Host.IP(), 3)
		time.Sleep(15 * time.Second)
		if w := n.statusWarnings(); strings.Contains(w, "stop.timeout") || serials() != "33" {
			t.Errorf("after undoing the change and renewing the new files: warnings %q, certificates %s; want none about stop.timeout, and 33",
				w, serials())
		}
	})
}

func TestReconfigureWorksWithoutQuorum(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 2)
		n := c.Node(1)
		set(t, n, "engine.health_interval", "200ms")
		c.Settle()
		c.Node(2).Crash()
		time.Sleep(5 * time.Second)
		e := newFakeEngine(t, n)
		n.reconfigure()
		time.Sleep(10 * time.Second)
		if got := c.NewBrowser(n).Get("/"); got.Node != n.Name || e.probes.Load() < 30 {
			t.Errorf("GET at the new engine: %v after %d probes, want its echo and at least 30", got, e.probes.Load())
		}
		c.Node(2).Start()
		c.Eventually(time.Minute, "report", func() bool { return slices.Equal(n.Agent.View().Node(n.ID()).Engines, []string{"fake"}) })
	})
}

func TestReconfigureLogsNoPassword(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := New(t, 1, func(n *Node) { n.Ring = new(logs.Ring) }).Node(1)
		n.Config.Engines = []string{"a=http://user:canary@127.0.0.1:1"}
		_, err := n.API().ReloadConfig(t.Context())
		lines, _ := n.Ring.Lines()
		if got := fmt.Sprintf("%v %s", err, lines); strings.Contains(got, "canary") || !strings.Contains(got, "cannot reload") {
			t.Errorf("the error and the log are %s, want \"cannot reload\" without the password", got)
		}
	})
}

func TestConfigReloadListsRemovedEnginesAndPrograms(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		self, err := os.Executable()
		testkit.OK(t, err)
		n := New(t, 1, func(n *Node) {
			addr := newFakeEngine(t, n).addr()
			n.Config.Engines, n.Config.Programs = []string{"kept=http://" + addr, "wiki=http://" + addr}, []string{`tidy="` + self + `"`}
		}).Node(1)
		n.Config.Engines, n.Config.Programs = n.Config.Engines[:1], nil
		r, err := n.API().ReloadConfig(t.Context())
		if got, want := strings.Join(r.Removed, ", "), "engine wiki, program tidy"; err != nil || got != want {
			t.Errorf("the reload removed %q (%v), want %q", got, err, want)
		}
	})
}
