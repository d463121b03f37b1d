package clustertest

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/node/pki"
)

// syncBuffer is a buffer that several goroutines may write to.
type syncBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (e *syncBuffer) Write(b []byte) (int, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.b.Write(b)
}

// sealedSecrets decrypts the state's secrets with the node's own key.
func sealedSecrets(t *testing.T, n *Node) map[string][]byte {
	t.Helper()
	dir, err := pki.OpenDir(n.Config.DataDir)
	testkit.OK(t, err)
	node, err := dir.Load()
	testkit.OK(t, err)
	out, v := map[string][]byte{}, n.Agent.View()
	for _, k := range v.DataKeys() {
		for _, w := range k.Wraps {
			if w.Node != node.Identity.ID {
				continue
			}
			dk, err := node.SealKey.Unwrap(w.Sealed, fmt.Sprintf("usher data-key %d", k.ID))
			testkit.OK(t, err)
			out["data key"] = dk[:]
			for _, s := range v.Secrets("") {
				out[s.Name], err = dk.Open(s.Name, s.Sealed)
				testkit.OK(t, err)
			}
		}
	}
	return out
}

// sendSecret has a task send a secret to a server that repeats it.
func sendSecret(t *testing.T, c *Cluster, client *api.Client) {
	t.Helper()
	ln, err := c.Net.Host("hook", "10.9.9.8").Listen(t.Context(), "tcp", "10.9.9.8:80")
	testkit.OK(t, err)
	srv := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintln(w, "told: "+r.Header.Get("X-Key"))
	})}
	go srv.Serve(ln)
	t.Cleanup(func() { srv.Close() })
	_, err = client.PutSecret(t.Context(), "hook", "canary-of-a-task-5153")
	testkit.OK(t, err)
	spec := api.TaskSpec{
		HTTP: &api.HTTPCall{URL: "http://10.9.9.8/", Header: map[string]string{"X-Key": "${secret:hook}"}}, Triggers: []string{"external"},
	}
	_, err = client.PutTask(t.Context(), "tell", spec)
	testkit.OK(t, err)
	_, err = client.TriggerTask(t.Context(), "tell", nil)
	testkit.OK(t, err)
}

// TestSecretsAppearInNothingThatAgentsWrite plants secrets through every input, and searches for them in everything that an agent
// writes: the Raft log, snapshots, the state cache, backups, logs, debug pages and API responses.
func TestSecretsAppearInNothingThatAgentsWrite(t *testing.T) {
	testtier.Slow(t, "it searches 100 MB of files and responses for secrets")
	const (
		engineSecret = "canary-of-the-engine-5150"
		query        = "canary-in-a-query-5151"
		bearer       = "canary-of-a-user-5152"
		open         = "canary-that-is-no-secret"
	)
	synctest.Test(t, func(t *testing.T) {
		var written syncBuffer
		file := filepath.Join(t.TempDir(), "engine.secret")
		testkit.OK(t, os.WriteFile(file, []byte(engineSecret+"\n"), 0o600))
		c := New(t, 3, func(n *Node) {
			n.Config.Engine.SecretFile, n.Log, n.Access, n.Ring = file, &written, &written, new(logs.Ring)
		})
		n := c.Node(2)
		client := n.API()

		// Plant secrets in settings, tokens, a request and a task.
		for key, value := range map[string]string{
			"log.level": "debug", "door.access_log": "all", "door.access_log_format": "combined", "user.jwt_secret": tokenSecret,
			"user.jwt_audience": open, "edge.secret": edgeSecret,
		} {
			set(t, n, key, value)
		}
		token, err := client.CreateToken(t.Context(), api.TokenSpec{Name: "bot", Role: "viewer"})
		testkit.OK(t, err)
		join, err := client.CreateJoinToken(t.Context(), api.JoinTokenSpec{})
		testkit.OK(t, err)
		c.Settle()
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, n.Door()+"/doc/sales?access_token="+query, nil)
		testkit.OK(t, err)
		req.Header.Set("Authorization", "Bearer "+bearer)
		resp, err := c.Browser().Do(req)
		testkit.OK(t, err)
		resp.Body.Close()
		if len(resp.Cookies()) == 0 {
			t.Fatal("the door set no cookie, want one to search for")
		}
		sendSecret(t, c, client)
		secretOf := func(token string) string { return token[strings.LastIndexByte(token, '_')+1:] }
		canaries := map[string][]byte{
			"the first admin's token": []byte(secretOf(c.Token)), "an API token": []byte(secretOf(token.Secret)),
			"a join token": []byte(secretOf(join.Token)), "the recovery key": []byte(c.Recovery.Reveal()),
			"the engine's secret": []byte(engineSecret), "a token in a query": []byte(query), "a user's token": []byte(bearer),
			"a session's cookie": []byte(resp.Cookies()[0].Value),
		}
		time.Sleep(15 * time.Second) // until the state caches are written
		maps.Copy(canaries, sealedSecrets(t, n))
		if len(canaries) < 12 {
			t.Fatalf("%d canaries were planted, want at least 12: %v", len(canaries), canaries)
		}

		// Collect everything that the agents have written.
		places := map[string][]byte{}
		for _, page := range []string{api.DebugConfig, api.DebugMachine, api.DebugLogs, api.DebugGoroutines} {
			places["page "+page], err = client.Debug(t.Context(), page)
			testkit.OK(t, err)
		}
		exported, err := client.ExportSettings(t.Context(), true)
		testkit.OK(t, err)
		var backup bytes.Buffer
		testkit.OK(t, client.Snapshot(t.Context(), &backup))
		places["backup"] = backup.Bytes()
		places["exported settings"] = fmt.Append(nil, exported)
		audit, err := client.Audit(t.Context(), api.AuditFilter{})
		testkit.OK(t, err)
		places["audit"] = fmt.Append(nil, audit)
		for _, n := range c.nodes {
			n.Stop()
			testkit.OK(t, filepath.WalkDir(n.Config.DataDir, func(path string, e fs.DirEntry, err error) error {
				if err != nil || e.IsDir() || e.Name() == "node.key" || e.Name() == "seal.key" {
					return err
				}
				f, err := os.Open(path)
				if err != nil {
					return err
				}
				defer f.Close()
				places[path], err = io.ReadAll(f)
				return err
			}))
		}
		places["logs"] = written.b.Bytes()

		// Search it for each secret in each encoding, and for harmless texts that prove that the search works.
		found := map[string]bool{}
		for place, b := range places {
			b = bytes.TrimRight(b, "\x00") // log segments are preallocated
			found["open"] = found["open"] || bytes.Contains(b, []byte(open))
			found["sent"] = found["sent"] || bytes.Contains(b, []byte("told: ***"))
			found["sought"] = found["sought"] || place == "logs" && bytes.Contains(b, []byte("/doc/sales?access_token="))
			for name, secret := range canaries {
				for form, text := range map[string][]byte{
					"as it is": secret, "in hex": []byte(hex.EncodeToString(secret)),
					"in base64": []byte(base64.RawStdEncoding.EncodeToString(secret)),
				} {
					if bytes.Contains(b, text) {
						t.Errorf("%s contains %s (%s), want no secret", place, name, form)
					}
				}
			}
		}
		if !found["open"] || !found["sought"] || !found["sent"] {
			t.Errorf("the search for harmless texts found %v, want all of them", found)
		}
	})
}
