package apps

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/fsm"
)

const (
	scanEvery   = 5 * time.Second // a change that the agent reports causes an earlier scan
	settleTime  = time.Second     // how long a folder must be unchanged before it is copied
	copyRetry   = time.Minute
	leastPause  = 50 * time.Millisecond // between two scans
	maxAppFiles = 100_000
	maxAppBytes = 4 << 30
)

var errChanged = errors.New("the folder changed while it was copied")

// scanner turns changed folders into versions, which it keeps in versionsDir as NUMBER-ID-APP. It belongs to one goroutine.
type scanner struct {
	*Server
	folders  map[string]*folder
	number   int // number of the last stored version
	warnings map[string]bool

	repairAt  time.Time // see repairData
	writtenAt time.Time // when scanWritten has last run
}

// folder is what the last scan found in an app's folder.
type folder struct {
	files  []file
	due    time.Time // when to copy it
	copied bool
}

type file struct {
	path string
	fs.FileInfo
}

// newScanner returns a scanner, and loads the copies of apps that an earlier run of the engine has stored. An app whose latest deployment
// failed can therefore still run its previous version after a restart.
func newScanner(s *Server) *scanner {
	c := &scanner{Server: s, folders: map[string]*folder{}, warnings: map[string]bool{}}
	for _, dir := range c.stored(versionsDir) {
		parts := strings.SplitN(filepath.Base(dir), "-", 3)
		number, _ := strconv.Atoi(parts[0])
		c.number = max(c.number, number)
		// Do not parse a copy that was never accepted, because it may have crashed the earlier engine.
		if len(parts) != 3 || !intact(dir, parts[1]) {
			continue
		}
		if set, err := s.o.Config.inspect(dir); err == nil {
			if a, v := c.app(parts[2]), (&version{id: parts[1], dir: dir, settings: set}); c.findPackages(a, v) == nil {
				v.recallSession(len(a.versions) > 0)
				a.receive(v)
			}
		}
	}
	for _, a := range s.apps {
		s.loadLog(a)
		s.loadRefusal(a)
	}
	return c
}

// intact reports whether a stored version still has its ID. Copies are not synced, so a power failure can damage them.
func intact(dir, id string) bool {
	now, _ := idOf(dir) // After an error, it is empty.
	return now == id
}

func (c *scanner) stored(sub string) (dirs []string) {
	entries, err := os.ReadDir(filepath.Join(c.o.StateDir, sub))
	c.warnOnce(err, "cannot read the state directory")
	for _, e := range entries {
		dirs = append(dirs, filepath.Join(c.o.StateDir, sub, e.Name()))
	}
	return dirs
}

// app returns the app of a folder, creating it if necessary. The caller holds the lock.
func (c *scanner) app(name string) *app {
	if c.apps[name] == nil {
		c.apps[name] = &app{name: name, sessions: map[string]*session{}, updating: true}
	}
	c.apps[name].removed = false
	return c.apps[name]
}

func (c *scanner) warnOnce(err error, message string) {
	if err != nil && !c.warnings[message] {
		c.o.Log.Warn().Err(err).Msg(message)
	}
	c.warnings[message] = err != nil
}

func (s *Server) requestScan() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

func (c *scanner) run() {
	for {
		began := time.Now()
		c.scan()
		c.scanData()
		c.sweep()
		c.sweepPackages()

		next := scanEvery
		c.update(func() {
			c.scanned = began
			for _, a := range c.apps {
				c.advanceTrials(a) // They wait for a scan.
				if a.updating {
					next = settleTime
				}
			}
		})
		c.repairData()
		c.scanWritten()

		// However often scans are requested, short ones take only a tenth of the time.
		pause := min(max(10*time.Since(began), leastPause), settleTime)
		if cadence.Sleep(c.ctx, pause) != nil {
			return
		}
		select {
		case <-time.After(next - pause):
		case <-c.wake:
		case <-c.ctx.Done():
			return
		}
	}
}

