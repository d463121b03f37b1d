// Package archive stores a point-in-time backup of a library's files in a directory, together with a manifest.
//
//	manifest.json           the list of files
//	files/PATH              current versions
//	past/REVISION/PATH      past versions
//	incoming/REVISION/PATH  files being written for the next commit
//	ready/REVISION/PATH     the same files once all are complete; the manifest in ready is then the valid one
//
// A commit takes effect atomically, by renaming incoming to ready. The files in ready are then moved to their final paths. If that
// is interrupted, the next writer finishes it, and readers check both locations.
package archive

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/ushercluster/usher/agent/library/content"
)

const (
	manifest = "manifest.json"
	incoming = "incoming"
	ready    = "ready"
)

// File is a version of a file.
type File struct {
	Path       string     `json:"path"` // path within the library
	Revision   uint64     `json:"revision"`
	Past       bool       `json:"past,omitempty"`
	Content    content.ID `json:"content"`
	Size       int64      `json:"size"`
	Changed    time.Time  `json:"changed"` // modification time
	Executable bool       `json:"executable,omitempty"`
}

// place returns the file's slash-separated path within the archive.
func (f File) place() string {
	if f.Past {
		return path.Join("past", strconv.FormatUint(f.Revision, 10), f.Path)
	}
	return path.Join("files", f.Path)
}

// staged returns the file's path below incoming and ready. It starts with the revision, because a file and a directory cannot have
// the same name within one revision.
func (f File) staged() string { return path.Join(strconv.FormatUint(f.Revision, 10), f.Path) }

func (f File) sameAs(other File) bool {
	return f.Content == other.Content && f.Size == other.Size && f.Executable == other.Executable && f.Changed.Equal(other.Changed)
}

// Manifest lists the files in an archive.
type Manifest struct {
	Library  string    `json:"library"`
	Revision uint64    `json:"revision"` // revision of the cluster state that was saved
	Saved    time.Time `json:"saved"`
	Files    []File    `json:"files"`
	// Missing lists the paths whose current version could not be read. Files may have an older version of them.
	Missing []string `json:"missing,omitempty"`
	// Unpublished lists the paths that had newer changes in a node's folder, such as an open database.
	Unpublished []string `json:"unpublished,omitempty"`
}

// Archive is an open backup directory. It is not safe for concurrent use.
type Archive struct {
	Manifest
	Base *Archive // if not nil, an earlier backup from which Link takes files

	dir     string
	makeDir func(string) error
	byPlace map[string]File
	same    map[content.ID]File // one file for each content ID
	brought map[string]File     // files that the next Commit expects in incoming, by staged path
	step    func() error        // test hook, called before each change to the directory
}

// ErrForeign means that a directory contains files but no manifest.
var ErrForeign = errors.New("the directory is not empty and is not a backup")

// Open opens an archive for reading. It fails with fs.ErrNotExist if there is no manifest.
func Open(dir string) (*Archive, error) {
	a := &Archive{dir: dir, brought: map[string]File{}}
	m, err := a.read(filepath.Join(ready, manifest))
	if errors.Is(err, fs.ErrNotExist) {
		m, err = a.read(manifest)
	}
	a.use(m)
	return a, err
}

// Create opens an archive for writing, creating it if necessary. makeDir must create a directory and its parents.
func Create(dir string, makeDir func(string) error) (*Archive, error) {
	if err := makeDir(dir); err != nil {
		return nil, err
	}
	a, err := Open(dir)
	a.makeDir = makeDir
	if errors.Is(err, fs.ErrNotExist) {
		return a, a.checkEmpty()
	}
	if err != nil {
		return nil, err
	}
	return a, a.settle()
}

// checkEmpty fails if the directory contains anything other than lost+found and the remains of an interrupted first commit.
func (a *Archive) checkEmpty() error {
	all, err := os.ReadDir(a.dir)
	if err != nil {
		return err
	}
	for _, e := range all {
		if e.Name() != incoming && e.Name() != "lost+found" {
			return fmt.Errorf("%s: %w", a.dir, ErrForeign)
		}
	}
	return nil
}

func (a *Archive) read(name string) (Manifest, error) {
	name = filepath.Join(a.dir, name)
	b, err := os.ReadFile(name)
	if err != nil {
		return Manifest{}, err
	}
	var m Manifest
	if err := json.Unmarshal(b, &m); err != nil {
		return Manifest{}, fmt.Errorf("%s: %w", name, err)
	}
	for _, f := range m.Files {
		if _, err := filepath.Localize(f.place()); err != nil {
			return Manifest{}, fmt.Errorf("%s: %q is not a valid file path on this system", name, f.Path)
		}
	}
	return m, nil
}

func (a *Archive) use(m Manifest) {
	a.Manifest, a.byPlace, a.same = m, make(map[string]File, len(m.Files)), make(map[content.ID]File, len(m.Files))
	for _, f := range m.Files {
		a.byPlace[f.place()], a.same[f.Content] = f, f
	}
}

// Source returns the archive from which Link takes files.
func (a *Archive) Source() *Archive { return cmp.Or(a.Base, a) }

// Current returns the version that the archive has in files/path.
func (a *Archive) Current(path string) (File, bool) {
	f, ok := a.byPlace[File{Path: path}.place()]
	return f, ok
}

// IsWhole reports whether the archive has every file of its library, judging by the sizes. A copy of it may have been interrupted.
func (a *Archive) IsWhole() bool {
	return len(a.Missing) == 0 && !slices.ContainsFunc(a.Files, func(f File) bool {
		info, err := os.Stat(a.Name(f))
		return err != nil || info.Size() != f.Size
	})
}

// in returns the disk path of place within the subdirectory below. An empty below means the archive's root.
func (a *Archive) in(below, place string) string {
	return filepath.Join(a.dir, below, filepath.FromSlash(place))
}

// Name returns the disk path of a file in the manifest.
func (a *Archive) Name(f File) string {
	if name := a.in(ready, f.staged()); isFile(name) {
		return name
	}
	return a.in("", f.place())
}

func isFile(name string) bool {
	info, err := os.Lstat(name)
	return err == nil && info.Mode().IsRegular()
}
