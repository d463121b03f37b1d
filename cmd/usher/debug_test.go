package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/admin/doctor"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/machine"
)

// unpacked returns the files of a bundle.
func unpacked(t *testing.T, path string) map[string]string {
	t.Helper()
	info, err := os.Stat(path)
	testkit.OK(t, err)
	if info.Mode().Perm() != 0o600 {
		t.Errorf("the bundle has mode %v, want 0600", info.Mode())
	}
	f, err := os.Open(path)
	testkit.OK(t, err)
	defer f.Close()
	z, err := gzip.NewReader(f)
	testkit.OK(t, err)
	out := map[string]string{}
	for r := tar.NewReader(z); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return out
		}
		b, readErr := io.ReadAll(r)
		testkit.OK(t, errors.Join(err, readErr))
		if h.Mode != 0o600 || filepath.Dir(h.Name) != "usher-debug-bi-1-20300102-030405" {
			t.Errorf("the bundle has %s with mode %o, want mode 600 in the bundle's directory", h.Name, h.Mode)
		}
		out[filepath.Base(h.Name)] = string(b)
	}
}

func profileOf(text string) string {
	var b bytes.Buffer
	z := gzip.NewWriter(&b)
	io.WriteString(z, text)
	z.Close()
	return b.String()
}

// rawAPI responds to some requests with plain bytes instead of JSON.
type rawAPI struct {
	*fakeAPI
	pages map[string]string
}

func (a rawAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if page, ok := a.pages[r.URL.Path]; ok {
		io.WriteString(w, page)
		return
	}
	a.fakeAPI.ServeHTTP(w, r)
}

// agentFixture returns a fixture with an agent that responds to every request.
func agentFixture(t *testing.T) (*fixture, rawAPI) {
	t.Helper()
	f := newFixture(t)
	f.host.Examiner = &fakeExaminer{}
	client := rawAPI{withAgent(t, f, examined(api.VerdictOK, api.VerdictFailed)), map[string]string{
		"/v1/debug/config": "data_dir: /var/lib/usher\n", "/v1/debug/machine": `{"os":"linux"}`,
		"/v1/debug/logs":       `{"message":"hello"}` + "\n" + `{"component":"access","user":"ada"}` + "\n",
		"/v1/debug/goroutines": "goroutine 1\n", "/v1/debug/heap": "heap\n",
		"/v1/debug/cpu": profileOf("main.main"), "/metrics": "usher_up 1\n",
	}}
	client.on("GET /v1/cluster", api.Cluster{ID: "7f3c", Name: "prod"})
	client.on("GET /v1/occurrences", api.List[api.Occurrence]{Items: []api.Occurrence{*occurrence("failed")}})
	client.on("GET /v1/audit", api.List[api.Audit]{Items: []api.Audit{{Revision: 9, Actor: "token:abc", Action: "setting.set"}}})
	client.Config.Handler = client
	return f, client
}

func TestDebugBundleContainsAndListsEveryPart(t *testing.T) {
	synctest.Test(t, testDebugBundleContainsAndListsEveryPart)
}

func testDebugBundleContainsAndListsEveryPart(t *testing.T) {
	f, _ := agentFixture(t)
	path := filepath.Join(t.TempDir(), "b.tar.gz")
	code, out, err := f.Do("debug", "--output-file", path, "--seconds", "1")
	if code != 0 {
		t.Fatalf("debug: exit %d, %s; want exit 0", code, err)
	}
	got := unpacked(t, path)
	for _, name := range []string{
		"MANIFEST.txt", "version.json", "doctor.txt", "doctor.json", "config.yaml", "machine.json",
		"status.json", "cluster.json", "nodes.json",
		"settings.json", "tasks.json", "occurrences.json", "audit.json", "metrics.txt",
		"logs.jsonl", "goroutines.txt", "heap.txt", "cpu.pprof",
	} {
		if got[name] == "" {
			t.Errorf("the bundle lacks %s", name)
		}
		if name != "MANIFEST.txt" && (!strings.Contains(out, name) || !strings.Contains(got["MANIFEST.txt"], name)) {
			t.Errorf("%s is not listed, want it in both the output and the manifest", name)
		}
	}
	if len(got) != 18 {
		t.Errorf("the bundle has %d parts, want 18", len(got))
	}
	if got["logs.jsonl"] != `{"message":"hello"}`+"\n" {
		t.Errorf("logs.jsonl = %q, want it without users' requests", got["logs.jsonl"])
	}
	if !strings.Contains(out, "left out:") || strings.Contains(out, "missing:") || !strings.Contains(err, "gathering metrics.txt\n") {
		t.Errorf("debug printed:\n%s%s\nwant its progress, what it left out, and no missing part", out, err)
	}
	if left, _ := filepath.Glob(filepath.Join(filepath.Dir(path), ".usher*")); len(left) > 0 {
		t.Errorf("debug left the temporary files %v, want none", left)
	}
}

