package audit

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/base/scrub"
)

const (
	// writeEvery is how long records gather for one write.
	writeEvery = time.Second
	// lookEvery is how often old files are looked for when nothing happens.
	lookEvery = time.Hour
	// maxQueue bounds records that wait for the disk.
	maxQueue = 10_000
	// shareOfDay is the part of the space that one day may fill.
	shareOfDay = 8
)

// Limits say how much is kept.
type Limits struct {
	Keep time.Duration // how long; 0: nothing is
	Size int64         // bytes of all files
}

// Config is what a Log is made of. All is needed.
type Config struct {
	Dir    string        // made when it is first needed, readable by this user alone
	Limits func() Limits // asked before each write
	Now    func() time.Time
	Log    zerolog.Logger
	Notice func(text string) // tells operators what is wrong; "": nothing is
}

// Log is what a node keeps. Add and Find are safe for concurrent use.
type Log struct {
	cfg  Config
	wake chan struct{}

	mu    sync.Mutex
	queue []Record
	lost  int // records that were not kept, since the last one that says so

	// Run's own.
	names cleaner
	day   string // of the present file; "" before the first write
	size  int64  // of that file
	last  string // time of its last line
}

// New makes a log. It touches no disk.
func New(cfg Config) *Log {
	return &Log{cfg: cfg, wake: make(chan struct{}, 1), names: cleaner{scrubber: scrub.New()}}
}

