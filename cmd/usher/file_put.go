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

// localFile is one that may go into a library.
type localFile struct {
	name string // on this machine
	path string // in the library
	info fs.FileInfo
	old  *api.File // what the library has there
	same bool      // it has the same bytes
	sent api.Upload
	busy string // why it is left for the next time
}

// putting is what one command puts into a library.
type putting struct {
	there   found
	library api.Library
	files   []localFile
	dir     string     // the directory that they are from; "" for a single file, which cannot be left for the next time
	gone    []api.File // that the library is to lose
	ignored []string   // names on this machine
}

func (c *call) filePut() error {
	source := c.arg(0)
	to, err := parsePlace(c.arg(1))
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
		return usage("name a file or a directory", "%s is neither", source)
	case !info.IsDir() && c.cli.Bool("delete"):
		return usage("leave out --delete", "--delete is for directories, and %s is a file", source)
	}
	if to.path == "" && !info.IsDir() {
		to.into = true
	}
	whole, err := filepath.Abs(source)
	if err != nil {
		return err
	}
	to = to.takes(norm.NFC.String(filepath.Base(whole)))
	there, err := c.findPresent(place{library: to.library, path: to.path})
	if err != nil {
		return err
	}
	if err := there.accepts(info.IsDir()); err != nil {
		return err
	}
	l, err := callAPI(c, func(ctx context.Context) (api.Library, error) { return c.api.Library(ctx, to.library) })
	if err != nil && !isCode(err, api.CodeDenied) { // a token for some files may not ask
		return err
	}
	if info.IsDir() {
		return c.putDir(source, there, l)
	}
	if err := fsm.CheckPath(to.path); err != nil {
		return usage("name it in the library, as in "+to.library+"/name", "%w", err)
	}
	if ignores(l, to.path) {
		return failed("usher library show "+to.library+" tells which", "library %s ignores files such as %s", to.library, to.path)
	}
	return c.putFiles(putting{there: there, library: l, files: []localFile{{name: source, path: to.path, info: info}}})
}

func ignores(l api.Library, path string) bool { return rules.Ignores(l.Ignore, path) }

func unreadable(err error) error {
	next := ""
	switch {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ENOTDIR):
		next = "check the name"
	case errors.Is(err, fs.ErrPermission):
		next = "run this as a user who may read it"
	}
	var at *fs.PathError
	if errors.As(err, &at) {
		return failed(next, "read %s: %w", at.Path, at.Err)
	}
	return failed(next, "%w", err)
}

// putStream sends what has neither a name nor a size.
func (c *call) putStream(from io.Reader, to place, why string) error {
	if to.path == "" || to.into {
		return usage("name the file in the library, as in "+to.library+"/shop.sql", "%s, and %s is a folder", why, to)
	}
	if c.cli.Bool("dry-run") || c.cli.Bool("delete") {
		return usage("leave them out", "--dry-run and --delete are for files and directories")
	}
	there, err := c.findPresent(to)
	if err != nil {
		return err
	}
	if err := there.accepts(false); err != nil {
		return err
	}
	m := c.newMeter("sent", 1, 0)
	up, err := c.api.Upload(c.ctx, to.library, metered{from, m}, -1)
	m.done()
	if err != nil {
		return err
	}
	ch := fileChange{Does: doesAdd, Path: there.path, Size: up.Size, changes: []api.FileChange{{Path: there.path, Content: up.Content, Size: up.Size}}}
	if len(there.files) > 0 {
		ch.Does = doesReplace
	}
	return c.publish(filesChanged{Library: to.library, Changes: []fileChange{ch}})
}

