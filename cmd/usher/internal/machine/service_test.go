package machine

import (
	"testing"

	"github.com/ushercluster/usher/agent/base/hint"
)

func TestJoinLineUsesPowerShellSyntaxOnWindows(t *testing.T) {
	const want = "$env:USHER_JOIN_TOKEN = 'ushj_x'; usher join 10.0.0.1:14747; if ($LASTEXITCODE -eq 0) { Start-Service usher }"
	if got := joinLine(hint.For(true), "ushj_x", []string{"10.0.0.1:14747"}, true); got != want {
		t.Errorf("joinLine() = %q, want %q", got, want)
	}
}
