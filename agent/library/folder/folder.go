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
	"sync"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"
	"go.etcd.io/bbolt"

	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/library/content"
)

// Names below the folder.
const (
	own      = ".usher"
	marker   = own + "/library"
	indexDB  = own + "/index.db"
	incoming = own + "/incoming"
	swap     = own + "/swap"
	past     = own + "/past"
	aside    = own + "/aside"
)

// File is a version of a file, as the cluster has it.
type File struct {
	Path       string `json:"path"`
	Revision   uint64 `json:"revision"`
	Deleted    bool   `json:"deleted,omitempty"`
	Executable bool   `json:"executable,omitempty"`
	Content    content.ID
	Size       int64     `json:"size"`
	Changed    time.Time `json:"changed"`
	From       uint64    `json:"-"` // number of the disk that published it
	Taken      Stat      `json:"-"` // of the file when Take copied it
	Waits      bool      `json:"-"` // PutShared has not put it in place, because a local program is writing to that path
}

// Config says which folder it is.
type Config struct {
	Dir     string
	Library uint64 // ID
	// Born is when the library was made, in nanoseconds: libraries of two clusters may have the same ID.
	Born int64
	Name string // of the library, for people
	// Disk is that of the folder that this node had for the library; zero: it had none.
	Disk Disk
	// Adopt takes a folder over that has files and no marker, or that was another node's.
	Adopt bool
	Now   func() time.Time
	Log   zerolog.Logger

	step  func()                                          // of tests: called before each change of the disk
	space func(dir string) (free, total int64, err error) // likewise: instead of the disk's
	steps bool                                            // likewise: as on a system that cannot exchange files
}

// Disk tells a folder from all others, copies of it included that are made before they are opened.
type Disk [16]byte

// String is the disk in hexadecimal digits.
func (d Disk) String() string { return hex.EncodeToString(d[:]) }

// Reasons for which a folder is left alone. Nothing in it was changed.
var (
	// ErrNotMounted means that the folder is empty, and was not: its disk is probably not mounted.
	ErrNotMounted = errors.New("the folder is empty, and had the library: is its disk mounted?")
	// ErrNotEmpty means that the folder has files of which usher does not know whose they are.
	ErrNotEmpty = errors.New("the folder has files that are not the library's")
	// ErrOther means that the folder belongs to another library.
	ErrOther = errors.New("the folder belongs to another library")
	// ErrInUse means that another process has it open.
	ErrInUse = errors.New("another agent uses the folder")
)

// ErrOwnRemoved means that an open folder is still at its place, but a program has removed usher's own files from it.
var ErrOwnRemoved = errors.New(own + " was removed")

// Folder is an open folder. It is safe for concurrent use.
type Folder struct {
	cfg  Config
	root *tree
	disk Disk
	idx  *index

	// sweeping is locked before mu.
	sweeping sync.RWMutex    // held by Sweep, so that it removes nothing that is just being promised
	mu       sync.Mutex      // held while files are put in place, or removed
	placed   map[string]bool // paths since Watcher.Look; nil: nobody watches

	moving sync.RWMutex          // held while a file changes its name; guards moved
	moved  map[content.ID]record // bytes that Put has taken, where the index does not look for them yet

	interrupted atomic.Bool

	syncing   sync.Mutex // held while unsynced files are synced: nobody promises them before
	receiving sync.Mutex
	writing   map[content.ID]chan struct{} // that are being received; closed at the end
	unsynced  []string                     // files in incoming that may not be on the disk
}

// mark is what the marker holds.
type mark struct {
	Note    string `json:"note"`
	Library string `json:"library"`
	ID      uint64 `json:"id"`
	Born    int64  `json:"born"`
	Disk    string `json:"disk"`
}

