package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"

	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/agent/placement/rules"
	"github.com/ushercluster/usher/fsm"
)

// localFile is a local file that is a candidate for upload.
type localFile struct {
	name string // on this machine
	path string // in the library
	info fs.FileInfo
	old  *api.File // the library's current file at path, if any
	same bool      // the content equals that of old
	sent api.Upload
	busy string // why the file was skipped, if it was
}

// uploadPlan describes the work of one usher file put command.
type uploadPlan struct {
	existing selection
	library  api.Library
	files    []localFile
	dir      string     // the source directory, or "" for a single file, which is never skipped as busy
	toDelete []api.File // files to delete from the library
	ignored  []string   // local files that match the library's ignore patterns
}

func (c *call) filePut() error {
	source := c.arg(0)
	to, err := parseLocation(c.arg(1))
	if err != nil {
		return err
	}
	if source == "-" {
		return c.putStream(c.stdinReader(c.ctx), to, "standard input has no name")
	}
	info, err := os.Stat(source)
	if err != nil {
		return unreadable(err)
	}
	switch {
	case info.Mode()&fs.ModeNamedPipe != 0: // such as <(program)
		f, err := os.Open(source)
		if err != nil {
			return unreadable(err)
		}
		defer f.Close()
		return c.putStream(f, to, source+" is a pipe")
	case !info.IsDir() && !info.Mode().IsRegular():
		return usage("specify a file or a directory", "%s is neither a regular file nor a directory", source)
	case !info.IsDir() && c.cli.Bool("delete"):
		return usage("omit --delete", "--delete works only with directories, but %s is a file", source)
	}
	if to.path == "" && !info.IsDir() {
		to.into = true
	}
	whole, err := filepath.Abs(source)
	if err != nil {
		return err
	}
	to = to.destination(norm.NFC.String(filepath.Base(whole)))
	existing, err := c.findCurrent(location{library: to.library, path: to.path})
	if err != nil {
		return err
	}
	if err := existing.accepts(info.IsDir()); err != nil {
		return err
	}
	l, err := invokeWith(c, c.api.Library, to.library)
	if err != nil && !isCode(err, api.CodeDenied) { // a token that is limited to certain files may not read the library's settings
		return err
	}
	if info.IsDir() {
		return c.putDir(source, existing, l)
	}
	if err := fsm.CheckPath(to.path); err != nil {
		return usage("give the file another name in the library, as in "+to.library+"/name", "%w", err)
	}
	if ignores(l, to.path) {
		return failed("usher library show "+to.library+" lists the ignore patterns", "library %s ignores files such as %s", to.library, to.path)
	}
	return c.putFiles(uploadPlan{existing: existing, library: l, files: []localFile{{name: source, path: to.path, info: info}}})
}

func ignores(l api.Library, path string) bool { return rules.Ignores(l.Ignore, path) }

func unreadable(err error) error {
	next := ""
	switch {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ENOTDIR):
		next = "check the name"
	case errors.Is(err, fs.ErrPermission):
		next = "run the command as a user who can read it"
	}
	var at *fs.PathError
	if errors.As(err, &at) {
		return failed(next, "read %s: %w", at.Path, at.Err)
	}
	return failed(next, "%w", err)
}

// putStream uploads a stream, which has no name and no known size.
func (c *call) putStream(from io.Reader, to location, why string) error {
	if to.path == "" || to.into {
		return usage("specify the destination file name, as in "+to.library+"/shop.sql", "%s, and %s is a folder", why, to)
	}
	if c.cli.Bool("dry-run") || c.cli.Bool("delete") {
		return usage("omit these flags", "--dry-run and --delete work only with files and directories")
	}
	existing, err := c.findCurrent(to)
	if err != nil {
		return err
	}
	if err := existing.accepts(false); err != nil {
		return err
	}
	m := c.newMeter("sent", 1, 0)
	up, err := c.api.Upload(c.ctx, to.library, metered{from, m}, -1)
	m.done()
	if err != nil {
		return err
	}
	ch := fileChange{Does: changeAdd, Path: existing.path, Size: up.Size, changes: []api.FileChange{{Path: existing.path, Content: up.Content, Size: up.Size}}}
	if len(existing.files) > 0 {
		ch.Does = changeReplace
	}
	return c.publish(changeResult{Library: to.library, Changes: []fileChange{ch}})
}

