package main

import (
	"encoding/base64"
	"io"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/fsm"
)

func TestRecoveryKeyIsReplacedOnlyAfterTheNewKeyWasPrinted(t *testing.T) {
	const rotate = "POST /v1/recovery-key/rotate"
	for name, c := range map[string]struct {
		response    any
		args        []string
		mute, sends bool
		says        string
	}{
		"confirmed": {api.Cluster{}, []string{"--yes"}, false, true, "existing ones still need key old"},
		"the response is lost": {
			refused(504, api.CodeUnknownOutcome, "the leader was lost", ""), []string{"--yes"}, false, true, "keep both",
		},
		"the output is closed": {api.Cluster{}, []string{"--yes"}, true, false, "the recovery key is unchanged"},
		"without confirmation": {api.Cluster{}, nil, false, false, "add --yes"},
	} {
		t.Run(name, func(t *testing.T) {
			client, f := newFakeAPI(t), newFixture(t)
			client.on("GET /v1/cluster", api.Cluster{Name: "prod", RecoveryKeyID: "old"})
			client.on(rotate, c.response)
			f.Vars["USHER_ADDRESS"] = client.URL
			var stdout, stderr strings.Builder
			f.Stdout, f.Stderr = &stdout, &stderr
			if c.mute {
				r, w := io.Pipe()
				r.Close()
				f.Stdout = w
			}
			code := f.Run(append([]string{"snapshot", "key", "rotate"}, c.args...))
			requests := client.requests()
			if (code == 0) != (name == "confirmed") || strings.Contains(requests, rotate) != c.sends ||
				!strings.Contains(stderr.String(), c.says) {
				t.Fatalf("exit %d, %q, requests %q; want %q, and a rotation: %v", code, stderr.String(), requests, c.says, c.sends)
			}
			key, err := pki.ParseRecoveryKey(stdout.String())
			if (err == nil) != c.sends || !strings.Contains(requests, base64.StdEncoding.EncodeToString(key.Public())) {
				t.Errorf("printed %q and sent %q, want the two halves of one key, or neither", stdout.String(), requests)
			}
		})
	}
}

func TestKeyShowAcceptsOnlyTheCurrentKey(t *testing.T) {
	_, current := saved(t)
	_, former := saved(t)
	client, f := newFakeAPI(t), newFixture(t)
	id := fsm.RecoveryKeyID(current.Public())
	client.on("GET /v1/cluster", api.Cluster{RecoveryKeyID: id})
	f.Vars["USHER_ADDRESS"] = client.URL
	for key, want := range map[string]int{"": 0, current.Reveal(): 0, former.Reveal(): command.ExitFailed} {
		f.Vars["USHER_RECOVERY_KEY"] = key
		if code, stdout, stderr := f.Do("snapshot", "key", "show"); code != want || !strings.Contains(stdout+stderr, id) {
			t.Errorf("key show with %q: exit %d, %q; want exit %d and the ID %s", key, code, stdout+stderr, want, id)
		}
	}
}
