package clustertest

import (
	"context"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/admin/doctor"
	"github.com/ushercluster/usher/agent/admin/doctor/examiner"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// verdicts returns the results of the checks that do not depend on the machine that runs the test.
func verdicts(lines []api.Line) map[string]api.Verdict {
	out := map[string]api.Verdict{}
	for _, l := range lines {
		switch l.Check {
		case "disk space", "disk latency", "file descriptors", "memory", "advertised address":
		default:
			out[l.Check] = l.Verdict
		}
	}
	return out
}

func runDoctor(t *testing.T, n *Node) (lines []api.Line, took time.Duration) {
	t.Helper()
	began := time.Now()
	r, err := n.API().Doctor(t.Context())
	testkit.OK(t, err)
	return r.Checks, time.Since(began)
}

func TestDoctorReportsUnreachablePeerQuickly(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3, func(n *Node) { n.Config.API.TLSCert = filepath.Join(n.Config.DataDir, "node.crt") })
		time.Sleep(15 * time.Second) // wait until the engines are probed and the state caches are written
		want := map[string]api.Verdict{
			"data directory": api.VerdictOK, "identity": api.VerdictOK, "certificate authority": api.VerdictOK,
			"api certificate": api.VerdictOK, "cluster port": api.VerdictOK, "door": api.VerdictOK, "names": api.VerdictOK,
			"clock": api.VerdictOK, "quorum": api.VerdictOK, "replicated state": api.VerdictOK, "versions": api.VerdictOK,
			"engine builtin": api.VerdictOK, "reach n2": api.VerdictOK, "reached by n2": api.VerdictOK, "reach n3": api.VerdictOK,
			"reached by n3": api.VerdictOK,
		}
		lines, _ := runDoctor(t, c.Node(1))
		if diff := cmp.Diff(want, verdicts(lines)); diff != "" {
			t.Fatalf("the verdicts in a healthy cluster (-want +got):\n%s\n%+v", diff, lines)
		}

		c.Net.Isolate(c.Node(3).Host) // a black hole, which is slower to detect than a dead process
		time.Sleep(10 * time.Second)
		lines, took := runDoctor(t, c.Node(1))
		if took > 5*time.Second {
			t.Errorf("with a silent peer, the doctor took %v, want at most 5s", took)
		}
		want["reach n3"], want["reached by n3"], want["quorum"] = api.VerdictFailed, api.VerdictSkipped, api.VerdictWarning
		if diff := cmp.Diff(want, verdicts(lines)); diff != "" {
			t.Errorf("the verdicts with a silent peer (-want +got):\n%s\n%+v", diff, lines)
		}
		lines, took = runDoctor(t, c.Node(3))
		if v := verdicts(lines); v["quorum"] != api.VerdictFailed || v["reach n1"] != api.VerdictFailed || took > 5*time.Second {
			t.Errorf("on the isolated node, the doctor took %v and reported %+v; want quorum and reach n1 to fail within 5s", took, lines)
		}
	})
}

// Examining a node from outside its agent modifies nothing, and reports everything that can be determined.
func TestOfflineDoctorReportsWithoutChangingFiles(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		time.Sleep(15 * time.Second)
		n := c.Node(3)
		n.Stop()
		before := contents(t, n.Config.DataDir)
		f := examiner.Offline(t.Context(), n.Config, examiner.Options{Network: n.Host})
		want := map[string]api.Verdict{
			"data directory": api.VerdictOK, "identity": api.VerdictOK, "certificate authority": api.VerdictOK,
			"cluster port": api.VerdictSkipped, "door": api.VerdictSkipped, "names": api.VerdictOK, "clock": api.VerdictSkipped,
			"quorum": api.VerdictSkipped, "replicated state": api.VerdictSkipped, "versions": api.VerdictSkipped,
			"engines": api.VerdictSkipped, "reach n1": api.VerdictOK, "reached by n1": api.VerdictSkipped, "reach n2": api.VerdictOK,
			"reached by n2": api.VerdictSkipped,
		}
		if diff := cmp.Diff(want, verdicts(doctor.Judge(f))); diff != "" {
			t.Errorf("the verdicts (-want +got):\n%s\n%+v", diff, doctor.Judge(f))
		}
		if diff := cmp.Diff(before, contents(t, n.Config.DataDir)); diff != "" {
			t.Errorf("the data directory has changed:\n%s", diff)
		}
		if m, err := examiner.Remembered(n.Config); err != nil || len(m.Nodes) != 3 || m.Cluster != "test" {
			t.Errorf("Remembered() = %+v, %v; want the cluster test with three nodes", m, err)
		}

		// Configured certificates are checked too.
		served := n.Config
		served.Door.TLSCerts = []string{filepath.Join(n.Config.DataDir, "node.crt"), filepath.Join(n.Config.DataDir, "absent")}
		served.API.TLSCert = served.Door.TLSCerts[0]
		want["door certificate"], want["door certificate 2"], want["api certificate"] = api.VerdictOK, api.VerdictFailed, api.VerdictOK
		f = examiner.Offline(t.Context(), served, examiner.Options{Network: n.Host})
		if diff := cmp.Diff(want, verdicts(doctor.Judge(f))); diff != "" {
			t.Errorf("the verdicts with configured certificates (-want +got):\n%s", diff)
		}

		// A damaged cache stays in place, a readable key is reported, and a missing directory is not created.
		testkit.OK(t, os.WriteFile(filepath.Join(n.Config.DataDir, "state.cache"), []byte("no cache"), 0o600))
		testkit.OK(t, os.Chmod(filepath.Join(n.Config.DataDir, "node.key"), 0o644))
		before = contents(t, n.Config.DataDir)
		v := verdicts(doctor.Judge(examiner.Offline(t.Context(), n.Config, examiner.Options{Network: n.Host})))
		if v["data directory"] != api.VerdictFailed || v["identity"] != api.VerdictFailed {
			t.Errorf("with a readable key, the verdicts are %v, want data directory and identity to fail", v)
		}
		if diff := cmp.Diff(before, contents(t, n.Config.DataDir)); diff != "" {
			t.Errorf("the data directory has changed:\n%s", diff)
		}
		empty := n.Config
		empty.DataDir = t.TempDir()
		testkit.OK(t, os.Chmod(empty.DataDir, 0o755))
		examiner.Offline(t.Context(), empty, examiner.Options{Network: n.Host})
		if info, err := os.Stat(empty.DataDir); err != nil || info.Mode().Perm() != 0o755 {
			t.Errorf("the empty directory has the mode %v (%v), want 0755 as before", info.Mode(), err)
		}
		absent := n.Config
		absent.DataDir = filepath.Join(n.Config.DataDir, "absent")
		f = examiner.Offline(t.Context(), absent, examiner.Options{Network: n.Host})
		if v := verdicts(doctor.Judge(f)); v["data directory"] != api.VerdictFailed {
			t.Errorf("without a directory, the verdicts are %v, want data directory to fail", v)
		}
		if _, err := os.Stat(absent.DataDir); err == nil {
			t.Error("the doctor created the missing directory, want no change")
		}
	})
}