// putDir uploads a local directory to a folder in a library.
func (c *call) putDir(source string, existing selection, l api.Library) error {
	w := walker{source: source, folder: existing.path, library: l, spelled: map[string]string{}, left: map[string]bool{}, seen: map[string]string{}, ignoredCounts: map[string]int{}}
	for _, f := range existing.files {
		for dir := path.Dir(f.Path); dir != "."; dir = path.Dir(dir) {
			w.spelled[fsm.FoldPath(dir)] = dir
		}
	}
	if err := fs.WalkDir(os.DirFS(source), ".", w.visit); err != nil {
		return err
	}
	if w.bad = slices.Compact(w.bad); len(w.bad) > 0 {
		return failed("rename or move these files, then try again; nothing was changed", "%s cannot be used in a library:\n  %s", plural(len(w.bad), "name"), strings.Join(w.bad, "\n  "))
	}
	if len(w.links) > 0 {
		fmt.Fprintf(c.stderr, "skipped, because a library holds only regular files: %s%s\n", printable(w.links[0]), andMore(len(w.links)-1))
	}
	if len(w.ignored) > 0 {
		fmt.Fprintf(c.stderr, "skipped, because library %s ignores them: %s\n", existing.library, w.ignoredText())
	}
	p := uploadPlan{existing: existing, library: l, files: w.files, dir: source, ignored: w.ignored}
	if c.cli.Bool("delete") {
		for _, f := range existing.files {
			if folded := fsm.FoldPath(f.Path); w.seen[folded] == "" && !w.left[folded] && !ignores(l, f.Path) {
				p.toDelete = append(p.toDelete, f)
			}
		}
	}
	if len(w.files) == 0 && len(p.toDelete) > 0 {
		return failed("mount the directory; or delete the files with usher file remove "+shellQuote(existing.String())+" --recursive",
			"%s is empty, so %s would lose all of its files (%d): is it mounted?", source, existing.location, len(p.toDelete))
	}
	return c.putFiles(p)
}

func andMore(n int) string {
	if n == 0 {
		return ""
	}
	return fmt.Sprintf(", and %d more", n)
}

// walker collects the files of a directory.
type walker struct {
	source, folder string
	library        api.Library
	spelled        map[string]string // the library's capitalization of each folder, by case-folded path

	files         []localFile
	seen          map[string]string // local file names, by case-folded library path
	left          map[string]bool   // case-folded paths of skipped entries, which --delete must keep
	links         []string
	ignored       []string
	ignoredCounts map[string]int // number of ignored files for each pattern
	bad           []string       // errors for invalid names; a folder's error repeats for each of its files
}

func (w *walker) visit(rel string, d fs.DirEntry, err error) error {
	name := filepath.Join(w.source, filepath.FromSlash(rel))
	if err != nil {
		var at *fs.PathError
		if errors.As(err, &at) {
			err = &fs.PathError{Op: at.Op, Path: name, Err: at.Err}
		}
		return unreadable(err)
	}
	if d.IsDir() {
		if rel == fsm.OwnFolder { // the source is itself a library folder, so skip its metadata
			return fs.SkipDir
		}
		w.left[fsm.FoldPath(folder.DirEntryOf(path.Join(w.folder, norm.NFC.String(rel))))] = true
		return nil
	}
	to := w.spell(path.Join(w.folder, norm.NFC.String(rel)))
	folded := fsm.FoldPath(to)
	if i := slices.IndexFunc(w.library.Ignore, func(p string) bool { return rules.Ignores([]string{p}, to) }); i >= 0 {
		w.ignored = append(w.ignored, name)
		w.ignoredCounts[w.library.Ignore[i]]++
		return nil
	}
	switch other := w.seen[folded]; {
	case !d.Type().IsRegular():
		w.links, w.left[folded] = append(w.links, name), true
		return nil
	case other != "":
		w.bad = append(w.bad, printable(other+" and "+name+" would be the same file on Windows"))
		return nil
	}
	if err := checkNames(to); err != nil {
		w.bad = append(w.bad, printable(err.Error()))
		return nil
	}
	info, err := d.Info()
	if errors.Is(err, fs.ErrNotExist) { // just deleted, or the share was unmounted; leave it to the next run
		w.left[folded] = true
		return nil
	} else if err != nil {
		return unreadable(err)
	}
	w.seen[folded] = name
	w.files = append(w.files, localFile{name: name, path: to, info: info})
	return nil
}

