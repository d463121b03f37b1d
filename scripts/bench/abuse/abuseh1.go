//go:build linux

package abuse

import (
	"bytes"
	"context"
	"io"
	"net"
	"strings"

	"github.com/ushercluster/usher/scripts/cluster"
)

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
		return a.sip(ctx, c)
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
		if err = cluster.Sleep(ctx, dribble); err == nil {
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

// sip requests large responses and reads them very slowly.
func (a *abusers) sip(ctx context.Context, c net.Conn) error {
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
		if err := cluster.Sleep(ctx, dribble); err != nil {
			return err
		}
	}
}