func (c *scanner) scan() {
	entries, err := os.ReadDir(c.o.Dir)
	c.warnOnce(err, "cannot read the directory of apps; waiting for it")
	if err != nil {
		return
	}
	found := map[string]bool{}
	for _, e := range entries {
		name := e.Name()
		if info, err := os.Stat(filepath.Join(c.o.Dir, name)); err == nil && info.IsDir() && isAppName(name) && c.ctx.Err() == nil {
			found[name] = c.examine(name)
		}
	}
	var known []string
	c.locked(func() { known = names(c.apps) })
	for _, name := range known {
		if found[name] || c.ctx.Err() != nil || c.incomplete(name) {
			continue
		}
		// Keep the app if its folder has files after all, which happens when an update has just ended.
		if files, err := listFiles(filepath.Join(c.o.Dir, name)); len(files) > 0 && err == nil {
			continue
		}
		delete(c.folders, name)
		c.locked(func() {
			if a := c.apps[name]; a != nil {
				a.removed, a.updating, a.versions = true, false, nil
				a.awaiting = nil
				a.outdate(0)
			}
		})
	}
}

func isAppName(name string) bool {
	return name[0] != '.' && name[0] != '_' && name != "lost+found" && name == oneLine(name, engine.MaxDocumentKey)
}

// incomplete reports whether the library is updating a folder. The agent lists the folder in .usher/updating from before it changes the
// first file until the last one has arrived.
func (c *scanner) incomplete(name string) bool {
	list, err := readFile(filepath.Join(c.o.Dir, fsm.OwnFolder, "updating"))
	if errors.Is(err, fs.ErrNotExist) {
		return false
	}
	c.warnOnce(err, "cannot tell whether a deployment is complete; run chmod g+x on the library's .usher directory")
	return err == nil && (len(list) == 0 || strings.Contains("\n"+string(list), "\n"+name+"\n"))
}

// examine copies a folder if it has changed and is complete. It returns false if the folder has no files.
func (c *scanner) examine(name string) bool {
	files, err := listFiles(filepath.Join(c.o.Dir, name))
	if err == nil && len(files) == 0 {
		return false
	}
	var a *app
	c.locked(func() { a = c.app(name) })
	f := c.folders[name]

	// New output need not settle, because the library replaces that one file atomically.
	changedSinceCopy := f != nil && f.copied && !sameFiles(f.files, files)
	hasNewOutput := changedSinceCopy && sameFiles(withoutArchive(f.files), withoutArchive(files))
	if hasNewOutput {
		f = &folder{files: files}
		c.folders[name] = f
	}

	switch {
	case f == nil || !sameFiles(f.files, files):
		c.folders[name], err = &folder{files: files, due: time.Now().Add(settleTime)}, errChanged
	case err != nil:
		f.copied = false
	case f.copied || time.Now().Before(f.due):
		return true
	case c.incomplete(name):
		err = errChanged
		if hasNewOutput { // The agent announces a file just before it marks the folder as complete.
			c.requestScan()
		}
	default:
		err = c.deploy(a, f)
	}
	c.record(a, err)
	c.locked(func() { a.files = c.folders[name].files })
	return true
}

// record notes the result of examining an app's folder.
func (c *scanner) record(a *app, err error) {
	problem, was := "", ""
	if errors.Is(err, errChanged) {
		c.locked(func() { a.updating = true })
		return
	} else if err != nil {
		problem = oneLine(err.Error(), maxLine)
	}
	c.update(func() { was, a.problem, a.updating = a.problem, problem, false })
	if problem != "" && problem != was {
		a.log.add("usher: " + problem)
		c.o.Log.Warn().Str(logs.Document, a.name).Err(err).Msg("cannot deploy the app")
	}
}