// ignoredText counts the ignored files by pattern, so that the user can tell whether any of them matter.
func (w *walker) ignoredText() string {
	var kinds []string
	for _, pattern := range slices.Sorted(maps.Keys(w.ignoredCounts)) {
		kinds = append(kinds, plural(w.ignoredCounts[pattern], "file")+" matching "+printable(pattern))
	}
	return strings.Join(kinds, ", ")
}

// checkNames is like fsm.CheckPath, but if a folder's name is invalid, the error names the folder instead of the file in it.
func checkNames(to string) error {
	for i, r := range to {
		if r == '/' {
			if err := fsm.CheckPath(to[:i]); err != nil {
				return err
			}
		}
	}
	return fsm.CheckPath(to)
}

// spell rewrites the folders in a path with the capitalization that they already have in the library.
func (w *walker) spell(to string) string {
	for dir := path.Dir(to); dir != "."; dir = path.Dir(dir) {
		if as, ok := w.spelled[fsm.FoldPath(dir)]; ok {
			return as + to[len(dir):]
		}
	}
	return to
}

// putFiles uploads new and changed files, and then publishes all changes atomically, or in batches with --in-parts.
func (c *call) putFiles(p uploadPlan) error {
	out := changeResult{Library: p.existing.library, Ignored: p.ignored}
	if err := c.compare(p); err != nil {
		return err
	}
	var send []*localFile
	for i := range p.files {
		if f := &p.files[i]; f.busy == "" && (!f.same || f.old.Executable != f.executable()) {
			send = append(send, f)
		}
	}
	if err := c.checkCount(len(send) + len(p.toDelete)); err != nil {
		return err
	}
	if err := checkQuota(p.library, send, p.toDelete); err != nil {
		return err
	}
	dry := c.cli.Bool("dry-run")
	if len(p.toDelete) > 0 && !dry {
		if err := c.confirm("delete %s from %s that %s does not contain, such as %s", plural(len(p.toDelete), "file"), p.existing.location, c.arg(0), p.toDelete[0].Path); err != nil {
			return err
		}
	}
	parts := [][]*localFile{send}
	if c.cli.Bool("in-parts") {
		parts = batchesOf(send)
	}
	for i, part := range parts {
		if !dry {
			if err := c.send(p, part); err != nil {
				return err
			}
		}
		var changes []fileChange
		for _, f := range part {
			if f.busy == "" {
				changes = append(changes, f.change())
			}
		}
		if i == len(parts)-1 {
			for _, f := range p.toDelete {
				changes = append(changes, deletion(f))
			}
		}
		if err := c.change(&out, changes); err != nil {
			return err
		}
	}
	return c.putResult(p, out)
}

// batchesOf splits files into batches, so that an interruption loses at most one batch. It always returns at least one.
func batchesOf(files []*localFile) [][]*localFile {
	const most = 8 << 30 // bytes
	var out [][]*localFile
	var part []*localFile
	var bytes int64
	for _, f := range files {
		if len(part) == fsm.MaxPublished || len(part) > 0 && bytes+f.info.Size() > most {
			out, part, bytes = append(out, part), nil, 0
		}
		part = append(part, f)
		bytes += f.info.Size()
	}
	return append(out, part)
}

// putResult prints what was uploaded, whether the directory and the library now match, and which files were skipped.
func (c *call) putResult(p uploadPlan, out changeResult) error {
	var busy []string
	for i := range p.files {
		if f := &p.files[i]; f.busy != "" {
			out.Busy = append(out.Busy, busyFile{f.name, f.busy})
			busy = append(busy, "\n  "+printable(f.name)+": "+f.busy)
		}
	}
	out.Unchanged = len(p.files) + len(p.toDelete) - len(out.Changes) - len(out.Busy)
	if p.dir != "" && (out.Published != nil || len(out.Changes) == 0) {
		now, err := c.findCurrent(p.existing.location)
		if err != nil {
			return fmt.Errorf("compare %s with %s after the upload: %w", p.existing.location, p.dir, err)
		}
		out.Equal = p.equal(now)
	}
	if err := c.emitChanged(out); err != nil || len(busy) == 0 {
		return err
	}
	return newFailure(exitIncomplete, fmt.Errorf("%s skipped:%s", plural(len(busy), "file"), strings.Join(busy, "")), "run the command again when these files are no longer in use")
}

