package upstream

import (
	"bufio"
	"errors"
	"io"
	"net/http"

	"github.com/ushercluster/usher/agent/wire/http1"
)

// chunkReader decodes a chunked body (RFC 9112 7.1) from a buffered connection.
type chunkReader struct {
	body    http1.Body
	ready   int // bytes at the beginning of the buffer that are data
	trailer http.Header
}

// read is io.Reader.Read; it returns io.EOF after the trailers.
func (c *chunkReader) read(br *bufio.Reader, p []byte) (int, error) {
	for need := 1; c.ready == 0; {
		if left := c.body.Remaining(); left > 0 && br.Buffered() == 0 { // bufio reads straight into p if p is large.
			n, err := br.Read(p[:min(int64(len(p)), left)])
			c.body.Advance(int64(n))
			return n, unexpected(err)
		}
		if _, err := br.Peek(need); err != nil {
			return 0, unexpected(err)
		}
		b, _ := br.Peek(br.Buffered()) // Peeking at buffered bytes cannot fail.
		skip, data, err := c.body.Next(b)
		switch {
		case err != nil:
			return 0, notHTTP(err)
		case c.body.Done():
			if f := c.body.Trailer(); f.Len() > 0 {
				c.trailer = headerOf(f)
			}
			_, _ = br.Discard(skip)
			return 0, io.EOF
		}
		_, _ = br.Discard(skip)
		if c.ready, need = data, 1; skip+data == 0 {
			need = len(b) + 1
		}
	}
	n, err := br.Read(p[:min(len(p), c.ready)])
	c.ready -= n
	return n, unexpected(err)
}

// unexpected converts io.EOF to io.ErrUnexpectedEOF.
func unexpected(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}
