package api

import (
	"context"
	"strconv"
	"time"
)

// NodeLog holds the last lines of a node's log, oldest first, with secrets removed.
type NodeLog struct {
	Meta
	Node  Ref       `json:"node"`
	Lines []LogLine `json:"lines"`
	// Before counts the lines that the node no longer has in memory.
	Before uint64 `json:"before"`
	// Newest is the time of the last line in the node's memory, whether it matches the filter or not.
	Newest time.Time `json:"newest,omitzero"`
	// Archived is set if all lines come from the archive. It is the time at which the node last added to it.
	Archived time.Time `json:"archived,omitzero"`
	// Reached is set if the search stopped early. Archived lines before that time were not searched.
	Reached time.Time `json:"reached,omitzero"`
}

// LogLine is one line of a log.
type LogLine struct {
	At      time.Time         `json:"at,omitzero"`
	Level   string            `json:"level"` // debug, info, warn or error
	Message string            `json:"message"`
	Fields  map[string]string `json:"fields,omitempty"` // the line's structured fields
}

// LogFilter narrows a log; empty fields match all.
type LogFilter struct {
	Level  string // minimum level
	Search string // words that a line must all contain
	Since  string // see ParseSince
	Lines  int    // maximum number of lines, 1 to 2000; 0 means 200

	Engines bool // read the archived log files of the engines instead
}

// NodeLog reads the log of any node, given by name or ID. The audit log records the access.
func (c *Client) NodeLog(ctx context.Context, node string, f LogFilter, opts ...Option) (NodeLog, error) {
	opts = append(opts[:len(opts):len(opts)], param("level", f.Level), param("search", f.Search), param("since", f.Since))
	if f.Engines {
		opts = append(opts, param("engines", "true"))
	}
	if f.Lines != 0 {
		opts = append(opts, param("lines", strconv.Itoa(f.Lines)))
	}
	return c.get[NodeLog](ctx, "/v1/nodes/"+segment(node)+"/log", opts)
}
