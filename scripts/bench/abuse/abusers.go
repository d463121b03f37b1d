//go:build linux

package abuse

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/kit/cluster"
)

// abuseTask configures the abusers' process.
type abuseTask struct {
	Kind     kind
	Address  string
	Cert     string // path of the certificate; empty for no TLS
	Count    int
	CPU      float64
	Strength float64
}

// largePath returns a response of about 100 KiB.
const largePath = "/doc/sales/api/query?limit=400"

// ownAddress returns the abusers' nth source address in the loopback range. It differs from the honest users' address, so that the
// door can tell them apart.
func ownAddress(n int) net.IP { return net.IPv4(127, 0, 0, byte(2+n)) } //nolint:gosec // n is at most 50

// These durations pace the abusers.
const (
	dribble = time.Second            // between the bytes of slow clients
	again   = 200 * time.Millisecond // before a closed connection is reopened

	beginWithin = time.Minute // time limit for all abusers to start
)

// abusers holds the state that all abusive connections of the process share.
type abusers struct {
	abuseTask
	tally    tally // the zero value is ready to use
	governor *governor
	tls      *tls.Config // nil for no TLS
	cookie   string
	dialled  atomic.Int64
	attempts atomic.Int64  // counts abusive actions and refused connections
	there    chan struct{} // closed once attempts shows that all abusers have started
}

// did counts n abusive actions or refused connections.
func (a *abusers) did(n int) {
	all := int64(a.Kind.all(a.Count))
	// Only the call that crosses the threshold closes the channel.
	if now := a.attempts.Add(int64(n)); now >= all && now-int64(n) < all {
		close(a.there)
	}
}

// runAbusers runs the abusers until in is closed. It prints one line once all connections have been attempted, and the outcome at
// the end.
func runAbusers(text string, in io.Reader, out io.Writer) error {
	a := &abusers{there: make(chan struct{})}
	if err := json.Unmarshal([]byte(text), &a.abuseTask); err != nil {
		return fmt.Errorf("read the task: %w", err)
	}
	a.governor = &governor{rate: a.Kind.Rate * a.Strength, share: a.CPU, cpu: ownTime, began: time.Now()}
	if a.Cert != "" {
		protocol := "http/1.1"
		if a.Kind.H2 {
			protocol = "h2"
		}
		var err error
		if a.tls, err = cluster.Trusting(a.Cert, protocol); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	if err := a.login(ctx); err != nil {
		return fmt.Errorf("open a session: %w", err)
	}
	go func() {
		_, _ = io.Copy(io.Discard, in)
		cancel()
	}()
	var running sync.WaitGroup
	for range a.Kind.connections(a.Count) {
		running.Go(func() { a.again(ctx) })
	}
	select {
	case <-a.there:
	case <-time.After(beginWithin):
	case <-ctx.Done():
	}
	w := bufio.NewWriter(out)
	fmt.Fprintln(w, "there")
	if err := w.Flush(); err != nil {
		cancel()
		running.Wait()
		return fmt.Errorf("report that the abusers have started: %w", err)
	}
	running.Wait()
	return json.NewEncoder(out).Encode(a.tally.outcome())
}

// login opens one session that all abusers share, because opening many sessions would be a different kind of abuse.
func (a *abusers) login(ctx context.Context) error {
	way := &http.Transport{DisableKeepAlives: true}
	scheme := "http://"
	if a.tls != nil {
		scheme, way.TLSClientConfig = "https://", a.tls.Clone()
		way.TLSClientConfig.NextProtos = nil
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, scheme+a.Address+"/doc/sales", nil)
	if err != nil {
		return err
	}
	resp, err := (&http.Client{Transport: way, Timeout: patience}).Do(r)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	var all []string
	for _, c := range resp.Cookies() {
		all = append(all, c.Name+"="+c.Value)
	}
	if a.cookie = strings.Join(all, "; "); resp.StatusCode != http.StatusOK || a.cookie == "" {
		return fmt.Errorf("answered %s", resp.Status)
	}
	return nil
}

// again keeps one abusive connection open, reconnecting whenever it is closed.
func (a *abusers) again(ctx context.Context) {
	for ctx.Err() == nil {
		n := 0
		if a.Kind.Hold && a.Kind.Many == 1 || a.Kind.Crowd {
			n = 1 // connecting is itself the abuse, so the rate limit applies to it
		}
		if a.governor.take(ctx, n) != nil {
			return
		}
		began := time.Now()
		c, err := a.connect(ctx)
		if err == nil {
			a.tally.opened()
			how := a.abuse(ctx, c)
			a.tally.ended(how, time.Since(began))
		} else if ctx.Err() == nil {
			a.tally.refused(err)
			a.did(1)
		}
		if cadence.Sleep(ctx, again) != nil {
			return
		}
	}
}

func (a *abusers) connect(ctx context.Context) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	d := net.Dialer{LocalAddr: &net.TCPAddr{IP: ownAddress(int(a.dialled.Add(1)) % max(1, a.Kind.From))}}
	if strings.HasPrefix(a.Kind.Name, "slow-reader") {
		d.Control = narrow
	}
	c, err := d.DialContext(ctx, "tcp", a.Address)
	if err != nil || a.tls == nil {
		return c, err
	}
	tc := tls.Client(c, a.tls)
	if err := tc.HandshakeContext(ctx); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return tc, nil
}

