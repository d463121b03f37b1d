//go:build linux

package abuse

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/scripts/cluster"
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
func ownAddress(n int) net.IP { return net.IPv4(127, 0, 0, byte(2+n)) } //nolint:gosec // there are few

// Pauses of abusers.
const (
	dribble = time.Second            // between the bytes of slow clients
	again   = 200 * time.Millisecond // before a connection that was ended is opened again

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
	if now := a.attempts.Add(int64(n)); now >= all && now-int64(n) < all {
		close(a.there)
	}
}

// beAbusers runs the abusers until in is closed. It prints one line once all connections have been attempted, and the outcome at
// the end.
func beAbusers(text string, in io.Reader, out io.Writer) error {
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
		if cluster.Sleep(ctx, again) != nil {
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