func TestDebugListsFailedPartsAndCollectsTheRest(t *testing.T) {
	synctest.Test(t, testDebugListsFailedPartsAndCollectsTheRest)
}

func testDebugListsFailedPartsAndCollectsTheRest(t *testing.T) {
	f, client := agentFixture(t)
	delete(client.pages, "/metrics")
	client.pages["/v1/debug/cpu"] = "no profile"
	client.on("GET /v1/settings", refused(503, api.CodeNoQuorum, "no quorum", ""))
	path := filepath.Join(t.TempDir(), "b.tar.gz")
	code, out, err := f.Do("debug", "--output-file", path, "--seconds", "1", "--output", "json")
	var a machine.DebugResult
	if e := json.Unmarshal([]byte(out), &a); e != nil || code != 0 {
		t.Fatalf("debug: exit %d, %s%s; want exit 0 and JSON", code, out, err)
	}
	var missing []string
	for _, m := range a.Missing {
		missing = append(missing, m.Name)
	}
	if want := []string{"settings.json", "metrics.txt", "cpu.pprof"}; !slices.Equal(missing, want) {
		t.Errorf("debug reports %v as missing, want %v", missing, want)
	}
	if got := unpacked(t, path); got["status.json"] == "" || !strings.Contains(got["MANIFEST.txt"], "no quorum") {
		t.Errorf("the bundle's manifest is:\n%s\nwant status.json, and no quorum as a reason", got["MANIFEST.txt"])
	}
}

func TestDebugReplacesAFileOnlyWithForce(t *testing.T) {
	synctest.Test(t, testDebugReplacesAFileOnlyWithForce)
}

func testDebugReplacesAFileOnlyWithForce(t *testing.T) {
	f, api := agentFixture(t)
	path := filepath.Join(t.TempDir(), "b.tar.gz")
	testkit.OK(t, os.WriteFile(path, []byte("dear"), 0o644))
	if code, _, _ := f.Do("debug", "--output-file", path, "--seconds", "1"); code != command.ExitFailed || api.requests() != "" {
		t.Errorf("debug over an existing file: exit %d, want a failure before any request", code)
	}
	if b, _ := os.ReadFile(path); string(b) != "dear" {
		t.Errorf("the existing file holds %q, want it unchanged", b)
	}
	if code, _, err := f.Do("debug", "--output-file", path, "--seconds", "1", "--force"); code != 0 {
		t.Errorf("debug --force: exit %d, %s; want exit 0", code, err)
	}
	unpacked(t, path) // unpacked fails the test if the bundle is unreadable or has the wrong file mode
}

func TestDebugReportsMissingDirectoryBeforeProfiling(t *testing.T) {
	synctest.Test(t, testDebugReportsMissingDirectoryBeforeProfiling)
}

func testDebugReportsMissingDirectoryBeforeProfiling(t *testing.T) {
	f, api := agentFixture(t)
	code, _, err := f.Do("debug", "--output-file", filepath.Join(t.TempDir(), "no", "b.tar.gz"))
	if code != command.ExitFailed || !strings.Contains(err, "next: create the directory") || api.requests() != "" {
		t.Errorf("debug into a missing directory: exit %d, %s; want a failure before any request", code, err)
	}
}

