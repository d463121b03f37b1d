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
	// writeEvery is the minimum interval between writes.
	writeEvery = time.Second
	// expireEvery is the interval between checks for expired files.
	expireEvery = time.Hour
	// maxQueue limits the number of records waiting to be written.
	maxQueue = 10_000
	// One day's file may use 1/shareOfDay of the total space.
	shareOfDay = 8
	// Records of kind Ended are accepted only while less than 1/shareOfEnded of the queue and of the day's space is used.
	shareOfEnded = 2
)

// Limits are the retention limits.
type Limits struct {
	Keep time.Duration // how long records are kept; 0 disables the log
	Size int64         // total size of all files in bytes
}

// Config configures a Log. All fields are required.
type Config struct {
	Dir    string        // created on first use, and readable only by its owner
	Limits func() Limits // called before each write
	Now    func() time.Time
	Log    zerolog.Logger
	Notice func(text string) // shows a problem to operators; "" clears it
}

// Log is one node's access audit log. Add and Find are safe for concurrent use.
type Log struct {
	cfg  Config
	wake chan struct{}

	mu    sync.Mutex
	queue []Record
	lost  int // records dropped since the last Lost record

	// Only Run uses the fields below.
	names cleaner
	day   string // date of the current file; "" before the first write
	size  int64  // size of that file
	last  string // time of its last line

	earlier map[opening]bool // see isRepeated; nil while it is not loaded
}

// New returns a Log. It does not access the disk.
func New(cfg Config) *Log {
	return &Log{cfg: cfg, wake: make(chan struct{}, 1), names: cleaner{scrubber: scrub.New()}}
}

// Add queues a record with the current time. It does not block.
func (l *Log) Add(r Record) {
	r.At = l.cfg.Now()
	l.mu.Lock()
	if int64(len(l.queue)) < r.Kind.share(maxQueue) {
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

// share returns how much of a queue or file may be in use when a record of this kind is added. A failure can end the work of all users
// at once, and those records must leave room for the others.
func (k Kind) share(room int64) int64 {
	if k == Ended {
		return room / shareOfEnded
	}
	return room
}

// Run writes queued records until ctx is canceled, and then flushes the queue. It reports disk errors and continues.
func (l *Log) Run(ctx context.Context) error {
	expiry := time.NewTicker(expireEvery)
	defer expiry.Stop()
	l.removeOld()
	for {
		select {
		case <-l.wake:
			l.flush()
			select {
			case <-time.After(writeEvery):
			case <-ctx.Done():
			}
		case <-expiry.C:
			l.flush() // Write any pending count of lost records.
			l.removeOld()
			l.earlier = nil // Most sessions return within seconds of a start.
		case <-ctx.Done():
			l.flush()
			return nil
		}
	}
}

// flush writes the queued records.
func (l *Log) flush() {
	l.mu.Lock()
	rows, lost := l.queue, l.lost
	l.queue, l.lost = nil, 0
	l.mu.Unlock()
	rows = slices.DeleteFunc(rows, l.isRepeated)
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
		l.cfg.Log.Warn().Err(err).Int("records", left).Msg("cannot write the access audit log")
		l.cfg.Notice("cannot write the access audit log: " + err.Error())
	case left > 0:
		l.cfg.Notice("today's access audit log has used its share of audit.access_size: until midnight (UTC), " +
			"further records are only counted")
	default:
		l.cfg.Notice("")
	}
}

// opening identifies a record of kind Opened.
type opening struct{ session, user, document string }

// maxEarlier is how many of the latest openings isRepeated searches.
const maxEarlier = 20_000

// isRepeated reports whether an earlier process of the agent has recorded the same opening.
func (l *Log) isRepeated(r Record) bool {
	if !r.Adopted {
		return false
	}
	if l.earlier == nil {
		l.earlier = map[opening]bool{}
		found, _ := l.Find(Query{Kind: Opened, Most: maxEarlier}) //nolint:errcheck // the openings are then recorded again
		for _, was := range found.Records {
			l.earlier[opening{was.Session, was.User, was.Document}] = true
		}
	}
	return l.earlier[opening{r.Session, r.User, r.Document}]
}

// write appends records to the files for their days, and returns the number that were dropped.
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

// count returns the number of events that rows represent, including those counted in a leading Lost record.
func count(rows []Record) int {
	n := len(rows)
	if n > 0 && rows[0].Kind == Lost {
		lost, _ := strconv.Atoi(rows[0].Reason) // flush wrote the number of lost records into Reason, so it always parses.
		n += lost - 1
	}
	return n
}

// append appends records to one day's file, without letting it grow beyond most bytes. written includes the records of kind Ended
// that exceed their share, which it counts as lost.
func (l *Log) append(day string, rows []Record, most int64) (written int, err error) {
	f, err := l.open(day)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	var b []byte
	last, skipped := l.last, 0
	for _, r := range rows {
		if l.size+int64(len(b)) >= most {
			break
		}
		if l.size+int64(len(b)) >= r.Kind.share(most) {
			written, skipped = written+1, skipped+1
			continue
		}
		// Find needs strictly increasing times, even if the clock has been set back.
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
	if _, err = f.WriteAt(b, l.size); err == nil && len(b) > 0 {
		err = f.Sync()
	}
	if err != nil { // Truncate a partial write, so that the file holds only complete records.
		l.day = ""
		return 0, errors.Join(err, f.Truncate(l.size))
	}
	l.size, l.last = l.size+int64(len(b)), last
	l.mu.Lock()
	l.lost += skipped
	l.mu.Unlock()
	return written, nil
}

// open opens a day's file. When it switches files, it truncates anything after the last complete record.
func (l *Log) open(day string) (*os.File, error) {
	path := filepath.Join(l.cfg.Dir, day+ending)
	if l.day == day {
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		if !errors.Is(err, fs.ErrNotExist) { // If the file was removed, it is created again below.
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

// file is one day's log file.
type file struct {
	day  string
	size int64
}

// files lists the log files, newest first.
func (l *Log) files() ([]file, error) {
	entries, err := os.ReadDir(l.cfg.Dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var out []file
	// ReadDir sorts by name, which is the date, so going backward starts with the newest file.
	for _, e := range slices.Backward(entries) {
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

// removeOld removes expired files, and then the oldest files until today's share of the space is free.
func (l *Log) removeOld() {
	all, err := l.files()
	if err == nil {
		limits, today := l.cfg.Limits(), dayOf(l.cfg.Now())
		for _, f := range tooMany(all, today, limits) {
			if err = errors.Join(err, durable.Remove(filepath.Join(l.cfg.Dir, f.day+ending))); f.day >= oldest(today, limits) {
				l.cfg.Log.Warn().Str("day", f.day).Msg("removed a day of the access audit log early because audit.access_size is too small")
			}
		}
	}
	if err != nil {
		l.cfg.Log.Warn().Err(err).Msg("cannot remove old access audit log files")
	}
}

// oldest returns the date of the oldest file to keep.
func oldest(today string, limits Limits) string {
	now, err := time.Parse(time.DateOnly, today)
	if err != nil || limits.Keep <= 0 {
		return today + "~" // This sorts after today, so no file is kept.
	}
	return dayOf(now.Add(-limits.Keep))
}

// tooMany returns the files to remove. all must be sorted newest first.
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

// CheckKind validates a kind entered by a user. "" means all kinds.
func CheckKind(text string) (Kind, error) {
	if k := Kind(text); text == "" || slices.Contains(Kinds(), k) {
		return k, nil
	}
	return "", fmt.Errorf("%.64q is not a kind of record: use opened, signed-in, refused, ended or lost", text)
}
