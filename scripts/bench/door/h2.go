//go:build linux

package door

import (
	"bytes"
	"errors"
	"fmt"
	"io"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// h2 is an HTTP/2 client connection that sends one request at a time.
type h2 struct {
	frames *http2.Framer
	out    bytes.Buffer // collects frames for a single write
	conn   io.Writer
	heads  *hpack.Encoder
	block  bytes.Buffer
	answer *hpack.Decoder
	stream uint32 // of the next request
}

const mostWindow = 1<<31 - 1

var errH2 = errors.New("unexpected HTTP/2 data from the proxy")

// openH2 starts an HTTP/2 connection with the largest possible connection and stream windows.
func openH2(conn io.ReadWriter) (*h2, error) {
	c := &h2{conn: conn, stream: 1, answer: hpack.NewDecoder(4096, nil)}
	c.frames, c.heads = http2.NewFramer(&c.out, conn), hpack.NewEncoder(&c.block)
	c.frames.SetReuseFrames()
	c.out.WriteString(http2.ClientPreface)
	err := errors.Join(
		c.frames.WriteSettings(http2.Setting{ID: http2.SettingEnablePush}, http2.Setting{ID: http2.SettingInitialWindowSize, Val: mostWindow}),
		c.frames.WriteWindowUpdate(0, mostWindow-65535), c.flush())
	return c, err
}

func (c *h2) flush() error {
	_, err := c.out.WriteTo(c.conn)
	return err
}

// ask sends a request and returns the size of the response body. away reports that the proxy sent GOAWAY.
func (c *h2) ask(fields []hpack.HeaderField) (got int, away bool, err error) {
	c.block.Reset()
	for _, f := range fields { // after the first request, all are in the HPACK table
		if err := c.heads.WriteField(f); err != nil {
			return 0, false, err
		}
	}
	stream := c.stream
	c.stream += 2
	err = c.frames.WriteHeaders(http2.HeadersFrameParam{StreamID: stream, BlockFragment: c.block.Bytes(), EndStream: true, EndHeaders: true})
	if err := errors.Join(err, c.flush()); err != nil {
		return 0, false, fmt.Errorf("send a request: %w", err)
	}
	for ended := false; !ended; {
		f, err := c.frames.ReadFrame()
		if err != nil {
			return 0, false, fmt.Errorf("read a frame: %w", err)
		}
		switch f := f.(type) {
		case *http2.HeadersFrame:
			head, err := c.answer.DecodeFull(f.HeaderBlockFragment())
			if err != nil || len(head) == 0 || head[0].Value != "200" {
				return 0, false, fmt.Errorf("the response status is not 200: %w", errors.Join(err, errH2))
			}
			ended = f.StreamEnded()
		case *http2.DataFrame:
			got += len(f.Data())
			ended = f.StreamEnded()
			if len(f.Data()) > 0 {
				err = c.frames.WriteWindowUpdate(0, uint32(len(f.Data())))
			}
		case *http2.SettingsFrame:
			if !f.IsAck() {
				err = c.frames.WriteSettingsAck()
			}
		case *http2.PingFrame:
			if !f.IsAck() {
				err = c.frames.WritePing(true, f.Data)
			}
		case *http2.GoAwayFrame:
			away = true
		case *http2.RSTStreamFrame:
			return 0, false, fmt.Errorf("the proxy reset a stream: %w", errH2)
		}
		if err := errors.Join(err, c.flush()); err != nil {
			return 0, false, err
		}
	}
	return got, away, nil
}
