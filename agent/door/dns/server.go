package dns

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"math"
	"math/rand/v2"
	"net"
	"sync"
	"time"

	miekg "github.com/miekg/dns"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"
	"golang.org/x/net/dns/dnsmessage"
	"golang.org/x/net/ipv4"
	"golang.org/x/net/ipv6"
)

const (
	maxQuery     = 4096            // bytes; larger messages are dropped
	maxConns     = 128             // over TCP; further connections are closed at once
	queryTimeout = 5 * time.Second // for receiving a query over TCP and sending its response
	errorPause   = 50 * time.Millisecond
)

// Server responds to queries. It is safe for concurrent use.
type Server struct {
	zone    func() *Zone
	log     zerolog.Logger
	queries map[dnsmessage.RCode]prometheus.Counter
}

// NewServer returns a server that calls zone for each query. zone returns nil while the node has no state.
func NewServer(zone func() *Zone, log zerolog.Logger, registry prometheus.Registerer) *Server {
	queries := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "usher_dns_queries_total",
		Help: "DNS queries by result: ok, refused (such as a name outside dns.names), starting or invalid.",
	}, []string{"result"})
	registry.MustRegister(queries)
	invalid := queries.WithLabelValues("invalid")
	return &Server{
		zone: zone, log: log.Sample(&zerolog.BurstSampler{Burst: 1, Period: time.Minute}),
		queries: map[dnsmessage.RCode]prometheus.Counter{
			dnsmessage.RCodeSuccess:        queries.WithLabelValues("ok"),
			dnsmessage.RCodeRefused:        queries.WithLabelValues("refused"),
			dnsmessage.RCodeServerFailure:  queries.WithLabelValues("starting"),
			dnsmessage.RCodeFormatError:    invalid,
			dnsmessage.RCodeNotImplemented: invalid,
			rcodeBadVersion:                invalid,
		},
	}
}

// handle returns the encoded response to a message, or nil if there is none.
func (s *Server) handle(message []byte) []byte {
	m, code := s.zone().respond(message, rand.Perm)
	s.queries[code].Inc()
	if m == nil {
		return nil
	}
	out, err := m.Pack()
	if err != nil {
		s.log.Warn().Err(err).Msg("cannot encode a DNS response")
	}
	return out
}

// ListenUDP opens a socket for ServeUDP.
func ListenUDP(addr string) (*net.UDPConn, error) {
	at, err := net.ResolveUDPAddr("udp", addr)
	if err != nil {
		return nil, err
	}
	c, err := net.ListenUDP("udp", at)
	if err != nil {
		return nil, err
	}
	// A resolver accepts a response only from the address that it queried, so a socket on all addresses must learn each query's
	// destination. If the system cannot report it, the routing table chooses the source.
	_ = ipv4.NewPacketConn(c).SetControlMessage(ipv4.FlagDst, true)
	_ = ipv6.NewPacketConn(c).SetControlMessage(ipv6.FlagDst, true)
	return c, nil
}

// ServeUDP serves c until ctx ends, and closes it. It uses one goroutine, so a flood cannot take more than one core from the door.
func (s *Server) ServeUDP(ctx context.Context, c *net.UDPConn) {
	defer context.AfterFunc(ctx, func() { _ = c.Close() })()
	buf := make([]byte, math.MaxUint16) // large enough for any datagram, because on Windows one that does not fit is an error
	s.repeat(func() error {
		n, from, err := miekg.ReadFromSessionUDP(c, buf)
		if err != nil || n > maxQuery {
			return err
		}
		if out := s.handle(buf[:n]); out != nil {
			_, _ = miekg.WriteToSessionUDP(c, out, from) // if the response is lost, the resolver repeats its query
		}
		return nil
	})
}

// ServeTCP serves ln until ctx ends, and closes it and its connections.
func (s *Server) ServeTCP(ctx context.Context, ln net.Listener) {
	defer context.AfterFunc(ctx, func() { _ = ln.Close() })()
	var conns sync.WaitGroup
	defer conns.Wait()
	slots := make(chan struct{}, maxConns)
	s.repeat(func() error {
		c, err := ln.Accept()
		if err != nil {
			return err
		}
		select {
		case slots <- struct{}{}:
			conns.Go(func() { s.serveConn(ctx, c); <-slots })
		default:
			_ = c.Close()
		}
		return nil
	})
}

// repeat calls receive until its socket is closed. Other errors, such as a lack of file descriptors, must not stop the agent.
func (s *Server) repeat(receive func() error) {
	for err := receive(); !errors.Is(err, net.ErrClosed); err = receive() {
		if err != nil {
			s.log.Warn().Err(err).Msg("cannot receive DNS queries")
			time.Sleep(errorPause)
		}
	}
}

// serveConn responds to the queries on a TCP connection, where each message follows its length.
func (s *Server) serveConn(ctx context.Context, c net.Conn) {
	defer c.Close()
	defer context.AfterFunc(ctx, func() { _ = c.Close() })()
	for c.SetDeadline(time.Now().Add(queryTimeout)) == nil {
		var size uint16
		if binary.Read(c, binary.BigEndian, &size) != nil || size > maxQuery {
			return
		}
		message := make([]byte, size)
		if _, err := io.ReadFull(c, message); err != nil {
			return
		}
		out := s.handle(message)
		if out == nil {
			return
		}
		if _, err := c.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(out))), out...)); err != nil {
			return
		}
	}
}
