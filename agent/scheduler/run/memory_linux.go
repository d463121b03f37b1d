package run

import (
	"os"
	"strconv"
	"strings"
)

// unprotect makes the kernel's out-of-memory killer treat a program like any other process. The program inherits the agent's
// oom_score_adj, which systemd lowers so that the agent outlives its programs; see proc_pid_oom_score_adj(5). A positive value is
// left unchanged. A child that the program starts within its first microseconds keeps the agent's value.
func unprotect(pid int) {
	path := "/proc/" + strconv.Itoa(pid) + "/oom_score_adj"
	text, err := os.ReadFile(path)
	if err != nil {
		return // the program has already exited
	}
	if n, err := strconv.Atoi(strings.TrimSpace(string(text))); err == nil && n < 0 {
		_ = os.WriteFile(path, []byte("0"), 0o600)
	}
}
