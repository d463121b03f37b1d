package run

import (
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/scheduler"
)

// runnerWith returns a Runner whose engine "e" answers reloads with h.
func runnerWith(t *testing.T, h func(http.ResponseWriter, engine.ReloadRequest)) *Runner {
	c := site(t, func(w http.ResponseWriter, r *http.Request) {
		var req engine.ReloadRequest
		if err := json.NewDecoder(r.Body).Decode(&req); err != nil {
			t.Error(err)
		}
		h(w, req)
	})
	e, err := engine.New(engine.Config{Name: "e", URL: &url.URL{Scheme: "http", Host: "site"}}, engine.Options{Dial: c.transport.DialContext})
	if err != nil {
		t.Fatal(err)
	}
	return &Runner{engines: []*engine.Engine{e}}
}

// An engine aborts a reload when it gets another one for the same document, so they must take turns.
func TestReloadsOfOneDocumentTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := runnerWith(t, func(w http.ResponseWriter, _ engine.ReloadRequest) {
			time.Sleep(time.Minute)
			w.WriteHeader(http.StatusNoContent)
		})
		var all sync.WaitGroup
		began := time.Now()
		for i, document := range []string{"sales", "sales", "sales", "stock"} {
			all.Go(func() {
				o := r.reload(t.Context(), scheduler.Job{Engine: "e", Document: document, Fence: uint64(i + 1), Timeout: time.Hour}, io.Discard)
				if took, want := time.Since(began), time.Duration(i%3+1)*time.Minute; o.Err != nil || took != want {
					t.Errorf("reload %d ended after %s with %v, want %s", i, took, o.Err, want)
				}
			})
			synctest.Wait()
		}
		all.Wait()
	})
}

// A stale fencing token is not a permanent error, because the next attempt has a higher token than the competing reload.
func TestStaleFenceIsTriedAgain(t *testing.T) {
	r := runnerWith(t, func(w http.ResponseWriter, _ engine.ReloadRequest) {
		w.Header().Set("Content-Type", "application/problem+json")
		w.WriteHeader(http.StatusConflict)
		io.WriteString(w, `{"code":"stale_fence"}`)
	})
	if o := r.reload(t.Context(), scheduler.Job{Engine: "e", Document: "sales"}, io.Discard); o.Err == nil || o.Permanent {
		t.Errorf("got %+v, want a failure that is not permanent", o)
	}
}

func TestReloadGetsADayAtMost(t *testing.T) {
	var seconds atomic.Int64
	r := runnerWith(t, func(w http.ResponseWriter, req engine.ReloadRequest) {
		seconds.Store(int64(req.TimeoutSeconds))
		w.WriteHeader(http.StatusNoContent)
	})
	if o := r.reload(t.Context(), scheduler.Job{Engine: "e", Document: "sales", Timeout: 25 * time.Hour}, io.Discard); o.Err != nil || seconds.Load() != 86400 {
		t.Errorf("the engine got %d seconds, want 86400 (%v)", seconds.Load(), o.Err)
	}
}
