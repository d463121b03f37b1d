// Package order has a test that hardly ever fails unless it is shaken.
package order

import (
	"sync/atomic"
	"testing"
)

func TestToldBeforeDone(t *testing.T) {
	var done atomic.Bool
	told := make(chan struct{})
	go func() {
		close(told)
		done.Store(true)
	}()
	if <-told; !done.Load() {
		t.Error("done is false after the notification, want true")
	}
}
