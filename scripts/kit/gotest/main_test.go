package main

import (
	"errors"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testtier"
)

func TestSkipLeavesOutMatchingTestWithoutReportingIt(t *testing.T) {
	testtier.Slow(t, "it compiles a test")

	var out strings.Builder
	err := run(t.Context(), []string{"-skip", "TestToldBeforeDone", "./testdata/order"}, &out)
	if !errors.Is(err, errNoTests) {
		t.Errorf("gotest -skip of the package's only test = %v, want %v; output: %s", err, errNoTests, out.String())
	}
}
