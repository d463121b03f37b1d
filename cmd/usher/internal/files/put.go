package files

import (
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
	"syscall"

	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

// localFile is a local file that is a candidate for upload.
type localFile struct {
	name string // on this machine
	path string // in the library
	own  string // path with the capitalization that it has on this machine; only for the files of a directory
	info fs.FileInfo
	old  *api.File // the library's current file at path, if any
	same bool      // the content equals that of old
	sent api.Upload
	busy string // why the file was skipped, if it was
}

// uploadPlan describes the work of one usher file put command.
type uploadPlan struct {
	existing  selection
	library   api.Library
	files     []localFile
	dir       string       // the source directory, or "" for a single file, which is never skipped as busy
	skipsOpen bool         // files that are open for writing count as busy
	dirs      []fileChange // entries for empty directories
	toDelete  []api.File   // files to delete from the library
	ignored   []string     // local files that match the library's ignore patterns
	renames   spellings    // the capitalization that the library's files get; nil if they keep theirs
}

func filePut(c *command.Call) error {
	source := c.Arg(0)
	to, err := parseLocation(c.Arg(1))
	if err != nil {
		return err
	}
	if source == "-" {
		return putStream(c, c.StdinReader(c.Ctx), to, "standard input has no name")
	}
	info, err := os.Stat(source)
	if err != nil {
		return Unreadable(err)
	}
	switch {
	case info.Mode()&fs.ModeNamedPipe != 0: // a pipe, such as the shell's <(program)
		f, err := os.Open(source)
		if err != nil {
			return Unreadable(err)
		}
		defer f.Close()
		return putStream(c, f, to, source+" is a pipe")
	case !info.IsDir() && !info.Mode().IsRegular():
		return command.Usage("specify a file or a directory", "%s is neither a regular file nor a directory", source)
	case !info.IsDir() && c.CLI.Bool("delete"):
		return command.Usage("omit --delete", "--delete works only with directories, but %s is a file", source)
	}
	if to.path == "" && !info.IsDir() {
		to.into = true
	}
	whole, err := filepath.Abs(source)
	if err != nil {
		return err
	}
	to = to.destination(filepath.Base(whole))
	existing, err := findCurrent(c, location{library: to.library, path: to.path})
	if err != nil {
		return err
	}
	if err := existing.accepts(info.IsDir()); err != nil {
		return err
	}
	l, err := c.InvokeWith(c.API.Library, to.library)
	if err != nil && !command.IsCode(err, api.CodeDenied) { // a token that is limited to certain files may not read the library's settings
		return err
	}
	warnOfPermissions(c, source)
	if info.IsDir() {
		return putDir(c, source, existing, l)
	}
	if err := fsm.CheckPath(to.path); err != nil {
		return command.Usage("give the file another name in the library, as in "+to.library+"/name", "%w", err)
	}
	if ignores(l, to.path) {
		return command.Failed("usher library show "+to.library+" lists the ignore patterns",
			"library %s ignores files such as %s", to.library, to.path)
	}
	return putFiles(c, uploadPlan{existing: existing, library: l, files: []localFile{{name: source, path: to.path, info: info}}})
}

// warnOfPermissions warns if source, or anything below it, has its own NTFS permissions or a private mode, because its copies will not.
func warnOfPermissions(c *command.Call, source string) {
	var own []string
	// Errors are ignored here, because the upload itself reports files that cannot be read.
	_ = filepath.WalkDir(source, func(name string, _ fs.DirEntry, _ error) error {
		if filepath.Base(name) == fsm.OwnFolder {
			return fs.SkipDir
		}
		if folder.HasOwnAccess(name) || isPrivate(name) {
			own = append(own, output.Printable(name))
		}
		return c.Ctx.Err()
	})
	advice := "every engine and app in the group usher can read the copies of these private files"
	if runtime.GOOS == "windows" {
		advice = "set those of these files and folders on each node"
	}
	if len(own) > 0 {
		fmt.Fprintf(c.Stderr, "warning: libraries do not replicate permissions; %s:\n  %s%s\n", advice,
			strings.Join(own[:min(len(own), MaxListed)], "\n  "), andMore(max(0, len(own)-MaxListed)))
	}
}

// isPrivate reports whether only its owner can read a regular file.
func isPrivate(name string) bool {
	info, err := os.Stat(name)
	return err == nil && info.Mode().IsRegular() && info.Mode().Perm()&0o044 == 0
}

func ignores(l api.Library, path string) bool { return library.Ignores(l.Ignore, path) }

// Unreadable adds a next step to an error from reading a local file.
func Unreadable(err error) error {
	next := ""
	switch {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ENOTDIR):
		next = "check the name"
	case errors.Is(err, fs.ErrPermission):
		next = "run the command as a user who can read it"
	}
	if at, ok := errors.AsType[*fs.PathError](err); ok {
		return command.Failed(next, "read %s: %w", at.Path, at.Err)
	}
	return command.Failed(next, "%w", err)
}

