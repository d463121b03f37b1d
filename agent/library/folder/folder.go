package folder

import (
	"bytes"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"
	"go.etcd.io/bbolt"

	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/library/content"
)

// Paths of usher's own files, relative to the folder.
const (
	own      = ".usher"
	marker   = own + "/library"
	indexDB  = own + "/index.db"
	incoming = own + "/incoming"
	swap     = own + "/swap"
	past     = own + "/past"
	blocks   = own + "/blocks"
	aside    = own + "/aside"
	undone   = own + "/undone"
	updating = own + "/updating"
)

// ownMode is the mode of .usher. It lets the group read the file .usher/updating. Everything else in the directory is private.
const ownMode = 0o710

// File is a version of a file as recorded in the cluster state.
type File struct {
	Path       string `json:"path"`
	Revision   uint64 `json:"revision"`
	Deleted    bool   `json:"deleted,omitempty"`
	Executable bool   `json:"executable,omitempty"`
	Content    content.ID
	Size       int64     `json:"size"`
	Changed    time.Time `json:"changed"`
	Since      uint64    `json:"since,omitempty"` // see fsm.Version
	From       uint64    `json:"-"`               // number of the disk that published it
	Taken      Stat      `json:"-"`               // the file's metadata when Take copied it
	Closed     bool      `json:"-"`               // no writer can have left the copy incomplete
	Waits      bool      `json:"-"`               // it is not installed, because a local program has a file open
	Lacks      bool      `json:"-"`               // it is not installed, because its content is missing
	Held       bool      `json:"-"`               // Put must not install it yet
	Declared   bool      `json:"-"`               // a run may write the file, so Put sets Held if the file is changed or open
	KeepIn     string    `json:"-"`               // where Put keeps a displaced file that is no version; see Keeping
	Change     int       `json:"-"`               // Put installs the versions with the same number together; 0 for a version on its own

	merged *merge // set if Take has applied a write-ahead log
}

// Config identifies a folder and its library.
type Config struct {
	Dir     string
	Library uint64 // the library's ID
	// Born is the library's creation time in nanoseconds. It distinguishes libraries of different clusters that have the same ID.
	Born int64
	Name string // the library's display name
	// Disk identifies the folder that this node previously used for the library. It is zero if there was none.
	Disk Disk
	// Adopt allows Open to take over a folder that has files but no marker, or that belonged to another node.
	Adopt bool
	Now   func() time.Time
	Log   zerolog.Logger
	// Document returns the document of a file with one writer, and "" for any other file. Such a file counts as a database whatever its
	// name, and is not installed while an engine has the document's lock. It may be nil.
	Document func(path string) string
	// Escapes reports whether the library needs a name in one of its directories escaped. It may be nil.
	Escapes func(dir, name string) bool
	// Ignores reports whether the library leaves out a path. It may be nil.
	Ignores func(path string) bool
	// Reclaim is called before a write is refused for lack of space. It may call DropSpares of any folder, and may be nil.
	Reclaim func()
	// Recovering is called before Open finishes a change that a crash has interrupted. It may be nil.
	Recovering func()
	// Locked reports whether another program keeps a file from being replaced. If it is nil, Open uses the system's check, if any.
	Locked func(path string) bool
	// Writers checks whether a file is open for writing. If it is nil, Open uses WritersOf.
	Writers func(*os.File) Writers
	// Space returns the free and total bytes of a directory's disk. If it is nil, Open asks the system.
	Space func(dir string) (free, total int64, err error)

	step  func() // test hook, called before each change to the disk
	steps bool   // for tests: act as if the system had no atomic exchange
}

// Disk is the random ID of a folder. It is assigned when Open first claims the folder, so copies made before that get different
// IDs.
type Disk [16]byte

// String returns the ID in hexadecimal.
func (d Disk) String() string { return hex.EncodeToString(d[:]) }

// Errors with which Open refuses a folder. In these cases it has not changed the folder.
var (
	// ErrNotMounted means that a folder that used to hold the library is empty, probably because its disk is not mounted.
	ErrNotMounted = errors.New("the folder used to hold the library but is now empty: is its disk mounted?")
	// ErrNotEmpty means that the folder contains files of unknown origin.
	ErrNotEmpty = errors.New("the folder contains files that do not belong to the library")
	// ErrOther means that the folder belongs to another library.
	ErrOther = errors.New("the folder belongs to another library")
	// ErrInUse means that another process has the folder open.
	ErrInUse = errors.New("another agent uses the folder")
)

