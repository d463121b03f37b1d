package builtin

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/rs/zerolog"
	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/engine"
)

const maxDocuments = 1000 // maximum number of documents in the list

// ErrNoDocument means that no CSV file has that name.
var ErrNoDocument = errors.New("no such document")

// loader reads documents from a directory and keeps them in memory.
type loader struct {
	dir   string
	root  *os.Root // confines access, including symlinks, to dir; nil for a library (see directory)
	limit int64
	now   func() time.Time
	life  *lifetime
	log   zerolog.Logger

	replaced func(key string, t *Table) // called when a document's data is replaced

	mu   sync.Mutex
	docs map[string]*document // opened at least once
}

// document is one document that was requested.
type document struct {
	key string

	mu      sync.Mutex
	table   *Table       // nil until loaded
	loading *runningLoad // the running initial load, or load of a new library version; nil if there is none
	failed  *loadFailure // failure of the last load, not counting reloads; nil if it succeeded

	fence   uint64         // the highest fencing token seen
	running *runningReload // nil unless a reload is running
}

// runningLoad is a load in progress that is not a reload. table and err are set before done is closed.
type runningLoad struct {
	done  chan struct{}
	was   *Table // the table being replaced; nil for an initial load
	table *Table
	err   error
}

// loadFailure caches the reason why a file could not be loaded. It is valid until the file changes.
type loadFailure struct {
	err  error
	file fs.FileInfo
}

// follows reports whether documents are read again automatically when their files change. That is the case for a library.
func (l *loader) follows() bool { return l.root == nil }

// directory returns the open document directory and a release function that the caller must call. A library's folder is opened for
// each use, because it may be created after the engine starts, and its disk may be mounted and unmounted.
func (l *loader) directory() (root *os.Root, release func(), err error) {
	if l.root != nil {
		return l.root, func() {}, nil
	}
	if root, err = os.OpenRoot(l.dir); err != nil {
		return nil, nil, fmt.Errorf("open the library's folder: %w", err)
	}
	return root, func() { _ = root.Close() }, nil
}

// list returns the first maxDocuments document keys in sorted order, and the total number of documents.
func (l *loader) list() (keys []string, total int, err error) {
	root, release, err := l.directory()
	if errors.Is(err, fs.ErrNotExist) { // the library has not been replicated to this node yet
		return nil, 0, nil
	}
	if err != nil {
		return nil, 0, err
	}
	defer release()
	files, err := filesOf(root)
	if err != nil {
		return nil, 0, err
	}
	for _, f := range files {
		if key, err := DocumentKey(f); err == nil {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	keys = slices.Compact(keys)
	return keys[:min(len(keys), maxDocuments)], len(keys), nil
}

// filesOf returns the names of all files in the directory.
func filesOf(root *os.Root) ([]string, error) {
	dir, err := root.Open(".")
	if err != nil {
		return nil, fmt.Errorf("open documents: %w", err)
	}
	defer func() { _ = dir.Close() }()
	entries, err := dir.ReadDir(-1)
	if err != nil {
		return nil, fmt.Errorf("list documents: %w", err)
	}
	var names []string
	for _, e := range entries {
		if !e.IsDir() {
			names = append(names, e.Name())
		}
	}
	return names, nil
}

// document returns the document named key, which need not be in memory yet.
func (l *loader) document(key string) (*document, error) {
	key = norm.NFC.String(key)
	l.mu.Lock()
	defer l.mu.Unlock()
	if d, ok := l.docs[key]; ok {
		return d, nil
	}
	if _, _, err := l.stat(key); err != nil {
		return nil, err
	}
	d := &document{key: key}
	l.docs[key] = d
	return d, nil
}

// loaded returns the documents that are in memory, sorted by key.
func (l *loader) loaded() []*document {
	l.mu.Lock()
	defer l.mu.Unlock()
	var out []*document
	for _, d := range l.docs {
		if d.current() != nil {
			out = append(out, d)
		}
	}
	slices.SortFunc(out, func(a, b *document) int { return strings.Compare(a.key, b.key) })
	return out
}

// stat finds the file of a document.
func (l *loader) stat(key string) (file string, info fs.FileInfo, err error) {
	root, release, err := l.directory()
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil, ErrNoDocument
	}
	if err != nil {
		return "", nil, err
	}
	defer release()
	return statIn(root, key)
}

func statIn(root *os.Root, key string) (file string, info fs.FileInfo, err error) {
	if file, err = fileOf(root, key); err != nil {
		return "", nil, err
	}
	info, err = root.Stat(file)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return "", nil, ErrNoDocument
	case err != nil:
		return "", nil, fmt.Errorf("open document: %w", err)
	case !info.Mode().IsRegular(): // Only regular files are documents, because opening a pipe would block.
		return "", nil, ErrNoDocument
	}
	return file, info, nil
}