// putStream uploads a stream, which has no name and no known size.
func putStream(c *command.Call, from io.Reader, to location, why string) error {
	if to.path == "" || to.into {
		return command.Usage("specify the destination file name, as in "+to.library+"/shop.sql", "%s, and %s is a folder", why, to)
	}
	if c.CLI.Bool("dry-run") || c.CLI.Bool("delete") {
		return command.Usage("omit these flags", "--dry-run and --delete work only with files and directories")
	}
	existing, err := findCurrent(c, to)
	if err != nil {
		return err
	}
	if err := existing.accepts(false); err != nil {
		return err
	}
	m := newMeter(c.Program, "sent", 1, 0)
	up, err := c.API.Upload(c.Ctx, to.library, metered{from, m}, -1)
	m.done()
	if err != nil {
		return err
	}
	ch := fileChange{Does: changeAdd, Path: existing.path, Size: up.Size, changes: []api.FileChange{{
		Path: existing.path, Content: up.Content, Size: up.Size,
	}}}
	if len(existing.files) > 0 {
		ch.Does = changeReplace
	}
	return publish(c, changeResult{Library: to.library, Changes: []fileChange{ch}})
}

// planDir lists the files of a local directory, and says which it has skipped.
func planDir(c *command.Call, source string, existing selection, l api.Library, isApp bool) (none uploadPlan, _ *walker, _ error) {
	l.Name = existing.library // A token that is limited to certain files could not read l.
	w := walker{
		source: source, folder: existing.path, library: l, spelled: spellings{}, left: map[string]bool{},
		seen: map[string]string{}, ignoredCounts: map[string]int{}, excluder: glob.NewExcluder(os.DirFS(source)),
	}
	if isApp {
		w.hasScript = apps.RefreshIn(os.DirFS(source)) != nil
		w.excluder.IsLocal = apps.IsPersonal
		w.followsLinks = true
	}
	for _, f := range existing.files {
		w.keepsGenerated = w.keepsGenerated || glob.Generated(f.Path)
		w.spelled.add(f.Path)
	}

	if err := fs.WalkDir(os.DirFS(source), ".", w.visit); err != nil {
		return none, nil, err
	}
	if w.bad = slices.Compact(w.bad); len(w.bad) > 0 {
		return none, nil, command.Failed("rename or move these files, then try again; nothing was changed",
			"%s cannot be used in a library:\n  %s", output.Plural(len(w.bad), "name"), strings.Join(w.bad, "\n  "))
	}

	if isApp {
		for _, name := range w.links {
			fmt.Fprintf(c.Stderr, "warning: skipped %s, because it is neither a file nor a link to a deployed part of %s\n",
				output.Printable(name), output.Printable(source))
		}
	} else if len(w.links) > 0 {
		fmt.Fprintf(c.Stderr, "skipped, because a library holds only regular files: %s%s\n", output.Printable(w.links[0]),
			andMore(len(w.links)-1))
	}
	if len(w.generated) > 0 {
		fmt.Fprintf(c.Stderr, "skipped, because it is built for one machine: %s%s\n", output.Printable(w.generated[0]),
			andMore(len(w.generated)-1))
	}
	if len(w.excluded) > 0 {
		fmt.Fprintf(c.Stderr, "skipped, because of %s or its defaults: %s%s\n", glob.IgnoreFile, output.Printable(w.excluded[0]),
			andMore(len(w.excluded)-1))
	}
	if w.output != "" {
		fmt.Fprintf(c.Stderr, "skipped, because the app's script makes it: %s\n", output.Printable(w.output))
	}
	if len(w.journals) > 0 {
		fmt.Fprintf(c.Stderr, "skipped, because it belongs to a database on this machine: %s%s\n", output.Printable(w.journals[0]),
			andMore(len(w.journals)-1))
	}
	if len(w.ignored) > 0 {
		fmt.Fprintf(c.Stderr, "skipped, because library %s ignores them: %s\n", existing.library, w.ignoredText())
	}

	return uploadPlan{existing: existing, library: l, files: w.files, dir: source, skipsOpen: !isApp, ignored: w.ignored}, &w, nil
}

