package main

import (
	"errors"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testtier"
)

// TestShake: one run in eight or so fails, so that all of 1,000 pass once in 10^50 times.
func TestShake(t *testing.T) {
	testtier.Slow(t, "it compiles the Go runtime")
	var out strings.Builder
	err := run(t.Context(), []string{"-shake", "1000", "./testdata/order"}, &out)
	if !errors.Is(err, errFailed) || !strings.Contains(out.String(), "order TestToldBeforeDone") {
		t.Errorf("%v: %.2000s", err, out.String())
	}
}
