package upstream

import (
	"fmt"
	"io"

	"github.com/ushercluster/usher/agent/wire/http1"
)

// Read reads the response body.
func (x *exchange) Read(p []byte) (int, error) {
	if x.err != nil {
		return 0, x.err
	}
	if len(p) == 0 {
		return 0, nil
	}
	x.c.beforeRead = x.resp.BeforeWait
	n, err := x.readBody(p)
	x.c.beforeRead = nil
	x.c.received(n)
	switch {
	case err == nil:
		return n, nil
	case err == io.EOF: //nolint:errorlint // only an unwrapped io.EOF ends the body
		x.resp.Trailer = x.chunks.trailer
		if x.resp.Trailer != nil {
			RemoveHopByHop(x.resp.Trailer)
		}
		x.err = err
	default:
		x.err = x.explain(fmt.Errorf("read body: %w", err), PhaseBody)
	}
	x.finish(err == io.EOF) //nolint:errorlint // as above
	return n, x.err
}

func (x *exchange) readBody(p []byte) (int, error) {
	switch x.plan.Kind {
	case http1.Chunked:
		return x.chunks.read(x.c.br, p)
	case http1.UntilClose:
		return x.c.br.Read(p)
	}
	if int64(len(p)) > x.left {
		p = p[:x.left]
	}
	n, err := x.c.br.Read(p)
	x.left -= int64(n)
	if x.left == 0 {
		return n, io.EOF
	}
	return n, unexpected(err)
}

// Close ends the exchange. If the body was not read to its end, the connection is closed.
func (x *exchange) Close() error {
	if x.err == nil {
		x.err = errBodyClosed
	}
	x.finish(false)
	return nil
}

// finish waits for the sender and then releases or closes the connection. Only its first call has an effect.
func (x *exchange) finish(whole bool) {
	if x.finished {
		return
	}
	x.finished = true
	if !whole {
		x.c.nc.Close() // frees a sender that is blocked in a write
	}
	sent := x.send.settle()
	alive := x.stop()
	if whole && sent && alive && x.keep && x.c.br.Buffered() == 0 {
		x.c.pool.release(x.c)
		return
	}
	x.c.close()
}