// putDir uploads a local directory to a folder in a library.
func putDir(c *command.Call, source string, existing selection, l api.Library) error {
	p, w, err := planDir(c, source, existing, l, false)
	if err != nil {
		return err
	}
	p.chooseSpellings(c)
	if c.CLI.Bool("delete") {
		for _, f := range existing.files {
			// A file that was skipped or is ignored may still exist in the source, so it must not be deleted.
			if folded := fsm.FoldPath(f.Path); w.seen[folded] == "" && !w.left[folded] && !ignores(l, f.Path) {
				p.toDelete = append(p.toDelete, f)
			}
		}
	}
	p.spareOutputs(c)
	if len(w.files) == 0 && len(p.toDelete) > 0 {
		return command.Failed("mount the directory; or delete the files with usher file remove "+output.ShellQuote(existing.String())+
			" --recursive",
			"%s is empty, so %s would lose all of its files (%d): is it mounted?", source, existing.location, len(p.toDelete))
	}
	p.planEmptyDirs(c, w)
	return putFiles(c, p)
}

// chooseSpellings decides whether names that differ only in case are renamed in the library. A rename removes the old name, so it needs
// --delete, and a folder cannot be renamed in parts.
func (p *uploadPlan) chooseSpellings(c *command.Call) {
	i := slices.IndexFunc(p.files, func(f localFile) bool { return f.own != f.path })
	switch {
	case i < 0:
	case !c.CLI.Bool("delete") || c.CLI.Bool("in-parts"):
		fmt.Fprintf(c.Stderr, "warning: %s keeps the library's capitalization, %s; to rename it, use --delete without --in-parts\n",
			output.Printable(p.files[i].name), output.Printable(p.files[i].path))
	default:
		p.renames = spellings{}
		for i := range p.files {
			p.files[i].path = p.files[i].own
			p.renames.add(p.files[i].own)
		}
	}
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
	excluder       *glob.Excluder
	spelled        spellings // of the destination's files and folders
	keepsGenerated bool      // the destination already has generated files, so the upload includes them
	followsLinks   bool      // a link that stays inside source counts as a copy of its target
	hasScript      bool      // source is an app whose script writes apps.OutputDir

	files         []localFile
	dirs          []string          // relative to source
	seen          map[string]string // local file names, by case-folded library path
	left          map[string]bool   // case-folded paths of skipped entries, which --delete must keep
	links         []string
	generated     []string // generated directories that were skipped
	excluded      []string // entries that the excluder has skipped
	output        string   // the script's folder, if it was skipped
	journals      []string // side files of databases
	ignored       []string
	ignoredCounts map[string]int // number of ignored files for each pattern
	bad           []string       // errors for invalid names; a folder's error repeats for each of its files
}