// Add notes what has happened now. It does not block.
func (l *Log) Add(r Record) {
	r.At = l.cfg.Now()
	l.mu.Lock()
	if len(l.queue) < maxQueue {
		l.queue = append(l.queue, r)
	} else {
		l.lost++
	}
	l.mu.Unlock()
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

// Run writes what is added until ctx ends, and the rest then. What goes wrong with the disk is told, and no reason to end.
func (l *Log) Run(ctx context.Context) error {
	look := time.NewTicker(lookEvery)
	defer look.Stop()
	l.removeOld()
	for {
		select {
		case <-l.wake:
			l.flush()
			select {
			case <-time.After(writeEvery):
			case <-ctx.Done():
			}
		case <-look.C:
			l.flush() // what was lost is told at last
			l.removeOld()
		case <-ctx.Done():
			l.flush()
			return nil
		}
	}
}

// flush writes what is queued.
func (l *Log) flush() {
	l.mu.Lock()
	rows, lost := l.queue, l.lost
	l.queue, l.lost = nil, 0
	l.mu.Unlock()
	limits := l.cfg.Limits()
	if lost > 0 {
		at := l.cfg.Now()
		if len(rows) > 0 {
			at = rows[0].At
		}
		rows = slices.Insert(rows, 0, Record{At: at, Kind: Lost, Reason: strconv.Itoa(lost)})
	}
	if limits.Keep <= 0 || len(rows) == 0 {
		return
	}
	left, err := l.write(rows, limits.Size/shareOfDay)
	if left > 0 {
		l.mu.Lock()
		l.lost += left
		l.mu.Unlock()
	}
	switch {
	case err != nil:
		l.cfg.Log.Warn().Err(err).Int("records", left).Msg("who opened what cannot be kept")
		l.cfg.Notice("who opens what cannot be kept: " + err.Error())
	case left > 0:
		l.cfg.Notice("more happens today than audit.access_size has room for: until midnight (UTC) it is only counted who opens what")
	default:
		l.cfg.Notice("")
	}
}

// write appends records to the files of their days, and returns how many were not kept.
func (l *Log) write(rows []Record, most int64) (left int, err error) {
	for len(rows) > 0 {
		day := dayOf(rows[0].At)
		end := slices.IndexFunc(rows, func(r Record) bool { return dayOf(r.At) != day })
		if end < 0 {
			end = len(rows)
		}
		written, err := l.append(day, rows[:end], most)
		if err != nil {
			return left + count(rows), err
		}
		left += count(rows[written:end])
		rows = rows[end:]
	}
	return left, nil
}

// count is how many things happened.
func count(rows []Record) int {
	n := len(rows)
	if n > 0 && rows[0].Kind == Lost {
		lost, _ := strconv.Atoi(rows[0].Reason) // of our own making
		n += lost - 1
	}
	return n
}

// append adds records to the file of their day, as far as there is room for them.
func (l *Log) append(day string, rows []Record, most int64) (written int, err error) {
	f, err := l.open(day)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	var b []byte
	last := l.last
	for _, r := range rows {
		if l.size+int64(len(b)) >= most {
			break
		}
		if at, err := time.Parse(timeForm, last); err == nil && !r.At.After(at) {
			r.At = at.Add(1)
		}
		l.names.clean(&r)
		before := len(b)
		if b, err = r.append(b); err != nil {
			return 0, err
		}
		if l.size+int64(len(b)) > most {
			b = b[:before]
			break
		}
		last = r.At.UTC().Format(timeForm)
		written++
	}
	if len(b) == 0 {
		return 0, nil
	}
	if _, err = f.WriteAt(b, l.size); err == nil {
		err = f.Sync()
	}
	if err != nil { // a part may stand there
		l.day = ""
		return 0, errors.Join(err, f.Truncate(l.size))
	}
	l.size, l.last = l.size+int64(len(b)), last
	return written, nil
}

// open opens the file of a day behind its last whole line.
func (l *Log) open(day string) (*os.File, error) {
	path := filepath.Join(l.cfg.Dir, day+ending)
	if l.day == day {
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		if !errors.Is(err, fs.ErrNotExist) { // somebody has removed it
			return f, err
		}
	}
	if err := os.MkdirAll(l.cfg.Dir, 0o700); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	l.size, l.last, err = lastWhole(f)
	if err == nil {
		err = f.Truncate(l.size)
	}
	if err == nil {
		err = durable.SyncDir(l.cfg.Dir)
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	l.day = day
	l.removeOld()
	return f, nil
}

const ending = ".jsonl"

func dayOf(t time.Time) string { return t.UTC().Format(time.DateOnly) }

// file is that of a day.
type file struct {
	day  string
	size int64
}

// files are those in the directory, the newest first.
func (l *Log) files() ([]file, error) {
	entries, err := os.ReadDir(l.cfg.Dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var out []file
	for _, e := range slices.Backward(entries) { // they are sorted
		day, ok := strings.CutSuffix(e.Name(), ending)
		if _, err := time.Parse(time.DateOnly, day); !ok || err != nil || !e.Type().IsRegular() {
			continue
		}
		info, err := e.Info()
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, err
		}
		out = append(out, file{day, info.Size()})
	}
	return out, nil
}

// removeOld removes the files that are too old, and the oldest ones while all are too large. The present day has room then.
func (l *Log) removeOld() {
	all, err := l.files()
	if err == nil {
		limits, today := l.cfg.Limits(), dayOf(l.cfg.Now())
		for _, f := range tooMany(all, today, limits) {
			if err = errors.Join(err, durable.Remove(filepath.Join(l.cfg.Dir, f.day+ending))); f.day >= oldest(today, limits) {
				l.cfg.Log.Warn().Str("day", f.day).Msg("who opened what on this day is removed before its time: audit.access_size has no room for it")
			}
		}
	}
	if err != nil {
		l.cfg.Log.Warn().Err(err).Msg("old records of who opened what cannot be removed")
	}
}

// oldest is the first day that is kept.
func oldest(today string, limits Limits) string {
	now, err := time.Parse(time.DateOnly, today)
	if err != nil || limits.Keep <= 0 {
		return today + "~" // none is
	}
	return dayOf(now.Add(-limits.Keep))
}

// tooMany are the files to remove, of all, the newest first.
func tooMany(all []file, today string, limits Limits) []file {
	first, room := oldest(today, limits), limits.Size-limits.Size/shareOfDay
	for i, f := range all {
		if f.day < today {
			room -= f.size
		}
		if room < 0 || f.day < first {
			return all[i:]
		}
	}
	return nil
}

// CheckKind takes a kind from people; "" stands for all.
func CheckKind(text string) (Kind, error) {
	if k := Kind(text); text == "" || slices.Contains(Kinds(), k) {
		return k, nil
	}
	return "", fmt.Errorf("%.64q is none of opened, signed-in, refused and lost", text)
}