// narrow shrinks the socket buffers at both ends by setting a small receive window and a realistic segment size. With loopback's
// defaults, a client would have to request megabytes before the door's writes block, which would be a different kind of abuse.
func narrow(_, _ string, c syscall.RawConn) error {
	var err error
	cerr := c.Control(func(fd uintptr) {
		err = errors.Join(
			unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUF, 4096),
			unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG, 1200),
		)
	})
	return errors.Join(cerr, err)
}

// abuse carries out the abuse on c, closes it, and returns a description of how the connection ended.
func (a *abusers) abuse(ctx context.Context, c net.Conn) string {
	defer c.Close()
	stop := context.AfterFunc(ctx, func() { _ = c.Close() })
	defer stop()
	var err error
	if a.Kind.H2 {
		err = a.abuseH2(ctx, c)
	} else {
		err = a.abuseH1(ctx, c)
	}
	if ctx.Err() != nil {
		return held
	}
	return howEnded(err)
}

// endError gives a more specific reason for the end of a connection than the network error does.
type endError string

func (e endError) Error() string { return string(e) }

func howEnded(err error) string {
	var said endError
	switch {
	case errors.As(err, &said):
		return string(said)
	case errors.Is(err, io.EOF), errors.Is(err, syscall.EPIPE):
		return "closed"
	case errors.Is(err, syscall.ECONNRESET):
		return "reset"
	}
	return fmt.Sprintf("failed (%v)", err)
}

// pipelined is the number of large responses that a slow reader requests at once, enough to fill the socket buffers.
const pipelined = 3

// announced is the Content-Length of bodies that never arrive in full. It is small enough that the door buffers the body before it
// contacts the engine.
const announced = 60000

func (a *abusers) head(method, path, more string) string {
	return method + " " + path + " HTTP/1.1\r\nHost: " + cluster.ServerName + "\r\nCookie: " + a.cookie + "\r\n" + more
}

// abuseH1 runs one slow HTTP/1.1 client.
func (a *abusers) abuseH1(ctx context.Context, c net.Conn) error {
	a.did(1)
	a.tally.did(1)
	a.tally.hold(1)
	defer a.tally.hold(-1)
	switch strings.TrimSuffix(a.Kind.Name, "-tls") {
	case "slow-head":
		return a.drip(ctx, c, a.head("GET", "/doc/sales", "X-Slow: "))
	case "slow-body":
		return a.drip(ctx, c, a.head("POST", "/doc/sales", "Content-Length: 60000\r\n\r\n"))
	default:
		return a.readSlowly(ctx, c)
	}
}

