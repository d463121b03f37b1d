package apps

import (
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/transport/memnet"
)

func TestDroppedRequestIsResentOnceAndOnlyIfItBrokeAtOnce(t *testing.T) {
	for breaksAfter, want := range map[time.Duration]int32{0: 2, time.Second: 1} {
		synctest.Test(t, func(t *testing.T) {
			host := memnet.New().Host("app", "10.0.0.1")
			l, err := host.Listen(t.Context(), "tcp", ":80")
			testkit.OK(t, err)
			var got atomic.Int32
			server := &http.Server{Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				if r.URL.Path != "/crash" {
					time.Sleep(time.Millisecond)
					return
				}
				got.Add(1)
				time.Sleep(breaksAfter)
				panic(http.ErrAbortHandler)
			})}
			go func() { _ = server.Serve(l) }()
			defer server.Close()

			s := &Server{transport: &http.Transport{DialContext: host.DialContext, MaxIdleConnsPerHost: 8, Proxy: allowDelivery}}
			get := func(path string) {
				req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://10.0.0.1"+path, nil)
				if resp, err := s.transport.RoundTrip(withDeliveries(req)); err == nil {
					_ = resp.Body.Close()
				}
			}
			var wait sync.WaitGroup
			for range 5 { // These leave idle connections.
				wait.Go(func() { get("/") })
			}
			wait.Wait()

			if get("/crash"); got.Load() != want {
				t.Errorf("a request that breaks after %v was delivered %d times, want %d", breaksAfter, got.Load(), want)
			}
		})
	}
}
