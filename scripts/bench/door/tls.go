//go:build linux

package door

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// tlsLoad generates load over TLS. It uses one goroutine per user, because crypto/tls blocks.
type tlsLoad struct {
	t        *task
	config   *tls.Config
	done     atomic.Int64
	received atomic.Int64 // bytes of response bodies, if they vary
	over     atomic.Bool
	mu       sync.Mutex
	failure  error // the first error during the run
}

// secure measures requests over TLS.
func (t *task) secure() (err error) {
	protocol, user := "http/1.1", (*tlsLoad).keepAlive
	switch t.Kind {
	case connections:
		user = (*tlsLoad).handshakes
	case overH2:
		protocol, user = "h2", (*tlsLoad).multiplexed
	}
	all := &tlsLoad{t: t}
	if all.config, err = t.tlsConfig(protocol); err != nil {
		return err
	}
	var users sync.WaitGroup
	for range t.Connections {
		users.Go(func() { all.fail(user(all)) })
	}
	return all.measure(&users)
}

// measure lets the users take their turns, and then waits for them.
func (all *tlsLoad) measure(users *sync.WaitGroup) error {
	err := all.t.inTurns(all.work, func() sample {
		return sample{Requests: float64(all.done.Load()), Received: float64(all.received.Load())}
	})
	all.over.Store(true)
	users.Wait()
	return cmp.Or(all.failure, err)
}

// work lets the users run for d.
func (all *tlsLoad) work(d time.Duration) error {
	time.Sleep(d)
	if all.over.Load() {
		return errors.New("a user has failed")
	}
	return nil
}

// fail records the first error and stops all users.
func (all *tlsLoad) fail(err error) {
	if err == nil || all.over.Swap(true) {
		return
	}
	all.mu.Lock()
	defer all.mu.Unlock()
	all.failure = err
}

// user opens a connection and a session on it.
func (all *tlsLoad) user() (c *tls.Conn, cookie string, err error) {
	if c, err = connectTLS(all.t.Address, all.config); err != nil {
		return nil, "", err
	}
	if cookie, err = all.t.introduce(c); err != nil {
		return nil, "", errors.Join(err, c.Close())
	}
	return c, cookie, c.SetDeadline(time.Time{})
}

// keepAlive sends requests on one connection, and reconnects whenever the proxy closes it.
func (all *tlsLoad) keepAlive() error {
	c, cookie, err := all.user()
	if err != nil {
		return err
	}
	request := append(all.t.requestHead(all.t.Path, cookie), pattern(all.t.Body)...)
	buf := make([]byte, 16<<10)
	for {
		err := all.kept(c, request, buf)
		_ = c.Close() // everything was answered, or the run has failed
		if err != nil || all.over.Load() {
			return err
		}
		if c, err = connectTLS(all.t.Address, all.config); err != nil {
			return err
		}
		_ = c.SetDeadline(time.Time{})
	}
}

// kept sends requests on c until the proxy announces that it will close, or the run ends.
func (all *tlsLoad) kept(c io.ReadWriter, request, buf []byte) error {
	var a response
	for !all.over.Load() && !a.close {
		if err := askOver(c, request, buf, &a); err != nil {
			return err
		}
		if err := a.check(all.t.Size); err != nil {
			return err
		}
		all.done.Add(1)
	}
	return nil
}

// handshakes sends each request on a new connection.
func (all *tlsLoad) handshakes() error {
	c, cookie, err := all.user()
	if err != nil {
		return err
	}
	_ = c.Close() // only the cookie is needed, and its session outlives the connection
	request := all.t.requestHead(all.t.Path, cookie, "Connection: close")
	buf := make([]byte, 16<<10)
	var a response
	for !all.over.Load() {
		c, err := connectTLS(all.t.Address, all.config)
		if err != nil {
			return err
		}
		if err = askOver(c, request, buf, &a); err == nil {
			err = a.check(all.t.Size)
		}
		if err != nil {
			return errors.Join(err, c.Close())
		}
		all.done.Add(1)
		_, _ = c.Read(buf) // let the proxy close first, so that the client does not run out of ports
		_ = c.Close()
	}
	return nil
}

func askOver(c io.ReadWriter, request, buf []byte, a *response) error {
	a.reset()
	if _, err := c.Write(request); err != nil {
		return fmt.Errorf("send a request: %w", err)
	}
	for !a.done {
		n, err := c.Read(buf)
		if n > 0 {
			if err := a.feed(buf[:n]); err != nil {
				return err
			}
		}
		if err != nil && !a.done {
			return fmt.Errorf("read a response: %w", err)
		}
	}
	return nil
}

