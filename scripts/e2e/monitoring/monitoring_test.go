//go:build unix

package monitoring

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"mime/quotedprintable"
	"net/http"
	"net/http/httptest"
	"net/mail"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/scripts/kit/cluster"
)

// monitoredCluster is a cluster of three agent processes, and the test that uses it.
type monitoredCluster struct {
	*testing.T
	*cluster.Cluster
	dir string
}

func newMonitoredCluster(t *testing.T, needs string, flags ...string) *monitoredCluster {
	t.Helper()
	testtier.E2E(t, "runs agents as processes, and "+needs)
	if _, err := exec.LookPath(needs); err != nil {
		t.Skip(err)
	}
	t.Parallel()
	s := &monitoredCluster{T: t, dir: t.TempDir()}
	s.run("go", "build", "-o", s.dir, "../../../cmd/usher")
	var err error
	s.Cluster, err = cluster.Open(t.Context(), cluster.Config{
		Binary: s.dir + "/usher", Dir: s.dir, Nodes: 3, Engines: []string{"builtin", "builtin", "builtin"}, Libraries: true,
		Flags: append(flags, "--documents", t.TempDir(), "--election-timeout", "2s"),
	})
	testkit.OK(s, err)
	t.Cleanup(func() { testkit.OK(s, s.Close()) })
	return s
}

func (s *monitoredCluster) run(program string, args ...string) string {
	s.Helper()
	out, err := exec.CommandContext(s.Context(), program, args...).CombinedOutput()
	if err != nil {
		s.Fatalf("%s %q: %v\n%s", program, args, err, out)
	}
	return string(out)
}

func (s *monitoredCluster) usher(line string) string {
	s.Helper()
	got, err := s.Agents[0].Usher(s.Context(), strings.Fields(line)...)
	if s.Logf("$ usher %s\n%s%s", line, got.Out, got.Err); err != nil || got.Status != 0 {
		s.Fatalf("usher %s = exit code %d, %v, want 0", line, got.Status, err)
	}
	return got.Out
}

// testAlert returns the output of usher warning test, which exits with 1 until a receiver is reached.
func (s *monitoredCluster) testAlert() string {
	got, err := s.Agents[0].Usher(s.Context(), "warning", "test")
	testkit.OK(s, err)
	return got.Out
}

func (s *monitoredCluster) read(path string) string {
	b, err := os.ReadFile(path)
	testkit.OK(s, err)
	return string(b)
}

// serve starts a program whose last argument is its address, and returns that address.
func (s *monitoredCluster) serve(args ...string) (*cluster.Process, string) {
	ports, err := cluster.FreePorts(s.Context(), 1)
	testkit.OK(s, err)
	p := &cluster.Process{Name: args[0], Log: filepath.Join(s.dir, "server.log"), Args: append(args, ports[0])}
	testkit.OK(s, p.StartAt(s.Context(), ports[0]))
	s.Cleanup(func() { testkit.OK(s, p.Stop(context.Background())) })
	return p, ports[0]
}

func (s *monitoredCluster) await(text func() string, parts ...string) {
	s.Helper()
	testkit.OK(s, cluster.Until(s.Context(), 5*time.Minute, "the expected text appears", func(ctx context.Context) error {
		got := text()
		for _, part := range parts {
			if !strings.Contains(got, part) {
				_ = cadence.Sleep(ctx, time.Second)
				return fmt.Errorf("%q is not in:\n%s", part, got)
			}
		}
		return nil
	}))
}

func (s *monitoredCluster) failTask() {
	task := api.TaskSpec{Document: "missing", Triggers: []string{"external"}, Attempts: 1}
	_, err := s.Agents[0].Client.PutTask(s.Context(), "nightly", task)
	testkit.OK(s, err)
	_, err = s.Agents[0].Client.RunTask(s.Context(), "nightly")
	testkit.OK(s, err)
}

func (s *monitoredCluster) mailbox() string {
	var all strings.Builder
	files, _ := filepath.Glob(s.dir + "/mail/new/*")
	for _, file := range files {
		m, err := mail.ReadMessage(strings.NewReader(s.read(file)))
		testkit.OK(s, err)
		_, err = io.Copy(&all, quotedprintable.NewReader(m.Body))
		testkit.OK(s, err)
	}
	return all.String()
}