func TestDebugReportsUnwritableWorkingDirectoryBeforeProfiling(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("needs /proc, where even root cannot create a file")
	}
	t.Chdir("/proc")
	synctest.Test(t, func(t *testing.T) {
		f, api := agentFixture(t)
		if code, _, err := f.Do("debug"); code != command.ExitFailed || !strings.Contains(err, "--output-file") || api.requests() != "" {
			t.Errorf("debug in an unwritable directory: exit %d, %s; want a failure before any request", code, err)
		}
	})
}

func TestDebugWritesOnlyTheBundleToStandardOutput(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, _ := agentFixture(t)
		code, out, stderr := f.Do("debug", "--output-file", "-", "--seconds", "1")
		if plain, err := machine.Decompressed([]byte(out)); code != 0 || err != nil || !bytes.Contains(plain, []byte("status.json")) {
			t.Errorf("debug --output-file -: exit %d, %s, %v; want exit 0 and an archive with status.json", code, stderr, err)
		}
		f.Terminal.Out = true
		if code, out, _ := f.Do("debug", "--output-file", "-"); code != command.ExitUsage || out != "" {
			t.Errorf("debug to a terminal: exit %d, %d bytes; want a usage error and no output", code, len(out))
		}
	})
}

func TestDebugWithoutPermissionLeavesNoFile(t *testing.T) {
	synctest.Test(t, testDebugWithoutPermissionLeavesNoFile)
}

func testDebugWithoutPermissionLeavesNoFile(t *testing.T) {
	f, client := agentFixture(t)
	delete(client.pages, "/v1/debug/config")
	client.on("GET /v1/debug/config", refused(403, api.CodeDenied, "this request needs the role admin", ""))
	dir := t.TempDir()
	code, _, err := f.Do("debug", "--output-file", filepath.Join(dir, "b.tar.gz"))
	if code != command.ExitDenied {
		t.Errorf("debug without permission: exit %d, %s; want exit %d", code, err, command.ExitDenied)
	}
	if left, _ := os.ReadDir(dir); len(left) > 0 {
		t.Errorf("debug left %v, want no files", left)
	}
}

func TestInterruptedDebugLeavesNoFile(t *testing.T) {
	synctest.Test(t, testInterruptedDebugLeavesNoFile)
}

func testInterruptedDebugLeavesNoFile(t *testing.T) {
	f, api := agentFixture(t)
	block := make(chan struct{})
	api.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/debug/cpu" {
			f.Signal <- os.Interrupt
			<-block
		}
		api.ServeHTTP(w, r)
	})
	defer close(block)
	dir := t.TempDir()
	code, _, err := f.Do("debug", "--output-file", filepath.Join(dir, "b.tar.gz"), "--seconds", "1")
	if code != command.ExitFailed || !strings.Contains(err, "interrupted") {
		t.Errorf("interrupted debug: exit %d, %s; want a failure that says so", code, err)
	}
	if left, _ := os.ReadDir(dir); len(left) > 0 {
		t.Errorf("debug left %v, want no files", left)
	}
}