func (w *walker) visit(rel string, d fs.DirEntry, err error) error {
	name := filepath.Join(w.source, filepath.FromSlash(rel))
	if err != nil {
		if at, ok := errors.AsType[*fs.PathError](err); ok {
			err = &fs.PathError{Op: at.Op, Path: name, Err: at.Err}
		}
		return Unreadable(err)
	}
	own := w.pathOf(rel)
	to, folded := w.spelled.of(own), fsm.FoldPath(own)
	why, err := w.excluder.Check(rel, d.IsDir())
	switch {
	case err != nil:
		return command.Failed("correct the file; nothing was changed", "read %s: %w", w.source, err)
	case d.IsDir() && rel == fsm.OwnFolder: // the source is itself a library folder, so skip its metadata
		return fs.SkipDir
	case w.hasScript && rel == apps.OutputDir:
		w.output = name
		return skip(d)
	case d.IsDir() && glob.Generated(rel) && !w.keepsGenerated:
		w.generated = append(w.generated, name)
		return fs.SkipDir
	// A directory that an earlier upload has included stays up to date, unless an ignore file names it.
	case why == glob.Listed || why == glob.Local && w.spelled[folded] == "" && !glob.Generated(rel):
		w.excluded = append(w.excluded, name)
		return skip(d)
	case d.Type()&fs.ModeSymlink != 0 && w.follows(rel):
		return fs.WalkDir(os.DirFS(w.source), rel, w.visitLinked) // WalkDir follows a link at its root.
	case d.IsDir():
		w.dirs = append(w.dirs, norm.NFC.String(rel))
		w.left[fsm.FoldPath(folder.DirEntryOf(own))] = true
		return nil
	}
	if i := slices.IndexFunc(w.library.Ignore, func(p string) bool { return library.Ignores([]string{p}, to) }); i >= 0 {
		w.ignored = append(w.ignored, name)
		w.ignoredCounts[w.library.Ignore[i]]++
		return nil
	}
	switch other := w.seen[folded]; {
	case !d.Type().IsRegular():
		w.links, w.left[folded] = append(w.links, name), true
		return nil
	case isJournal(name):
		w.journals = append(w.journals, name)
		return nil
	case other != "":
		w.bad = append(w.bad, output.Printable(other+" and "+name+" would be the same file on Windows"))
		return nil
	}
	if err := checkNames(to); err != nil {
		w.bad = append(w.bad, output.Printable(err.Error()))
		return nil
	}
	info, err := d.Info()
	// The file was just deleted, or the share was unmounted. Skip it, and keep --delete from removing it from the library.
	if errors.Is(err, fs.ErrNotExist) {
		w.left[folded] = true
		return nil
	} else if err != nil {
		return Unreadable(err)
	}
	w.seen[folded] = name
	w.files = append(w.files, localFile{name: name, path: to, own: own, info: info})
	return nil
}

// skip returns the result with which a walk leaves out an entry.
func skip(d fs.DirEntry) error {
	if d.IsDir() {
		return fs.SkipDir
	}
	return nil
}

// visitLinked is visit for the entries that a link leads to. What is left out under its own path is also left out under the link's.
func (w *walker) visitLinked(rel string, d fs.DirEntry, err error) error {
	if err != nil || d.Type()&fs.ModeSymlink != 0 || w.follows(rel) {
		return w.visit(rel, d, err)
	}

	w.excluded = append(w.excluded, filepath.Join(w.source, filepath.FromSlash(rel)))
	return skip(d)
}

// follows reports whether the target of a link is uploaded in its place. A link must not publish what the walk leaves out.
func (w *walker) follows(link string) bool {
	target, isInner := innerTarget(w.source, link)
	if !w.followsLinks || !isInner {
		return false
	}

	for name := target; name != "."; name = path.Dir(name) {
		info, err := os.Stat(filepath.Join(w.source, filepath.FromSlash(name)))
		if err != nil {
			return false
		}
		why, err := w.excluder.Check(name, info.IsDir())
		isOutput := w.hasScript && name == apps.OutputDir
		isMade := isOutput || glob.Generated(name) || name == fsm.OwnFolder
		if err != nil || why != glob.Included || isMade {
			return false
		}
	}
	return true
}

