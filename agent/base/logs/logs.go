// Package logs sets up the agent's structured logging: one zerolog root, a child per component, constant field names, and adapters
// for libraries that have their own logging interface (hclog for raft, *log.Logger for memberlist and net/http).
//
// The level error means that a person must act, warn that the system is degraded but recovers on its own, and info that an operator
// would want to know. Single requests are logged at debug.
package logs

import (
	"bytes"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"
)

// Field names. Messages are constant lowercase phrases, and all variable data goes into fields.
const (
	Component = "component"
	Node      = "node"
	NodeName  = "node_name"
	Peer      = "peer"
	Addr      = "addr"
	Proto     = "proto"
	Engine    = "engine"
	Session   = "session"
	Document  = "document"
	User      = "user"
	Task      = "task"
	Due       = "due"
	Attempt   = "attempt"
	Revision  = "revision"
	Term      = "term"
	Setting   = "setting"
	Duration  = "duration_ms"
	Path      = "path"
	Method    = "method"
	Status    = "status"
)

// Format is how lines are written.
type Format string

// The formats: one JSON object a line, or columns for a terminal.
const (
	JSON    Format = "json"
	Console Format = "console"
)

// New returns a root logger that writes to w. now provides the timestamps, so that clusters in fake time log fake time, and defaults to
// time.Now. level may be changed at any time. Each additional writer receives the same lines, always as JSON. An unknown format is an
// error.
func New(w io.Writer, format Format, level *Level, now func() time.Time, also ...io.Writer) (zerolog.Logger, error) {
	switch format {
	case JSON, "":
	case Console:
		w = zerolog.ConsoleWriter{Out: w, NoColor: true, TimeFormat: "15:04:05.000"}
	default:
		return zerolog.Nop(), fmt.Errorf("log format %q: use %q or %q", format, JSON, Console)
	}
	if now == nil {
		now = time.Now
	}
	if len(also) > 0 {
		w = zerolog.MultiLevelWriter(append([]io.Writer{w}, also...)...)
	}
	return zerolog.New(w).Hook(level, stamp{now}), nil
}

// For returns the child logger of one component.
func For(l zerolog.Logger, component string) zerolog.Logger {
	return l.With().Str(Component, component).Logger()
}

type stamp struct{ now func() time.Time }

func (s stamp) Run(e *zerolog.Event, _ zerolog.Level, _ string) {
	var text [32]byte
	e.Bytes(zerolog.TimestampFieldName, s.now().UTC().AppendFormat(text[:0], "2006-01-02T15:04:05.000Z07:00"))
}

// Level is a threshold that can be changed while loggers use it. It is safe for
// concurrent use. The zero value lets everything from debug up pass.
type Level struct{ v atomic.Int32 }

// ParseLevel parses debug, info, warn or error, ignoring case.
func ParseLevel(s string) (zerolog.Level, error) {
	switch l := strings.ToLower(s); l {
	case "debug", "info", "warn", "error":
		return zerolog.ParseLevel(l)
	}
	return zerolog.NoLevel, fmt.Errorf("log level %q: use debug, info, warn or error", s)
}

// NewLevel returns a threshold at l.
func NewLevel(l zerolog.Level) *Level {
	v := new(Level)
	v.Set(l)
	return v
}

// Set moves the threshold.
func (l *Level) Set(to zerolog.Level) { l.v.Store(int32(to)) }

// Get returns the threshold.
func (l *Level) Get() zerolog.Level { return zerolog.Level(l.v.Load()) }

// Run implements zerolog.Hook: it discards what lies below the threshold.
func (l *Level) Run(e *zerolog.Event, level zerolog.Level, _ string) {
	if level < l.Get() {
		e.Discard()
	}
}

// Names replaces node IDs with node names in formatted log lines, including those from libraries. IDs stay unchanged until Use is
// called, and for unknown nodes. It is safe for concurrent use.
type Names struct {
	byID    atomic.Pointer[func() map[string]string]
	buffers sync.Pool // of *[]byte
}

// Use sets the function that returns the current names by ID, which it must not change afterward. It is called for each line. It must not
// log, or take a lock that is held while logging.
func (n *Names) Use(byID func() map[string]string) { n.byID.Store(&byID) }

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
	byID := w.names.byID.Load()
	if byID == nil {
		return w.to.Write(line)
	}

	buffer, ok := w.names.buffers.Get().(*[]byte)
	if !ok {
		buffer = new([]byte)
	}
	defer w.names.buffers.Put(buffer)

	*buffer = appendNamed((*buffer)[:0], line, (*byID)())
	if _, err := w.to.Write(*buffer); err != nil {
		return 0, err
	}
	return len(line), nil
}

// appendNamed appends line with a name for every word that is a known ID.
func appendNamed(dst, line []byte, byID map[string]string) []byte {
	kept := 0 // bytes of line already copied to dst
	for i := 0; i < len(line); {
		end := i
		for end < len(line) && wordByte(line[end]) {
			end++
		}
		if end-i == idLength {
			if name := byID[string(line[i:end])]; name != "" {
				dst = append(append(dst, line[kept:i]...), name...)
				kept = end
			}
		}
		i = end + 1
	}
	return append(dst, line[kept:]...)
}

func wordByte(b byte) bool {
	return 'a' <= b && b <= 'z' || 'A' <= b && b <= 'Z' || '0' <= b && b <= '9' || b == '_'
}

// Bounds of a Ring.
const (
	RingLines = 2000
	ringLine  = 4 << 10 // bytes; longer lines are truncated
)

// Ring keeps the most recent log lines in memory, for diagnosing an agent whose log was not saved. It is safe for concurrent use,
// and the zero value is ready to use.
type Ring struct {
	mu    sync.Mutex
	lines [][]byte
	next  int    // index of the oldest line once the ring is full
	lost  uint64 // lines that were overwritten
}

// Write implements io.Writer. Each call must be one line, as zerolog writes them. It stores a copy and never fails.
func (r *Ring) Write(p []byte) (int, error) {
	line := bytes.TrimRight(p, "\n")
	line = line[:min(len(line), ringLine)]
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.lines) < RingLines {
		r.lines = append(r.lines, bytes.Clone(line))
		return len(p), nil
	}
	old := r.lines[r.next]
	if cap(old) > 2*len(line)+256 {
		old = nil // Release the memory of an unusually long line.
	}
	r.lines[r.next] = append(old[:0], line...)
	r.next = (r.next + 1) % RingLines
	r.lost++
	return len(p), nil
}

// Lines returns copies of the stored lines, oldest first and without line breaks, and the number of earlier lines that were
// overwritten.
func (r *Ring) Lines() (lines [][]byte, before uint64) { return r.After(0) }

// After is like Lines, but omits the first n lines that were ever written.
func (r *Ring) After(n uint64) (lines [][]byte, before uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	before = max(n, r.lost)
	for i := int(before - r.lost); i < len(r.lines); i++ {
		lines = append(lines, bytes.Clone(r.lines[(r.next+i)%len(r.lines)]))
	}
	return lines, before
}