// The test plants secrets in every source of data, and checks that none of them reaches the bundle.
func TestDebugBundleHoldsNoSecrets(t *testing.T) {
	planted := map[string]string{}
	random := bytes.NewReader(bytes.Repeat([]byte("0123456789abcdefghijklmnopqrstuvwxyz"), 100))
	token, err1 := pki.NewAPIToken(random)
	join, err2 := pki.NewJoinToken(random, [32]byte{1})
	recovery, err3 := pki.NewRecoveryKey(random)
	testkit.OK(t, errors.Join(err1, err2, err3))
	planted["API token"], planted["join token"], planted["recovery key"] = token.Reveal(), join.Reveal(), recovery.Reveal()
	planted["engine secret"] = "planted-engine-secret"
	planted["password"] = "planted-password"
	key := "-----BEGIN PRIVATE KEY-----\nMIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEH\n-----END PRIVATE KEY-----\n"
	planted["key"] = "MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEH"
	doorKey := "-----BEGIN EC PRIVATE KEY-----\nMHcCAQEEIPlantedKeyOfTheDoor\n-----END EC PRIVATE KEY-----\n"
	planted["door's key"] = "MHcCAQEEIPlantedKeyOfTheDoor"
	sealed := "\x01\x02sealed-row\xff\xfe-of-the-state"
	planted["sealed row"], planted["sealed row in hex"] = sealed, hex.EncodeToString([]byte(sealed))
	planted["sealed row in Base64"] = base64.StdEncoding.EncodeToString([]byte(sealed))

	dir := t.TempDir()
	secret, doorFile := filepath.Join(dir, "engine.secret"), filepath.Join(dir, "door.key")
	for path, text := range map[string]string{
		secret: planted["engine secret"] + "\n", doorFile: doorKey, filepath.Join(dir, "node.key"): key,
		filepath.Join(dir, "seal.key"): sealed, filepath.Join(dir, "admin.token"): token.Reveal(),
	} {
		testkit.OK(t, os.WriteFile(path, []byte(text), 0o600))
	}
	all := ""
	for _, text := range planted {
		all += " " + text
	}
	all += " http://ada:" + planted["password"] + "@engine/ " + `"password":"` + planted["password"] + `" `
	// Remove the password where it stands alone, because nothing could recognize it as a secret there.
	all = strings.ReplaceAll(all, " "+planted["password"]+" ", " ")
	test := func(t *testing.T, f *fixture) {
		f.Vars["USHER_DATA_DIR"], f.Vars["USHER_ENGINE_SECRET_FILE"], f.Vars["USHER_TOKEN"] = dir, secret, token.Reveal()
		f.Vars["USHER_DOOR_CERT"], f.Vars["USHER_DOOR_KEY"] = filepath.Join(dir, "door.crt"), doorFile
		path := filepath.Join(t.TempDir(), "b.tar.gz")
		code, out, err := f.Do("debug", "--output-file", path, "--seconds", "1")
		if code != 0 {
			t.Fatalf("debug: exit %d, %s; want exit 0", code, err)
		}
		parts := unpacked(t, path)
		parts["standard output"], parts["standard error"] = out, err
		found := false
		for name, text := range parts {
			if plain, err := machine.Decompressed([]byte(text)); err == nil { // profiles are compressed
				text = string(plain)
			}
			found = found || strings.Contains(text, "(secret)")
			for what, s := range planted {
				if strings.Contains(text, s) {
					t.Errorf("%s contains the %s, want it redacted", name, what)
				}
			}
		}
		if !found {
			t.Error("no part contains (secret), want the planted secrets to be redacted")
		}
	}
	t.Run("by an agent", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f, client := agentFixture(t)
			for path := range client.pages {
				client.pages[path] += all
			}
			client.pages["/v1/debug/cpu"] = profileOf("main.main " + all)
			d := examined(api.VerdictFailed)
			d.Checks[0].Seen, d.Checks[0].Next = all, all
			client.on("POST /v1/doctor", d)
			s := statusOK()
			s.Warnings = []string{all}
			client.on("GET /v1/status", s)
			n := node1()
			n.StateReason, n.Engines[1].Error = all, all
			client.on("GET /v1/nodes", api.List[api.Node]{Items: []api.Node{n}})
			client.on("GET /v1/settings", refused(500, api.CodeInternal, all, all)) // error messages also end up in the bundle
			k := task1()
			k.Reason = all
			client.on("GET /v1/tasks", api.List[api.Task]{Items: []api.Task{k}})
			client.on("GET /v1/audit", api.List[api.Audit]{Items: []api.Audit{{Detail: all, Target: all}}})
			f.host.Examiner = &fakeExaminer{journal: all + "\n"}
			test(t, f)
		})
	})
	t.Run("without an agent", func(t *testing.T) {
		f := newFixture(t)
		f.Vars["USHER_API"] = refusingAddress(t)
		f.host.Examiner = &fakeExaminer{journal: all + "\n", facts: doctor.Facts{
			Now: time.Now(), Offline: "the agent is not responding", Identity: &doctor.Identity{Err: errors.New(all)},
		}}
		test(t, f)
	})
}