// putDir puts the files of a directory in place of those of a folder.
func (c *call) putDir(source string, there found, l api.Library) error {
	w := walker{source: source, folder: there.path, library: l, spelled: map[string]string{}, left: map[string]bool{}, seen: map[string]string{}, fitting: map[string]int{}}
	for _, f := range there.files {
		for dir := path.Dir(f.Path); dir != "."; dir = path.Dir(dir) {
			w.spelled[fsm.FoldPath(dir)] = dir
		}
	}
	if err := fs.WalkDir(os.DirFS(source), ".", w.visit); err != nil {
		return err
	}
	if w.bad = slices.Compact(w.bad); len(w.bad) > 0 {
		return failed("rename or move what cannot be in a library, then repeat; nothing was changed", "%s cannot be in a library:\n  %s", plural(len(w.bad), "name"), strings.Join(w.bad, "\n  "))
	}
	if len(w.links) > 0 {
		fmt.Fprintf(c.stderr, "left out, because a library holds ordinary files alone: %s%s\n", printable(w.links[0]), andMore(len(w.links)-1))
	}
	if len(w.ignored) > 0 {
		fmt.Fprintf(c.stderr, "left out, because library %s ignores them: %s\n", there.library, w.ignoredText())
	}
	p := putting{there: there, library: l, files: w.files, dir: source, ignored: w.ignored}
	if c.cli.Bool("delete") {
		for _, f := range there.files {
			if folded := fsm.FoldPath(f.Path); w.seen[folded] == "" && !w.left[folded] && !ignores(l, f.Path) {
				p.gone = append(p.gone, f)
			}
		}
	}
	if len(w.files) == 0 && len(p.gone) > 0 {
		return failed("mount it; or delete them with usher file remove "+shellQuote(there.String())+" --recursive",
			"%s has no files, and %s would lose all %d: is it mounted?", source, there.place, len(p.gone))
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
	spelled        map[string]string // folders of the library as it writes them, by folded path

	files   []localFile
	seen    map[string]string // names of files, by folded path in the library
	left    map[string]bool   // folded paths of what was left out
	links   []string
	ignored []string
	fitting map[string]int // how many of them there are for each pattern
	bad     []string       // why names cannot be in a library; a folder's once for each of its files, in a row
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
		if rel == fsm.OwnFolder { // the directory is a library's folder itself
			return fs.SkipDir
		}
		w.left[fsm.FoldPath(folder.DirEntryOf(path.Join(w.folder, norm.NFC.String(rel))))] = true
		return nil
	}
	to := w.spell(path.Join(w.folder, norm.NFC.String(rel)))
	folded := fsm.FoldPath(to)
	if i := slices.IndexFunc(w.library.Ignore, func(p string) bool { return rules.Ignores([]string{p}, to) }); i >= 0 {
		w.ignored = append(w.ignored, name)
		w.fitting[w.library.Ignore[i]]++
		return nil
	}
	switch other := w.seen[folded]; {
	case !d.Type().IsRegular():
		w.links, w.left[folded] = append(w.links, name), true
		return nil
	case other != "":
		w.bad = append(w.bad, printable(other+" and "+name+" are one file on Windows"))
		return nil
	}
	if err := checkNames(to); err != nil {
		w.bad = append(w.bad, printable(err.Error()))
		return nil
	}
	info, err := d.Info()
	if errors.Is(err, fs.ErrNotExist) { // deleted since, or the share went away: the next time tells
		w.left[folded] = true
		return nil
	} else if err != nil {
		return unreadable(err)
	}
	w.seen[folded] = name
	w.files = append(w.files, localFile{name: name, path: to, info: info})
	return nil
}

// ignoredText says what was ignored: people miss some kinds of files, and others not.
func (w *walker) ignoredText() string {
	var kinds []string
	for _, pattern := range slices.Sorted(maps.Keys(w.fitting)) {
		kinds = append(kinds, plural(w.fitting[pattern], "file")+" like "+printable(pattern))
	}
	return strings.Join(kinds, ", ")
}

// checkNames is fsm.CheckPath, but blames a folder for its own name, not each file in it.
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

// spell writes the folders of a path as the library does.
func (w *walker) spell(to string) string {
	for dir := path.Dir(to); dir != "."; dir = path.Dir(dir) {
		if as, ok := w.spelled[fsm.FoldPath(dir)]; ok {
			return as + to[len(dir):]
		}
	}
	return to
}