// ErrOwnRemoved means that an open folder is still at its place, but a program has removed or replaced usher's own files.
var ErrOwnRemoved = errors.New(own + " was removed or replaced")

// Folder is an open folder. It is safe for concurrent use.
type Folder struct {
	cfg  Config
	root *tree
	disk Disk
	idx  *index

	// sweeping is locked before mu.
	sweeping sync.RWMutex    // held by Sweep, so that it cannot remove content while Keep is confirming it
	mu       sync.Mutex      // held while files are installed or removed
	placed   map[string]bool // paths installed since the last Watcher.Scan; nil without a Watcher

	moving sync.RWMutex          // held while a file is renamed; guards moved
	moved  map[content.ID]record // content that Put has moved but not yet recorded in the index

	sparing  sync.Mutex // keeps a run from beginning during DropSpares; locked after mu and before moving
	noSpares bool       // guarded by sparing: DropSpares has left none, and no run has ended since

	interrupted atomic.Bool

	syncing   sync.Mutex // held while syncing unsynced, so that Keep waits for a sync in progress
	receiving sync.Mutex
	writing   map[content.ID]chan struct{} // content being received; the channel is closed when that ends
	unsynced  []string                     // files in incoming that may not be durable yet
}

// markerFile is the content of the marker file.
type markerFile struct {
	Note    string `json:"note"`
	Library string `json:"library"`
	ID      uint64 `json:"id"`
	Born    int64  `json:"born"`
	Disk    string `json:"disk"`
}

// Open opens a folder, creating it if necessary, and recovers from any earlier crash. If an operator has to intervene, the error
// wraps ErrNotMounted, ErrNotEmpty, ErrOther or ErrInUse.
func Open(cfg Config) (_ *Folder, err error) {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.step == nil {
		cfg.step = func() {}
	}
	if cfg.Writers == nil {
		cfg.Writers = writersOf
	}
	if cfg.Space == nil {
		cfg.Space = diskSpace
	}
	if err := os.MkdirAll(cfg.Dir, 0o777); err != nil { //nolint:gosec // the parent directory controls access
		return nil, fmt.Errorf("create the folder of library %s: %w", cfg.Name, err)
	}
	root, err := os.OpenRoot(cfg.Dir)
	if err != nil {
		return nil, fmt.Errorf("open the folder of library %s: %w", cfg.Name, err)
	}
	f := &Folder{cfg: cfg, root: &tree{Root: root}, writing: map[content.ID]chan struct{}{}, moved: map[content.ID]record{}}
	defer func() {
		if err != nil {
			err = errors.Join(fmt.Errorf("folder %s: %w", cfg.Dir, err), f.Close())
		}
	}()
	if cfg.Locked == nil {
		f.cfg.Locked = f.lockProbe()
	}
	takes, know, err := f.identify()
	if err != nil {
		return nil, err
	}
	if err := root.MkdirAll(own, ownMode); err != nil {
		return nil, err
	}
	for _, dir := range []string{incoming, swap, past, aside} {
		if err := root.MkdirAll(dir, 0o700); err != nil {
			return nil, err
		}
	}
	if err := f.restrictOwn(); err != nil {
		cfg.Log.Warn().Err(err).Msg("cannot restrict access to " + own + ", so users of the library's folder can read the versions in it")
	}
	// This keeps "git add" and "git clean" away from usher's files. It is optional, so a full disk is no error.
	root.WriteFile(own+"/.gitignore", []byte("*\n"), 0o600) //nolint:errcheck // see above
	if err := f.root.keep(incoming, swap, past); err != nil {
		return nil, err
	}
	if f.idx, err = openIndex(root, know); err != nil {
		return nil, err
	}
	if takes { // Claim the folder only now, because the lock on the index shows that no other agent is using it.
		f.disk = newDisk()
		if err := f.writeMarker(f.disk); err != nil {
			return nil, err
		}
	}
	return f, f.recover()
}

