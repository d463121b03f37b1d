package run

import (
	"bytes"
	"os"
	"strings"
	"testing"
)

// Programs do not inherit the agent's protection from the out-of-memory killer.
func TestProgramsAreNotProtected(t *testing.T) {
	const own = "/proc/self/oom_score_adj"
	before, err := os.ReadFile(own)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.WriteFile(own, before, 0o600); err != nil {
			t.Error(err)
		}
	})
	for agents, want := range map[string]string{"-500": "0", "300": "300"} {
		t.Run(agents, func(t *testing.T) {
			if err := os.WriteFile(own, []byte(agents), 0o600); err != nil {
				t.Skip("by hand: it takes the right to protect a process (CAP_SYS_RESOURCE):", err)
			}
			// The shell waits, because the value is changed just after its start.
			var out bytes.Buffer
			defer failIfHung(t)()
			err := Exec(t.Context(), sh(`until [ "$(cat /proc/$$/oom_score_adj)" -ge 0 ]; do sleep 0.01; done; cat /proc/$$/oom_score_adj`), nil, &out)
			if got := strings.TrimSpace(out.String()); err != nil || got != want {
				t.Errorf("an agent with %s has a program with %s, want %s (%v)", agents, got, want, err)
			}
		})
	}
}