// putFiles sends what the library does not have, and lets all changes take effect together.
func (c *call) putFiles(p putting) error {
	out := filesChanged{Library: p.there.library, Ignored: p.ignored}
	if err := c.compare(p); err != nil {
		return err
	}
	var send []*localFile
	for i := range p.files {
		if f := &p.files[i]; f.busy == "" && (!f.same || f.old.Executable != f.executable()) {
			send = append(send, f)
		}
	}
	if err := c.checkCount(len(send) + len(p.gone)); err != nil {
		return err
	}
	if err := checkQuota(p.library, send, p.gone); err != nil {
		return err
	}
	dry := c.cli.Bool("dry-run")
	if len(p.gone) > 0 && !dry {
		if err := c.confirm("delete %s of %s that %s does not have, such as %s", plural(len(p.gone), "file"), p.there.place, c.arg(0), p.gone[0].Path); err != nil {
			return err
		}
	}
	parts := [][]*localFile{send}
	if c.cli.Bool("in-parts") {
		parts = partsOf(send)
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
			for _, f := range p.gone {
				changes = append(changes, deletion(f))
			}
		}
		if err := c.change(&out, changes); err != nil {
			return err
		}
	}
	return c.putResult(p, out)
}

// partsOf divides files so that an interruption costs no more than one part. There is at least one.
func partsOf(files []*localFile) [][]*localFile {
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

// putResult says what was done, whether a directory and the library are equal now, and what is left for the next time.
func (c *call) putResult(p putting, out filesChanged) error {
	var busy []string
	for i := range p.files {
		if f := &p.files[i]; f.busy != "" {
			out.Busy = append(out.Busy, busyFile{f.name, f.busy})
			busy = append(busy, "\n  "+printable(f.name)+": "+f.busy)
		}
	}
	out.Unchanged = len(p.files) + len(p.gone) - len(out.Changes) - len(out.Busy)
	if p.dir != "" && (out.Published != nil || len(out.Changes) == 0) {
		now, err := c.findPresent(p.there.place)
		if err != nil {
			return fmt.Errorf("compare %s with %s afterwards: %w", p.there.place, p.dir, err)
		}
		out.Equal = p.equal(now)
	}
	if err := c.emitChanged(out); err != nil || len(busy) == 0 {
		return err
	}
	return &failure{exitIncomplete, fmt.Errorf("%s left for the next time:%s", plural(len(busy), "file"), strings.Join(busy, "")), "repeat this when nobody writes to them"}
}

// equalFiles says how far a directory and a library's folder are equal, by their bytes.
type equalFiles struct {
	Place  string `json:"place"` // LIBRARY or LIBRARY/PATH
	Dir    string `json:"dir"`
	Files  int    `json:"files"` // that both have
	Bytes  int64  `json:"bytes"`
	Differ int    `json:"differ"` // those of the directory that the library has not, or otherwise
	Others int    `json:"others"` // that the library alone has
}

// equal compares what was read with what the library has now.
func (p putting) equal(now found) *equalFiles {
	e := equalFiles{Place: p.there.String(), Dir: p.dir}
	there := now.byPath()
	for i := range p.files {
		f := &p.files[i]
		folded := fsm.FoldPath(f.path)
		if is := there[folded]; is != nil && f.busy == "" && is.Content == f.sent.Content {
			e.Files++
			e.Bytes += is.Size
		} else {
			e.Differ++
		}
		delete(there, folded)
	}
	for _, f := range there {
		if !ignores(p.library, f.Path) && !isDirectory(*f) {
			e.Others++
		}
	}
	return &e
}

// equalFiles says whether all has arrived.
func (o *printer) equalFiles(e *equalFiles) {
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

// checkQuota refuses what would not fit, before anything is sent.
func checkQuota(l api.Library, send []*localFile, gone []api.File) error {
	after := l.Bytes
	for _, f := range send {
		if after += f.info.Size(); f.old != nil {
			after -= f.old.Size
		}
	}
	for _, f := range gone {
		after -= f.Size
	}
	if l.Quota == 0 || after <= l.Quota || after <= l.Bytes {
		return nil
	}
	return failed("delete files from it, or change it with usher library set "+l.Name+" --quota SIZE; nothing was changed",
		"library %s would have %s, and its quota is %s", l.Name, bytesText(uint64(after)), bytesText(uint64(l.Quota)))
}

func (f *localFile) executable() bool {
	if runtime.GOOS == "windows" { // which does not know
		return f.old != nil && f.old.Executable
	}
	return f.info.Mode()&0o100 != 0
}

func (f *localFile) change() fileChange {
	changed := f.info.ModTime()
	out := fileChange{Does: doesAdd, Path: f.path, Size: f.info.Size()}
	if f.old != nil {
		out.Does = doesReplace
	}
	out.changes = []api.FileChange{{Path: f.path, Content: f.sent.Content, Size: f.sent.Size, Executable: f.executable(), Changed: &changed}}
	return out
}

// busyNow says why a file of a directory is left for the next time, or "" if the error ends the command.
func (p putting) busyNow(err error) string {
	sharing, locked := syscall.Errno(32), syscall.Errno(33) // of Windows
	switch {
	case p.dir == "", errors.Is(err, api.ErrUnreachable): // whose reasons are those of a socket
		return ""
	case errors.Is(err, errFileChanged):
		return "changed while it was read"
	case errors.Is(err, fs.ErrNotExist):
		return "was deleted meanwhile"
	case errors.Is(err, fs.ErrPermission): // a file server also says so of a part that is locked
		return "cannot be read by this user, or is locked"
	case errors.Is(err, syscall.EBUSY), errors.Is(err, syscall.ETXTBSY), runtime.GOOS == "windows" && (errors.Is(err, sharing) || errors.Is(err, locked)):
		return "is open in another program"
	}
	return ""
}

var errFileChanged = errors.New("it changed while it was read")

// unchanged reports whether a file is as it was before it was read.
func unchanged(before, now fs.FileInfo) bool {
	return now.Size() == before.Size() && now.ModTime().Equal(before.ModTime())
}

// compare finds the files whose bytes the library has. Only those of the same size are read.
func (c *call) compare(p putting) error {
	var equal []*localFile
	var bytes int64
	old := p.there.byPath()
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
			f.busy = p.busyNow(err)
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

// sum names the bytes of a file on this machine.
func (c *call) sum(name string, m *meter) (string, error) {
	f, err := os.Open(name)
	if err != nil {
		return "", unreadable(err)
	}
	defer f.Close()
	id, _, err := content.Sum(&interruptedReader{c.ctx, metered{f, m}})
	return id.String(), err
}

// interruptedReader ends when its context does.
type interruptedReader struct {
	ctx context.Context
	io.Reader
}

// Read implements io.Reader.
func (r *interruptedReader) Read(b []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	return r.Reader.Read(b)
}

// send sends files, several at a time, the largest first.
func (c *call) send(p putting, files []*localFile) error {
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
		err := c.sendFile(ctx, p.there.library, f, m)
		if err == nil || ctx.Err() != nil {
			return err
		}
		if f.busy = p.busyNow(err); f.busy != "" {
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
	body := &sentFile{File: file, m: m}
	f.sent, err = c.api.Upload(ctx, library, body, f.info.Size())
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if now, statErr := file.Stat(); statErr == nil && !unchanged(f.info, now) {
		return failed("repeat this when nobody writes to it; nothing was changed in the library", "%s: %w", f.name, errFileChanged)
	}
	if unread := body.failed.Load(); unread != nil {
		return unreadable(*unread)
	}
	return err
}

// sentFile is a file whose bytes a meter counts. It may be read again.
type sentFile struct {
	*os.File
	m      *meter
	n      int64
	failed atomic.Pointer[error] // why it could not be read
}

// Read implements io.Reader.
func (f *sentFile) Read(b []byte) (int, error) {
	n, err := f.File.Read(b)
	if err != nil && !errors.Is(err, io.EOF) {
		f.failed.Store(&err)
	}
	f.n += int64(n)
	f.m.add(0, int64(n))
	return n, err
}

// WriteTo hides that of os.File, which would not be counted.
func (f *sentFile) WriteTo(w io.Writer) (int64, error) { return io.Copy(w, struct{ io.Reader }{f}) }

// Seek implements io.Seeker.
func (f *sentFile) Seek(offset int64, whence int) (int64, error) {
	f.m.add(0, -f.n)
	f.n = 0
	return f.File.Seek(offset, whence)
}
