// Package mailtest provides a scripted SMTP server for tests.
package mailtest

import (
	"cmp"
	"crypto/tls"
	"encoding/pem"
	"net"
	"net/textproto"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// Server accepts every command that Replies does not list. It closes the connection instead of responding to QUIT.
type Server struct {
	Extensions []string
	Replies    map[string]string // by a line's first word; the key for the end of a message is "."
	TLS        bool              // encrypt from the start

	mu    sync.Mutex
	lines []string
}

// Start serves ln until the test ends, and returns the server's certificate as PEM.
func (s *Server) Start(t *testing.T, ln net.Listener) string {
	t.Helper()
	host, _, _ := net.SplitHostPort(ln.Addr().String())
	cert, _ := testkit.Certificate(t, time.Now().Add(time.Hour), host)
	config := &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12}
	var wg sync.WaitGroup
	wg.Go(func() {
		for conn, err := ln.Accept(); err == nil; conn, err = ln.Accept() {
			s.serve(conn, config)
		}
	})
	t.Cleanup(func() { ln.Close(); wg.Wait() })
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Leaf.Raw}))
}

// Transcript returns all lines that clients have sent.
func (s *Server) Transcript() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return strings.Join(s.lines, "\n")
}

func (s *Server) serve(conn net.Conn, config *tls.Config) {
	defer conn.Close()
	c := textproto.NewConn(conn)
	if s.TLS {
		c = textproto.NewConn(tls.Server(conn, config))
	}
	usual := map[string]string{
		"": "220 ready", "STARTTLS": "220 ready", "AUTH": "235 ok", "DATA": "354 continue",
		"EHLO": "250-hello\r\n250-" + strings.Join(s.Extensions, "\r\n250-") + "\r\n250 HELP",
	}
	for verb, inMessage := "", false; verb != "QUIT"; {
		if !inMessage || verb == "." {
			_ = c.PrintfLine("%s", cmp.Or(s.Replies[verb], usual[verb], "250 ok"))
			inMessage = verb == "DATA"
		}
		if verb == "STARTTLS" {
			c = textproto.NewConn(tls.Server(conn, config))
		}
		line, err := c.ReadLine()
		if err != nil {
			return
		}
		verb, _, _ = strings.Cut(line, " ")
		s.mu.Lock()
		s.lines = append(s.lines, line)
		s.mu.Unlock()
	}
}
