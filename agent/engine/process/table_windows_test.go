package process

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestProcessTableReportsNameAndCPUTimeOfCurrentProcess(t *testing.T) {
	pid := int32(os.Getpid())
	used := func() float64 {
		times, err := handle(pid).Times()
		testkit.OK(t, err)
		return times.User + times.System
	}
	before := used()
	for before < 0.2 { // far more than the rounding that is allowed below
		before = used()
	}
	all := readTable()
	if _, seconds, ok := all.times(t.Context(), pid); !ok || seconds < before-0.05 || seconds > used()+0.05 {
		t.Errorf("times = %v s, %t; want %v to %v s", seconds, ok, before, used())
	}
	if got, want := all.names(t.Context(), pid)[0], normalize(filepath.Base(os.Args[0])); got != want {
		t.Errorf("names = %q, want %q", got, want)
	}
	if _, _, ok := all.times(t.Context(), -1); ok {
		t.Error("times of a process that does not exist is valid, want false")
	}
}
