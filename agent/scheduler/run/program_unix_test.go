//go:build unix

package run

import (
	"io"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/scheduler"
)

// The error of a program that timed out must say so, because users read it in the task's history.
func TestLateProgramSaysSo(t *testing.T) {
	r := &Runner{programs: []Program{{Name: "slow", Argv: []string{"/bin/sleep", "600"}}}}
	o := r.program(t.Context(), scheduler.Job{Program: "slow", Timeout: time.Millisecond}, io.Discard)
	if o.Err == nil || !strings.Contains(o.Err.Error(), "longer than 1ms") || o.Permanent {
		t.Errorf("%+v", o)
	}
}
