// Package detector breaks Go's race detector within a second, with go1.26.8 on linux/amd64:
//
//	go test -race ./scripts/kit/gotest/testdata/detector
//
// In a bubble of testing/synctest, timers run with one context of the detector (raceCtx of the
// bubble's timers, unlockAndRun in runtime/time.go), on whichever threads find them due. Two threads
// that use it at once damage it. Outside of bubbles each P has its own, and TestPlain passes.
package detector

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestBubble(t *testing.T) { synctest.Test(t, func(*testing.T) { pollTimers() }) }

func TestPlain(*testing.T) { pollTimers() }

func pollTimers() {
	var all sync.WaitGroup
	for range 8 {
		all.Go(func() {
			for range 100_000 {
				select {
				case <-time.NewTimer(0).C:
				default:
				}
			}
		})
	}
	all.Wait()
}