// identify checks which library owns the folder, and fails if this library may not use it. takes is true if Open must write a new marker
// to make it this library's folder. know says how far an existing index can be trusted.
func (f *Folder) identify() (takes bool, know indexTrust, err error) {
	m, err := f.readMarker()
	switch {
	case errors.Is(err, fs.ErrNotExist): // Without a marker, the code below decides by the files that the folder contains.
	case f.cfg.Adopt: // An operator has overruled the marker.
	case err != nil:
		return false, indexValid, err
	case m.ID != f.cfg.Library || m.Born != f.cfg.Born:
		return false, indexValid, fmt.Errorf("%w, %s", ErrOther, m.Library)
	default:
		disk, err := hex.DecodeString(m.Disk)
		if err != nil || len(disk) != len(f.disk) {
			return false, indexValid, fmt.Errorf("%s is damaged: confirm the folder with usher library confirm", marker)
		}
		copy(f.disk[:], disk)
		return false, indexValid, nil
	}
	given := errors.Is(err, fs.ErrNotExist) && f.cfg.Disk == Disk{} // The folder has never held a library.
	empty, err := f.isEmpty()
	switch {
	case err != nil:
		return false, indexValid, err
	case f.cfg.Adopt:
	case !empty && !given:
		return false, indexValid, fmt.Errorf("%w, because %s is missing: confirming it sets aside what differs from the library, "+
			"so repeat any deployment afterwards, and exclude %[2]s from it", ErrNotEmpty, own)
	case !empty:
		return false, indexValid, ErrNotEmpty
	case f.cfg.Disk != Disk{}: // This node has used the folder before, so it should not be empty.
		return false, indexValid, ErrNotMounted
	}
	switch {
	case empty:
		return true, indexEmpty, nil
	case given:
		return true, indexGiven, nil
	}
	return true, indexLost, nil
}

// Owner returns the Library and Born of the Config with which a folder was claimed. ok is false if it has no readable marker.
func Owner(dir string) (library uint64, born int64, ok bool) {
	m, ok := markerIn(dir)
	return m.ID, m.Born, ok
}

// DiskOf is like Owner, but returns the folder's Disk, in hexadecimal.
func DiskOf(dir string) (library uint64, disk string, ok bool) {
	m, ok := markerIn(dir)
	return m.ID, m.Disk, ok
}

func markerIn(dir string) (m markerFile, ok bool) {
	b, err := durable.ReadFile(filepath.Join(dir, marker), 1<<16)
	ok = err == nil && json.Unmarshal(b, &m) == nil
	return m, ok
}

func (f *Folder) readMarker() (markerFile, error) {
	var m markerFile
	b, err := f.root.ReadFile(marker)
	if err != nil {
		return m, err
	}
	if err := json.Unmarshal(b, &m); err != nil {
		return m, fmt.Errorf("%s is damaged: confirm the folder with usher library confirm: %w", marker, err)
	}
	return m, nil
}

func (f *Folder) writeMarker(disk Disk) error {
	b, err := json.MarshalIndent(markerFile{
		Note:    "This folder is a copy of a library that usher keeps. See usher library show.",
		Library: f.cfg.Name, ID: f.cfg.Library, Born: f.cfg.Born, Disk: disk.String(),
	}, "", "  ")
	if err != nil {
		return err
	}
	return f.writeSynced(marker, append(b, '\n'))
}

// MarkUpdating tells engines which top-level directories may hold a mix of old and new files, or that all may. The file lists one
// name per line. It is empty for all directories, and absent for none. Calls must not overlap.
func (f *Folder) MarkUpdating(dirs []string, all bool) error {
	was, err := f.root.ReadFile(updating)
	is := []byte(strings.Join(dirs, "\n") + "\n")
	switch {
	case all:
	case len(dirs) == 0 && errors.Is(err, fs.ErrNotExist), bytes.Equal(was, is):
		return nil
	case len(dirs) == 0:
		return f.root.Remove(updating)
	case f.root.WriteFile(updating+".tmp", is, 0o640) == nil:
		return f.root.Rename(updating+".tmp", updating)
	}
	// An empty file marks all directories. It is also the fallback, because it fits on a full disk.
	return f.root.WriteFile(updating, nil, 0o640)
}

