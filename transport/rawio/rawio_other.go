//go:build !unix

package rawio

import "net"

// NewConn returns the connection as it is.
func NewConn(nc net.Conn) net.Conn { return nc }

// Writer writes to a connection.
type Writer struct{ net.Conn }

// NewWriter returns a Writer for conn.
func NewWriter(conn net.Conn) *Writer { return &Writer{conn} }

// WriteBoth writes a and behind it b. It fills the room behind a with the beginning of b.
func (w *Writer) WriteBoth(a, b []byte) (int, error) { return writeInTurn(w.Conn, a, b) }

// WriteLast is Write for who closes the connection right after it.
func (w *Writer) WriteLast(p []byte) (int, error) { return w.Write(p) }
