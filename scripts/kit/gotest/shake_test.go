package main

import (
	"errors"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testtier"
)

// The test in testdata/order fails about one time in eight when shaken. The chance that all 1,000 runs pass is below 1 in 10^50.
func TestShakeExposesRareOrderingBug(t *testing.T) {
	testtier.Slow(t, "it compiles the Go runtime")
	var out strings.Builder
	err := run(t.Context(), []string{"-shake", "1000", "./testdata/order"}, &out)
	if !errors.Is(err, errFailed) || !strings.Contains(out.String(), "order TestToldBeforeDone") {
		t.Errorf("gotest -shake = %v, want a failure of the test in testdata/order; output: %.2000s", err, out.String())
	}
}
