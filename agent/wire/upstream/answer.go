package upstream

import (
	"bufio"
	"errors"
	"io"
	"net/http"

	"github.com/ushercluster/usher/agent/wire/http1"
)

// Limits for an engine's headers, trailers and interim responses.
const (
	maxHead          = 64<<10 - 1
	maxFields        = 200
	maxTrailer       = readerSize
	maxInformational = 32
)

var responseLimits = http1.Limits{Head: maxHead, Fields: maxFields, Trailer: maxTrailer}

// responseHead is the parsed status line and header section of a response. Its header strings share one allocation.
type responseHead struct {
	status    int
	reason    string
	header    http.Header
	length    int64 // Content-Length or -1; 0 for a status that never has a body
	body      http1.Framing
	keep      bool // the connection may carry another exchange
	websocket bool // a 101 that switches to websocket
}

// readHead reads a status line and header section. It uses b as its buffer and returns it, possibly grown.
func readHead(br *bufio.Reader, b []byte, method string) (responseHead, []byte, error) {
	var r http1.Response
	for {
		if _, err := br.Peek(1); err != nil {
			if errors.Is(err, io.EOF) && len(b) > 0 {
				err = io.ErrUnexpectedEOF
			}
			return responseHead{}, b, err
		}
		before := len(b)
		piece, _ := br.Peek(br.Buffered()) // Peeking at buffered bytes cannot fail.
		b = append(b, piece...)
		n, err := r.Parse(b, responseLimits)
		if err != nil {
			return responseHead{}, b, notHTTP(err)
		}
		if n > 0 {
			_, _ = br.Discard(n - before)
			return headOf(&r, method), b, nil
		}
		_, _ = br.Discard(len(piece))
	}
}

// notHTTP converts an *http1.Error to a *BadAnswerError.
func notHTTP(err error) error {
	var e *http1.Error
	if errors.As(err, &e) {
		return &BadAnswerError{Reason: e.Reason, TooLarge: e.Status == http.StatusRequestHeaderFieldsTooLarge}
	}
	return err
}

func headOf(r *http1.Response, method string) responseHead {
	h := responseHead{
		status: r.Status, reason: string(r.Reason), length: r.ContentLength, body: r.Framing([]byte(method)), websocket: r.WebSocket,
		header: headerOf(&r.Fields),
	}
	if h.keep = r.KeepAlive && h.body.Kind != http1.UntilClose; h.status < 200 || h.status == http.StatusNoContent {
		h.length = 0
	}
	switch lengths := h.header["Content-Length"]; {
	case r.Chunked:
		delete(h.header, "Content-Length") // Chunked encoding overrides it.
	case len(lengths) > 1:
		h.header["Content-Length"] = lengths[:1] // they are equal
	}
	return h
}

// headerOf converts f to an http.Header with canonical names.
func headerOf(f *http1.Fields) http.Header {
	text := f.Text()
	h := make(http.Header, f.Len())
	values := make([]string, f.Len()) // One allocation covers the common case of one value per name.
	for i := range f.Len() {
		name, value := f.In(text, i)
		name = http.CanonicalHeaderKey(name)
		if old := h[name]; old != nil {
			h[name] = append(old, value)
			continue
		}
		values[0] = value
		h[name], values = values[:1:1], values[1:]
	}
	return h
}
