package api

import (
	"context"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// Figures holds time series of statistics for the cluster or one node. Each series has one value per step, oldest first, and
// Unknown where no data was recorded. The current, incomplete minute is omitted.
type Figures struct {
	Meta
	Node *Ref      `json:"node,omitempty"` // absent for statistics of the whole cluster
	From time.Time `json:"from"`           // when the first step began
	Step Duration  `json:"step"`           // the requested step; 1m by default

	Sessions  []int `json:"sessions"`
	Users     []int `json:"users"` // distinct users; a user with sessions on several nodes counts once per node
	Requests  []int `json:"requests"`
	Failures  []int `json:"failures"`   // requests that got a 5xx status or no complete response
	AnswerP50 []int `json:"answer_p50"` // median response time in milliseconds
	AnswerP95 []int `json:"answer_p95"` // 95th percentile of the response time in milliseconds
	CPU       []int `json:"cpu_permille"`
	Memory    []int `json:"memory_permille"` // memory in use
	Running   []int `json:"running"`         // task runs in progress
	Failed    []int `json:"failed"`          // task runs that failed or were lost
	Nodes     []int `json:"nodes"`           // live nodes

	Absences []Absence `json:"absences,omitempty"` // outages that the responding node observed, by start time

	// The statistics of an application are collected from all doors. These fields have the same meanings as in a List.
	Missing   []Ref `json:"missing,omitempty"`
	Gathering bool  `json:"gathering,omitempty"`

	// OfNodes holds each node's peak number of sessions for every ten minutes up to now. It is sent only to agents that have just
	// started.
	OfNodes map[peer.ID][]int `json:"of_nodes,omitempty"`
}

// Absence is a period during which a node had failed or left.
type Absence struct {
	Node    Ref       `json:"node"`
	From    time.Time `json:"from"`
	Until   time.Time `json:"until,omitzero"`    // absent if the node is still down
	Stopped bool      `json:"stopped,omitempty"` // the agent announced its shutdown
	Removed bool      `json:"removed,omitempty"` // the node was removed from the cluster, which ends an absence
}

// Unknown marks a step in Figures for which there is no data.
const Unknown = -1

// DayRuns holds the task runs of the last 24 hours for a chart. If there are too many, it keeps the failed ones first, and then the
// longest.
type DayRuns struct {
	Meta
	From   time.Time `json:"from"`
	Ended  int       `json:"ended"`  // number of runs that ended since From
	Failed int       `json:"failed"` // how many of those failed, were lost or were missed
	Runs   []DayRun  `json:"runs"`   // sorted by start time; includes runs in progress
}

// DayRun is one run in DayRuns.
type DayRun struct {
	ID    string    `json:"id"`
	Task  string    `json:"task"`
	State string    `json:"state"`
	Began time.Time `json:"began"`          // start of the first attempt, or the end time if there was no attempt
	Ended time.Time `json:"ended,omitzero"` // absent while the run is in progress
}

// DayRuns returns the runs of the last 24 hours on one node, given by name or ID, or on all nodes if node is "".
func (c *Client) DayRuns(ctx context.Context, node string, opts ...Option) (DayRuns, error) {
	return c.get[DayRuns](ctx, "/v1/figures/runs", append(opts[:len(opts):len(opts)], param("node", node)))
}

// FiguresFilter selects statistics. The zero value selects the whole cluster's last 24 hours, with one value per minute.
type FiguresFilter struct {
	Node  string   // name or ID
	Since string   // start time: see ParseSince
	Step  Duration // whole minutes up to 1h; counters are summed over a step, and other series give their maximum

	// Application selects one application instead of a node. Only its requests, failures and response times are known.
	Application string
}

// Figures returns the statistics of the last 24 hours. Every node has those of the cluster. A request for one node's statistics is
// forwarded to that node.
func (c *Client) Figures(ctx context.Context, f FiguresFilter, opts ...Option) (Figures, error) {
	opts = append(opts[:len(opts):len(opts)], param("node", f.Node), param("application", f.Application), param("since", f.Since))
	if f.Step > 0 {
		opts = append(opts, param("step", f.Step.String()))
	}
	return c.get[Figures](ctx, "/v1/figures", opts)
}
