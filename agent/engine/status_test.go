package engine

import (
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

func TestOneLateProbeBlocksAHealthyEngine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeEngine(t)
		delay := make(chan time.Duration, 1)
		f.serve(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			select {
			case <-time.After(<-delay):
			case <-r.Context().Done():
			}
		}))
		e := f.engine(func(c *Config) { c.API.Off = true })
		for i, step := range []struct {
			delay    time.Duration
			blocked  bool
			permille int
		}{{600 * time.Millisecond, false, 100}, {time.Hour, true, 400}, {200 * time.Millisecond, false, 300}} {
			delay <- step.delay
			e.probe(t.Context())
			if s := e.Status(); s.Health != peer.Healthy || s.Blocked != step.blocked || s.ProbePermille != step.permille {
				t.Errorf("probe %d: %+v, want %+v", i+1, s, step)
			}
		}
		f.stop()
		e.probe(t.Context())
		if s := e.Status(); s.Blocked || s.ProbePermille != 300 {
			t.Errorf("after a refused probe: %+v", s)
		}
	})
}

func TestKeysAreNilOnlyIfTheDriverKnowsNoDocuments(t *testing.T) {
	for driver, known := range map[string]bool{DriverUsher: true, DriverMetrics: false, DriverProcess: false} {
		if keys := (&Report{Driver: driver}).Keys(1); (keys != nil) != known {
			t.Errorf("%s without documents: %#v", driver, keys)
		}
		if (&Report{Driver: driver, Documents: []DocumentReport{}}).Keys(1) == nil {
			t.Errorf("%s with an empty list: nil", driver)
		}
	}
}
