package api

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"time"
)

// The diagnostic pages that Client.Debug can return.
const (
	DebugConfig     = "config"
	DebugMachine    = "machine"
	DebugLogs       = "logs"
	DebugGoroutines = "goroutines"
	DebugHeap       = "heap"
)

// maxDebug limits the size of a debug page. Two thousand log lines can take up to 8 MiB.
const maxDebug = 64 << 20

// Debug returns one of the agent's diagnostic pages, with secrets removed. Only an administrator on the agent's own machine may
// call it.
func (c *Client) Debug(ctx context.Context, page string) ([]byte, error) {
	return c.raw(ctx, "/v1/debug/"+segment(page), nil)
}

// CPUProfile profiles the agent for the given duration, rounded to 1 to 60 seconds, and returns the profile in pprof format. The
// deadline of ctx should be a few seconds longer.
func (c *Client) CPUProfile(ctx context.Context, length time.Duration) ([]byte, error) {
	return c.raw(ctx, "/v1/debug/cpu", url.Values{"seconds": {strconv.Itoa(int(length.Round(time.Second) / time.Second))}})
}

// Metrics returns the agent's metrics in the Prometheus text format.
func (c *Client) Metrics(ctx context.Context) ([]byte, error) { return c.raw(ctx, "/metrics", nil) }

// raw returns the body of a GET response without decoding it.
func (c *Client) raw(ctx context.Context, path string, values url.Values) ([]byte, error) {
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, CallTimeout)
		defer cancel()
	}
	q := newQuery(nil)
	q.values = values
	resp, err := c.send(ctx, http.MethodGet, path, nil, q)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, c.refusal(resp)
	}
	b, err := io.ReadAll(io.LimitReader(resp.Body, maxDebug+1))
	if err != nil {
		return nil, c.unreachable(ctx, err)
	}
	if len(b) > maxDebug {
		return nil, fmt.Errorf("%s: the response is larger than %d bytes", path, maxDebug)
	}
	return b, nil
}
