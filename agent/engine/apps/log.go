package apps

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"

	"github.com/ushercluster/usher/agent/engine"
)

const maxLine = 1000 // bytes

// appLog holds the last lines that an app's processes have printed. It is safe for concurrent use.
type appLog struct {
	mu     sync.Mutex
	lines  []engine.LogLine
	saving sync.Mutex // held while the lines are written to their file
}

func (l *appLog) add(text string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines = append(l.lines[max(0, len(l.lines)+1-engine.MaxLogLines):], engine.LogLine{Time: time.Now().UTC(), Text: text})
}

func (l *appLog) last(n int) []engine.LogLine {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.lines[max(0, len(l.lines)-n):])
}

func (s *Server) logFile(app string) string { return filepath.Join(s.o.StateDir, logsDir, app) }

// saveLog stores an app's log when a process or build has ended, so that a failure can still be examined after the engine restarts.
func (s *Server) saveLog(a *app) {
	a.log.saving.Lock()
	defer a.log.saving.Unlock()
	if err := os.WriteFile(s.logFile(a.name), encode(a.log.last(engine.MaxLogLines)), 0o600); err != nil {
		s.o.Log.Warn().Err(err).Msg("cannot save an app's log")
	}
}

// loadLog reads what saveLog has stored. A missing or damaged file leaves the log empty.
func (s *Server) loadLog(a *app) {
	var lines []engine.LogLine
	if text, err := readFile(s.logFile(a.name)); err == nil && json.Unmarshal(text, &lines) == nil {
		a.log.lines = lines
	}
}

// output splits what one process prints into lines. It is safe for concurrent use.
type output struct {
	log     *appLog
	process int
	secrets []string // to hide; set before the process starts

	forward func(line string) // if set, it gets the lines instead of log

	mu       sync.Mutex
	partial  []byte
	previous byte
}

// Write accepts at most 1 MB or 20,000 lines a second, so that a flood slows only the process that causes it.
func (o *output) Write(b []byte) (int, error) {
	cost := time.Duration(len(b)) * time.Microsecond
	o.mu.Lock()
	for _, c := range b {
		switch {
		case c == '\n':
			o.endLine()
			cost += 50 * time.Microsecond
		case c == '\r':
		case o.previous == '\r': // A progress bar is redrawing its line, so discard the old text.
			o.partial = append(o.partial[:0], c)
		case len(o.partial) < maxLine:
			o.partial = append(o.partial, c)
		}
		o.previous = c
	}
	o.mu.Unlock()
	time.Sleep(cost)
	return len(b), nil
}

func (o *output) endLine() {
	text := oneLine(hideSecrets(string(o.partial), o.secrets, len(o.partial) == maxLine), maxLine)
	o.partial = o.partial[:0]
	// Drop the lines about the engine's own probes, which would displace everything else.
	if text == "" || strings.Contains(text, "GET "+engine.DefaultPrefix) {
		return
	}
	o.add(text)
}

func (o *output) add(line string) {
	if o.forward != nil {
		o.forward(line)
		return
	}
	o.log.add(fmt.Sprintf("[%d] %s", o.process, line))
}

// note adds a line from the engine.
func (o *output) note(text string) {
	o.add("usher: " + hideSecrets(text, o.secrets, false))
}

// flush adds a last line that has no line break.
func (o *output) flush() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.endLine()
}

var colorCode = regexp.MustCompile("\x1b\\[[0-9;]*m")

// oneLine returns at most limit bytes of text, as valid UTF-8 without control characters.
func oneLine(text string, limit int) string {
	text = strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, colorCode.ReplaceAllString(text, ""))
	return strings.TrimRight(strings.ToValidUTF8(text[:min(len(text), limit)], ""), " ")
}
