package hint

import "strings"

// SlowMachinesPage is the page of the manual that SlowMachines cites.
const SlowMachinesPage = "docs/operate/runbook.md#a-machine-is-slow"

// SlowMachines returns the advice for nodes whose agents stall.
func SlowMachines(names ...string) string {
	return "check the CPU load, swapping and any VM host of " + strings.Join(names, ", ") + "; see " + SlowMachinesPage
}
