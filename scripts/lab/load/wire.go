//go:build unix

package load

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"
)

const maxBody = 1 << 20

// wire is a keep-alive HTTP/1.1 connection. It is not safe for concurrent use.
type wire struct {
	network, address, host string
	patience               time.Duration // for one exchange
	buffers                *sync.Pool    // pool of *bufio.Reader; one is held only during a request
	conn                   net.Conn      // nil: not connected

	dial func(ctx context.Context, network, address string) (net.Conn, error)
}

func newBuffers() *sync.Pool {
	return &sync.Pool{New: func() any { return bufio.NewReaderSize(nil, 4<<10) }}
}

// newWire returns an unconnected wire to host:port, http://host:port or unix:/path.
func (l *Load) newWire(address string, patience time.Duration) (*wire, error) {
	w := &wire{network: "tcp", patience: patience, buffers: l.buffers, dial: l.cfg.Dial}
	if path, ok := strings.CutPrefix(address, "unix:"); ok {
		w.network, w.address, w.host = "unix", path, "localhost"
		return w, nil
	}
	w.address = strings.TrimPrefix(address, "http://")
	w.host = w.address
	if _, _, err := net.SplitHostPort(w.address); err != nil {
		return nil, fmt.Errorf("address %q: use host:port, http://host:port or unix:/path: %w", address, err)
	}
	return w, nil
}

// address converts a node's API address to the form that api.ClientConfig requires.
func address(api string) string {
	if strings.HasPrefix(api, "unix:") || strings.Contains(api, "://") {
		return api
	}
	return "http://" + api
}

// answer is a complete HTTP response.
type answer struct {
	status int
	header http.Header
	body   []byte
}

// errNotSent means that connecting failed, so the request was certainly not received.
var errNotSent = errors.New("not sent")

// do sends a request that w.request built, and reads the response. After an error the connection is closed, and the request may
// have taken effect unless the error is errNotSent.
func (w *wire) do(ctx context.Context, method string, request []byte) (answer, error) {
	ctx, cancel := context.WithTimeout(ctx, w.patience)
	defer cancel()
	if w.conn != nil && !alive(w.conn) {
		w.close()
	}
	if w.conn == nil {
		conn, err := w.dial(ctx, w.network, w.address)
		if err != nil {
			return answer{}, fmt.Errorf("%w: %w", errNotSent, err)
		}
		w.conn = conn
	}
	conn := w.conn
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })()
	a, keep, err := w.exchange(method, request)
	if err != nil || !keep || ctx.Err() != nil {
		w.close()
	}
	return a, err
}

func (w *wire) exchange(method string, request []byte) (a answer, keep bool, err error) {
	if _, err := w.conn.Write(request); err != nil {
		return a, false, fmt.Errorf("send: %w", err)
	}
	br := w.buffers.Get().(*bufio.Reader)
	br.Reset(w.conn)
	defer func() {
		br.Reset(nil)
		w.buffers.Put(br)
	}()
	resp, err := http.ReadResponse(br, &http.Request{Method: method})
	if err != nil {
		return a, false, fmt.Errorf("read answer: %w", err)
	}
	defer resp.Body.Close()
	a.status, a.header = resp.StatusCode, resp.Header
	if a.body, err = io.ReadAll(io.LimitReader(resp.Body, maxBody+1)); err != nil {
		return a, false, fmt.Errorf("read answer: %w", err)
	}
	if len(a.body) > maxBody {
		return a, false, fmt.Errorf("the answer is longer than %d bytes", maxBody)
	}
	return a, !resp.Close && br.Buffered() == 0, nil
}

func (w *wire) close() {
	if w.conn != nil {
		_ = w.conn.Close()
		w.conn = nil
	}
}

// field is a request header. It is omitted if its value is empty.
type field struct{ name, value string }

// request encodes an HTTP/1.1 request.
func (w *wire) request(method, path, body string, fields ...field) []byte {
	b := fmt.Appendf(nil, "%s %s HTTP/1.1\r\nHost: %s\r\n", method, path, w.host)
	for _, f := range fields {
		if f.value != "" {
			b = fmt.Appendf(b, "%s: %s\r\n", f.name, f.value)
		}
	}
	if body != "" {
		b = fmt.Appendf(b, "Content-Type: application/json\r\nContent-Length: %d\r\n", len(body))
	} else if method == http.MethodPost {
		b = append(b, "Content-Length: 0\r\n"...)
	}
	return append(append(b, '\r', '\n'), body...)
}