// drip sends beginning and then one byte at a time, until the door closes the connection.
func (a *abusers) drip(ctx context.Context, c net.Conn, beginning string) error {
	answer := make(chan error, 1)
	go func() { answer <- a.answer(c) }()
	_, err := io.WriteString(c, beginning)
	for err == nil {
		select {
		case err = <-answer:
			return err
		default:
		}
		if err = cadence.Sleep(ctx, dribble); err == nil {
			_, err = io.WriteString(c, "x")
		}
	}
	if cause := <-answer; cause != nil { // the reader returns when ctx closes the connection
		return cause
	}
	return err
}

// answer reads the door's response until the connection closes, and records its status.
func (a *abusers) answer(c net.Conn) error {
	b, err := io.ReadAll(io.LimitReader(c, 1<<20))
	if status, ok := bytes.CutPrefix(b, []byte("HTTP/1.1 ")); ok && len(status) > 3 {
		a.tally.answered(string(status[:3]))
		return endError("answered " + string(status[:3]))
	}
	if err == nil {
		err = io.EOF
	}
	return err
}

// readSlowly requests large responses and reads them very slowly.
func (a *abusers) readSlowly(ctx context.Context, c net.Conn) error {
	one := a.head("GET", largePath, "\r\n")
	sent := make(chan error, 1)
	go func() {
		_, err := io.WriteString(c, strings.Repeat(one, pipelined))
		sent <- err
	}()
	defer func() { _ = c.Close(); <-sent }()
	b := make([]byte, 512)
	for {
		if _, err := c.Read(b); err != nil {
			return err
		}
		if err := cadence.Sleep(ctx, dribble); err != nil {
			return err
		}
	}
}

// behind limits how much lost time the governor makes up for with a burst.
const behind = 50 * time.Millisecond

// governor limits the abusers' total actions per second and their share of a core.
type governor struct {
	rate  float64
	share float64
	cpu   func() time.Duration // returns the process's CPU time so far
	began time.Time

	mu   sync.Mutex
	next time.Time // earliest time of the next action
}

// take waits until n more actions are allowed. It returns an error if ctx ends first.
func (g *governor) take(ctx context.Context, n int) error {
	now := time.Now()
	g.mu.Lock()
	at := g.schedule(now, n)
	g.mu.Unlock()
	wait := max(at.Sub(now), requiredPause(now.Sub(g.began), g.cpu(), g.share))
	if wait <= 0 {
		return ctx.Err()
	}
	t := time.NewTimer(wait)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// schedule reserves n actions and returns the time at which they may start. The caller must hold g.mu.
func (g *governor) schedule(now time.Time, n int) time.Time {
	if late := now.Add(-behind); g.next.Before(late) {
		g.next = late
	}
	at := g.next
	g.next = g.next.Add(time.Duration(float64(n) / g.rate * float64(time.Second)))
	return at
}

// requiredPause returns how long a process must sleep to bring its average CPU use down to share.
func requiredPause(elapsed, cpu time.Duration, share float64) time.Duration {
	return max(0, time.Duration(float64(cpu)/share)-elapsed)
}

// slice is the interval at which the CPU burner wakes up, which is about as often as the abusers do.
const slice = 5 * time.Millisecond

// burn uses the fraction of a core given in text until in is closed.
func burn(text string, in io.Reader) error {
	share, err := strconv.ParseFloat(text, 64)
	if err != nil {
		return fmt.Errorf("parse the CPU share: %w", err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() {
		_, _ = io.Copy(io.Discard, in)
		cancel()
	}()
	for began := time.Now(); ctx.Err() == nil; {
		until := ownTime() + time.Duration(share*float64(slice))
		for ownTime() < until {
		}
		wait := requiredPause(time.Since(began), ownTime(), share)
		_ = cadence.Sleep(ctx, max(wait, time.Millisecond)) // the loop condition checks ctx
	}
	return nil
}

// ownTime returns the CPU time that this process has used.
func ownTime() time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &ts); err != nil {
		return 0 // unreachable in practice, because this clock always exists
	}
	return time.Duration(ts.Nano())
}
