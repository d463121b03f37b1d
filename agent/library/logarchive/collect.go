package logarchive

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/fsm"
)

const (
	drainEvery    = 2 * time.Second
	maxLine       = 16 << 10 // longer lines of engines are truncated
	positionsFile = "positions.json"
)

// positions records how far each source has been spooled. It is saved after the lines, so a crash can repeat lines but not lose any.
type positions struct {
	Outputs map[uint64]int64    `json:"outputs"` // how much of each attempt's output is archived, by Attempt.Fence
	Access  map[string]position `json:"access"`
	Engine  map[string]position `json:"engine"`
}

// entry has the form of a line in the agent's log.
type entry struct {
	Level   string    `json:"level,omitempty"`
	Time    time.Time `json:"time"`
	File    string    `json:"file,omitempty"`
	Message string    `json:"message"`
}

func jsonLine(v any) []byte {
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false) // Searches compare the encoded text, so characters such as < must stay as they are.
	_ = enc.Encode(v)        // This package's types can always be encoded.
	return b.Bytes()
}

func (w *Writer) hour() string { return w.Now().UTC().Format(hourFormat) }

// Drain copies the agent's log to the spool until ctx ends. It is separate from Run, which may wait for other nodes.
func (w *Writer) Drain(ctx context.Context) error {
	for ctx.Err() == nil {
		select {
		case <-cadence.Next(drainEvery):
		case <-ctx.Done():
		}
		_ = w.drain() // Run tries too, and reports the error.
	}
	return nil
}

func (w *Writer) drain() error {
	if w.Ring == nil || !fsm.LogArchive.In(w.View()) {
		return nil
	}
	w.draining.Lock()
	defer w.draining.Unlock()
	lines, before := w.Ring.After(w.drained)
	if len(lines) == 0 {
		return nil
	}
	var text []byte
	if before > w.drained { // The ring has overwritten lines since the last call.
		text = jsonLine(entry{Level: "warn", Time: w.Now().UTC(), Message: fmt.Sprintf("%d lines were not archived", before-w.drained)})
	}
	scrubber := w.Scrubber()
	for _, line := range lines {
		text = append(append(text, scrubber.Bytes(line)...), '\n')
	}
	if err := w.spool.add(Agent, w.hour(), text); err != nil {
		return err
	}
	w.drained = before + uint64(len(lines))
	return nil
}

// collect spools what is new in all sources. It ignores files and runs that have not changed since the given time.
func (w *Writer) collect(v fsm.View, since time.Time) error {
	was, name := jsonLine(w.read), filepath.Join(w.Dir, positionsFile)
	err := errors.Join(w.drain(), w.collectOutput(v, since), w.collectAccess(since), w.collectEngine(since))
	if is := jsonLine(w.read); !bytes.Equal(is, was) {
		return errors.Join(err, os.MkdirAll(w.Dir, 0o700), durable.WriteFile(name, is))
	}
	return err
}

// collectAccess spools new access records. Each goes into the file of its own hour, so that searches can skip files.
func (w *Writer) collectAccess(since time.Time) error {
	names, err := w.AccessFiles()
	if err != nil {
		return err
	}
	w.read.Access, err = tail(names, since, w.read.Access, func(_, text string) (err error) {
		hours := map[string][]byte{}
		for line := range bytes.Lines([]byte(text)) {
			var record struct{ At time.Time }
			if json.Unmarshal(line, &record) == nil {
				hour := record.At.UTC().Format(hourFormat)
				hours[hour] = append(hours[hour], line...)
			}
		}
		for hour, lines := range hours {
			err = errors.Join(err, w.spool.add(Access, hour, lines))
		}
		return err
	})
	return err
}

// checkDirs fails if the agent cannot list a directory that a pattern names, which filepath.Glob does not report. A name with
// wildcards need not match anything.
func checkDirs(pattern string) error {
	dirs := []string{pattern}
	if strings.ContainsAny(pattern, "*?[") {
		if parent := filepath.Dir(pattern); parent != pattern {
			if err := checkDirs(parent); err != nil {
				return err
			}
		}
		dirs, _ = filepath.Glob(pattern) // Glob fails only on a bad pattern, which the configuration has ruled out.
		dirs = slices.DeleteFunc(dirs, func(name string) bool { info, err := os.Stat(name); return err == nil && !info.IsDir() })
	}
	for _, dir := range dirs {
		if _, err := os.ReadDir(dir); err != nil {
			return err
		}
	}
	return nil
}

func (w *Writer) collectEngine(since time.Time) (err error) {
	var names []string
	var unmatched error
	for _, pattern := range w.EngineLogs {
		found, _ := filepath.Glob(pattern) // Glob fails only on a bad pattern, which the configuration has ruled out.
		if names = append(names, found...); len(found) == 0 {
			// Some engines delete a log when its process ends, so having none is not an error.
			if err := checkDirs(filepath.Dir(pattern)); err != nil {
				unmatched = fmt.Errorf("engine.logs: cannot look for %s: %w", pattern, err)
			}
		}
	}
	if len(names) == 0 { // Keep the positions, in case a disk is only unmounted.
		return unmatched
	}
	slices.Sort(names)
	scrubber, now := sync.OnceValue(w.Scrubber), w.Now().UTC()
	w.read.Engine, err = tail(slices.Compact(names), since, w.read.Engine, func(name, text string) error {
		var lines []byte
		for line := range strings.Lines(scrubber().Text(text)) {
			if line = strings.TrimSuffix(line, "\n"); line != "" && len(lines) <= maxFile {
				lines = append(lines, jsonLine(entry{Time: now, File: name, Message: line[:min(len(line), maxLine)]})...)
			}
		}
		return w.spool.add(Engine, w.hour(), lines)
	})
	return errors.Join(unmatched, err)
}
