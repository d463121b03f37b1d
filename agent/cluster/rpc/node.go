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

// ReachAnswer says how a fresh connection to the caller went.
type ReachAnswer struct {
	api.Meta
	Error string `json:"error,omitempty"` // "" when it stood
}

// clockTries is how often a clock is asked for; the quickest answer says most.
const clockTries = 3

// Clock is how far a node's wall clock is ahead of ours, by the midpoint of a question
// (as in NTP, RFC 5905), and by how much that may be wrong.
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

// Reach asks a node to make a fresh connection to this one. back is how that went; err
// is why there is no answer.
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

// Local is what a node alone knows of itself; also the answer to
// GET /v1/internal/local.
type Local struct {
	api.Meta
	Version  string        `json:"version"`
	Started  time.Time     `json:"started"`
	Door     string        `json:"door"`
	API      string        `json:"api"`
	Engines  []LocalEngine `json:"engines"`
	Warnings []string      `json:"warnings"` // sentences for an operator

	Refuses   string     `json:"refuses,omitempty"`   // why the door lets no new user in
	Differing []peer.ID  `json:"differing,omitempty"` // servers whose replicated state is not this one's
	Count     *api.Count `json:"count,omitempty"`

	SignIn *account.Attempt `json:"sign_in,omitempty"` // the last response of the provider in use
}

// LocalEngine is an engine as the agent beside it knows it.
type LocalEngine struct {
	Name         string      `json:"name"`
	URL          string      `json:"url"`
	Health       peer.Health `json:"health"`
	Since        time.Time   `json:"since,omitzero"`
	Error        string      `json:"error,omitempty"`
	Sessions     int         `json:"sessions"`
	InFlight     int         `json:"in_flight"`
	LoadPermille *int        `json:"load_permille"` // null: the engine reports none
	Documents    []string    `json:"documents"`
}

// Local is what a node knows of itself.
func (c *Client) Local(ctx context.Context, node peer.ID) (Local, error) {
	var out Local
	err := c.Call(ctx, node, http.MethodGet, "/v1/internal/local", nil, &out)
	return out, err
}