// Open opens a folder, makes it if it does not exist, and puts in order what a crash left. Errors wrap one of those above
// when somebody has to decide.
func Open(cfg Config) (_ *Folder, err error) {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.step == nil {
		cfg.step = func() {}
	}
	if cfg.space == nil {
		cfg.space = diskSpace
	}
	if err := os.MkdirAll(cfg.Dir, 0o777); err != nil { //nolint:gosec // what may be done in it says the folder above
		return nil, fmt.Errorf("make the folder of library %s: %w", cfg.Name, err)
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
	takes, know, err := f.identify()
	if err != nil {
		return nil, err
	}
	for _, dir := range []string{own, incoming, swap, past, aside} {
		if err := root.MkdirAll(dir, 0o700); err != nil {
			return nil, err
		}
	}
	// This keeps "git add" and "git clean" away from usher's files. It is optional, so a full disk is no error.
	root.WriteFile(own+"/.gitignore", []byte("*\n"), 0o600) //nolint:errcheck // see above
	if err := f.root.keep(incoming, swap, past); err != nil {
		return nil, err
	}
	if f.idx, err = openIndex(root, know); err != nil {
		return nil, err
	}
	if takes { // now that no other agent has it
		f.disk = newDisk()
		if err := f.writeMark(f.disk); err != nil {
			return nil, err
		}
	}
	return f, f.recover()
}

// identify finds out whose folder it is. takes says that it shall be the library's from now on, know what an index there
// knows of it.
func (f *Folder) identify() (takes bool, know knowledge, err error) {
	m, err := f.readMark()
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case f.cfg.Adopt:
	case err != nil:
		return false, knowsAll, err
	case m.ID != f.cfg.Library || m.Born != f.cfg.Born:
		return false, knowsAll, fmt.Errorf("%w, %s", ErrOther, m.Library)
	default:
		disk, err := hex.DecodeString(m.Disk)
		if err != nil || len(disk) != len(f.disk) {
			return false, knowsAll, fmt.Errorf("%s is damaged: confirm the folder", marker)
		}
		copy(f.disk[:], disk)
		return false, knowsAll, nil
	}
	given := errors.Is(err, fs.ErrNotExist) && f.cfg.Disk == Disk{} // nobody had a library there
	empty, err := f.isEmpty()
	switch {
	case err != nil:
		return false, knowsAll, err
	case f.cfg.Adopt:
	case !empty && !given:
		return false, knowsAll, fmt.Errorf("%w, because %s is missing: confirming it sets aside what differs from the library, "+
			"so repeat any deployment afterwards, and exclude %[2]s from it", ErrNotEmpty, own)
	case !empty:
		return false, knowsAll, ErrNotEmpty
	case f.cfg.Disk != Disk{}:
		return false, knowsAll, ErrNotMounted
	}
	switch {
	case empty:
		return true, knowsNothing, nil
	case given:
		return true, knowsGiven, nil
	}
	return true, knowsWrong, nil
}

func (f *Folder) readMark() (mark, error) {
	var m mark
	b, err := f.root.ReadFile(marker)
	if err != nil {
		return m, err
	}
	if err := json.Unmarshal(b, &m); err != nil {
		return m, fmt.Errorf("%s is damaged: confirm the folder: %w", marker, err)
	}
	return m, nil
}

func (f *Folder) writeMark(disk Disk) error {
	b, err := json.MarshalIndent(mark{
		Note: "This folder is a copy of a library that usher keeps. See usher library show.", Library: f.cfg.Name, ID: f.cfg.Library, Born: f.cfg.Born, Disk: disk.String(),
	}, "", "  ")
	if err != nil {
		return err
	}
	return f.writeSynced(marker, append(b, '\n'))
}

// writeSynced writes a file whole or not at all.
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

// isEmpty reports whether nobody has put anything there. A new file system has lost+found.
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

// Check reports why the folder has to be opened anew. It is ErrNotMounted when the folder is no longer at its place, or another is.
func (f *Folder) Check() error {
	if f.idx.broken.Load() {
		return fmt.Errorf("folder %s: %s is damaged, and is made anew", f.cfg.Dir, indexDB)
	}
	here, err := f.root.Lstat(".")
	there, statErr := os.Stat(f.cfg.Dir)
	if err != nil || statErr != nil || !os.SameFile(here, there) {
		return fmt.Errorf("folder %s: %w", f.cfg.Dir, ErrNotMounted)
	}
	for _, name := range []string{marker, indexDB, incoming, swap, past} {
		if _, err := f.root.Root.Lstat(name); errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("folder %s: %w", f.cfg.Dir, ErrOwnRemoved)
		} else if err != nil {
			return fmt.Errorf("folder %s: %w", f.cfg.Dir, ErrNotMounted)
		}
	}
	return nil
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
	if err == nil {
		err = f.root.MkdirAll(own, 0o700)
	}
	if err == nil {
		err = f.writeSynced(indexDB, saved.Bytes())
	}
	if err == nil {
		err = f.writeMark(newDisk())
	}
	return errors.Join(err, f.close())
}

func newDisk() (d Disk) {
	rand.Read(d[:]) //nolint:errcheck // it never fails
	return d
}

// Retire takes the marker away: the folder belongs to nobody from then on, and its files stay. It closes the folder.
func (f *Folder) Retire() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	err := f.rename(marker, marker+".retired")
	return errors.Join(err, f.close())
}

// errInterrupted means that the agent stops.
var errInterrupted = errors.New("the agent stops")

// Interrupt ends what reads or copies large files, so that Close does not have to wait for them.
func (f *Folder) Interrupt() { f.interrupted.Store(true) }

// reader reads until Interrupt.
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
		if f.idx.broken.Load() {
			err = errors.Join(err, f.root.Rename(indexDB, indexDB+damaged))
		}
	}
	return errors.Join(err, f.root.Close())
}

// Disk tells this folder from all others.
func (f *Folder) Disk() Disk { return f.disk }

// Dir is its path.
func (f *Folder) Dir() string { return f.cfg.Dir }

// rename and remove are the changes of the folder itself.
func (f *Folder) rename(from, to string) error {
	f.cfg.step()
	return f.root.Rename(from, to)
}

func (f *Folder) remove(name string) error {
	f.cfg.step()
	return f.root.Remove(name)
}

func (f *Folder) syncDir(name string) error {
	return durable.SyncDir(filepath.Join(f.cfg.Dir, filepath.FromSlash(name)))
}