// writeSynced writes a file atomically and durably.
func (f *Folder) writeSynced(name string, b []byte) error {
	temp := name + ".tmp"
	w, err := f.root.OpenFile(temp, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = w.Write(b)
	err = errors.Join(err, w.Sync(), w.Close())
	if err == nil {
		err = f.rename(temp, name)
	}
	if err != nil {
		return errors.Join(err, f.remove(temp))
	}
	return f.syncDir(path.Dir(name))
}

// isEmpty reports whether the folder contains nothing but usher's own files and lost+found, which every new file system has.
func (f *Folder) isEmpty() (bool, error) {
	all, err := fs.ReadDir(f.root.FS(), ".")
	if err != nil {
		return false, err
	}
	for _, e := range all {
		if e.Name() != own && e.Name() != "lost+found" {
			return false, nil
		}
	}
	return true, nil
}

// Check returns an error if the folder must be reopened. The error wraps ErrNotMounted if the folder has disappeared or been
// replaced.
func (f *Folder) Check() error {
	here, err := f.root.Lstat(".")
	there, statErr := os.Stat(f.cfg.Dir)
	if err != nil || statErr != nil || !os.SameFile(here, there) {
		return fmt.Errorf("folder %s: %w", f.cfg.Dir, ErrNotMounted)
	}
	for _, name := range []string{marker, indexDB, incoming, swap, past} {
		if _, err := f.root.Root.Lstat(name); errors.Is(err, fs.ErrNotExist) || f.isReplaced(name) {
			return fmt.Errorf("folder %s: %w", f.cfg.Dir, ErrOwnRemoved)
		} else if err != nil {
			return fmt.Errorf("folder %s: %w", f.cfg.Dir, ErrNotMounted)
		}
	}
	if f.idx.broken.Load() {
		return fmt.Errorf("folder %s: %w", f.cfg.Dir, errIndexDamaged)
	}
	return nil
}

// isReplaced reports whether the marker, the index or a directory that is kept open is no longer the one that Open found.
func (f *Folder) isReplaced(name string) bool {
	file := f.root.kept[name].file
	switch name {
	case marker:
		m, err := f.readMarker()
		return err == nil && m.Disk != f.disk.String() || errors.As(err, new(*json.SyntaxError))
	case indexDB:
		file = f.idx.file
	}
	opened, err := file.Stat()
	current, statErr := f.root.Stat(name)
	return err == nil && statErr == nil && !os.SameFile(opened, current)
}

// Rebuild closes a folder after ErrOwnRemoved, and first writes its marker and index again from the index that is still
// open. The next Open then knows which files have changed. The folder becomes a new disk, because it has lost its past
// versions. An empty folder is only closed, so that an operator decides about it.
func (f *Folder) Rebuild() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if empty, err := f.isEmpty(); err != nil || empty {
		return errors.Join(err, f.close())
	}
	var saved bytes.Buffer
	err := f.idx.view(func(t *bbolt.Tx) error {
		_, err := t.WriteTo(&saved)
		return err
	})
	lost := errors.Is(err, errIndexDamaged) // A damaged index is not saved, and close discards it, but the marker must still be written.
	if err == nil || lost {
		err = f.root.MkdirAll(own, ownMode)
	}
	if err == nil && !lost {
		err = f.writeSynced(indexDB, saved.Bytes())
	}
	if err == nil {
		err = f.writeMarker(newDisk())
	}
	return errors.Join(err, f.close())
}

func newDisk() (d Disk) {
	rand.Read(d[:]) //nolint:errcheck // it never fails
	return d
}

// Retire releases the folder from its library by renaming the marker, and closes it. The library's files stay.
func (f *Folder) Retire() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	err := f.rename(marker, marker+".retired")
	return errors.Join(err, f.close())
}

// errInterrupted means that the agent is shutting down.
var errInterrupted = errors.New("the agent is shutting down")

// Interrupt aborts the hashing and copying of files, so that Close does not have to wait for large ones.
func (f *Folder) Interrupt() { f.interrupted.Store(true) }

// Interrupted reports whether Interrupt has been called. A file that needs hashing then counts as modified.
func (f *Folder) Interrupted() bool { return f.interrupted.Load() }

// reader is an io.Reader that fails once Interrupt has been called.
type reader struct {
	io.Reader
	f *Folder
}

// Read implements io.Reader.
func (r reader) Read(p []byte) (int, error) {
	if r.f.interrupted.Load() {
		return 0, errInterrupted
	}
	return r.Reader.Read(p)
}

// Close closes the folder.
func (f *Folder) Close() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.close()
}

func (f *Folder) close() error {
	var err error
	if f.idx != nil {
		err = f.idx.Close()
		if f.idx.broken.Load() { // Move a broken index away, so that the next Open builds a new one.
			err = errors.Join(err, f.root.Rename(indexDB, indexDB+damaged))
		}
	}
	return errors.Join(err, f.root.Close())
}

// Disk returns the folder's unique ID.
func (f *Folder) Disk() Disk { return f.disk }

// Dir returns the folder's path.
func (f *Folder) Dir() string { return f.cfg.Dir }

// rename renames a file. Like remove, it calls the test hook first.
func (f *Folder) rename(from, to string) error {
	f.cfg.step()
	return f.root.Rename(from, to)
}

func (f *Folder) remove(name string) error {
	f.cfg.step()
	return f.root.Remove(name)
}

func (f *Folder) syncDir(name string) error {
	return durable.SyncDir(filepath.Join(f.cfg.Dir, filepath.FromSlash(onDisk(name))))
}
