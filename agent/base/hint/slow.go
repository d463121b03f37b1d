package hint

import "strings"

// SlowMachines returns the advice for nodes whose agents stall.
func SlowMachines(names ...string) string {
	return "check the CPU load, swapping and any VM host of " + strings.Join(names, ", ") + "; see docs/operate/runbook.md#a-machine-is-slow"
}
