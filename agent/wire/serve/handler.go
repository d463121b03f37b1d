package serve

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"runtime/debug"
	"time"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/wire/http1"
)

// Handle serves the parsed request q with h. q stays valid until h returns, even if h hijacks the connection. The rules of net/http
// for Handlers apply, so panic(http.ErrAbortHandler) aborts the connection.
func (c *Conn) Handle(q *http1.Request, h http.Handler) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	r, b, err := c.request(q)
	if err != nil {
		c.refuse(&http1.Error{Status: http.StatusBadRequest, Reason: "the request target is not a valid URL"})
		return
	}
	c.Attach(canceler(cancel))
	if !c.enter(c.at, 0) {
		return
	}
	w := newWriter(c, r)
	b.w, w.body = w, b
	w.continues = q.ExpectContinue && b.early == nil
	switch ok := c.call(h, w, r.WithContext(ctx)); {
	case c.taken:
	case ok:
		w.finish()
	default:
		w.flushPartial()
	}
	b.end()
	if c.taken {
		return
	}
	if w.broken {
		c.Cut()
	}
	// Discard the rest of the body to reach the next request. If some of it is left, the client may still be sending at the close.
	if c.keep = c.keep && !c.over && b.drain(); !b.done.Load() {
		c.linger = true
	}
	b.resetDeadline()
	w.resetDeadline()
}

type canceler context.CancelFunc

// Cut implements Cutter.
func (f canceler) Cut() { f() }

// call runs h. If h panics, it aborts the connection and returns false.
func (c *Conn) call(h http.Handler, w *writer, r *http.Request) (ok bool) {
	defer func() {
		if e := recover(); e != nil {
			if err, is := e.(error); !is || !errors.Is(err, http.ErrAbortHandler) {
				c.s.cfg.Log.Error().Func(logs.Notify("door panic")).Str("panic", fmt.Sprint(e)).Bytes("stack", debug.Stack()).
					Msg("handler panicked")
			}
			c.Cut()
		}
	}()
	h.ServeHTTP(w, r)
	return true
}

// request builds the *http.Request that net/http would build for q. The result does not point into the connection's buffer.
func (c *Conn) request(q *http1.Request) (*http.Request, *body, error) {
	target := string(q.AppendTarget(nil))
	u, err := url.ParseRequestURI(target)
	if err != nil {
		return nil, nil, err
	}
	r := &http.Request{
		Method: string(q.Method), URL: u, RequestURI: target, Host: string(q.Host), RemoteAddr: c.remoteAddr(),
		Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: int(q.Minor), Close: !q.KeepAlive,
		Header: header(&q.Fields), ContentLength: max(q.ContentLength, 0),
	}
	if q.Minor == 0 {
		r.Proto = "HTTP/1.0"
	}
	b := &body{c: c, early: c.early}
	c.early = nil
	// A body that was read before Handle is done: it must not use the connection's reader, which watchClient now owns.
	b.done.Store(b.early != nil)
	switch {
	case q.Chunked:
		r.ContentLength, r.TransferEncoding = -1, []string{"chunked"}
		r.Trailer = http.Header{}
		b.trailer = r.Trailer
		r.Body = b
	case q.ContentLength > 0:
		r.Body = b
	default:
		b.done.Store(true)
		r.Body = http.NoBody
	}
	return r, b, nil
}

// header converts f as net/http would: with canonical names, and without Host, Transfer-Encoding and Trailer.
func header(f *http1.Fields) http.Header {
	h := make(http.Header, f.Len())
	values := make([]string, f.Len()) // One allocation covers the common case of one value per name.
	for i := range f.Len() {
		name := http.CanonicalHeaderKey(string(f.Name(i)))
		switch name {
		case "Host", "Transfer-Encoding", "Trailer":
			continue
		}
		value := string(f.Value(i))
		if old := h[name]; old != nil {
			h[name] = append(old, value)
			continue
		}
		values[0] = value
		h[name], values = values[:1:1], values[1:]
	}
	return h
}

// refuse sends an error response and marks the connection to be closed.
func (c *Conn) refuse(bad *http1.Error) {
	c.keep, c.linger = false, true
	r := &http.Request{
		Method: http.MethodGet, URL: &url.URL{Path: "/"}, Header: http.Header{}, Body: http.NoBody, RemoteAddr: c.remoteAddr(),
		Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1, Close: true,
	}
	w := newWriter(c, r)
	_ = w.SetWriteDeadline(c.s.cfg.Now().Add(lingerTime))
	if c.s.cfg.Page != nil {
		c.s.cfg.Page(w, r, bad)
	} else {
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		if bad.Status == http.StatusMethodNotAllowed {
			w.Header().Set("Allow", "GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS")
		}
		w.WriteHeader(bad.Status)
		_, _ = w.Write([]byte(bad.Reason + "\n")) // The connection notices if the client has gone.
	}
	w.finish()
	_ = c.nc.SetWriteDeadline(time.Time{})
}
