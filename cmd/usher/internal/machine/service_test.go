package machine

import (
	"testing"

	"github.com/ushercluster/usher/agent/base/hint"
)

func TestJoinLineUsesPowerShellSyntaxOnWindows(t *testing.T) {
	const want = "$env:USHER_JOIN_TOKEN = 'ushj_x'; usher join --start 10.0.0.1:14747"
	if got := joinLine(hint.For(true), "ushj_x", []string{"10.0.0.1:14747"}, true); got != want {
		t.Errorf("joinLine() = %q, want %q", got, want)
	}
}
