package apps

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/engine"
)

// giveSecret makes value the only secret, PASSWORD of app a. An empty value deletes it.
func (w *testServer) giveSecret(value string) {
	s := engine.Secrets{Tag: time.Now().String(), Apps: map[string]engine.AppSecrets{}}
	if value != "" {
		s.Apps["a"] = engine.AppSecrets{Variables: map[string][]byte{"PASSWORD": []byte(value)}}
	}
	w.contains(w.api("PUT", "secrets", string(encode(s))), "204")
}

func (w *testServer) restartIsolated() {
	w.stop()
	w.o.Config.Isolate = true
	w.open()
}

func TestSecretReachesOnlyItsAppAndFollowsChanges(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.restartIsolated()
		w.deploy("a/main", "one", "b/main", "other")
		w.giveSecret("harmless") // The fake app prints this word.
		w.contains(w.get("ada", "/a/echo"), "PASSWORD=harmless")
		w.contains(w.get("ada", "/b/echo"), "200").lacks("PASSWORD")
		w.contains(w.api("GET", "log?document=a", ""), "KeyError: (secret)").lacks("harmless")
		_ = filepath.WalkDir(w.o.StateDir, func(name string, _ fs.DirEntry, _ error) error {
			if b, _ := os.ReadFile(name); strings.Contains(string(b), "PASSWORD") {
				t.Errorf("%s contains the secret, want it only in memory", name)
			}
			return nil
		})

		w.giveSecret("harmless")
		w.contains(w.get("ben", "/a/"), "process 1.")
		w.giveSecret("changed")
		w.contains(w.get("cy", "/a/echo"), "PASSWORD=changed")
		w.contains(w.get("cy", "/b/"), "process 2.")

		// New users do not get the deleted secret, even though the app cannot start without it.
		w.broken.Store(true)
		w.giveSecret("")
		w.lacks(w.get("dan", "/a/echo"), "PASSWORD", "200")
		w.broken.Store(false)
		w.giveSecret("again")
		w.contains(w.get("dan", "/a/echo"), "PASSWORD=again")
	})
}

func TestAppDoesNotStartWithoutItsSecrets(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "one", "b/main", "other")
		w.giveSecret("value")
		w.contains(w.try("a", "1"), "failed the app has secrets, but the engine does not isolate")
		w.contains(w.api("POST", "trial", `{"document": "b", "id": "1", "secrets_tag": "newer"}`), api.TrialWaiting)

		// After a restart, only that app waits for the agent.
		w.restartIsolated()
		w.contains(w.try("a", "2"), "failed the app has secrets, but the agent has not delivered them")
		w.equal("starts", w.starts.Load(), 0)
		w.contains(w.get("ada", "/b/"), "other in")

		w.restartIsolated()
		time.AfterFunc(10*time.Second, func() { w.giveSecret("late") })
		w.contains(w.get("ada", "/a/echo"), "PASSWORD=late")
	})
}

func TestLogHidesOverlappingAndCutSecrets(t *testing.T) {
	long := strings.Repeat("ab", maxLine)
	for line, want := range map[string]string{
		"x hunter2 y hunter2": "x (secret) y (secret)", "hunter2000": "(secret)", "key " + long: "key (secret)", "hunt": "hunt",
		strings.Repeat("-", maxLine-9) + "hunter2000": strings.Repeat("-", maxLine-9) + "(secret)",
	} {
		o := &output{log: new(appLog), secrets: []string{"hunter2", "2000", long}, partial: []byte(line[:min(len(line), maxLine)])}
		if o.flush(); o.log.last(1)[0].Text != "[0] "+want {
			t.Errorf("%.40q is logged as %q, want %q", line, o.log.last(1)[0].Text, want)
		}
	}
}

func TestSecretTakesPrecedenceOverRenviron(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.restartIsolated()
		w.deploy("a/main", "one", "a/.Renviron", "HOST=db\n PASSWORD = old\nPASSWORD_HINT=kept\n")
		w.giveSecret("new")
		w.contains(w.get("ada", "/a/echo"), "R_ENVIRON_USER=")
		copies, _ := filepath.Glob(filepath.Join(w.o.StateDir, processesDir, "*", "Renviron"))
		if len(copies) != 1 {
			t.Fatalf("the copies of .Renviron are %q, want one", copies)
		}
		if got, err := os.ReadFile(copies[0]); string(got) != "HOST=db\nPASSWORD_HINT=kept\n" {
			t.Errorf("R reads %q (%v), want the file without the secret's line", got, err)
		}
	})
}

func TestEachLineOfASecretIsHiddenInTheLog(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.restartIsolated()
		w.deploy("a/main", "one")
		w.giveSecret("{\r\n  harmless\r\n}") // The fake app prints this word.
		w.contains(w.get("ada", "/a/echo"), "PASSWORD={\r\n  harmless\r\n}")
		w.contains(w.appLog(), "KeyError: (secret)").lacks("harmless")
	})
}

func TestLogHidesOnlyValuesOfFourOrMoreCharacters(t *testing.T) {
	for secret, want := range map[string]string{"1": "1 of 1234", "234": "1 of 1234", "1234": "1 of (secret)"} {
		if got := hideSecrets("1 of 1234", linesOf(secret), false); got != want {
			t.Errorf("with the secret %q, the log has %q, want %q", secret, got, want)
		}
	}
}
