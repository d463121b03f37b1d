// Package archive keeps the files of a library in a directory on any disk, as they were at one moment, with a list of them.
//
//	manifest.json             the list
//	files/PATH                present versions
//	past/REVISION/PATH        past versions
//	incoming/REVISION/PATH    what the next change brings
//	ready/REVISION/PATH       likewise, when all of it is there: the manifest beside it counts from then on
//
// So a change takes effect by one rename, from incoming to ready. Then everything in ready takes its place; if that is
// interrupted, whoever changes the directory next finishes it, and whoever reads it looks in both places.
package archive

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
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
	Path       string     `json:"path"` // in the library
	Revision   uint64     `json:"revision"`
	Past       bool       `json:"past,omitempty"`
	Content    content.ID `json:"content"`
	Size       int64      `json:"size"`
	Changed    time.Time  `json:"changed"` // the file's own time
	Executable bool       `json:"executable,omitempty"`
}

// place is where the file lies, with slashes.
func (f File) place() string {
	if f.Past {
		return path.Join("past", strconv.FormatUint(f.Revision, 10), f.Path)
	}
	return path.Join("files", f.Path)
}

// staged is where the file lies below incoming and ready: one change cannot have a file and a folder of the same name.
func (f File) staged() string { return path.Join(strconv.FormatUint(f.Revision, 10), f.Path) }

func (f File) sameAs(other File) bool {
	return f.Content == other.Content && f.Size == other.Size && f.Executable == other.Executable && f.Changed.Equal(other.Changed)
}

// Manifest is the list of what a directory holds.
type Manifest struct {
	Library  string    `json:"library"`
	Revision uint64    `json:"revision"` // of the cluster's state that it shows
	Saved    time.Time `json:"saved"`
	Files    []File    `json:"files"`
}

// Archive is such a directory. It is for one goroutine.
type Archive struct {
	Manifest
	dir     string
	makeDir func(string) error
	byPlace map[string]File
	same    map[content.ID]File // one of those that have a content
	brought map[string]File     // as staged: what the next Commit finds in incoming
	step    func() error        // called before each change of the directory; nil but in tests, which end there
}

// ErrForeign means that a directory has files, and no manifest.
var ErrForeign = errors.New("the directory has files, and is no backup")

// Open reads what a directory holds. It fails with fs.ErrNotExist if there is no manifest.
func Open(dir string) (*Archive, error) {
	a := &Archive{dir: dir, brought: map[string]File{}}
	m, err := a.read(filepath.Join(ready, manifest))
	if errors.Is(err, fs.ErrNotExist) {
		m, err = a.read(manifest)
	}
	a.use(m)
	return a, err
}

// Create opens a directory to change it, and makes a new one. makeDir makes a directory with those above it.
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

// checkEmpty accepts what an interrupted first change has left.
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
			return Manifest{}, fmt.Errorf("%s: %q cannot be a file's path here", name, f.Path)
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

// in is the path of a place below one of the directories; "" is the archive itself.
func (a *Archive) in(below, place string) string {
	return filepath.Join(a.dir, below, filepath.FromSlash(place))
}

// Name is where a file of the manifest is.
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
