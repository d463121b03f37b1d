package door

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/ushercluster/usher/agent/base/clientaddr"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/door/page"
)

func TestConnectionLimitIsLowerOfSettingAndDescriptorLimit(t *testing.T) {
	for _, c := range []struct{ descriptors, set, want int }{
		{0, 0, 0}, {0, 7, 7}, {1256, 0, 500}, {1256, 100, 100}, {1256, 900, 500}, {100, 0, 1},
	} {
		d := &Door{cfg: Config{Descriptors: c.descriptors, Settings: func() *Settings {
			return &Settings{Traffic: TrafficSettings{MaxConnections: c.set}}
		}}}
		if l := d.connectionLimits(); l.All != c.want {
			t.Errorf("%d descriptors, %d set: %d, want %d", c.descriptors, c.set, l.All, c.want)
		}
	}
}

// A connection over the limit gets an error response, and closing one frees a slot.
func TestConnectionOverTheLimitIsRefused(t *testing.T) {
	bubble(t, 1, func(s *testCluster) {
		nd := s.nodes[0]
		open := func() net.Conn {
			c, err := s.users.DialContext(context.Background(), "tcp", nd.ip+":80")
			testkit.OK(t, err)
			synctest.Wait()
			return c
		}
		told := func() (int, string) {
			c := open()
			defer c.Close()
			_, _ = io.WriteString(c, "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
			_ = c.SetReadDeadline(time.Now().Add(10 * time.Second))
			resp, err := http.ReadResponse(bufio.NewReader(c), nil)
			testkit.OK(t, err)
			_, _ = io.Copy(io.Discard, resp.Body)
			return resp.StatusCode, resp.Header.Get("Retry-After") + resp.Header.Get(page.HeaderError)
		}
		s.change(func(c *Settings) { c.Traffic.MaxConnections = 2 })
		first, second := open(), open()
		if status, why := told(); status != 503 || why != "5too_many_connections" {
			t.Errorf("the third connection = %d %s, want 503 too_many_connections", status, why)
		}
		s.change(func(c *Settings) { c.Traffic.MaxConnections, c.Traffic.MaxConnectionsPerAddress = 0, 2 })
		if status, why := told(); status != 429 || why != "5too_many_connections_of_address" {
			t.Errorf("the third connection of an address = %d %s, want 429 too_many_connections_of_address", status, why)
		}
		s.change(func(c *Settings) { c.TrustedNetworks = prefixes("10.9.0.0/16") })
		if status, _ := told(); status != 200 {
			t.Errorf("the third connection of a proxy = %d, want 200", status)
		}
		s.change(func(c *Settings) { c.TrustedNetworks = nil })
		_ = first.Close()
		synctest.Wait()
		time.Sleep(time.Second)
		if status, _ := told(); status != 200 {
			t.Errorf("a connection after another has closed = %d, want 200", status)
		}
		_ = second.Close()
		time.Sleep(2 * time.Second)
		if n := nd.door.conns.Count(); n != 0 {
			t.Errorf("%d connections are counted in the end, want none", n)
		}
	})
}

// A client that resets many requests is delayed, even on a new connection. Other addresses are unaffected.
func TestManyHTTP2ResetsDelayTheClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &Door{cfg: Config{Now: time.Now}}
		c := &clientConn{}
		for range resetsFree {
			c.streams.resets.Add(d.cfg.Now(), 1, resetsPerSecond)
		}
		if w := d.delayAfterResets(c); w != 0 {
			t.Errorf("a browser waits %v, want no delay", w)
		}
		for range 100 {
			c.streams.resets.Add(d.cfg.Now(), 1, resetsPerSecond)
		}
		if w := d.delayAfterResets(c); w != 100*waitPerReset {
			t.Errorf("after 100 too many it waits %v, want 1s", w)
		}
		of := func(addr netip.Addr) *clientConn { return &clientConn{streams: streams{addr: addr}} }
		abuser, user := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")
		take := func(addr netip.Addr, n int) {
			for range n {
				d.countReset(of(addr))
			}
		}
		take(abuser, resetsFreeOfAddr)
		if got := d.delayAfterResets(of(abuser)); got != 0 {
			t.Errorf("after resetsFreeOfAddr resets the delay is %v, want none", got)
		}
		take(abuser, 20)
		if got := d.delayAfterResets(of(abuser)); got != 20*waitPerReset {
			t.Errorf("after 20 more it waits %v, want 200ms", got)
		}
		take(abuser, 100_000)
		take(netip.Addr{}, 100_000)
		if a, u, p := d.delayAfterResets(of(abuser)), d.delayAfterResets(of(user)),
			d.delayAfterResets(of(netip.Addr{})); a != longestWait || u != 0 || p != 0 {
			t.Errorf("it waits %v, another address %v, a trusted proxy %v, want longestWait, 0 and 0", a, u, p)
		}
		time.Sleep(3 * time.Second)
		kept := d.resets.Sweep(time.Now(), resetsPerSecondAddr)
		if got := d.delayAfterResets(of(abuser)); got != 0 || kept != 0 {
			t.Errorf("three seconds later the delay is %v and %d addresses are kept, want 0 and 0", got, kept)
		}
	})
}

