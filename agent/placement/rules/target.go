package rules

import (
	"fmt"
	"net/netip"

	"github.com/ushercluster/usher/fsm"
)

// Target holds the variables of a condition: either an engine and the request that opens a session, or a node and a task. Fields
// that do not apply are empty. Conditions use the names in the struct tags.
type Target struct {
	Node     Node     `expr:"node"`
	Engine   Engine   `expr:"engine"`
	Document Document `expr:"document"`
	User     User     `expr:"user"`
	Client   Client   `expr:"client"`
	Request  Request  `expr:"request"`
	Task     Task     `expr:"task"`
}

// Node is the node that the engine is on, or that would run the task.
type Node struct {
	ID          string   `expr:"id"`
	Name        string   `expr:"name"`
	IsCentral   bool     `expr:"is_central"` // it runs the scheduler now
	State       string   `expr:"state"`      // active, draining or standby
	Tags        []string `expr:"tags"`
	Weight      int      `expr:"weight"`
	Priority    int      `expr:"priority"`
	CPU         float64  `expr:"cpu"`          // in use, 0 to 1
	MemoryFree  int      `expr:"memory_free"`  // bytes; unknown if memory_total is 0
	MemoryTotal int      `expr:"memory_total"` // bytes
}

// Engine describes the candidate engine. It is empty for a task that needs no engine.
type Engine struct {
	ID            string `expr:"id"` // NODE-ID/NAME
	Name          string `expr:"name"`
	Sessions      int    `expr:"sessions"`
	MaxSessions   int    `expr:"max_sessions"` // 0: no limit
	HoldsDocument bool   `expr:"holds_document"`
	Local         bool   `expr:"local"` // on the same node as the door that received the request
}

// Document is the document that the request opens or the task reloads.
type Document struct {
	Key string `expr:"key"` // "" when there is none
}

// User is the user who sent the request.
type User struct {
	Name string `expr:"name"` // empty if the user is anonymous
}

// Client is where the request comes from.
type Client struct {
	Address string `expr:"address"` // without a port
}

// Request is the first request of the session.
type Request struct {
	Path string `expr:"path"`
}

// Task is the task to be placed.
type Task struct {
	Name   string   `expr:"name"`
	Labels []string `expr:"labels"`
}

// within is the function of that name in conditions: it reports whether an address lies in a
// network.
func within(params ...any) (any, error) {
	address, network := params[0].(string), params[1].(string)
	p, err := netip.ParsePrefix(network)
	if err != nil {
		return false, fmt.Errorf("within: %q is not a network such as 10.0.0.0/8", network)
	}
	a, err := netip.ParseAddr(address)
	if err != nil {
		return false, nil // a missing or invalid address is in no network
	}
	return fsm.Unmap(p).Contains(a.Unmap()), nil
}
