package logarchive

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/base/scrub"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/fsm"
)

const (
	publishEvery = time.Minute
	roundTimeout = 2 * time.Minute
	stopTimeout  = 2 * time.Second
	noticeAfter  = 4 * time.Minute // Failures are reported only after this time. Shorter ones, such as an election, only delay the lines.
	noticeKey    = "log archive"
)

// Files is the part of library.Libraries that a Writer uses.
type Files interface {
	Opener
	Upload(library uint64, from io.Reader, size int64) (fsm.Content, int64, error)
	Publish(context.Context, uint64, []fsm.FileChange, library.Commit, func(library.Progress)) (library.Published, error)
}

// Config holds a Writer's sources and dependencies.
type Config struct {
	*node.Node
	Files       Files
	Dir         string     // holds the spool
	Ring        *logs.Ring // the agent's log; may be nil
	Output      func(fence uint64, from int64) (api.OutputPage, error)
	AccessFiles func() ([]string, error)
	EngineLogs  []string // patterns of file names
	Scrubber    func() *scrub.Scrubber
}

// Writer archives this node's logs while the setting log.archive is on. Run and Drain must both be running.
type Writer struct {
	Config
	spool spool
	read  positions // how far each log has been read; only Run uses it

	flushes chan chan<- error // requests for a round, each with the channel for its result

	draining sync.Mutex
	drained  uint64 // lines of Ring that have been spooled
}

// NewWriter returns a Writer that continues where the previous one stopped.
func NewWriter(cfg Config) *Writer {
	w := &Writer{Config: cfg, spool: spool{dir: cfg.Dir}, flushes: make(chan chan<- error)}
	if b, err := os.ReadFile(filepath.Join(cfg.Dir, positionsFile)); err == nil && json.Unmarshal(b, &w.read) != nil {
		w.Log.Warn().Msg("the log archive's positions are damaged, so some lines will be archived twice")
	}
	return w
}

// publishInterval returns the time between one node's publications. Every node receives every file, so the whole cluster
// publishes at most 30 times a minute.
func publishInterval(nodes int) time.Duration {
	return max(publishEvery, time.Duration(nodes)*publishEvery/30)
}

// Run publishes new lines at every publishInterval, when Flush asks for it, and once more when ctx ends.
func (w *Writer) Run(ctx context.Context) error {
	for {
		select {
		case <-time.After(publishInterval(len(w.View().Nodes()))):
			if err := w.round(ctx, roundTimeout); ctx.Err() == nil {
				w.report(err)
			}
		case result := <-w.flushes:
			result <- w.round(ctx, roundTimeout)
		case <-ctx.Done():
			w.report(w.round(context.WithoutCancel(ctx), stopTimeout))
			return nil
		}
	}
}

// Flush has Run publish the new lines now, and waits for that until ctx ends.
func (w *Writer) Flush(ctx context.Context) error {
	result := make(chan error, 1)
	select {
	case w.flushes <- result:
	case <-ctx.Done():
		return ctx.Err()
	}

	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (w *Writer) report(err error) {
	if err == nil {
		w.Notices.Clear(noticeKey)
		return
	}
	text := ""
	if age := w.Notices.Age(noticeKey, w.Now()); age == 0 {
		w.Log.Warn().Err(err).Msg("cannot archive all logs")
	} else if age >= noticeAfter {
		text, _, _ = strings.Cut("node "+w.Name()+" cannot archive all its logs: "+err.Error(), "\n")
	}
	w.Notices.Keep(noticeKey, text, w.Now())
}

func (w *Writer) round(ctx context.Context, timeout time.Duration) error {
	v := w.View()
	l := v.ArchivedLogs()
	if !fsm.LogArchive.In(v) || v.Cached() {
		return nil
	} else if l == nil {
		return fmt.Errorf("another library is named %s, or there are %d libraries: remove one", fsm.LogLibrary, fsm.MaxLibraries)
	}
	errs := []error{w.collect(v, l.At.Time().Add(-time.Hour))}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var changes []fsm.FileChange
	var sent []string
	for _, kind := range []Kind{Agent, Tasks, Access, Engine} {
		names, err := w.spool.freeze(kind)
		errs = append(errs, err)
		for hour, name := range names {
			change, err := w.extend(ctx, v, pathOf(api.Ref{ID: w.Self, Name: w.Name()}, kind, hour), name)
			if errs = append(errs, err); err == nil || errors.Is(err, errFileFull) {
				changes, sent = append(changes, change...), append(sent, name)
			}
		}
	}
	if err := w.publish(ctx, l, changes); err != nil {
		return err
	}
	for _, name := range sent {
		errs = append(errs, durable.Remove(name))
	}
	return errors.Join(errs...)
}

var errFileFull = errors.New("it has reached 32 MiB, so further lines of this hour are dropped")

// extend appends the lines of the file spooled to a copy of the archive's file at path, uploads the result, and returns the change that
// publishes it. It returns no change if the lines are already archived. If not all lines fit, the error wraps errFileFull, and the change
// holds those that do fit, if any.
func (w *Writer) extend(ctx context.Context, v fsm.View, path, spooled string) (_ []fsm.FileChange, full error) {
	lines, err := os.ReadFile(spooled)
	if err != nil {
		return nil, err
	}
	lines = wholeLines(lines, len(lines))
	change := fsm.FileChange{Path: path, Changed: fsm.StampOf(w.Now()), If: fsm.Absent}
	var packed, text []byte
	if old := filesBelow(v, path); len(old) > 0 {
		if packed, text, err = old[0].read(ctx, w.Files); err != nil {
			return nil, err
		}
		change.If = fsm.Match(old[0].Revision)
	}
	if bytes.HasSuffix(text, lines) { // The lines are already archived: an earlier publication took effect, but its response was lost.
		return nil, nil
	}
	if len(text)+len(lines) > maxFile {
		if lines, full = wholeLines(lines, maxFile-len(text)), fmt.Errorf("%s: %w", path, errFileFull); len(lines) == 0 {
			return nil, full
		}
	}
	b := bytes.NewBuffer(packed)
	z := gzip.NewWriter(b)
	_, err = z.Write(lines)
	if err = errors.Join(err, z.Close()); err != nil {
		return nil, err
	}
	if change.Content, change.Size, err = w.Files.Upload(v.ArchivedLogs().ID(), b, int64(b.Len())); err != nil {
		return nil, err
	}
	return []fsm.FileChange{change}, full
}

func (w *Writer) publish(ctx context.Context, l *fsm.Library, changes []fsm.FileChange) error {
	if len(changes) == 0 {
		return nil
	}
	_, err := w.Files.Publish(ctx, l.ID(), changes, func(ctx context.Context, p fsm.Publication) (fsm.Result, error) {
		return w.Propose(ctx, &fsm.PublishFound{Node: w.Self, Library: l.ID(), Publication: p})
	}, nil)
	return err
}

// Expire deletes the old files of all nodes until ctx ends, even while log.archive is off. It runs on the leader, and now is the
// cluster's clock.
func (w *Writer) Expire(ctx context.Context, now func() time.Time) error {
	for {
		select {
		case <-time.After(publishEvery):
		case <-ctx.Done():
			return nil
		}
		v := w.View()
		old := expired(filesBelow(v, ""), fsm.StampOf(now().Add(-fsm.LogArchiveKeep.In(v))), fsm.LogArchiveSize.In(v))
		if err := w.publish(ctx, v.ArchivedLogs(), old); err != nil && ctx.Err() == nil {
			w.Log.Warn().Err(err).Msg("cannot delete old archived logs")
		}
	}
}
