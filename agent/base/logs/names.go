package logs

import (
	"io"
	"sync/atomic"
)

// Names replaces node IDs with node names in formatted log lines, including those from libraries. IDs stay unchanged until Use is
// called, and for unknown nodes. It is safe for concurrent use.
type Names struct {
	of atomic.Pointer[func(id string) string]
}

// Use sets the function that maps an ID to a name, or to "" if the ID is unknown. The function must not log, or take a lock that is
// held while logging.
func (n *Names) Use(of func(id string) string) { n.of.Store(&of) }

// idLength is how long a node's ID is: see fsm/peer.
const idLength = 16

// Writer returns a writer that replaces IDs with names and writes to w. Each Write must contain whole lines.
func (n *Names) Writer(w io.Writer) io.Writer { return namesWriter{n, w} }

type namesWriter struct {
	names *Names
	to    io.Writer
}

// Write implements io.Writer.
func (w namesWriter) Write(line []byte) (int, error) {
	if of := w.names.of.Load(); of != nil {
		if _, err := w.to.Write(named(line, *of)); err != nil {
			return 0, err
		}
		return len(line), nil
	}
	return w.to.Write(line)
}

// named replaces every word that is a known ID. A line without one is returned as it is.
func named(line []byte, of func(id string) string) []byte {
	var out []byte
	kept := 0 // bytes of line already copied to out
	for i := 0; i < len(line); {
		end := i
		for end < len(line) && wordByte(line[end]) {
			end++
		}
		if end-i == idLength {
			if name := of(string(line[i:end])); name != "" {
				out = append(append(out, line[kept:i]...), name...)
				kept = end
			}
		}
		i = end + 1
	}
	if kept == 0 {
		return line
	}
	return append(out, line[kept:]...)
}

func wordByte(b byte) bool {
	return 'a' <= b && b <= 'z' || 'A' <= b && b <= 'Z' || '0' <= b && b <= '9' || b == '_'
}
