package apps

import (
	"cmp"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/engine"
)

// This file handles a process's copy of the app, which is deleted when it stops. What the process has written there is kept for a while.

// Entries of a process's directory.
const (
	copyDir     = "app"
	readOnlyDir = "read-only"
	copiedFile  = "copied.json"
)

// What R writes by itself. A read-only copy has a substitute for each.
const (
	plotsFile     = "Rplots.pdf" // for any plot without a device
	shinyCacheDir = "app_cache"  // for Shiny's compiled themes
)

const homeText = "HOME is not replicated; with data: true in " + settingsFile + ", save these in USHER_APP_DATA instead: "

const (
	writtenDir      = "app-written"   // in Options.StateDir; it has APP/TIME-PROCESS/PATH
	discardedDir    = "app-discarded" // in Options.StateDir; see discardedMark
	writtenLayout   = "2006-01-02T15.04.05Z"
	keepWrittenFor  = 7 * 24 * time.Hour
	maxWrittenBytes = 1 << 30 // per app, besides the latest set
	writtenEvery    = time.Minute
)

//go:embed launch_*.R launch_writes.py
var launcherFiles embed.FS

// copyVersion copies a process's version to work. Beside it, it puts launcherFiles, and links to the shared folders, so that
// paths such as ../_shared work as in the library.
func (s *Server) copyVersion(p *process, work string) error {
	files, err := listFiles(p.version.dir)
	if err != nil {
		return err
	}
	if err := s.copyListed(p, work, files); err != nil {
		return err
	}
	if s.isReadOnly(p.version) { // Without a record, nothing looks for written files.
		return nil
	}
	return recordCopy(p)
}

// copyListed is copyVersion for some of the files. What the process writes is not kept.
func (s *Server) copyListed(p *process, work string, files []file) error {
	if err := cmp.Or(os.MkdirAll(work, 0o700), os.CopyFS(filepath.Dir(work), launcherFiles)); err != nil {
		return err
	}

	p.noteTimes(files)
	if !p.version.keepsData() { // Otherwise installCode copies the files later.
		if err := s.placeFiles(p.version, work, filepath.Join(p.dir, readOnlyDir), files); err != nil {
			return err
		}
	}

	for _, dir := range s.sharedFolders() {
		// Windows needs a privilege for links, and most apps can do without them.
		if err := os.Symlink(dir, filepath.Join(work, "..", filepath.Base(dir))); err != nil {
			p.app.log.add("usher: a shared folder is not available: " + oneLine(err.Error(), maxLine))
		}
	}
	return nil
}

// noteTimes records the modification times of the files that a process has been given.
func (p *process) noteTimes(files []file) {
	times := map[int64]bool{}
	for _, f := range files {
		times[f.ModTime().Unix()] = true
	}
	p.modified.Store(&times)
}

// hasFileOf reports whether a process has been given a file with a modification time.
func (p *process) hasFileOf(at time.Time) bool { return (*p.modified.Load())[at.Unix()] }

// placeFiles copies some of a version's files to work. Those that are read-only become links to files in targets, if possible.
func (s *Server) placeFiles(v *version, work, targets string, files []file) error {
	readOnly, _ := glob.ParsePatterns(v.ReadOnly) // parseSettings has validated them.
	for _, f := range files {
		from, to, mode := filepath.Join(v.dir, f.path), filepath.Join(work, f.path), 0o666|f.Mode()&0o100
		if err := os.MkdirAll(filepath.Dir(to), 0o777); err != nil { //nolint:gosec // The app may copy it, with its mode, to its data.
			return err
		}
		if readOnly.Selects(f.path) {
			mode &^= 0o222
			// The targets keep their paths, because programs resolve a link and then look for related files, such as a shapefile's.
			if s.canShare() && share(to, from, filepath.Join(targets, f.path), mode) == nil {
				continue
			}
		}
		if err := cmp.Or(clone(to, from, mode), os.Chtimes(to, f.ModTime(), f.ModTime())); err != nil {
			return err
		}
	}
	return nil
}