func TestStreamLimitsFollowTheDescriptorLimit(t *testing.T) {
	for _, c := range []struct {
		descriptors int
		want        clientaddr.Limits
	}{
		{0, clientaddr.Limits{All: 4096, PerAddr: 1024}}, {262144, clientaddr.Limits{All: 4096, PerAddr: 1024}},
		{1256, clientaddr.Limits{All: 250, PerAddr: 62}}, {100, clientaddr.Limits{All: 1, PerAddr: 1}},
	} {
		d := &Door{cfg: Config{Descriptors: c.descriptors}}
		if l := d.streamLimits(); l != c.want {
			t.Errorf("%d descriptors: %v, want %v", c.descriptors, l, c.want)
		}
	}
}

// securePairWithHandler returns two TLS doors, the second of which owns an engine with the handler h.
func securePairWithHandler(t *testing.T, h http.HandlerFunc, change func(*Config)) (*doorPair, *http.Client) {
	cert, pool := certificate(t)
	engine := httptest.NewServer(h)
	t.Cleanup(engine.Close)
	p := newPairWithEngine(t, httpEngine{engine}, func(c *Config) {
		c.TLS = &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12}
		change(c)
	})
	client := secureClient(p, 1, pool, true)
	t.Cleanup(client.CloseIdleConnections)
	return p, client
}

// blockingEngine is an engine that signals each request and blocks until it is released or the client disconnects.
type blockingEngine struct {
	come chan struct{}
	let  chan struct{}
}

func newBlockingEngine() *blockingEngine {
	return &blockingEngine{come: make(chan struct{}, 1000), let: make(chan struct{})}
}

func (e *blockingEngine) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	e.come <- struct{}{}
	select {
	case <-e.let:
		_, _ = io.WriteString(w, "ok")
	case <-r.Context().Done():
	}
}

