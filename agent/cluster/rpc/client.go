package rpc

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Client calls the internal routes of other agents over connections with the ALPN protocol usher/api/1. It implements
// consensus.Forwarder and batches commands for the same leader; see apply.go. It is safe for concurrent use.
type Client struct {
	pools  *upstream.Pools[peer.ID]
	view   func() fsm.View
	ctx    context.Context // canceled by Close
	cancel context.CancelFunc
	wg     sync.WaitGroup // goroutines that forward commands

	mu     sync.Mutex
	closed bool
	queues map[peer.ID]*queue
}

// These limits apply to every call to another agent.
const (
	DialTimeout   = 5 * time.Second
	applyTimeout  = 10 * time.Second // for one batch of forwarded commands
	peerIdle      = time.Minute
	shortResponse = 64 << 10
)

// NewClient returns a Client, which the caller must close. dial must return a connection on which the node has been authenticated.
// view returns the local state: Apply normally returns only once that state reflects the command. If view is nil, Apply does not
// wait.
func NewClient(dial func(context.Context, peer.ID) (net.Conn, error), view func() fsm.View) *Client {
	buffers := new(upstream.Buffers)
	c := &Client{view: view, queues: map[peer.ID]*queue{}}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	// Use upstream's pools, because net/http's would keep two goroutines and two buffers per idle connection, and a node may call a
	// thousand others.
	c.pools = upstream.NewPools(func(node peer.ID) upstream.Config {
		return upstream.Config{
			Dial:        func(ctx context.Context) (net.Conn, error) { return dial(ctx, node) },
			DialTimeout: DialTimeout, IdleTimeout: peerIdle, MaxIdle: MaxCalls, HeadTimeout: -1, // the caller's context sets the deadline
			Buffers: buffers, AnyByte: true, KeepsIdle: true,
		}
	})
	return c
}

// Close aborts all calls, closes all connections and waits for the Client's goroutines.
func (c *Client) Close() {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.cancel()
	c.pools.CloseAll()
	c.wg.Wait()
}

var errClosed = errors.New("the client is closed")

// Call sends one request to a node and decodes the response into out. A *consensus.NotSentError means that the other agent
// certainly did nothing, and an *api.Problem that it rejected the request.
func (c *Client) Call(ctx context.Context, node peer.ID, method, path string, in any, out api.Answer) error {
	body, contentType, err := bodyOf(in)
	if err != nil {
		return fmt.Errorf("encode call: %w", err)
	}
	req := &upstream.Request{Method: method, Target: path, Host: string(node), Content: body, Once: method != http.MethodGet}
	if in != nil {
		req.Header = http.Header{"Content-Type": {contentType}}
	}
	resp, err := c.pools.To(node).RoundTrip(ctx, req)
	var notSent *upstream.NotSentError
	switch {
	case errors.As(err, &notSent):
		return &consensus.NotSentError{Err: fmt.Errorf("call node %s: %w", node, notSent.Err)}
	case errors.Is(err, upstream.ErrBadField):
		return &consensus.NotSentError{Err: fmt.Errorf("call node %s: %w", node, err)}
	case err != nil:
		return fmt.Errorf("call node %s: %w", node, err)
	}
	defer resp.Body.Close()
	return readResponse(resp, node, out)
}

// ask is like Call, but returns the response.
func (c *Client) ask[T any, P interface {
	*T
	api.Answer
}](ctx context.Context, node peer.ID, method, path string, in any) (T, error) {
	var out T
	err := c.Call(ctx, node, method, path, in, P(&out))
	return out, err
}

// RoundTrip sends a request of any size to a node. The caller must close the response's body.
func (c *Client) RoundTrip(ctx context.Context, node peer.ID, req *upstream.Request) (*upstream.Response, error) {
	return c.pools.To(node).RoundTrip(ctx, req)
}

// bodyOf encodes a request body. A nil value means no body.
func bodyOf(in any) (body []byte, contentType string, err error) {
	switch in := in.(type) {
	case nil:
		return nil, "", nil
	case Body:
		return in.AppendWire(nil), WireType, nil
	default:
		body, err = json.Marshal(in)
		return body, "application/json", err
	}
}

// readBody reads a response body. In the common case of a short body of known length, it allocates exactly that much.
func readBody(resp *upstream.Response) ([]byte, error) {
	if n := resp.ContentLength; n > 0 && n <= shortResponse {
		b := make([]byte, n)
		_, err := io.ReadFull(resp.Body, b)
		return b, err
	}
	return io.ReadAll(io.LimitReader(resp.Body, api.MaxAnswer))
}

func readResponse(resp *upstream.Response, node peer.ID, out api.Answer) error {
	b, err := readBody(resp)
	if err != nil {
		return fmt.Errorf("call node %s: read response: %w", node, err)
	}
	if resp.Status < 300 {
		if w, ok := out.(Body); ok {
			err = w.ReadWire(b)
		} else {
			err = json.Unmarshal(b, out)
		}
		if err != nil {
			return fmt.Errorf("call node %s: read response: %w", node, err)
		}
		if rev, err := strconv.ParseUint(resp.Header.Get(api.HeaderIndex), 10, 64); err == nil {
			out.Metadata().Revision = rev
		}
		return nil
	}
	p := problemIn(b)
	if p == nil {
		return fmt.Errorf("call node %s: it responded with %d %s", node, resp.Status, resp.Reason)
	}
	if p.Code == api.CodeNotLeader {
		return &consensus.NotSentError{Err: fmt.Errorf("call node %s: %w", node, consensus.ErrNotLeader)}
	}
	return p
}