// canShare reports whether a process is unable to write to a file that share has given it. Root ignores a file's mode.
func (s *Server) canShare() bool {
	return s.isolation.Has(engine.RuleTruncation) || s.o.system.userID() > 0
}

// share makes to a symbolic link to link, a new hard link of from. The hard link keeps the file after its version is deleted. It is
// outside of the app's copy, because an isolated process could otherwise restore the permission to write it.
func share(to, from, link string, mode fs.FileMode) error {
	if err := cmp.Or(os.MkdirAll(filepath.Dir(link), 0o700), os.Chmod(from, mode), os.Link(from, link)); err != nil {
		return err
	}
	return os.Symlink(link, to)
}

// clone copies a file. On Linux, io.Copy calls copy_file_range, which makes a reflink if the file system has them.
func clone(to, from string, mode fs.FileMode) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, out.Close())
}

// sharedFolders returns the paths of the library's top-level folders that hold code or data for all apps.
func (s *Server) sharedFolders() (dirs []string) {
	entries, _ := os.ReadDir(s.o.Dir) // The scanner reports an error.
	for _, e := range entries {
		if e.IsDir() && e.Name()[0] == '_' {
			dirs = append(dirs, filepath.Join(s.o.Dir, e.Name()))
		}
	}
	return dirs
}

// prepareShiny gives a Shiny app a lasting place for bookmarks. data is the app's folder for USHER_APP_DATA, which need not exist.
func (s *Server) prepareShiny(p *process, cmd *exec.Cmd, data string) {
	const name = "shiny_bookmarks"
	kind, onNode := p.version.Kind, filepath.Join(s.o.StateDir, bookmarksDir, p.app.name)
	cmd.Env = append(cmd.Env, "USHER_APP_BOOKMARKS="+onNode)
	command := s.o.Config.Kinds[kind].Command
	if p.version.keepsData() || slices.Equal(command, standardKinds()[kind].Command) ||
		!strings.Contains(strings.ToLower(fmt.Sprint(kind, command)), "shiny") {
		return
	}
	// Without a launcher, Shiny saves bookmarks in the app's directory. If the link fails, noteWritten reports them.
	replicated, used := filepath.Join(data, name), filepath.Join(cmd.Dir, name)
	_ = os.Mkdir(replicated, 0o770) //nolint:gosec // The agent's group must replicate it.
	switch {
	case isDir(replicated):
		_ = os.Symlink(replicated, used)
	case s.isReadOnly(p.version): // The saved ones still open.
		_ = os.CopyFS(used, os.DirFS(onNode))
	default:
		_ = os.MkdirAll(onNode, 0o700)
		_ = os.Symlink(onNode, used)
	}
}

func isDir(name string) bool {
	info, err := os.Stat(name)
	return err == nil && info.IsDir()
}

// copied lists the files of a process's copy at its start.
type copied struct {
	App        string              `json:"app"`
	Disposable bool                `json:"disposable"` // the app has data: false
	HasScript  bool                `json:"has_script"`
	Files      map[string][2]int64 `json:"files"` // the size and modification time
}

func stampOf(f file) [2]int64 { return [2]int64{f.Size(), f.ModTime().UnixNano()} }

// recordCopy writes copiedFile, so that even the next engine can tell what the process has written.
func recordCopy(p *process) error {
	files, err := listFiles(filepath.Join(p.dir, copyDir))
	c := copied{App: p.app.name, Disposable: p.version.Data != nil, HasScript: p.version.Refresh != nil, Files: map[string][2]int64{}}
	for _, f := range files {
		c.Files[f.path] = stampOf(f)
	}
	return cmp.Or(err, os.WriteFile(filepath.Join(p.dir, copiedFile), encode(c), 0o600))
}