// fileOf returns the name of a document's file. It may differ from the key in Unicode normalization and in the case of its
// extension.
func fileOf(root *os.Root, key string) (string, error) {
	file := key + suffix
	if own, err := DocumentKey(file); err != nil || own != key {
		return "", ErrNoDocument
	}
	if _, err := root.Stat(file); !errors.Is(err, fs.ErrNotExist) {
		return file, nil
	}
	files, err := filesOf(root)
	if err != nil {
		return "", err
	}
	for _, f := range files {
		if own, err := DocumentKey(f); err == nil && own == key {
			return f, nil
		}
	}
	return "", ErrNoDocument
}

// open returns a document's table, loading it on first use. A library's document is also loaded again if its file was replaced.
// Concurrent callers wait for the same load, which continues even if they give up.
func (l *loader) open(ctx context.Context, key string) (*Table, error) {
	d, err := l.document(key)
	if err != nil {
		return nil, err
	}
	return l.get(ctx, d, l.follows())
}

// get returns a document's table. If fresh is true, the table must reflect the file's current version.
func (l *loader) get(ctx context.Context, d *document, fresh bool) (*Table, error) {
	for again := fresh; ; again = false {
		t, run, err := l.startLoad(d, fresh)
		if run == nil {
			return t, err
		}
		select {
		case <-run.done:
			if !again { // If again is set, repeat the loop, because the load may have started before the file was replaced.
				return run.table, run.err
			}
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// refresh rereads the loaded documents whose files were replaced.
func (l *loader) refresh(ctx context.Context) {
	for _, d := range l.loaded() { // Refresh one document at a time, because each briefly has two versions in memory.
		if _, err := l.get(ctx, d, true); ctx.Err() != nil {
			return
		} else if err != nil {
			l.log.Debug().Str(logs.Document, d.key).Err(err).Msg("cannot reread document")
		}
	}
}

// forgetDeleted removes the documents that have no data, no file and no load in progress, and returns their keys.
func (l *loader) forgetDeleted() (keys []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, d := range l.docs {
		d.mu.Lock()
		unused := d.table == nil && d.loading == nil && d.running == nil
		d.mu.Unlock()
		if !unused {
			continue
		}
		if _, _, err := l.stat(key); errors.Is(err, ErrNoDocument) {
			delete(l.docs, key)
			keys = append(keys, key)
		}
	}
	return keys
}

// startLoad returns d's table, or the error of the last load, or the load in progress, which it starts if needed.
func (l *loader) startLoad(d *document, fresh bool) (*Table, *runningLoad, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.table != nil && !fresh {
		return d.table, nil, nil
	}
	var info fs.FileInfo
	if fresh || d.loading == nil && d.failed != nil {
		var err error
		if _, info, err = l.stat(d.key); err != nil {
			if errors.Is(err, ErrNoDocument) {
				d.table, d.failed = nil, nil
			}
			return nil, nil, err
		}
	}
	switch {
	case d.table != nil && sameFile(d.table.file, info):
		return d.table, nil, nil
	case d.loading != nil:
		return nil, d.loading, nil
	case d.failed != nil && sameFile(d.failed.file, info): // The file is unchanged, so loading it would fail again.
		if d.table != nil {
			return d.table, nil, nil
		}
		return nil, nil, d.failed.err
	}
	run := &runningLoad{done: make(chan struct{}), was: d.table}
	if !l.life.start(func(ctx context.Context) { l.load(ctx, d, run) }) {
		return nil, nil, errClosed
	}
	d.loading = run
	return nil, run, nil
}

func (l *loader) load(ctx context.Context, d *document, run *runningLoad) {
	defer close(run.done)
	t, info, err := l.read(ctx, d.key, nil)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.loading = nil
	// Discard this load's result, because a reload has installed newer data in the meantime, or the file was deleted.
	if d.table != run.was {
		if run.table = d.table; run.table == nil {
			run.err = ErrNoDocument
		}
		return
	}
	d.failed = nil
	if err == nil {
		d.table, run.table = t, t
		if run.was != nil {
			l.replaced(d.key, t)
		}
		return
	}
	if info != nil {
		d.failed = &loadFailure{err: err, file: info}
	}
	if run.was == nil {
		run.err = err
		return
	}
	run.table = run.was // keep serving the previous data
	l.log.Warn().Str(logs.Document, d.key).Err(err).Msg("cannot read the document's new file; serving the previous data")
}

// sameFile reports whether a file was neither replaced nor modified between two calls to Stat.
func sameFile(a, b fs.FileInfo) bool { return os.SameFile(a, b) && sameVersion(a, b) }

// problem returns the error that keeps a document from showing its current file, or nil.
func (l *loader) problem(key string) error {
	d, err := l.document(key)
	if err != nil {
		return nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.table == nil || d.failed == nil {
		return nil
	}
	return d.failed.err
}

func (d *document) current() *Table {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.table
}

// read loads a document from disk and reports its progress to p. The info describes the file
// before it was read.
func (l *loader) read(ctx context.Context, key string, p *progress) (*Table, fs.FileInfo, error) {
	root, release, err := l.directory()
	if err != nil {
		return nil, nil, err
	}
	defer release()
	file, before, err := statIn(root, key)
	if err != nil {
		return nil, nil, err
	}
	f, err := root.Open(file)
	if err != nil {
		return nil, before, fmt.Errorf("open document: %w", err)
	}
	defer func() { _ = f.Close() }()
	if before, err = f.Stat(); err != nil {
		return nil, nil, fmt.Errorf("open document: %w", err)
	}
	var t *Table
	if l.follows() { // Libraries replace files atomically, so there is no need to check for a half-written file.
		t, err = load(ctx, f, l.limit, p)
	} else {
		t, err = loadFile(ctx, f, before, l.limit, l.now, p)
	}
	if err != nil {
		return nil, before, err
	}
	t.Loaded, t.file = l.now(), before
	return t, before, nil
}

const suffix = ".csv"

// DocumentKey returns the key under which a file is served: its name without the .csv extension, which may be in any case. The key
// is normalized to NFC so that it is the same on all operating systems. The error explains why a file cannot be served.
func DocumentKey(file string) (string, error) {
	ext := filepath.Ext(file)
	key := norm.NFC.String(strings.TrimSuffix(file, ext))
	switch {
	case !strings.EqualFold(ext, suffix):
		return "", errors.New("its name does not end in " + suffix)
	case key == "" || key[0] == '.':
		return "", errors.New("its name begins with a dot, so it is hidden")
	case len(key) > engine.MaxDocumentKey:
		return "", fmt.Errorf("its name is longer than %d bytes", engine.MaxDocumentKey)
	case !utf8.ValidString(key) || strings.ContainsFunc(key, unicode.IsControl):
		return "", errors.New("its name is not printable UTF-8")
	case strings.ContainsAny(key, `/\;`) || strings.TrimSpace(key) != key:
		return "", errors.New(`its name contains ; or \, or starts or ends with a space, which is not allowed in a URL`)
	}
	return key, nil
}

// settleTime is how long a file without a final line break must stay unchanged to be considered complete. Many programs omit that
// line break, but it is also missing while a program is still writing a number.
const settleTime = 5 * time.Second

// LoadFile is like Load for a file that may still be being written. It fails if the file changes while it is read. If the last line
// has no line break, LoadFile waits until the file has been unchanged for a few seconds.
func LoadFile(ctx context.Context, f *os.File, limit int64) (*Table, error) {
	before, err := f.Stat()
	if err != nil {
		return nil, fmt.Errorf("open document: %w", err)
	}
	return loadFile(ctx, f, before, limit, time.Now, nil)
}

// loadFile implements LoadFile, given the file's earlier Stat result, a clock and a progress reporter.
func loadFile(ctx context.Context, f *os.File, before fs.FileInfo, limit int64, now func() time.Time, p *progress) (*Table, error) {
	if before.Size() > limit {
		return nil, fmt.Errorf("%w: at most %d bytes", errTooBig, limit)
	}
	t, err := load(ctx, f, limit, p)
	if err != nil {
		return nil, err
	}
	if t.cutOff != nil && now().Sub(before.ModTime()) < settleTime {
		if cadence.Sleep(ctx, settleTime) != nil {
			return nil, context.Cause(ctx)
		}
	}
	after, err := f.Stat()
	switch {
	case err != nil:
		return nil, fmt.Errorf("check document: %w", err)
	case sameVersion(before, after):
		return t, nil
	case t.cutOff != nil:
		return nil, t.cutOff
	}
	return nil, errChanged
}

// sameVersion reports whether two Stat results have the same size and modification time.
func sameVersion(a, b fs.FileInfo) bool {
	return a.Size() == b.Size() && a.ModTime().Equal(b.ModTime())
}
