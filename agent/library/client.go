package library

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm/peer"
)

// client asks the libraries of other agents.
type client struct{ http *http.Client }

const (
	dialTimeout = 5 * time.Second
	silence     = 10 * time.Second // after which a transfer is given up
	connections = 4                // to one node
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
			ResponseHeaderTimeout: silence,
		},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
}

// Close closes connections that are not in use.
func (c *client) Close() { c.http.CloseIdleConnections() }

// errSilent means that the other end sent nothing for too long.
var errSilent = errors.New("the other node has sent nothing for 10 seconds")

// do sends a request. The answer's body ends with errSilent when nothing comes.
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
	for name, values := range header {
		req.Header[name] = values
	}
	resp, err := c.http.Do(req)
	if err != nil {
		cancel(nil)
		return nil, fmt.Errorf("ask node %s: %w", node, err)
	}
	body := &watched{resp.Body, ctx, cancel, time.AfterFunc(silence, func() { cancel(errSilent) })}
	body.timer.Stop()
	resp.Body = body
	if resp.StatusCode/100 != 2 {
		text, _ := io.ReadAll(io.LimitReader(resp.Body, 1<<10)) //nolint:errcheck // the status says enough
		resp.Body.Close()
		return nil, &answerError{node, resp.StatusCode, strings.TrimSpace(string(text))}
	}
	return resp, nil
}

// answerError is another node's refusal.
type answerError struct {
	node   peer.ID
	status int
	text   string
}

func (e *answerError) Error() string { return fmt.Sprintf("node %s: %s", e.node, e.text) }

// watched is a body that may not be silent for long while somebody reads it. How long the reader takes for what it has got,
// on a slow disk, is its own affair.
type watched struct {
	io.ReadCloser
	ctx    context.Context
	cancel context.CancelCauseFunc
	timer  *time.Timer
}

// Read implements io.Reader.
func (w *watched) Read(p []byte) (int, error) {
	w.timer.Reset(silence)
	n, err := w.ReadCloser.Read(p)
	w.timer.Stop()
	if err != nil && !errors.Is(err, io.EOF) && w.ctx.Err() != nil {
		err = context.Cause(w.ctx)
	}
	return n, err
}

// Close implements io.Closer.
func (w *watched) Close() error {
	w.timer.Stop()
	err := w.ReadCloser.Close()
	w.cancel(nil)
	return err
}

// fetch gets a file from a node, from where it was interrupted on.
func (c *client) fetch(ctx context.Context, node peer.ID, library uint64, in *folder.Incoming, id content.ID, size int64, progress func(int)) error {
	if in.Offset() < size {
		header := http.Header{"Range": {fmt.Sprintf("bytes=%d-", in.Offset())}}
		resp, err := c.do(ctx, node, http.MethodGet, fmt.Sprintf("/content/%d/%s", library, id), nil, header)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		left := size - in.Offset()
		if n, err := strconv.ParseInt(resp.Header.Get("Content-Length"), 10, 64); resp.StatusCode != http.StatusPartialContent || err != nil || n != left {
			return fmt.Errorf("node %s has other bytes under %s", node, id)
		}
		if _, err := io.CopyBuffer(struct{ io.Writer }{counted{in, progress}}, struct{ io.Reader }{io.LimitReader(resp.Body, left)}, make([]byte, readBuffer)); err != nil {
			return fmt.Errorf("fetch %s from node %s: %w", id, node, err)
		}
	}
	_, _, err := in.Finish()
	return err
}

// counted tells how many bytes were written.
type counted struct {
	io.Writer
	tell func(int)
}

// Write implements io.Writer.
func (c counted) Write(p []byte) (int, error) {
	n, err := c.Writer.Write(p)
	c.tell(n)
	return n, err
}

// smallFiles asks for several files in one request. each gets the bytes of one, which are valid until it returns; a file
// that the node does not have is left out.
func (c *client) smallFiles(ctx context.Context, node peer.ID, library uint64, ids []content.ID, each func(content.ID, []byte) error) error {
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
			return fmt.Errorf("node %s sends a file of %d bytes among small ones", node, size)
		}
		if _, err := io.ReadFull(resp.Body, buf[:size]); err != nil {
			return fmt.Errorf("fetch files from node %s: %w", node, err)
		}
		if err := each(id, buf[:size]); err != nil {
			return err
		}
	}
	return nil
}

// offer tells a node of a staged publication, and waits until it has kept the bytes. It returns the disk.
func (c *client) offer(ctx context.Context, node peer.ID, o offer, progress func(offerLine)) (disk uint64, err error) {
	resp, err := c.do(ctx, node, http.MethodPost, "/offer", o, nil)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	lines := json.NewDecoder(resp.Body)
	for {
		var line offerLine
		if err := lines.Decode(&line); err != nil {
			return 0, fmt.Errorf("offer files to node %s: %w", node, err)
		}
		switch {
		case line.Error != "":
			return 0, &answerError{node, http.StatusOK, line.Error}
		case line.Disk != 0:
			return line.Disk, nil
		}
		progress(line)
	}
}
