// Package testtier selects the tests that go test runs by default and those that it runs on request.
//
// A test in the default tier needs only Go, takes about 0.2 s at most unless it guards a promise, and asserts nothing about real time.
// Any other test begins with a call of Cluster, Slow or E2E, and runs only if the environment variable USHER_TESTS names its tier:
//
//	USHER_TESTS=slow,e2e go test ./...
//
// See docs/dev/testing.md.
package testtier

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"
)

// Variable is the environment variable that lists the optional tiers to run, separated by commas.
const Variable = "USHER_TESTS"

const (
	cluster = "cluster"
	slow    = "slow"
	e2e     = "e2e"
)

// Cluster skips the test unless the cluster tier is selected, which CI does and the slow tier includes. It marks a test that would
// suit the default tier, but for which that tier has no time left. why says what it costs.
func Cluster(t testing.TB, why string) {
	t.Helper()
	if !HasCluster() {
		require(t, cluster, why)
	}
}

func isSet(name string) bool {
	f := flag.Lookup(name)
	return f != nil && f.Value.String() != f.DefValue
}

// HasCluster reports whether the cluster tier is selected. Use it in TestMain, or to run more seeds in CI.
// The flags -update and -fuzz select it too, so that they skip no golden file or target.
func HasCluster() bool {
	ok, _ := selected(os.Getenv(Variable), cluster) // Cluster reports a mistyped variable.
	return ok || isSet("update") || isSet("test.fuzz")
}

// Slow skips the test unless the slow tier is selected. why says what takes so long.
func Slow(t testing.TB, why string) {
	t.Helper()
	require(t, slow, why)
}

// E2E skips the test unless the e2e tier is selected. It marks a test that needs more than Go, such as a browser,
// another program, root or the Git history, or that runs agents as processes. why says what it needs.
func E2E(t testing.TB, why string) {
	t.Helper()
	require(t, e2e, why)
}

// Size returns full if the slow tier is selected, and quick otherwise. With it, one test covers its subject in the
// default tier and repeats that with more seeds or larger inputs in the slow tier.
func Size[T any](quick, full T) T {
	// The error for a mistyped variable is ignored, because Size also initializes flags, where there is no test to fail. Slow and E2E
	// report it.
	if ok, _ := selected(os.Getenv(Variable), slow); ok {
		return full
	}
	return quick
}

// SkipUnderRace skips the test if the race detector is compiled in. It marks a test whose result the detector
// changes: the detector allocates memory, and makes sync.Pool drop items at random.
func SkipUnderRace(t testing.TB, why string) {
	t.Helper()
	if Race {
		t.Skip("not under the race detector: " + why)
	}
}

func require(t testing.TB, tier, why string) {
	t.Helper()
	ok, err := selected(os.Getenv(Variable), tier)
	if err != nil {
		t.Fatal(err)
	}
	if !ok {
		t.Skipf("runs with %s=%s: %s", Variable, tier, why)
	}
}

// selected reports whether list, the value of Variable, names the tier or one that includes it.
func selected(list, tier string) (bool, error) {
	found := false
	for name := range strings.SplitSeq(list, ",") {
		name = strings.TrimSpace(name)
		if name != "" && name != cluster && name != slow && name != e2e {
			return false, fmt.Errorf("%s names the unknown tier %q: use %s, %s or %s, separated by commas", Variable, name, cluster, slow, e2e)
		}
		found = found || name == tier || name == slow && tier == cluster
	}
	return found, nil
}
