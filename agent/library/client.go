package library

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm/peer"
)

// client sends requests to the library servers of other agents.
type client struct{ http *http.Client }

const (
	dialTimeout = 5 * time.Second
	idleTimeout = 10 * time.Second // a transfer is aborted after this long without data
	connections = 4                // parallel transfers of one download, and idle connections that are kept for each node
	readBuffer  = 256 << 10
)

func newClient(dial func(context.Context, peer.ID) (net.Conn, error)) *client {
	return &client{&http.Client{
		Transport: &http.Transport{
			DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
				host, _, err := net.SplitHostPort(addr)
				if err != nil {
					return nil, err
				}
				ctx, cancel := context.WithTimeout(ctx, dialTimeout)
				defer cancel()
				return dial(ctx, peer.ID(host))
			},
			MaxIdleConnsPerHost: connections, IdleConnTimeout: time.Minute, DisableCompression: true, ReadBufferSize: 64 << 10,
			ResponseHeaderTimeout: idleTimeout,
		},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
}

// Close closes idle connections.
func (c *client) Close() { c.http.CloseIdleConnections() }

// errIdleTimeout means that the other node sent no data for too long.
var errIdleTimeout = errors.New("the other node has sent nothing for 10 seconds")

// do sends a request. Reading the response body fails with errIdleTimeout if the other node stops sending.
func (c *client) do(ctx context.Context, node peer.ID, method, path string, in any, header http.Header) (*http.Response, error) {
	var out io.Reader
	if in != nil {
		b, err := json.Marshal(in)
		if err != nil {
			return nil, err
		}
		out = bytes.NewReader(b)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	req, err := http.NewRequestWithContext(ctx, method, "http://"+string(node)+path, out)
	if err != nil {
		cancel(nil)
		return nil, err
	}
	maps.Copy(req.Header, header)
	// All requests are safe to repeat. This entry is not sent, but lets net/http retry a POST on a connection that died while idle.
	req.Header["Idempotency-Key"] = nil
	resp, err := c.http.Do(req)
	if err != nil {
		cancel(nil)
		return nil, fmt.Errorf("request to node %s: %w", node, err)
	}
	body := &idleTimeoutBody{resp.Body, ctx, cancel, time.AfterFunc(idleTimeout, func() { cancel(errIdleTimeout) })}
	body.timer.Stop()
	resp.Body = body
	if resp.StatusCode/100 != 2 {
		text, _ := io.ReadAll(io.LimitReader(resp.Body, 1<<10)) //nolint:errcheck // the status says enough
		resp.Body.Close()
		return nil, &responseError{node, strings.TrimSpace(string(text))}
	}
	return resp, nil
}

// responseError is an error response from another node.
type responseError struct {
	node peer.ID
	text string
}

func (e *responseError) Error() string { return fmt.Sprintf("node %s: %s", e.node, e.text) }

// idleTimeoutBody is a response body with an idle timeout. The timer runs only during Read, so time that the caller spends writing to a
// slow disk does not count.
type idleTimeoutBody struct {
	io.ReadCloser
	ctx    context.Context
	cancel context.CancelCauseFunc
	timer  *time.Timer
}

// Read implements io.Reader.
func (w *idleTimeoutBody) Read(p []byte) (int, error) {
	w.timer.Reset(idleTimeout)
	// A read from a chunked body returns only when p is full, so on a slow link a large p would cause an idle timeout.
	n, err := w.ReadCloser.Read(p[:min(len(p), 64<<10)])
	w.timer.Stop()
	if err != nil && !errors.Is(err, io.EOF) && w.ctx.Err() != nil {
		err = context.Cause(w.ctx)
	}
	return n, err
}

// Close implements io.Closer.
func (w *idleTimeoutBody) Close() error {
	w.timer.Stop()
	err := w.ReadCloser.Close()
	w.cancel(nil)
	return err
}

// readToEnd consumes what follows the last value of a response: at most a newline and the final chunk. net/http reuses a connection
// only if the body was read to its end.
func readToEnd(body io.Reader) {
	_, _ = io.CopyN(io.Discard, body, 2) // A failure only keeps the connection from being reused.
}

// query sends a request and decodes the JSON response into out.
func (c *client) query(ctx context.Context, node peer.ID, method, path string, in, out any) error {
	resp, err := c.do(ctx, node, method, path, in, nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if err := json.NewDecoder(io.LimitReader(resp.Body, maxRequest)).Decode(out); err != nil {
		return fmt.Errorf("read the response of node %s: %w", node, err)
	}
	readToEnd(resp.Body)
	return nil
}

// fetch downloads a file from a node, resuming after the bytes that in already holds. It leaves out the blocks that w.base has.
func (c *client) fetch(ctx context.Context, node peer.ID, library uint64, in *folder.Incoming, w want, progress func(int)) error {
	upTo := func(end int64) error { return c.fetchRange(ctx, node, library, in, w, end, progress) }
	if w.base != (content.ID{}) {
		list, err := c.blocks(ctx, node, library, w.id)
		if err == nil && list != nil {
			err = in.Reuse(ctx, w.base, list, upTo, progress)
		}
		if err != nil {
			return err
		}
	}
	if err := upTo(w.size); err != nil {
		return err
	}
	_, _, err := in.Finish()
	return err
}

// blocks returns the verified block hashes of the given content, or nil if the node responds without them.
func (c *client) blocks(ctx context.Context, node peer.ID, library uint64, id content.ID) (content.Blocks, error) {
	resp, err := c.do(ctx, node, http.MethodGet, fmt.Sprintf("/blocks/%d/%s", library, id), nil, nil)
	if errors.As(err, new(*responseError)) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	return folder.ReadBlocks(resp.Body, id), nil
}

// fetchRange continues in up to the offset end. If it returns nil, in holds at least that many bytes.
func (c *client) fetchRange(ctx context.Context, node peer.ID, library uint64, in *folder.Incoming, w want, end int64,
	progress func(int)) error {
	left := end - in.Offset()
	if left <= 0 {
		return nil
	}
	span := fmt.Sprintf("bytes=%d-", in.Offset())
	if end < w.size {
		span += strconv.FormatInt(end-1, 10)
	}
	resp, err := c.do(ctx, node, http.MethodGet, fmt.Sprintf("/content/%d/%s", library, w.id), nil, http.Header{"Range": {span}})
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	// net/http fails a read if the body ends before its declared length.
	if resp.StatusCode != http.StatusPartialContent || resp.ContentLength != left {
		return fmt.Errorf("node %s has a file of the wrong size for content %s", node, w.id)
	}
	if _, err := io.CopyBuffer(struct{ io.Writer }{countingWriter{in, progress}}, struct{ io.Reader }{io.LimitReader(resp.Body, left)},
		make([]byte, readBuffer)); err != nil {
		return fmt.Errorf("fetch %s from node %s: %w", w.id, node, err)
	}
	return nil
}

// countingWriter is a writer that reports the size of each write to a callback.
type countingWriter struct {
	io.Writer
	onProgress func(int)
}

// Write implements io.Writer.
func (c countingWriter) Write(p []byte) (int, error) {
	n, err := c.Writer.Write(p)
	c.onProgress(n)
	return n, err
}

// smallFiles downloads several files in one request and calls each for every file that the node has. The bytes are valid only until
// each returns.
func (c *client) smallFiles(ctx context.Context, node peer.ID, library uint64, ids []content.ID,
	each func(content.ID, []byte) error) error {
	resp, err := c.do(ctx, node, http.MethodPost, fmt.Sprintf("/contents/%d", library), ids, nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	var buf [smallFile]byte
	for _, id := range ids {
		var head [4]byte
		if _, err := io.ReadFull(resp.Body, head[:]); err != nil {
			return fmt.Errorf("fetch files from node %s: %w", node, err)
		}
		size := binary.BigEndian.Uint32(head[:])
		if size == notHere {
			continue
		}
		if size > smallFile {
			return fmt.Errorf("node %s sent a file of %d bytes, which is too large for a batch of small files", node, size)
		}
		if _, err := io.ReadFull(resp.Body, buf[:size]); err != nil {
			return fmt.Errorf("fetch files from node %s: %w", node, err)
		}
		if err := each(id, buf[:size]); err != nil {
			return err
		}
	}
	readToEnd(resp.Body)
	return nil
}

// offer announces a staged publication to a node and waits until the node has stored its content. It returns the last line,
// which has the node's disk number.
func (c *client) offer(ctx context.Context, node peer.ID, o offer, progress func(offerLine)) (offerLine, error) {
	resp, err := c.do(ctx, node, http.MethodPost, "/offer", o, nil)
	if err != nil {
		return offerLine{}, err
	}
	defer resp.Body.Close()
	lines := json.NewDecoder(resp.Body)
	for {
		var line offerLine
		if err := lines.Decode(&line); err != nil {
			return offerLine{}, fmt.Errorf("offer files to node %s: %w", node, err)
		}
		switch {
		case line.Error != "":
			return offerLine{}, &responseError{node, line.Error}
		case line.Disk != 0: // Only the last line has the disk number, so the response is complete.
			readToEnd(resp.Body)
			return line, nil
		}
		progress(line)
	}
}