// comparison is the result of comparing the contents of a local directory and a library folder.
type comparison struct {
	Place  string `json:"place"` // LIBRARY or LIBRARY/PATH
	Dir    string `json:"dir"`
	Files  int    `json:"files"` // files that are identical in both
	Bytes  int64  `json:"bytes"`
	Differ int    `json:"differ"` // local files that are missing or different in the library
	Others int    `json:"others"` // files that exist only in the library
}

// equal compares the local files, as they were read, with the library's current files.
func (p uploadPlan) equal(now selection) *comparison {
	e := comparison{Place: p.existing.String(), Dir: p.dir}
	existing := now.byPath()
	for i := range p.files {
		f := &p.files[i]
		folded := fsm.FoldPath(f.path)
		if is := existing[folded]; is != nil && f.busy == "" && is.Content == f.sent.Content {
			e.Files++
			e.Bytes += is.Size
		} else {
			e.Differ++
		}
		delete(existing, folded)
	}
	for _, f := range existing {
		if !ignores(p.library, f.Path) && !isDirectory(*f) {
			e.Others++
		}
	}
	return &e
}

// comparison prints whether the library now matches the directory.
func (o *printer) comparison(e *comparison) {
	size := plural(e.Files, "file") + ", " + bytesText(uint64(e.Bytes))
	if e.Differ+e.Others == 0 {
		o.line("%s has the same %s, as %s", e.Place, size, e.Dir)
		return
	}
	o.line("%s and %s have %s in common", e.Place, e.Dir, size)
	if e.Differ > 0 {
		o.line("missing or different in %s: %s", e.Place, plural(e.Differ, "file"))
	}
	if e.Others > 0 {
		o.line("only in %s: %s, which --delete removes", e.Place, plural(e.Others, "file"))
	}
}

// checkQuota returns an error if the upload would exceed the library's quota. It runs before anything is sent.
func checkQuota(l api.Library, send []*localFile, toDelete []api.File) error {
	after := l.Bytes
	for _, f := range send {
		if after += f.info.Size(); f.old != nil {
			after -= f.old.Size
		}
	}
	for _, f := range toDelete {
		after -= f.Size
	}
	if l.Quota == 0 || after <= l.Quota || after <= l.Bytes {
		return nil
	}
	return failed("delete files from the library, or raise the quota with usher library set "+l.Name+" --quota SIZE; nothing was changed",
		"library %s would grow to %s, but its quota is %s", l.Name, bytesText(uint64(after)), bytesText(uint64(l.Quota)))
}

func (f *localFile) executable() bool {
	if runtime.GOOS == "windows" { // Windows has no executable bit, so keep the library's
		return f.old != nil && f.old.Executable
	}
	return f.info.Mode()&0o100 != 0
}

func (f *localFile) change() fileChange {
	changed := f.info.ModTime()
	out := fileChange{Does: changeAdd, Path: f.path, Size: f.info.Size()}
	if f.old != nil {
		out.Does = changeReplace
	}
	out.changes = []api.FileChange{{Path: f.path, Content: f.sent.Content, Size: f.sent.Size, Executable: f.executable(), Changed: &changed}}
	return out
}

// skipReason returns the reason for skipping a file of a directory after err, or "" if err should end the command.
func (p uploadPlan) skipReason(err error) string {
	sharing, locked := syscall.Errno(32), syscall.Errno(33) // Windows error codes
	switch {
	case p.dir == "", errors.Is(err, api.ErrUnreachable): // errors from the API socket can look like file errors
		return ""
	case errors.Is(err, errFileChanged):
		return "changed while it was read"
	case errors.Is(err, fs.ErrNotExist):
		return "was deleted meanwhile"
	case errors.Is(err, fs.ErrPermission): // file servers also return this for a locked byte range
		return "cannot be read by this user, or is locked"
	case errors.Is(err, syscall.EBUSY), errors.Is(err, syscall.ETXTBSY), runtime.GOOS == "windows" && (errors.Is(err, sharing) || errors.Is(err, locked)):
		return "is open in another program"
	}
	return ""
}

var errFileChanged = errors.New("it changed while it was read")

