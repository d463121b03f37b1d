package logs

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/rs/zerolog"
)

// HCLog returns a logger for raft and raft-wal that writes to l. It keeps their messages, key-value pairs and levels, with these
// exceptions:
//
//   - Trace messages are dropped.
//   - A network error becomes a warning, because an unreachable peer requires no action on this node.
//   - A warning that repeats for the same peer within a minute is logged at debug level. The next one that is shown counts the
//     repetitions in the field "repeated".
//   - net.ErrClosed, the errors in quiet and the warnings of a healthy join are logged at debug level.
func HCLog(l zerolog.Logger, quiet ...error) hclog.Logger {
	il := hclog.NewInterceptLogger(&hclog.LoggerOptions{Level: hclog.Debug, Output: io.Discard})
	il.RegisterSink(&sink{log: l, quiet: append(quiet, net.ErrClosed)})
	return il
}

type sink struct {
	log   zerolog.Logger
	quiet []error
	damp  Damper
}

// Accept implements hclog.SinkAdapter.
func (s *sink) Accept(_ string, level hclog.Level, msg string, args ...any) {
	if level == hclog.Trace {
		return
	}
	to, repeated := s.level(level, msg, args)
	e := s.log.WithLevel(to)
	if repeated > 0 {
		e = e.Uint64("repeated", repeated)
	}
	for i := 0; i+1 < len(args); i += 2 {
		key, ok := args[i].(string)
		if !ok {
			continue
		}
		if slices.Contains([]string{Node, Component, zerolog.TimestampFieldName, zerolog.LevelFieldName, zerolog.MessageFieldName}, key) {
			key = "raft-" + key // Avoid a clash with the keys that every line has.
		}
		switch v := args[i+1].(type) {
		case hclog.Format:
			continue
		case fmt.Stringer: // Prefer the String method, because a value such as *raft.Raft would be logged as {} in JSON.
			e = e.Stringer(key, v)
		case error:
			e = e.AnErr(key, v)
		default:
			e = e.Interface(key, v)
		}
	}
	e.Msg(msg)
}

// level returns the log level for a line, and the number of similar lines that were suppressed before it.
func (s *sink) level(level hclog.Level, msg string, args []any) (zerolog.Level, uint64) {
	switch level {
	case hclog.Debug:
		return zerolog.DebugLevel, 0
	case hclog.Warn, hclog.Error:
	default:
		return zerolog.InfoLevel, 0
	}
	if holds(args, s.quiet) || isRoutine(msg) { // usher expects these lines, so log them only at debug level.
		return zerolog.DebugLevel, 0
	}
	if level == hclog.Error && !network(args) {
		return zerolog.ErrorLevel, 0
	}
	show, before := s.damp.See(msg+" "+aboutPeer(args), time.Now())
	if !show {
		return zerolog.DebugLevel, 0
	}
	return zerolog.WarnLevel, before
}

// isRoutine reports whether a warning of Raft describes a normal step of a node that joins, catches up or gives up the leadership.
func isRoutine(msg string) bool {
	switch msg {
	case "appendEntries rejected, sending older logs": // The leader looks for the end of the follower's log.
		return true
	case "peer has newer term, stopping replication": // Another node has been elected, as in a planned move.
		return true
	case "found temporary snapshot": // The snapshot is being written.
		return true
	}
	return false
}

// Std returns a *log.Logger for memberlist and net/http. A line that begins with
// "[WARN]", "[ERR]", "[DEBUG]" or "[INFO]" gets that level, any other gets def.
func Std(l zerolog.Logger, def zerolog.Level) *log.Logger {
	return log.New(lineWriter{l, def}, "", 0)
}

type lineWriter struct {
	log zerolog.Logger
	def zerolog.Level
}

var stdLevels = []struct {
	tag   string
	level zerolog.Level
}{
	{"[DEBUG]", zerolog.DebugLevel}, {"[INFO]", zerolog.InfoLevel},
	{"[WARN]", zerolog.WarnLevel}, {"[ERR]", zerolog.ErrorLevel}, {"[ERROR]", zerolog.ErrorLevel},
}

func (w lineWriter) Write(p []byte) (int, error) {
	line := string(bytes.TrimSpace(p))
	level := w.def
	for _, t := range stdLevels {
		if rest, ok := strings.CutPrefix(line, t.tag); ok {
			line, level = strings.TrimSpace(rest), t.level
			break
		}
	}
	w.log.WithLevel(level).Msg(line)
	return len(p), nil
}

// holds reports whether any of a line's arguments matches one of the given errors.
func holds(args []any, some []error) bool {
	for _, a := range args {
		err, ok := a.(error)
		if ok && slices.ContainsFunc(some, func(known error) bool { return errors.Is(err, known) }) {
			return true
		}
	}
	return false
}

// Limits of a Damper.
const (
	dampFor   = time.Minute
	dampKinds = 1024 // kinds of lines that are remembered
)

// Damper limits each kind of log line to one per minute. The zero value is ready to use. It is safe for concurrent use.
type Damper struct {
	mu    sync.Mutex
	kinds map[string]*dampened
}

type dampened struct {
	shown  time.Time
	hidden uint64
}

// See reports whether to show a line, and if so, how many of its kind were suppressed since the last one shown.
func (d *Damper) See(kind string, now time.Time) (show bool, hidden uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	k := d.kinds[kind]
	switch {
	case k == nil:
		if len(d.kinds) >= dampKinds || d.kinds == nil {
			d.kinds = map[string]*dampened{}
		}
		d.kinds[kind] = &dampened{shown: now}
		return true, 0
	case now.Sub(k.shown) < dampFor:
		k.hidden++
		return false, 0
	}
	hidden = k.hidden
	*k = dampened{shown: now}
	return true, hidden
}

// network reports whether a line's arguments include a network error, meaning that the peer is unreachable, slow or disconnected.
func network(args []any) bool {
	for _, a := range args {
		var ne net.Error
		var codec interface{ Cause() error } // The errors of Raft's decoder expose their cause only through Cause, not Unwrap.
		err, ok := a.(error)
		if ok && (errors.As(err, &ne) || errors.As(err, &codec) && network([]any{codec.Cause()})) {
			return true
		}
	}
	return holds(args, []error{io.EOF, io.ErrUnexpectedEOF, io.ErrClosedPipe, context.DeadlineExceeded, os.ErrDeadlineExceeded})
}

// aboutPeer returns the peer that a Raft log line refers to, or "" if there is none.
func aboutPeer(args []any) string {
	for i := 0; i+1 < len(args); i += 2 {
		switch args[i] {
		case "peer", "target", "server-id", "remote-address", "from", "candidate":
			return fmt.Sprint(args[i+1])
		}
	}
	return ""
}
