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

// Client calls the internal routes of other agents over connections of ALPN
// usher/api/1. It satisfies consensus.Forwarder: commands that wait for the same
// leader travel together (apply.go). It is safe for concurrent use.
type Client struct {
	pools  *upstream.Pools[peer.ID]
	view   func() fsm.View
	ctx    context.Context // ends with Close
	cancel context.CancelFunc
	wg     sync.WaitGroup // calls with commands

	mu     sync.Mutex
	closed bool
	queues map[peer.ID]*queue
}

// Limits of calls.
const (
	DialTimeout  = 5 * time.Second
	applyTimeout = 10 * time.Second // of a call with commands
	peerIdle     = time.Minute
	shortAnswer  = 64 << 10
)

// NewClient makes a Client over dial, which must return a connection whose
// other end has proved to be the node. view is this node's state; commands are told
// their outcome when it shows them, as a rule; nil: at once. Close it.
func NewClient(dial func(context.Context, peer.ID) (net.Conn, error), view func() fsm.View) *Client {
	buffers := new(upstream.Buffers)
	c := &Client{view: view, queues: map[peer.ID]*queue{}}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	// Not net/http's: it keeps two goroutines and two buffers for each idle connection, and a node may ask a thousand others.
	c.pools = upstream.NewPools(func(node peer.ID) upstream.Config {
		return upstream.Config{
			Dial:        func(ctx context.Context) (net.Conn, error) { return dial(ctx, node) },
			DialTimeout: DialTimeout, IdleTimeout: peerIdle, MaxIdle: MaxCalls, HeadTimeout: -1, // the caller's context has the limit
			Buffers: buffers, AnyByte: true, KeepsIdle: true,
		}
	})
	return c
}

// Close ends every call and connection, and waits for what the Client started.
func (c *Client) Close() {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.cancel()
	c.pools.CloseAll()
	c.wg.Wait()
}

var errClosed = errors.New("the client is closed")

// Call makes one call. A *consensus.NotSentError means that the other agent
// certainly did nothing; an *api.Problem is its refusal.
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
	return readAnswerOf(resp, node, out)
}

// bodyOf encodes what a call sends; nil is nothing.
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

// readBody reads a short body of a known length, as most are, into a buffer that fits.
func readBody(resp *upstream.Response) ([]byte, error) {
	if n := resp.ContentLength; n > 0 && n <= shortAnswer {
		b := make([]byte, n)
		_, err := io.ReadFull(resp.Body, b)
		return b, err
	}
	return io.ReadAll(io.LimitReader(resp.Body, api.MaxAnswer))
}

func readAnswerOf(resp *upstream.Response, node peer.ID, out api.Answer) error {
	b, err := readBody(resp)
	if err != nil {
		return fmt.Errorf("call node %s: read answer: %w", node, err)
	}
	if resp.Status < 300 {
		if w, ok := out.(Body); ok {
			err = w.ReadWire(b)
		} else {
			err = json.Unmarshal(b, out)
		}
		if err != nil {
			return fmt.Errorf("call node %s: read answer: %w", node, err)
		}
		if rev, err := strconv.ParseUint(resp.Header.Get(api.HeaderIndex), 10, 64); err == nil {
			out.Metadata().Revision = rev
		}
		return nil
	}
	p := problemIn(b)
	if p == nil {
		return fmt.Errorf("call node %s: it answered %d %s", node, resp.Status, resp.Reason)
	}
	if p.Code == api.CodeNotLeader {
		return &consensus.NotSentError{Err: fmt.Errorf("call node %s: %w", node, consensus.ErrNotLeader)}
	}
	return p
}
