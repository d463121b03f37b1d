//go:build !unix

package rawio

import "net"

// NewConn returns the connection as it is.
func NewConn(nc net.Conn) net.Conn { return nc }

// Writer writes to a connection.
type Writer struct{ net.Conn }

// NewWriter returns a Writer for conn.
func NewWriter(conn net.Conn) *Writer { return &Writer{conn} }

// WriteBoth writes a followed by b. It first fills the spare capacity of a from b.
func (w *Writer) WriteBoth(a, b []byte) (int, error) { return writeInTurn(w.Conn, a, b) }

// WriteLast is Write for the last data before the connection is closed.
func (w *Writer) WriteLast(p []byte) (int, error) { return w.Write(p) }
