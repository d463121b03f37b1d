package rawio

import "io"

// writeInTurn implements WriteBoth for a writer that is not a socket. It fills the spare capacity of a from b, and writes the rest
// of b separately.
func writeInTurn(w io.Writer, a, b []byte) (int, error) {
	room := min(cap(a)-len(a), len(b))
	n, err := w.Write(append(a, b[:room]...))
	if err != nil || room == len(b) {
		return n, err
	}
	more, err := w.Write(b[room:])
	return n + more, err
}