// writtenIn returns the files that the process with the given directory has written into its copy.
func writtenIn(dir string) (c copied, written []string) {
	text, err := durable.ReadStart(filepath.Join(dir, copiedFile), maxRecord)
	if err != nil || json.Unmarshal(text, &c) != nil {
		return c, nil
	}
	files, _ := listUpTo(filepath.Join(dir, copyDir), 10*maxAppFiles, math.MaxInt64) // After an error, the list is merely incomplete.

	// The next run replaces the output anyway, and merely reading a SQLite database can write beside it.
	if c.HasScript {
		files = withoutOutput(files)
	}

	for _, f := range files {
		isByproduct := f.path == plotsFile || strings.Contains("/"+filepath.ToSlash(f.path), "/"+shinyCacheDir+"/sass/")
		if c.Files[f.path] != stampOf(f) && !isByproduct {
			written = append(written, f.path)
		}
	}
	return c, written
}

// keepWritten moves the files that a process has written to writtenDir. It returns them, and their new directory, if any.
func (s *Server) keepWritten(dir string) (written []string, to string) {
	unlock(dir)
	c, written := writtenIn(dir)
	if len(written) == 0 || c.Disposable {
		return written, ""
	}
	all := filepath.Join(s.o.StateDir, writtenDir, c.App)
	s.limitWritten(all)
	to = filepath.Join(all, time.Now().UTC().Format(writtenLayout)+"-"+filepath.Base(dir))
	var err error
	for _, name := range written {
		target := filepath.Join(to, name)
		err = cmp.Or(os.MkdirAll(filepath.Dir(target), 0o700), os.Rename(filepath.Join(dir, copyDir, name), target), err)
	}
	if err != nil {
		s.o.Log.Warn().Err(err).Str(logs.Document, c.App).Msg("cannot keep all files that a process wrote")
	}
	return written, to
}

// savedFiles returns the folders with files that an app has saved, and would not find once it has data: true. For a running process,
// it gives the pattern of the folder that keepWritten will create. needsData is engine.Trial.NeedsData. It returns nothing if the app has
// that line already.
func (s *Server) savedFiles(name string) (folders []string, needsData bool) {
	var running []*process
	var v *version
	var hasFolder bool
	s.locked(func() {
		if a := s.apps[name]; a != nil {
			v, hasFolder = a.candidate(), a.hasFolder
			running = slices.Clone(a.launched)
		}
	})
	if v == nil || v.keepsData() {
		return nil, false
	}

	all := filepath.Join(s.o.StateDir, writtenDir, name)
	sets, _ := os.ReadDir(all) // The directory may not exist.
	for _, set := range sets {
		folders = append(folders, filepath.Join(all, set.Name()))
	}

	// Disposable files count only against the code that wrote them, so that an author who has moved the writes can drop data: false.
	discards := isDir(s.discardedMark(name, v))
	for _, p := range running {
		if c, written := writtenIn(p.dir); len(written) > 0 && !c.Disposable {
			folders = append(folders, filepath.Join(all, "*-"+filepath.Base(p.dir)))
		} else if len(written) > 0 && p.version.codeID() == v.codeID() {
			discards = true
		}
	}

	hasWritten := len(folders) > 0 || discards
	hasSaved := hasWritten || !hasFolder && s.hasBookmarks(name)
	return folders, hasSaved && s.needsData(v)
}

// discardedMark returns the name of an empty directory that exists once a version's code has written files that were discarded.
func (s *Server) discardedMark(app string, v *version) string {
	return filepath.Join(s.o.StateDir, discardedDir, v.codeID()+"-"+app)
}

// limitWritten deletes the oldest sets of an app's written files beyond maxWrittenBytes.
func (s *Server) limitWritten(dir string) {
	sets, _ := os.ReadDir(dir) // The directory may not exist.
	var total int64
	for _, set := range slices.Backward(sets) {
		files, _ := listUpTo(filepath.Join(dir, set.Name()), maxAppFiles, math.MaxInt64)
		for _, f := range files {
			total += f.Size()
		}
		if total > maxWrittenBytes {
			s.o.Log.Warn().Str("folder", filepath.Join(dir, set.Name())).Msg("deleting an app's oldest written files to save space")
			s.remove(filepath.Join(dir, set.Name()))
		}
	}
}

