package apps

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// forSeeds runs a test for each seed. USHER_SEEDS overrides their number.
func forSeeds(t *testing.T, quick, full int, test func(*testing.T, *rand.Rand)) {
	n, err := strconv.Atoi(os.Getenv("USHER_SEEDS"))
	if err != nil {
		n = testtier.Size(quick, full)
	}
	for seed := range n {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { test(t, rand.New(rand.NewPCG(uint64(seed), 1))) })
	}
}

// story records the steps of a seed, and prints them if the test fails.
type story struct {
	t     *testing.T
	began time.Time
}

func (s story) tell(format string, args ...any) {
	s.t.Logf("%6.1fs "+format, append([]any{time.Since(s.began).Seconds()}, args...)...)
}

func TestEngineRecoversFromAnyMixOfDeploymentsAndFailures(t *testing.T) {
	forSeeds(t, 10, 200, func(t *testing.T, r *rand.Rand) {
		withTestServer(t, func(w *testServer) {
			w.restartIsolated()
			single := r.IntN(2) == 0
			if w.write("a/"+settingsFile, "{idle_timeout: 1m, start_timeout: 20s}"); single {
				testkit.OK(w, os.MkdirAll(filepath.Join(filepath.Dir(w.o.Dir), "app-data", "a"), 0o700))
				w.write("a/"+settingsFile, "{idle_timeout: 1m, start_timeout: 20s, max_processes: 1}")
			}
			w.deploy("a/main", "good 0")
			w.contains(w.get("first", "/a/"), "good 0")
			newest, s := "good 0", story{w.T, time.Now()}
			for step := 1; step <= 20; step++ {
				newest = w.randomStep(r, s, step, newest)
				w.wait(time.Duration(r.IntN(8000)) * time.Millisecond)
			}
			w.broken.Store(false)
			w.giveSecret("last")
			w.wait(6 * time.Minute) // the longest pause between two attempts
			if got := w.get("last", "/a/"); strings.HasPrefix(newest, "good") {
				w.wait(10 * time.Second)
				w.contains(w.get("later", "/a/"), "200 "+newest+" in")
			} else {
				w.contains(got, "200 good")
			}
			if single {
				w.equal("starts beside another process", w.overlaps.Load(), 0)
			}
		})
	})
}

// randomStep does something to app a, and returns the code of its newest version.
func (w *testServer) randomStep(r *rand.Rand, s story, step int, newest string) string {
	user := fmt.Sprint("user", r.IntN(3))
	actions := strings.Fields("good exits hangs page page crash trial secret unload reload restart outage idle")
	action := actions[r.IntN(len(actions))]
	switch s.tell("%s", action); action {
	case "good", "exits", "hangs":
		if newest = action; action == "good" {
			newest = fmt.Sprint("good ", step)
		}
		w.deploy("a/main", newest, "a/step", fmt.Sprint(step))
	case "page":
		w.page(user, "/a/")
	case "crash":
		w.page(user, "/a/crash")
	case "trial":
		w.trial("a", fmt.Sprint(step))
	case "secret":
		w.giveSecret(fmt.Sprint(step))
	case "unload":
		w.api("POST", "unload", `{"document": "a"}`)
	case "reload":
		w.api("POST", "reload", `{"document": "a", "timeout_seconds": 5}`)
	case "restart":
		w.stop()
		w.open()
	case "outage":
		w.broken.Store(!w.broken.Load())
	case "idle":
		w.wait(70 * time.Second)
	}
	return newest
}

func TestVersionThatFailedOnceServesAgainAfterABrokenDeployment(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "one")
		w.contains(w.get("ada", "/a/"), "one in")
		w.wait(20 * time.Minute)
		w.broken.Store(true)
		w.contains(w.get("ben", "/a/"), "502")
		w.broken.Store(false)
		w.wait(20 * time.Minute)
		w.deploy("a/main", "exits")
		w.contains(w.get("cleo", "/a/"), "200 one in")
	})
}
