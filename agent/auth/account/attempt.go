package account

import "time"

// Attempt describes the last response that a node received from a provider, for the operator who tests that provider.
type Attempt struct {
	Provider string        `json:"provider"`
	Age      time.Duration `json:"age"`               // by the node's own clock, so that it is comparable between nodes
	Steps    []string      `json:"steps,omitempty"`   // what the response contained
	Problem  string        `json:"problem,omitempty"` // what the operator has to fix; empty if nothing
}
