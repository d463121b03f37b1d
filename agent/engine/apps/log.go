package apps

import (
	"fmt"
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
	mu      sync.Mutex
	lines   []engine.LogLine
	unsaved []engine.LogLine

	saving     sync.Mutex // held while the log's files are used; it guards cannotSave
	cannotSave bool
}

func (l *appLog) add(text string) {
	l.mu.Lock()
	defer l.mu.Unlock()

	// Readers ask for the lines before or after a time, so a coarse clock must not give two lines the same one.
	line := engine.LogLine{Time: time.Now().UTC(), Text: text}
	if n := len(l.lines); n > 0 {
		if ahead := l.lines[n-1].Time.Sub(line.Time); 0 <= ahead && ahead < time.Second {
			line.Time = line.Time.Add(ahead + time.Nanosecond)
		}
	}

	l.lines = append(l.lines[max(0, len(l.lines)+1-engine.MaxLogLines):], line)
	l.unsaved = append(l.unsaved, line)
}

func (l *appLog) last(n int) []engine.LogLine {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.lines[max(0, len(l.lines)-n):])
}

func (l *appLog) takeUnsaved() (lines []engine.LogLine) {
	l.mu.Lock()
	defer l.mu.Unlock()
	lines, l.unsaved = l.unsaved, nil
	return lines
}

// output splits what one process prints into lines. It is safe for concurrent use.
type output struct {
	log     *appLog
	process int
	secrets []string // to hide; set before the process starts

	forward func(line string) // if set, it gets the lines instead of log
	watch   func(line string) // if set before the process starts, it also gets each line that the process prints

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
	if o.watch != nil {
		o.watch(text)
	}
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