// contents returns the mode and content of each file below a directory.
func contents(t *testing.T, dir string) map[string]string {
	t.Helper()
	out := map[string]string{}
	err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		b, err := os.ReadFile(path)
		info, _ := e.Info()
		out[path] = fmt.Sprintf("%v %x", info.Mode(), b)
		return err
	})
	testkit.OK(t, err)
	return out
}

// The debug pages reveal no secrets, even if the log contains them.
func TestDebugPagesHoldNoSecrets(t *testing.T) {
	testtier.SkipUnderRace(t, "its regular expressions take half a minute there")
	const secret = "planted-engine-secret-5150"
	synctest.Test(t, func(t *testing.T) {
		ring := new(logs.Ring)
		file := filepath.Join(t.TempDir(), "engine.secret")
		testkit.OK(t, os.WriteFile(file, []byte(secret+"\n"), 0o600))
		c := New(t, 1, func(n *Node) {
			n.Ring, n.Config.Engine.SecretFile = ring, file
			n.Config.Engines = append(n.Config.Engines, "other=http://127.0.0.1:9/")
			n.Unhealthy = []string{"other"}
		})
		n := c.Node(1)
		join, err := n.API().CreateJoinToken(t.Context(), api.JoinTokenSpec{})
		testkit.OK(t, err)

		// Write every kind of secret to the log.
		v := n.Agent.View()
		planted := map[string]string{
			"admin token": c.Token, "join token": join.Token, "engine secret": secret, "password of a URL": "hunter2hunter2",
			"old token in a URL": "http://ada:hunter2hunter2@127.0.0.1:9/?token=" + c.Token,
		}
		for _, name := range []string{"node.key", "seal.key"} {
			b, err := os.ReadFile(filepath.Join(n.Config.DataDir, name))
			testkit.OK(t, err)
			planted[name] = strings.Split(string(b), "\n")[1]
			fmt.Fprintf(ring, "{\"message\":%q}\n", b)
		}
		rows := v.Secrets("")
		if len(rows) < 2 {
			t.Fatalf("the state has %d secrets, want at least 2", len(rows))
		}
		for _, row := range rows {
			planted["row "+row.Name] = string(row.Sealed)
			planted["row "+row.Name+" in hex"] = hex.EncodeToString(row.Sealed)
			planted["row "+row.Name+" in base64"] = base64.StdEncoding.EncodeToString(row.Sealed)
		}
		for name, what := range planted {
			if name == "password of a URL" {
				continue // without context it cannot be recognized as a secret
			}
			fmt.Fprintf(ring, "{\"message\":\"here is %s\"}\n", what)
		}
		lines, _ := ring.Lines()
		if len(lines) < len(planted) {
			t.Fatalf("the log has %d lines, want at least one for each of %d secrets", len(lines), len(planted))
		}

		// No debug page shows any of them.
		for _, page := range []string{api.DebugConfig, api.DebugMachine, api.DebugLogs, api.DebugGoroutines, api.DebugHeap} {
			got, err := n.API().Debug(t.Context(), page)
			if err != nil || len(got) == 0 {
				t.Fatalf("debug page %s: %d bytes, %v; want content", page, len(got), err)
			}
			for what, text := range planted {
				if strings.Contains(string(got), text) {
					t.Errorf("debug page %s contains the %s, want it redacted", page, what)
				}
			}
		}
		got, _ := n.API().Debug(context.WithoutCancel(t.Context()), api.DebugLogs)
		if n := strings.Count(string(got), "(secret)"); n < len(planted)-1 || !strings.Contains(string(got), "agent started") {
			t.Errorf("%d of %d secrets were redacted, want all but one, in a log with \"agent started\":\n%s", n, len(planted), got)
		}
	})
}
