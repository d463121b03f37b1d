package rpc

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/fsm/peer"
)

// ClockAnswer is a node's wall clock.
type ClockAnswer struct {
	api.Meta
	Now time.Time `json:"now"`
}

// ReachAnswer is the result of a node's attempt to open a new connection to the caller.
type ReachAnswer struct {
	api.Meta
	Error string `json:"error,omitempty"` // empty on success
}

// clockTries is how many times a clock is queried. The fastest response gives the most accurate result.
const clockTries = 3

// Clock returns how far a node's wall clock is ahead of ours, and the maximum error of that estimate. Like NTP (RFC 5905), it
// compares the node's time with the midpoint of the round trip.
func (c *Client) Clock(ctx context.Context, node peer.ID, now func() time.Time) (ahead, within time.Duration, err error) {
	found := false
	for range clockTries {
		var out ClockAnswer
		before := now()
		err = c.Call(ctx, node, http.MethodGet, "/v1/internal/clock", nil, &out)
		after := now()
		if err != nil {
			break
		}
		half := after.Sub(before) / 2
		if !found || half < within {
			found, within, ahead = true, half, out.Now.Sub(before.Round(0).Add(half))
		}
	}
	if found {
		return ahead, within, nil
	}
	return 0, 0, err
}

// Reach asks a node to open a new connection to this one. back is the error of that attempt, and err the error of the call itself.
func (c *Client) Reach(ctx context.Context, node peer.ID) (back, err error) {
	var out ReachAnswer
	if err := c.Call(ctx, node, http.MethodPost, "/v1/internal/reach", nil, &out); err != nil {
		return nil, err
	}
	if out.Error != "" {
		return errors.New(out.Error), nil
	}
	return nil, nil
}

// Local is the status that only a node itself knows. It is the response to GET /v1/internal/local.
type Local struct {
	api.Meta
	Version  string        `json:"version"`
	Started  time.Time     `json:"started"`
	Door     string        `json:"door"`
	API      string        `json:"api"`
	Engines  []LocalEngine `json:"engines"`
	Warnings []string      `json:"warnings"` // messages for operators

	Refuses   string     `json:"refuses,omitempty"`   // why the door refuses all new users
	Differing []peer.ID  `json:"differing,omitempty"` // nodes whose replicated state differs from this node's
	Count     *api.Count `json:"count,omitempty"`

	SignIn *account.Attempt `json:"sign_in,omitempty"` // the latest response from the active identity provider
}

// LocalEngine is the status of an engine as seen by its own node.
type LocalEngine struct {
	Name         string      `json:"name"`
	URL          string      `json:"url"`
	Health       peer.Health `json:"health"`
	Since        time.Time   `json:"since,omitzero"`
	Error        string      `json:"error,omitempty"`
	Sessions     int         `json:"sessions"`
	InFlight     int         `json:"in_flight"`
	LoadPermille *int        `json:"load_permille"` // null if the engine reports no load
	Documents    []string    `json:"documents"`
}

// Local returns a node's local status.
func (c *Client) Local(ctx context.Context, node peer.ID) (Local, error) {
	var out Local
	err := c.Call(ctx, node, http.MethodGet, "/v1/internal/local", nil, &out)
	return out, err
}