// The first request of a connection is always accepted. Further ones are limited, and finishing one frees a slot.
func TestHTTP2RequestOverTheLimitIsRefused(t *testing.T) {
	engine := newBlockingEngine()
	// This descriptor limit allows 8 extra streams in total, and 2 per address.
	p, client := securePairWithHandler(t, engine.ServeHTTP, func(c *Config) { c.Descriptors = otherDescriptors + 4*8 })
	ask := func() (int, string) {
		resp, err := client.Get("https://" + p.users[1].Addr().String() + "/")
		if err != nil {
			return 0, err.Error()
		}
		defer resp.Body.Close()
		_, _ = io.Copy(io.Discard, resp.Body)
		return resp.StatusCode, resp.Header.Get("Retry-After") + resp.Header.Get(page.HeaderError)
	}
	var wait sync.WaitGroup
	for range 3 {
		wait.Go(func() {
			if status, why := ask(); status != http.StatusOK {
				t.Errorf("a request within the limits = %d %s, want 200", status, why)
			}
		})
		<-engine.come
	}
	if status, why := ask(); status != http.StatusTooManyRequests || why != "5too_many_requests_of_address" {
		t.Errorf("a request over the address's limit = %d %s, want 429 too_many_requests_of_address", status, why)
	}
	d := p.doors[1]
	other := netip.Addr{}
	for range 6 {
		testkit.OK(t, d.streams.Enter(other, d.streamLimits()))
	}
	if status, why := ask(); status != http.StatusServiceUnavailable || why != "5too_many_requests" {
		t.Errorf("a request over the total limit = %d %s, want 503 too_many_requests", status, why)
	}
	for range 6 {
		d.streams.Leave(other)
	}
	close(engine.let)
	wait.Wait()
	if status, why := ask(); status != http.StatusOK {
		t.Errorf("a request after the others have ended = %d %s, want 200", status, why)
	}
	d.Close() // waits until all requests are unregistered
	if n := d.streams.Count(); n != 0 {
		t.Errorf("%d streams are counted in the end, want none", n)
	}
}

// A connection that keeps resetting requests is closed, but not that of a browser whose user navigates away.
func TestEndlessHTTP2ResetsCloseTheConnection(t *testing.T) { synctest.Test(t, tooManyResets) }

// tooManyResets needs fake time, because the door limits the rate of resets.
func tooManyResets(t *testing.T) {
	cert, pool := certificate(t)
	nw := inMemory()
	engine := &recorder{l: nw.listen(t), net: nw} // It accepts no connection, so no request gets a response.
	p := newPairOn(t, nw, engine, func(c *Config) {
		c.TLS = &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12}
	})
	conn := tls.Client(p.dial(t, 1), &tls.Config{
		RootCAs: pool, ServerName: "app.example", MinVersion: tls.VersionTLS12, NextProtos: []string{"h2"},
	})
	defer conn.Close()
	_, _ = io.WriteString(conn, http2.ClientPreface)
	frames := http2.NewFramer(conn, conn)
	_ = frames.WriteSettings()
	var head bytes.Buffer
	fields := hpack.NewEncoder(&head)
	for _, f := range [][2]string{{":method", "GET"}, {":scheme", "https"}, {":authority", "app.example"}, {":path", "/"}} {
		_ = fields.WriteField(hpack.HeaderField{Name: f[0], Value: f[1], Sensitive: true}) // unindexed, so it can be resent
	}
	stream := uint32(1)
	takeBack := func(n int) error {
		for range n {
			_ = frames.WriteHeaders(http2.HeadersFrameParam{
				StreamID: stream, BlockFragment: head.Bytes(), EndStream: true, EndHeaders: true,
			})
			_ = frames.WriteRSTStream(stream, http2.ErrCodeCancel)
			stream += 2
		}
		_ = frames.WritePing(false, [8]byte{1}) // the read below reports any failure
		for {
			f, err := frames.ReadFrame()
			if err != nil {
				return err
			}
			if f, is := f.(*http2.PingFrame); is && f.IsAck() { // the door has processed all earlier frames
				synctest.Wait()
				return nil
			}
		}
	}
	const atOnce = 50 // the door refuses more than 100 concurrent streams
	for range resetsAtOnce / atOnce {
		if err := takeBack(atOnce); err != nil {
			t.Fatalf("resets within the limit: %v, want the connection open", err)
		}
	}
	if err := takeBack(0); err != nil {
		t.Fatalf("a ping after resets within the limit: %v, want the connection open", err)
	}
	var err error
	for range resetsAtOnce / atOnce {
		if err = takeBack(atOnce); err != nil {
			break
		}
	}
	if err == nil || isTimeoutError(err) {
		t.Errorf("resets over the limit: %v, want the connection closed", err)
	}
}