// deploy copies an app's folder and makes the copy the app's newest version. f.files was listed before the library reported the folder as
// complete. deploy lists the files again after copying, and fails with errChanged if the lists differ, because the copy might then mix
// old and new files.
func (c *scanner) deploy(a *app, f *folder) error {
	if name := strings.ToLower(a.name); name == "usher" || strings.ContainsAny(name, `;%\`) || strings.Contains(name, ".well-known") {
		return errors.New(`rename the folder: an app cannot be named usher, or have ; % \ or .well-known in its name`)
	}
	from, temp := filepath.Join(c.o.Dir, a.name), filepath.Join(c.o.StateDir, versionsDir, "incoming")
	c.remove(temp)
	id, err := c.copyWithOutput(a, temp, from, f.files)
	if after, _ := listFiles(from); !sameFiles(f.files, after) {
		return errChanged
	}
	if f.due = time.Now().Add(copyRetry); err != nil {
		return fmt.Errorf("copy the app: %w", err)
	}
	set, err := c.o.Config.inspect(temp)
	c.locked(func() { f.copied = err != nil || a.isCurrent(id) })
	if f.copied {
		return err
	}
	c.number++
	v := &version{id: id, settings: set, dir: filepath.Join(filepath.Dir(temp), fmt.Sprintf("%09d-%s-%s", c.number, id, a.name))}
	if err := os.Rename(temp, v.dir); err != nil {
		return err
	}
	if err := c.findPackages(a, v); err != nil {
		return err
	}
	f.copied = true
	c.update(func() {
		a.receive(v)
		if v.Refresh != nil { // New output does not wait for maintain.
			c.adjust(a, time.Now())
		}
	})
	return nil
}

// sweep deletes the copies of dropped versions, and the logs, refusals and homes of removed apps. A later app of the same name would
// otherwise find the credentials and startup files in that home. Processes have their own copies, unless they are static.
func (c *scanner) sweep() {
	needed := map[string]bool{}
	c.locked(func() {
		for _, a := range c.apps {
			for _, v := range a.allVersions() {
				needed[v.dir], needed[v.dir+failedSuffix], needed[c.discardedMark(a.name, v)] = true, true, true
			}
			for _, p := range a.processes {
				needed[p.version.dir] = needed[p.version.dir] || p.version.static
			}
			newer, older := c.logFiles(a.name)
			needed[newer], needed[older], needed[filepath.Join(c.o.StateDir, homesDir, a.name)] = true, true, true
			needed[c.refusalFile(a)] = true
		}
	})

	stored := slices.Concat(c.stored(versionsDir), c.stored(logsDir), c.stored(homesDir), c.stored(refusedDir), c.stored(discardedDir))
	for _, dir := range stored {
		if !needed[dir] {
			c.remove(dir)
		}
	}
}

// listFiles returns the regular files that belong to the app in dir, in a fixed order.
func listFiles(dir string) ([]file, error) { return listUpTo(dir, maxAppFiles, maxAppBytes) }

func listUpTo(dir string, maxFiles int, maxBytes int64) (files []file, err error) {
	var total int64
	err = fs.WalkDir(os.DirFS(dir), ".", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && (path == ".git" || glob.Generated(path)):
			return fs.SkipDir
		case !d.Type().IsRegular():
			return nil
		}
		info, err := d.Info()
		if err != nil {
			return err
		}
		if total += info.Size(); total > maxBytes || len(files) == maxFiles {
			return fmt.Errorf("the app has more than %d files or %d GiB; move its data to another library", maxAppFiles, maxAppBytes>>30)
		}
		files = append(files, file{path, info})
		return nil
	})
	return files, err
}

func sameFiles(a, b []file) bool {
	return slices.EqualFunc(a, b, func(x, y file) bool {
		return x.path == y.path && x.Size() == y.Size() && x.Mode() == y.Mode() && x.ModTime().Equal(y.ModTime()) &&
			os.SameFile(x.FileInfo, y.FileInfo)
	})
}

// copyFiles copies files, and returns an ID that depends only on their names and contents, so that it is the same on all nodes.
// If to is empty, it only computes the ID.
func copyFiles(to, from string, files []file) (string, error) {
	sum := sha256.New()
	for _, f := range files {
		fmt.Fprintf(sum, "%q %d %o\n", f.path, f.Size(), f.Mode()&0o100)
		if err := copyFile(to, from, f, sum); err != nil {
			return "", err
		}
	}
	return fmt.Sprintf("%x", sum.Sum(nil)[:4]), nil
}

func copyFile(to, from string, f file, sum io.Writer) error {
	in, err := os.OpenInRoot(from, f.path)
	if err != nil {
		return err
	}
	defer in.Close()
	if to == "" {
		_, err = io.CopyN(sum, in, f.Size())
		return err
	}
	name := filepath.Join(to, f.path)
	if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
		return err
	}
	out, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600|f.Mode()&0o100)
	if err != nil {
		return err
	}
	_, err = io.CopyN(io.MultiWriter(out, sum), in, f.Size())
	return errors.Join(err, out.Close(), os.Chtimes(name, f.ModTime(), f.ModTime()))
}