// unchanged reports whether a file still has the same size and modification time.
func unchanged(before, now fs.FileInfo) bool {
	return now.Size() == before.Size() && now.ModTime().Equal(before.ModTime())
}

// compare marks the local files that are identical to the library's. It reads a file only if the sizes match.
func (c *call) compare(p uploadPlan) error {
	var equal []*localFile
	var bytes int64
	old := p.existing.byPath()
	for i := range p.files {
		f := &p.files[i]
		if f.old = old[fsm.FoldPath(f.path)]; f.old == nil {
			continue
		}
		if f.path = f.old.Path; f.old.Size == f.info.Size() {
			equal = append(equal, f)
			bytes += f.old.Size
		}
	}
	m := c.newMeter("compared", len(equal), bytes)
	defer m.done()
	return inParallel(c.ctx, runtime.GOMAXPROCS(0), equal, func(_ context.Context, at **localFile) error {
		defer m.add(1, 0)
		f := *at
		id, err := c.sum(f.name, m)
		if err != nil {
			f.busy = p.skipReason(err)
			if f.busy != "" {
				return nil
			}
			return err
		}
		if f.same = id == f.old.Content; f.same {
			f.sent = api.Upload{Content: id, Size: f.old.Size}
		}
		return nil
	})
}

// sum returns the content hash of a local file.
func (c *call) sum(name string, m *meter) (string, error) {
	f, err := os.Open(name)
	if err != nil {
		return "", unreadable(err)
	}
	defer f.Close()
	id, _, err := content.Sum(&contextReader{c.ctx, metered{f, m}})
	return id.String(), err
}

// contextReader is a reader that fails once its context is canceled.
type contextReader struct {
	ctx context.Context
	io.Reader
}

// Read implements io.Reader.
func (r *contextReader) Read(b []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	return r.Reader.Read(b)
}

// send uploads files in parallel, largest first.
func (c *call) send(p uploadPlan, files []*localFile) error {
	var all []*localFile
	var bytes int64
	for _, f := range files {
		if !f.same {
			all = append(all, f)
			bytes += f.info.Size()
		}
	}
	slices.SortStableFunc(all, func(a, b *localFile) int { return cmp.Compare(b.info.Size(), a.info.Size()) })
	m := c.newMeter("sent", len(all), bytes)
	defer m.done()
	return inParallel(c.ctx, api.MaxTransfers, all, func(ctx context.Context, at **localFile) error {
		defer m.add(1, 0)
		f := *at
		err := c.sendFile(ctx, p.existing.library, f, m)
		if err == nil || ctx.Err() != nil {
			return err
		}
		if f.busy = p.skipReason(err); f.busy != "" {
			return nil
		}
		return err
	})
}

func (c *call) sendFile(ctx context.Context, library string, f *localFile, m *meter) error {
	file, err := os.Open(f.name)
	if err != nil {
		return unreadable(err)
	}
	defer file.Close()
	if f.info, err = file.Stat(); err != nil { // it may have changed since it was found
		return unreadable(err)
	}
	body := &meteredFile{File: file, m: m}
	f.sent, err = c.api.Upload(ctx, library, body, f.info.Size())
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if now, statErr := file.Stat(); statErr == nil && !unchanged(f.info, now) {
		return failed("try again when the file is no longer being written; nothing was changed in the library", "%s: %w", f.name, errFileChanged)
	}
	if unread := body.failed.Load(); unread != nil {
		return unreadable(*unread)
	}
	return err
}

// meteredFile reports the bytes read from a file to a meter. It can be rewound and read again.
type meteredFile struct {
	*os.File
	m      *meter
	n      int64
	failed atomic.Pointer[error] // the read error, if any
}

// Read implements io.Reader.
func (f *meteredFile) Read(b []byte) (int, error) {
	n, err := f.File.Read(b)
	if err != nil && !errors.Is(err, io.EOF) {
		f.failed.Store(&err)
	}
	f.n += int64(n)
	f.m.add(0, int64(n))
	return n, err
}

// WriteTo overrides os.File.WriteTo, which would bypass the meter.
func (f *meteredFile) WriteTo(w io.Writer) (int64, error) { return io.Copy(w, struct{ io.Reader }{f}) }

// Seek implements io.Seeker.
func (f *meteredFile) Seek(offset int64, whence int) (int64, error) {
	f.m.add(0, -f.n)
	f.n = 0
	return f.File.Seek(offset, whence)
}