// noteWritten keeps what a process that has exited has written into its copy, and says so.
func (s *Server) noteWritten(p *process, out *output, log zerolog.Logger) {
	switch written, to := s.keepWritten(p.dir); {
	case to != "":
		const text = "add data: true to %s to keep the files that the app writes; %s has these for a week: %s"
		out.note(oneLine(fmt.Sprintf(text, settingsFile, to, strings.Join(written, ", ")), maxLine))
		log.Warn().Int("files", len(written)).Str("folder", to).Msg("set aside the files that a process wrote into its copy of the app")
		s.locked(func() { p.app.wrote = true })
	case len(written) > 0:
		out.note(oneLine("discarding what the process wrote into its copy of the app: "+strings.Join(written, ", "), maxLine))
		_ = os.Mkdir(s.discardedMark(p.app.name, p.version), 0o700) // After an error, a deployment may drop data: false.
	}
}

// scanWritten deletes the written files that have been kept for long enough, and finds the apps that have others, or bookmarks
// that only this node has. It includes running processes, so that the warning comes before their files are set aside.
func (c *scanner) scanWritten() {
	began := time.Now()
	if began.Sub(c.writtenAt) < writtenEvery {
		return
	}
	wrote, top := map[string]bool{}, filepath.Join(c.o.StateDir, writtenDir)
	sets, _ := fs.Glob(os.DirFS(top), "*/*") // The pattern is valid.
	for _, set := range sets {
		app, name, _ := strings.Cut(set, "/")
		if at, err := time.Parse(writtenLayout, name[:min(len(name), len(writtenLayout))]); err == nil && began.Sub(at) > keepWrittenFor {
			c.remove(filepath.Join(top, set))
		} else {
			wrote[app] = true
		}
	}
	for _, a := range c.allApps() { // Only this goroutine changes hasFolder.
		saved := savedIn(filepath.Join(c.o.StateDir, homesDir, a.name))
		if len(saved) > 0 && !a.usesHome {
			a.log.add(oneLine("usher: "+homeText+strings.Join(saved, ", "), maxLine))
		}

		a.usesHome = len(saved) > 0
		hasLocalBookmarks := !a.hasFolder && c.hasBookmarks(a.name)
		wrote[a.name] = wrote[a.name] || a.usesHome || hasLocalBookmarks
	}
	var running []*process
	c.locked(func() { running = c.processes() })
	for _, p := range running {
		if !p.wrote && !wrote[p.app.name] && p.version.Data == nil {
			_, written := writtenIn(p.dir)
			if p.wrote = len(written) > 0; p.wrote {
				p.app.log.add(oneLine("usher: a process has written into its copy of the app: "+strings.Join(written, ", "), maxLine))
			}
		}
		wrote[p.app.name] = wrote[p.app.name] || p.wrote
	}
	c.locked(func() {
		for name, a := range c.apps {
			a.wrote = wrote[name]
		}
	})
	c.writtenAt = began
}

// hasBookmarks reports whether an app has saved bookmarks on this node only.
func (s *Server) hasBookmarks(app string) bool {
	bookmarks, _ := os.ReadDir(filepath.Join(s.o.StateDir, bookmarksDir, app)) // Most apps have no such directory.
	return len(bookmarks) > 0
}

// savedIn returns the entries of an app's HOME that probably hold its data. Other hidden ones are usually caches and settings of libraries.
func savedIn(home string) (saved []string) {
	for _, pattern := range []string{"[^.]*", ".local/share/*"} {
		found, _ := fs.Glob(os.DirFS(home), pattern) // The pattern is valid.
		saved = append(saved, found...)
	}
	return slices.DeleteFunc(saved, func(name string) bool { return name == ".local/share/jupyter" })
}
