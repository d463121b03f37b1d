package apps

import (
	"bytes"
	"cmp"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/engine"
)

// An app's log is also kept in two files, the newer of which replaces the older when it is full. Each line begins with its time in a
// fixed width, so that a search compares text.

const (
	maxLogFile = 10 << 20  // bytes
	logStep    = 128 << 10 // bytes from one sample of a search to the next
	logSample  = 4 << 10
	logLayout  = "2006-01-02T15:04:05.000000000Z "
)

// logFiles returns the files of an app's log. No app's name begins with a dot.
func (s *Server) logFiles(app string) (newer, older string) {
	return filepath.Join(s.o.StateDir, logsDir, app), filepath.Join(s.o.StateDir, logsDir, "."+app)
}

// saveLog appends the new lines of an app's log to its file.
func (s *Server) saveLog(a *app) {
	a.log.saving.Lock()
	defer a.log.saving.Unlock()

	var text []byte
	for _, line := range a.log.takeUnsaved() {
		// The line break comes first, so that a line that a crash has cut does not spoil the next one.
		text = append(line.Time.AppendFormat(append(text, '\n'), logLayout), strings.ReplaceAll(line.Text, "\n", " ")...)
	}
	if len(text) == 0 {
		return
	}

	newer, older := s.logFiles(a.name)
	err := appendRotating(newer, older, text)
	if err != nil && !a.log.cannotSave {
		s.o.Log.Warn().Err(err).Msg("cannot save an app's log")
	}
	a.log.cannotSave = err != nil
}

func appendRotating(newer, older string, text []byte) error {
	if info, err := os.Stat(newer); err == nil && info.Size()+int64(len(text)) > maxLogFile {
		if err := os.Rename(newer, older); err != nil {
			return err
		}
	}

	f, err := os.OpenFile(newer, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(text)
	return cmp.Or(err, f.Close())
}

// savedLines returns the last n lines of an app's files that were printed before a time.
func (s *Server) savedLines(a *app, n int, before time.Time) (lines []engine.LogLine) {
	a.log.saving.Lock()
	defer a.log.saving.Unlock()

	newer, older := s.logFiles(a.name)
	for _, name := range []string{newer, older} {
		if len(lines) < n {
			lines = append(lastLinesOfFile(name, n-len(lines), before), lines...)
		}
	}
	return lines
}

// lastLinesOfFile is lastLines for a file, of which it reads little more than those lines. An unreadable file has none.
func lastLinesOfFile(name string, n int, before time.Time) (lines []engine.LogLine) {
	f, err := os.Open(name)
	if err != nil {
		return nil
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil
	}

	end := skipLater(f, min(info.Size(), 2*maxLogFile), before)
	for size := int64(logStep); end > 0 && len(lines) < n; {
		start := max(0, end-size)
		text := make([]byte, end-start)
		if _, err := f.ReadAt(text, start); err != nil {
			break
		}

		// What precedes the first line break belongs to the block before this one.
		first := 0
		if start > 0 {
			first = bytes.IndexByte(text, '\n')
		}
		if first < 0 {
			size *= 2
			continue
		}
		lines = append(lastLines(text[first:], n-len(lines), before), lines...)
		end = start + int64(first)
	}
	return lines
}

// skipLater returns an offset in a log file after which no line was printed before a time. It samples the file from its end, because
// bisecting it would lose the newest lines after the clock was set back.
func skipLater(f io.ReaderAt, size int64, before time.Time) (end int64) {
	limit, sample := before.UTC().AppendFormat(nil, logLayout), make([]byte, logSample)
	end = size
	for at := size - logStep; at > 0; at -= logStep {
		n, _ := f.ReadAt(sample, at) // A sample without a line is ignored.
		head, line, _ := bytes.Cut(sample[:n], []byte("\n"))
		if len(line) < len(limit) {
			continue
		}
		if bytes.Compare(line, limit) < 0 {
			break
		}
		end = at + int64(len(head))
	}
	return end
}

// lastLines returns the last n lines of a log file that were printed before a time. It skips damaged ones.
func lastLines(text []byte, n int, before time.Time) (lines []engine.LogLine) {
	limit := before.UTC().AppendFormat(nil, logLayout)
	for end := len(text); end > 0 && len(lines) < n; {
		start := bytes.LastIndexByte(text[:end], '\n')
		line := text[start+1 : end]
		end = start

		if len(line) < len(limit) || bytes.Compare(line, limit) >= 0 {
			continue
		}
		if at, err := time.Parse(logLayout, string(line[:len(limit)])); err == nil {
			lines = append(lines, engine.LogLine{Time: at, Text: string(line[len(limit):])})
		}
	}

	slices.Reverse(lines)
	return lines
}

// loadLog fills an app's log from its files.
func (s *Server) loadLog(a *app) {
	// Up to 0.10.0, the file was one JSON array.
	newer, _ := s.logFiles(a.name)
	if text, err := readFile(newer); err == nil && json.Unmarshal(text, &a.log.unsaved) == nil {
		s.saveLog(a)
	}

	a.log.lines = s.savedLines(a, engine.MaxLogLines, time.Now().Add(time.Second))
}