func TestAlertsSurviveReceiverAndNodeFailures(t *testing.T) {
	s, ctx := newMonitoredCluster(t, "aiosmtpd"), t.Context()
	cert, err := cluster.NewCertificate(s.dir, "localhost") // It expires in two days.
	testkit.OK(s, err)
	smtpd, smtpAt := s.serve("aiosmtpd", s.dir+"/mail", "-n", "-c", "aiosmtpd.handlers.Mailbox",
		"--tlscert", cert.Cert, "--tlskey", cert.Key, "-l")
	var down atomic.Bool
	var mu sync.Mutex
	var posted strings.Builder
	hook := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var n api.Notification
		if down.Load() || json.NewDecoder(r.Body).Decode(&n) != nil {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		mu.Lock()
		defer mu.Unlock()
		for _, a := range n.Alerts {
			fmt.Fprintln(&posted, strings.ToUpper(strings.Replace(a.State, api.AlertBegan, a.Warning.Severity, 1)), a.Warning.ID)
		}
	}))
	defer hook.Close()
	expect := func(parts ...string) {
		t.Helper()
		s.await(func() string { mu.Lock(); defer mu.Unlock(); return posted.String() }, parts...)
		s.await(s.mailbox, parts...)
	}
	// A test alert reaches a mailbox and a webhook.
	s.usher("setting set smtp.server smtp://" + strings.Replace(smtpAt, "127.0.0.1", "localhost", 1))
	s.usher("setting set smtp.from usher@example.com")
	s.usher("warning receiver add ops --email ops@example.com --ca-file " + cert.Cert)
	s.usher("warning receiver add hook --url " + hook.URL)
	s.await(s.testAlert, "\naccepted by hook", "\naccepted by ops")

	// While both receivers are down, a task fails and the central node dies. The alerts arrive once the receivers are back.
	down.Store(true)
	testkit.OK(s, smtpd.Stop(ctx))
	s.failTask()
	s.await(func() string { return s.usher("warning list") }, "task_failed/nightly")
	s.await(s.testAlert, "not delivered to hook: the webhook responded with 503", "connection refused")
	s.usher("task remove nightly --yes")
	s.usher("warning receiver list")
	at, err := s.Leader(ctx)
	testkit.OK(s, err)
	central, second := s.Agents[at], s.Agents[(at+1)%3]
	testkit.OK(s, central.Kill(ctx))
	testkit.OK(s, second.Stop(ctx))
	second.Args = append(second.Args, "--door-cert", cert.Cert, "--door-key", cert.Key)
	testkit.OK(s, second.Start())
	_, err = s.Leader(ctx, at)
	testkit.OK(s, err)
	down.Store(false)
	testkit.OK(s, smtpd.StartAt(ctx, smtpAt))
	expect("WARNING task_failed/nightly", "WARNING node_failed/"+central.Name, "WARNING certificate_ends/"+second.Name)

	// The last node reports the lost quorum, and the recovery ends all warnings but the certificate's.
	testkit.OK(s, second.Kill(ctx))
	expect("CRITICAL no_quorum")
	testkit.OK(s, central.Start())
	testkit.OK(s, second.Start())
	expect("ENDED no_quorum", "ENDED task_failed/nightly", "ENDED node_failed/"+central.Name)
	if t.Log(s.mailbox()); strings.Contains(s.mailbox(), "ENDED certificate_ends") {
		t.Error("the certificate's warning ended, although the certificate was not replaced")
	}
}

// TestShippedRulesAndDashboardWorkInPrometheus follows the steps in docs/operate/monitoring.md#prometheus.
func TestShippedRulesAndDashboardWorkInPrometheus(t *testing.T) {
	const shipped = "../../../docs/prometheus/"
	s := newMonitoredCluster(t, "promtool", "--api-tls", "internal")
	config := strings.ReplaceAll(s.read(shipped+"prometheus.yml"), "15s", "2s")
	for i, a := range s.Agents[:2] { // The third node must be discovered, and only once.
		config = strings.Replace(config, fmt.Sprintf("10.0.0.%d:14748", i+1), a.API, 1)
	}
	config = regexp.MustCompile(`.*10\.0\.0\.3.*\n`).ReplaceAllString(config, "")
	rules := s.read(shipped + "usher-rules.yml")
	for name, text := range map[string]string{
		"prometheus.yml": config, "usher-rules.yml": rules, "usher-ca.pem": s.usher("cluster ca"),
		"usher.token": s.usher("token create prometheus --role viewer --ttl never --quiet"),
	} {
		testkit.OK(s, os.WriteFile(filepath.Join(s.dir, name), []byte(text), 0o600))
	}
	s.run("promtool", "check", "config", s.dir+"/prometheus.yml")
	s.run("promtool", "test", "rules", "testdata/rules.yml")
	_, at := s.serve("prometheus", "--config.file", s.dir+"/prometheus.yml", "--storage.tsdb.path", s.dir+"/tsdb", "--web.listen-address")
	query := func(expr string, parts ...string) {
		t.Helper()
		t.Log(expr)
		s.await(func() string {
			out, _ := exec.CommandContext(t.Context(), "promtool", "query", "instant", "http://"+at, expr).CombinedOutput()
			return string(out)
		}, parts...)
	}
	query("sum(up)", "=> 3 ")
	s.failTask()
	s.usher("warning test")
	s.usher("library add documents")
	res, err := http.Get("http://" + s.Agents[0].Door)
	testkit.OK(s, err)
	res.Body.Close()
	query(`ALERTS{alertstate="firing"}`, `object="nightly"`, `code="test"`)
	for _, metric := range slices.Compact(regexp.MustCompile(`usher_\w+`).FindAllString(rules, -1)) {
		query(metric, "=>")
	}
	var dashboard struct {
		Panels []struct{ Targets []struct{ Expr string } }
	}
	if testkit.OK(s, json.Unmarshal([]byte(s.read(shipped+"usher-dashboard.json")), &dashboard)); len(dashboard.Panels) == 0 {
		t.Fatal("the dashboard has no panels")
	}
	for _, p := range dashboard.Panels {
		for _, target := range p.Targets {
			query(strings.NewReplacer("$job", "usher", "$__rate_interval", "1m").Replace(target.Expr), "=>")
		}
	}
}