// multiplexed sends requests on one HTTP/2 connection, and reconnects after a GOAWAY.
func (all *tlsLoad) multiplexed() error {
	cookie, err := all.t.newSession()
	if err != nil {
		return err
	}
	var fields []hpack.HeaderField
	for _, f := range [][2]string{
		{":method", "GET"}, {":scheme", "https"}, {":authority", all.t.Host}, {":path", all.t.Path},
		{"user-agent", "Mozilla/5.0 (X11; Linux x86_64; rv:128.0)"}, {"accept", "text/html,application/xhtml+xml,*/*;q=0.8"},
		{"accept-language", "en-US,en;q=0.5"}, {"accept-encoding", "gzip, deflate, br"}, {"cookie", cookie},
	} {
		if f[1] != "" {
			fields = append(fields, hpack.HeaderField{Name: f[0], Value: f[1]})
		}
	}
	for !all.over.Load() {
		if err := all.oneH2(fields); err != nil {
			return err
		}
	}
	return nil
}

func (all *tlsLoad) oneH2(fields []hpack.HeaderField) error {
	conn, err := connectTLS(all.t.Address, all.config)
	if err != nil {
		return err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Time{})
	c, err := openH2(conn)
	if err != nil {
		return fmt.Errorf("begin HTTP/2: %w", err)
	}
	for !all.over.Load() && !c.isLeaving {
		status, got, err := c.ask(fields, nil)
		if err == nil {
			err = (&response{status: status, got: got}).check(all.t.Size)
		}
		if err != nil {
			return err
		}
		all.done.Add(1)
	}
	return nil
}

// h2 is an HTTP/2 client connection that sends one request at a time.
type h2 struct {
	frames   *http2.Framer
	out      bytes.Buffer // collects frames for a single write
	conn     io.Writer
	heads    *hpack.Encoder
	block    bytes.Buffer
	response *hpack.Decoder
	stream   uint32 // of the next request

	isLeaving bool // the proxy has sent GOAWAY
}

const mostWindow = 1<<31 - 1

var errH2 = errors.New("unexpected HTTP/2 data from the proxy")

// openH2 starts an HTTP/2 connection with the largest possible connection and stream windows.
func openH2(conn io.ReadWriter) (*h2, error) {
	c := &h2{conn: conn, stream: 1, response: hpack.NewDecoder(4096, nil)}
	c.frames, c.heads = http2.NewFramer(&c.out, conn), hpack.NewEncoder(&c.block)
	c.frames.SetReuseFrames()
	c.out.WriteString(http2.ClientPreface)
	err := errors.Join(
		c.frames.WriteSettings(http2.Setting{ID: http2.SettingEnablePush},
			http2.Setting{ID: http2.SettingInitialWindowSize, Val: mostWindow}),
		c.frames.WriteWindowUpdate(0, mostWindow-65535), c.flush())
	return c, err
}

func (c *h2) flush() error {
	_, err := c.out.WriteTo(c.conn)
	return err
}

// ask sends a request, and returns the response's status and the size of its body.
func (c *h2) ask(fields []hpack.HeaderField, body []byte) (status, got int, err error) {
	if err := c.send(fields, body); err != nil {
		return 0, 0, fmt.Errorf("send a request: %w", err)
	}

	for ended := false; !ended; {
		f, err := c.frames.ReadFrame()
		if err != nil {
			return 0, 0, fmt.Errorf("read a frame: %w", err)
		}
		switch f := f.(type) {
		case *http2.HeadersFrame:
			head, err := c.response.DecodeFull(f.HeaderBlockFragment())
			if err != nil || len(head) == 0 {
				return 0, 0, errors.Join(err, errH2)
			}
			status, _ = strconv.Atoi(head[0].Value) // The caller rejects 0.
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
			c.isLeaving = true
		case *http2.RSTStreamFrame:
			return 0, 0, fmt.Errorf("the proxy reset a stream: %w", errH2)
		}
		if err := errors.Join(err, c.flush()); err != nil {
			return 0, 0, err
		}
	}
	return status, got, nil
}

// send writes a request. It ignores flow control, because no body comes near a window.
func (c *h2) send(fields []hpack.HeaderField, body []byte) error {
	c.block.Reset()
	for _, f := range fields { // after the first request, most are in the HPACK table
		if err := c.heads.WriteField(f); err != nil {
			return err
		}
	}

	stream := c.stream
	c.stream += 2
	err := c.frames.WriteHeaders(http2.HeadersFrameParam{
		StreamID: stream, BlockFragment: c.block.Bytes(), EndStream: len(body) == 0, EndHeaders: true,
	})
	if len(body) > 0 {
		err = errors.Join(err, c.frames.WriteData(stream, true, body))
	}
	return errors.Join(err, c.flush())
}
