package api

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// Watch calls list and passes the result to each, once immediately and then whenever the state has changed. It returns the first
// error from list, each or ctx. Consecutive results may be equal, because not every change affects them.
func Watch[T interface{ AtRevision() uint64 }](
	ctx context.Context, list func(context.Context, ...Option) (T, error), each func(T) error, opts ...Option,
) error {
	v, err := list(ctx, opts...)
	for {
		if err != nil {
			return err
		}
		if err := each(v); err != nil {
			return err
		}

		// A read that returns early with the same revision has news from gossip.
		last := v.AtRevision()
		for isQuiet := true; isQuiet; {
			began := time.Now()
			v, err = list(ctx, append(opts[:len(opts):len(opts)], WaitIndex(last, watchWait))...)
			isQuiet = err == nil && v.AtRevision() <= last && time.Since(began) >= watchWait
		}
	}
}

const (
	watchWait = 55 * time.Second
	maxEvent  = 64 << 10
)

// Events calls each for every change event until ctx ends, each returns an error, or the stream breaks, and returns the
// corresponding error. To resume without missing changes, set after to the revision of the last event received. Zero starts at the
// current revision.
func (c *Client) Events(ctx context.Context, after uint64, each func(Event) error) error {
	// The agent writes every 15 seconds, so a longer silence means that it hangs or is cut off.
	stream, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	idle := time.AfterFunc(SnapshotIdle, func() { cancel(context.DeadlineExceeded) })
	defer idle.Stop()

	q := newQuery(nil)
	if after > 0 {
		q.header.Set("Last-Event-ID", strconv.FormatUint(after, 10))
	}
	resp, err := c.send(stream, http.MethodGet, "/v1/events", nil, q)
	if err != nil && ctx.Err() == nil && stream.Err() != nil {
		return c.unreachable(ctx, context.Cause(stream))
	}
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return c.refusal(resp)
	}
	err = readEvents(&watched{resp.Body, idle}, func(e Event) error {
		idle.Stop() // The caller may take long.
		defer idle.Reset(SnapshotIdle)
		return each(e)
	})
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return err
}

// readEvents reads server-sent events; comments and other fields are skipped. Our
// events have one data line each.
func readEvents(r io.Reader, each func(Event) error) error {
	sc := bufio.NewScanner(r)
	sc.Buffer(nil, maxEvent)
	for sc.Scan() {
		data, ok := strings.CutPrefix(sc.Text(), "data:")
		if !ok {
			continue
		}
		var e Event
		if err := json.Unmarshal([]byte(data), &e); err != nil {
			return fmt.Errorf("read events: %w", err)
		}
		if err := each(e); err != nil {
			return err
		}
	}
	if errors.Is(sc.Err(), bufio.ErrTooLong) {
		return fmt.Errorf("read events: %w", sc.Err())
	}
	return fmt.Errorf("%w: the event stream ended", ErrUnreachable)
}
