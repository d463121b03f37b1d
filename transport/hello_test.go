package transport_test

import (
	"crypto/tls"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/transport"
)

// TestStrangeHellos sends the port handshakes that no agent would send, from a client with a valid certificate.
func TestStrangeHellos(t *testing.T) {
	offer := func(change func(*tls.Config)) func(*gate) (string, error) {
		return func(g *gate) (string, error) {
			cfg := &tls.Config{
				RootCAs: g.pool(), ServerName: serverID('b').NodeName(), NextProtos: []string{string(transport.ProtoAPI)},
				Certificates: []tls.Certificate{*g.issue(g.ours, serverID('c'), time.Now())},
			}
			change(cfg)
			return g.hello(cfg)
		}
	}
	protos := func(names ...string) func(*gate) (string, error) {
		return offer(func(cfg *tls.Config) { cfg.NextProtos = names })
	}
	// say sends bytes as they are.
	say := func(b string) func(*gate) (string, error) {
		return func(g *gate) (string, error) {
			_, err := io.WriteString(g.wire, b)
			return "", errors.Join(err, errNoTLS)
		}
	}
	ssl3 := "\x16\x03\x00\x00\x2d\x01\x00\x00\x29\x03\x00" + strings.Repeat("r", 32) + "\x00\x00\x02\x00\x0a\x01\x00"
	cases := []struct {
		name  string
		say   func(*gate) (string, error)
		after time.Duration
	}{
		{"two protocols", protos(string(transport.ProtoAPI), string(transport.ProtoRaft)), 0},
		{"two protocols, one for a join", protos(string(transport.ProtoJoin), string(transport.ProtoRaft)), 0},
		{"the same twice", protos(string(transport.ProtoAPI), string(transport.ProtoAPI)), 0},
		{"no protocol", protos(), 0},
		{"an unknown protocol", protos("h2"), 0},
		{"a protocol of another version", protos("usher/api/2"), 0},
		{"TLS 1.2", offer(func(cfg *tls.Config) { cfg.MaxVersion = tls.VersionTLS12 }), 0},
		{"TLS 1.0", offer(func(cfg *tls.Config) { cfg.MinVersion, cfg.MaxVersion = tls.VersionTLS10, tls.VersionTLS10 }), 0},
		{"SSL 3", say(ssl3), 0},
		{"SSL 2", say("\x80\x2e\x01\x00\x02\x00\x15\x00\x00\x00\x10" + strings.Repeat("r", 37)), 0},
		{"HTTP", say("GET / HTTP/1.1\r\nHost: b\r\n\r\n"), 0},
		{"a record without end", say("\x16\x03\x01\xff\xff" + strings.Repeat("r", 1<<16)), 0},
		{"half a hello", say(ssl3[:20]), transport.HandshakeTimeout},
		{"silence", say(""), transport.HandshakeTimeout},
		{"a byte a second", trickle, transport.HandshakeTimeout},
		{"silence after the hello", func(g *gate) (string, error) {
			return offer(func(cfg *tls.Config) {
				cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
					time.Sleep(transport.HandshakeTimeout) // The port has sent its part and is waiting.
					return nil, errNoTLS
				}
			})(g)
		}, transport.HandshakeTimeout},
	}
	for _, tc := range cases {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGate(t)
				got, err := tc.say(g)
				g.leave()
				g.wantRefused(got, err, tc.after)
			})
		})
	}
}

var errNoTLS = errors.New("this caller speaks no TLS")

// trickle sends a ClientHello one byte at a time, so that it is slow overall although no single read is.
func trickle(g *gate) (string, error) {
	for _, b := range []byte("\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03") {
		if _, err := g.wire.Write([]byte{b}); err != nil {
			break
		}
		if time.Sleep(time.Second); time.Since(g.began) >= transport.HandshakeTimeout {
			break
		}
	}
	return "", errNoTLS
}