// innerTarget returns the path in the directory source to which the link rel leads. It reports false if the link leads elsewhere, or in a
// circle.
func innerTarget(source, rel string) (string, bool) {
	resolve := func(rel string) string {
		whole, _ := filepath.Abs(filepath.Join(source, filepath.FromSlash(rel)))
		resolved, _ := filepath.EvalSymlinks(whole) // It is empty for a broken link.
		return resolved
	}
	contains := func(dir, name string) bool {
		below, err := filepath.Rel(dir, name)
		return err == nil && filepath.IsLocal(below)
	}

	target := resolve(rel)
	for dir := rel; dir != "."; {
		dir = path.Dir(dir)
		if contains(target, resolve(dir)) {
			return "", false
		}
	}

	inner, err := filepath.Rel(resolve("."), target)
	return filepath.ToSlash(inner), err == nil && filepath.IsLocal(inner)
}

// ignoredText counts the ignored files by pattern, so that the user can tell whether any of them matter.
func (w *walker) ignoredText() string {
	var kinds []string
	for _, pattern := range slices.Sorted(maps.Keys(w.ignoredCounts)) {
		kinds = append(kinds, output.Plural(w.ignoredCounts[pattern], "file")+" matching "+output.Printable(pattern))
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

// putFiles uploads new and changed files, and then publishes all changes atomically, or in batches with --in-parts.
func putFiles(c *command.Call, p uploadPlan) error {
	out := changeResult{Library: p.existing.library, Ignored: p.ignored}
	if err := markUnchanged(c, p); err != nil {
		return err
	}
	var send []*localFile
	for i := range p.files {
		// A file with the same content is still published if its executable bit has changed.
		if f := &p.files[i]; f.busy == "" && (!f.same || f.old.Executable != f.executable()) {
			send = append(send, f)
		} else if f.busy == "" && f.path == f.old.Path {
			out.Unchanged++
		}
	}
	if err := checkCount(c, len(send)+len(p.dirs)+len(p.toDelete)); err != nil {
		return err
	}
	if err := checkQuota(p.library, send, p.toDelete); err != nil {
		return err
	}
	dry := c.CLI.Bool("dry-run")
	if len(p.toDelete) > 0 && !dry {
		if err := c.Confirm("delete %s from %s that %s does not contain, such as %s", output.Plural(len(p.toDelete), "file"),
			p.existing.location, c.Arg(0), p.toDelete[0].Path); err != nil {
			return err
		}
	}
	parts := [][]*localFile{send}
	if c.CLI.Bool("in-parts") {
		parts = batchesOf(send)
	}
	for i, part := range parts {
		if !dry {
			if err := uploadAll(c, p, part); err != nil {
				return err
			}
		}
		if err := p.checkReplacements(i > 0); err != nil {
			return err
		}
		var changes, dirs []fileChange
		for _, f := range part {
			if f.busy == "" {
				changes = append(changes, f.change())
			}
		}
		if i == len(parts)-1 {
			dirs = p.dirs
			for _, f := range p.toDelete {
				changes = append(changes, deletion(f))
			}
		}
		if err := applyWithDirs(c, &out, withRenames(changes, p.existing.files, p.renames), dirs); err != nil {
			return err
		}
	}
	return putResult(c, p, out)
}

// checkReplacements fails if a skipped new file has the extension of a file to delete, or is being written beside one. It may replace that
// file, so a data set would lose its rows. begun says that earlier batches have been published.
func (p uploadPlan) checkReplacements(begun bool) error {
	dirs, extensions := map[string]bool{}, map[string]bool{}
	for _, f := range p.toDelete {
		name := fsm.FoldPath(f.Path)
		dirs[path.Dir(name)], extensions[path.Ext(name)] = true, true
	}
	i := slices.IndexFunc(p.files, func(f localFile) bool {
		name := fsm.FoldPath(f.path)
		// An unreadable file or a live database may be skipped every time, so it must not block every upload of its directory.
		written := f.busy == busyChanged || f.busy == busyOpen
		return f.busy != "" && f.old == nil && (extensions[path.Ext(name)] || written && dirs[path.Dir(name)])
	})
	if i < 0 {
		return nil
	}
	state := "nothing was changed"
	if begun {
		state = "nothing was deleted, but the earlier parts are published"
	}
	return command.Failed("run the command again when the file is complete and readable, or name it in "+glob.IgnoreFile+"; "+state,
		"cannot upload %s (%s), which may replace files that --delete would remove", p.files[i].name, p.files[i].busy)
}

// batchesOf splits files into batches, so that an interruption loses at most one batch. It always returns at least one.
func batchesOf(files []*localFile) [][]*localFile {
	const most = 8 << 30 // bytes
	var out [][]*localFile
	var part []*localFile
	var bytes int64
	for _, f := range files {
		// A file that exceeds the limit by itself gets a batch of its own.
		if len(part) == fsm.MaxPublished || len(part) > 0 && bytes+f.info.Size() > most {
			out, part, bytes = append(out, part), nil, 0
		}
		part = append(part, f)
		bytes += f.info.Size()
	}
	return append(out, part)
}

// putResult prints what was uploaded, whether the directory and the library now match, and which files were skipped.
func putResult(c *command.Call, p uploadPlan, out changeResult) error {
	var busy []string
	for i := range p.files {
		if f := &p.files[i]; f.busy != "" {
			out.Busy = append(out.Busy, busyFile{f.name, f.busy})
			busy = append(busy, "\n  "+output.Printable(f.name)+": "+f.busy)
		}
	}
	// Compare an uploaded directory with the library. Skip that if changes were found but not published, as in a dry run, because the two
	// are then known to differ.
	if p.dir != "" && (out.Published != nil || len(out.Changes) == 0) {
		now, err := findCurrent(c, p.existing.location)
		if err != nil {
			return fmt.Errorf("compare %s with %s after the upload: %w", p.existing.location, p.dir, err)
		}
		out.Equal = p.equal(now)
	}
	switch err := emitChanged(c, out); {
	case err == nil && out.Equal != nil && out.Equal.overtaken && c.CLI.Bool("delete"):
		return command.Failed("wait until the other upload or task has ended, and run the command again",
			"%s does not match %s, because something else has changed it meanwhile", p.existing.location, p.dir)
	case err != nil || len(busy) == 0:
		return err
	}
	return command.NewFailure(command.ExitIncomplete, fmt.Errorf("%s skipped:%s", output.Plural(len(busy), "file"),
		strings.Join(busy, "")), "run the command again when these files are no longer in use")
}

// comparison is the result of comparing the contents of a local directory and a library folder.
type comparison struct {
	Place  string `json:"place"` // LIBRARY or LIBRARY/PATH
	Dir    string `json:"dir"`
	Files  int    `json:"files"` // files that are identical in both
	Bytes  int64  `json:"bytes"`
	Differ int    `json:"differ"` // local files that are missing or different in the library
	Others int    `json:"others"` // files that exist only in the library

	overtaken bool // there is a difference that the upload's own plan does not explain
}

// equal compares the local files, as they were read, with the library's current files.
func (p uploadPlan) equal(now selection) *comparison {
	e := comparison{Place: p.existing.String(), Dir: p.dir}
	existing, before := now.byPath(), p.existing.byPath()
	for i := range p.files {
		f := &p.files[i]
		folded := fsm.FoldPath(f.path)
		if is := existing[folded]; is != nil && f.busy == "" && is.Content == f.sent.Content && is.Path == f.own {
			e.Files++
			e.Bytes += is.Size
		} else {
			e.Differ++
			e.overtaken = e.overtaken || f.busy == "" && (is == nil || is.Content != f.sent.Content)
		}
		delete(existing, folded)
	}
	for folded, f := range existing {
		if !ignores(p.library, f.Path) && !isDirectory(*f) && !p.isSpared(f.Path) {
			e.Others++
			e.overtaken = e.overtaken || before[folded] == nil
		}
	}
	return &e
}

// printComparison prints whether the library now matches the directory.
func printComparison(o *output.Printer, e *comparison) {
	size := output.Plural(e.Files, "file") + ", " + output.Bytes(uint64(e.Bytes))
	if e.Differ+e.Others == 0 {
		o.Line("%s has the same %s, as %s", e.Place, size, e.Dir)
		return
	}
	o.Line("%s and %s have %s in common", e.Place, e.Dir, size)
	if e.Differ > 0 {
		o.Line("missing or different in %s: %s", e.Place, output.Plural(e.Differ, "file"))
	}
	if e.Others > 0 {
		o.Line("only in %s: %s, which --delete removes", e.Place, output.Plural(e.Others, "file"))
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
	// An upload that does not increase the usage is accepted even if the library is over its quota.
	if l.Quota == 0 || after <= l.Quota || after <= l.Bytes {
		return nil
	}
	return command.Failed("delete files from the library, or raise the quota with usher library set "+l.Name+
		" --quota SIZE; nothing was changed",
		"library %s would grow to %s, but its quota is %s", l.Name, output.Bytes(uint64(after)), output.Bytes(uint64(l.Quota)))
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
	out.changes = []api.FileChange{
		{Path: f.path, Content: f.sent.Content, Size: f.sent.Size, Executable: f.executable(), Changed: &changed},
	}
	return out
}

// skipReason returns the reason for skipping a file of a directory after err, or "" if err should end the command.
func (p uploadPlan) skipReason(err error) string {
	sharing, locked := syscall.Errno(32), syscall.Errno(33) // Windows error codes
	switch {
	// A single file is never skipped. An unreachable API also ends the command, although the socket's error can look like a file error.
	case p.dir == "", errors.Is(err, api.ErrUnreachable):
		return ""
	case errors.Is(err, folder.ErrJournal):
		return folder.ErrJournal.Error()
	case errors.Is(err, errFileChanged):
		return busyChanged
	case errors.Is(err, fs.ErrNotExist):
		return "was deleted meanwhile"
	case errors.Is(err, fs.ErrPermission): // file servers also return this for a locked byte range
		return "cannot be read by this user, or is locked"
	case errors.Is(err, errFileWritten), errors.Is(err, syscall.EBUSY), errors.Is(err, syscall.ETXTBSY),
		runtime.GOOS == "windows" && (errors.Is(err, sharing) || errors.Is(err, locked)):
		return busyOpen
	}
	return ""
}

// The reasons for skipping a file that is being written.
const (
	busyChanged = "changed while it was read"
	busyOpen    = "is open in another program"
)

var (
	errFileChanged = errors.New("it changed while it was read")
	errFileWritten = errors.New("another program has it open for writing")
)

func isJournal(name string) bool {
	if folder.DatabaseOf(name) == name {
		return false
	}
	is, _ := folder.Journaled(name)
	return is
}

// checkJournal fails if a file is a database that is incomplete without its journal, or such a journal.
func checkJournal(name string) error {
	const next = "close the database, or upload a copy made with VACUUM INTO; nothing was changed in the library"
	switch is, has := folder.Journaled(name); {
	case is:
		return command.Failed(next, "%s belongs to a database on this machine, and would damage it on others", name)
	case has:
		return command.Failed(next, "%s: %w", name, folder.ErrJournal)
	}
	return nil
}

// unchanged reports whether a file still has the same size and modification time.
func unchanged(before, now fs.FileInfo) bool {
	return now.Size() == before.Size() && now.ModTime().Equal(before.ModTime())
}

// markUnchanged marks the local files that are identical to the library's. It reads a file only if the sizes match.
func markUnchanged(c *command.Call, p uploadPlan) error {
	var equal []*localFile
	var bytes int64
	old := p.existing.byPath()
	for i := range p.files {
		f := &p.files[i]
		f.old = old[fsm.FoldPath(f.path)]
		if err := checkJournal(f.name); err != nil {
			if f.busy = p.skipReason(err); f.busy == "" {
				return err
			}
			continue
		}
		if f.old == nil {
			continue
		}
		if p.renames == nil {
			f.path = f.old.Path
		}
		if f.old.Size == f.info.Size() {
			equal = append(equal, f)
			bytes += f.old.Size
		}
	}
	m := newMeter(c.Program, "compared", len(equal), bytes)
	defer m.done()
	return inParallel(c.Ctx, runtime.GOMAXPROCS(0), equal, func(_ context.Context, at **localFile) error {
		defer m.add(1, 0)
		f := *at
		id, err := hashFile(c, f.name, m)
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
