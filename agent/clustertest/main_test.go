package clustertest

import (
	"runtime/debug"
	"testing"
)

// TestMain trades memory for time: a small cluster has little live data, so the collector would run very often.
func TestMain(m *testing.M) {
	debug.SetGCPercent(400)
	debug.SetMemoryLimit(1 << 30)
	m.Run()
}
