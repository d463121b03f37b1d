package apps

import (
	"archive/tar"
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/fsm"
)

// A script's output travels as one tar archive, fsm.OutputFile, so that it arrives whole. Its first entry, originFile, names the code
// that has made it, and only a version with that code unpacks it. The other entries are the regular files below OutputDir. Empty
// directories are listed in the first entry's header, because older engines reject an archive that has entries for them.

const (
	originFile     = ".app-output.json" // also kept in the version, so that it is part of the version's ID
	maxOutputFiles = 10_000
	archiveBuffer  = 256 << 10

	directoriesRecord = "USHER.directories" // the PAX record with the empty directories, separated by NUL
	maxEmptyDirs      = 200                 // a header has room for this many of the longest paths
)

// origin says where an output comes from.
type origin struct {
	Code  string    `json:"code"` // see version.codeID
	Began time.Time `json:"began"`
}

// readOrigin returns the origin of the output in a version's folder. It is zero if there is none.
func readOrigin(folder fs.FS) (o origin) {
	text, _ := readIn(folder, originFile) // An error leaves no valid text.
	if json.Unmarshal(text, &o) != nil {
		return origin{}
	}
	return o
}

// isOutput reports whether a path in the folder of an app with a script is not part of its code.
func isOutput(name string) bool {
	return name == originFile || strings.HasPrefix(name+"/", OutputDir+"/")
}

func withoutOutput(files []file) []file {
	return slices.DeleteFunc(slices.Clone(files), func(f file) bool { return isOutput(f.path) })
}

func withoutArchive(files []file) []file {
	return slices.DeleteFunc(slices.Clone(files), func(f file) bool { return f.path == fsm.OutputFile })
}

// listOutput returns the files that a script has written below OutputDir, and their total size. The engine is not isolated, so it follows no
// link. It leaves out what no version would keep, such as __pycache__.
func listOutput(work *os.Root, limit size) (files []file, total int64, err error) {
	if info, err := work.Lstat(OutputDir); err != nil || !info.IsDir() {
		return nil, 0, fmt.Errorf("the script has removed or replaced the folder %s/; write the files into it", OutputDir)
	}

	err = fs.WalkDir(work.FS(), OutputDir, func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && glob.Generated(name):
			return fs.SkipDir
		case d.IsDir():
			return nil
		case !d.Type().IsRegular():
			return fmt.Errorf("%.128q is a link or a special file; write a copy instead", name)
		}

		info, err := d.Info()
		if err != nil {
			return err
		}
		files = append(files, file{name, info})
		total += info.Size()
		return checkOutputSize(len(files), total, limit)
	})
	return files, total, err
}

// emptyOutputDirs returns the first maxEmptyDirs empty directories below OutputDir.
func emptyOutputDirs(folder fs.FS) (dirs []string) {
	_ = fs.WalkDir(folder, OutputDir, func(name string, d fs.DirEntry, err error) error { // Listing the files reports any error.
		switch {
		case err != nil || !d.IsDir() || name == OutputDir:
			return nil
		case glob.Generated(name) || len(dirs) == maxEmptyDirs:
			return fs.SkipDir
		}

		if entries, err := fs.ReadDir(folder, name); err == nil && len(entries) == 0 {
			dirs = append(dirs, name)
		}
		return nil
	})
	return dirs
}

func checkOutputSize(files int, bytes int64, limit size) error {
	switch {
	case files > maxOutputFiles:
		return fmt.Errorf("the output has more than %d files; combine them into fewer", maxOutputFiles)
	case bytes > int64(limit):
		return fmt.Errorf("the output is larger than %d MiB; write less, or have ceilings.output raised in the nodes' file for apps", limit>>20)
	}
	return nil
}

// pack writes the archive of the files that listOutput has returned.
func pack(to io.Writer, work *os.Root, files []file, from origin) error {
	buffered := bufio.NewWriterSize(to, archiveBuffer)
	archive := tar.NewWriter(buffered)

	text := encode(from)
	first := &tar.Header{Name: originFile, Size: int64(len(text)), Mode: 0o600, ModTime: from.Began}
	if dirs := emptyOutputDirs(work.FS()); len(dirs) > 0 {
		first.PAXRecords = map[string]string{directoriesRecord: strings.Join(dirs, "\x00")}
	}
	if err := archive.WriteHeader(first); err != nil {
		return err
	}
	if _, err := archive.Write(text); err != nil {
		return err
	}

	for _, f := range files {
		if err := packFile(archive, work, f); err != nil {
			return err
		}
	}
	return cmp.Or(archive.Close(), buffered.Flush())
}

func packFile(archive *tar.Writer, work *os.Root, f file) error {
	in, err := work.Open(f.path)
	if err != nil {
		return err
	}
	defer in.Close()

	header := &tar.Header{Name: f.path, Size: f.Size(), Mode: int64(0o600 | f.Mode()&0o100), ModTime: f.ModTime().Truncate(time.Second)}
	if err := archive.WriteHeader(header); err != nil {
		return err
	}
	_, err = io.CopyN(archive, in, f.Size())
	return err
}

// copyWithOutput copies an app's folder, and returns the version's ID. If the app has a script, the copy gets the output in the folder's
// archive, provided that this code has made it. A damaged archive counts as none, so that the next run can replace it.
func (c *scanner) copyWithOutput(a *app, to, from string, files []file) (id string, err error) {
	files = withoutArchive(files)
	if RefreshIn(os.DirFS(from)) == nil {
		return copyFiles(to, from, files)
	}

	code, err := copyFiles(to, from, withoutOutput(files))
	if err != nil {
		return "", err
	}

	err = unpack(to, from, code)
	switch {
	case errors.Is(err, errDamaged):
		a.log.add("usher: " + oneLine(err.Error(), maxLine))
		return code, errors.Join(os.RemoveAll(filepath.Join(to, OutputDir)), os.RemoveAll(filepath.Join(to, originFile)))
	case err != nil:
		return "", err
	}
	return idOf(to)
}

// idOf returns the ID of the files in a directory.
func idOf(dir string) (string, error) {
	files, err := listFiles(dir)
	if err != nil {
		return "", err
	}
	return copyFiles("", dir, files)
}

var errDamaged = errors.New(fsm.OutputFile + " is not the output of a script")

// unpack adds the archive in the folder from to the copy of the code with an ID. It does nothing if there is no output of that code.
// Authors can upload any archive, so it trusts none.
func unpack(to, from, code string) error {
	in, err := os.OpenInRoot(from, fsm.OutputFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer in.Close()

	archive, err := readArchive(in)
	if err != nil || archive.made.Code != code {
		return err
	}
	if err := archive.unpackInto(to); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(to, originFile), encode(archive.made), 0o600)
}

// outputArchive is an archive whose first entry has been read.
type outputArchive struct {
	*tar.Reader
	made origin
	dirs string // the directoriesRecord
}

func readArchive(in io.Reader) (*outputArchive, error) {
	archive := &outputArchive{Reader: tar.NewReader(bufio.NewReaderSize(in, archiveBuffer))}
	first, err := archive.Next()
	if err != nil || first.Name != originFile || json.NewDecoder(io.LimitReader(archive, maxLine)).Decode(&archive.made) != nil {
		return nil, errDamaged
	}

	archive.dirs = first.PAXRecords[directoriesRecord]
	return archive, nil
}

// unpackInto writes OutputDir into the directory to.
func (archive *outputArchive) unpackInto(to string) error {
	var total int64
	for files := 1; ; files++ {
		h, err := archive.Next()
		if errors.Is(err, io.EOF) {
			unpackDirs(to, archive.dirs)
			return nil
		} else if err != nil {
			return fmt.Errorf("%w: %w", errDamaged, err)
		}

		total += min(h.Size, maxAppBytes)
		if !isBelowOutput(h.Name) || h.Typeflag != tar.TypeReg || checkOutputSize(files, total, maxOutput) != nil {
			return fmt.Errorf("%w: it has the entry %.64q", errDamaged, h.Name)
		}
		if err := unpackFile(filepath.Join(to, h.Name), h, archive); err != nil {
			return err
		}
	}
}

func isBelowOutput(name string) bool {
	return filepath.IsLocal(name) && strings.HasPrefix(filepath.ToSlash(filepath.Clean(name)), OutputDir+"/")
}

// unpackDirs creates the directories of a directoriesRecord. It skips those that it cannot create, because the files are of use without
// them, as they are to older engines.
func unpackDirs(to, record string) {
	dirs := strings.Split(record, "\x00")
	for _, dir := range dirs[:min(len(dirs), maxEmptyDirs)] {
		if isBelowOutput(dir) {
			_ = os.MkdirAll(filepath.Join(to, dir), 0o700)
		}
	}
}

func unpackFile(name string, h *tar.Header, content io.Reader) error {
	err := os.MkdirAll(filepath.Dir(name), 0o700)
	var out *os.File
	if err == nil {
		out, err = os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600|h.FileInfo().Mode()&0o100)
	}
	if err == nil {
		_, err = io.CopyN(out, content, h.Size)
		err = errors.Join(err, out.Close(), os.Chtimes(name, h.ModTime, h.ModTime))
	}

	// Other errors, such as a full disk, are the node's, and are retried.
	if errors.Is(err, fs.ErrExist) || errors.Is(err, syscall.ENOTDIR) || errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("%w: %w", errDamaged, err)
	}
	return err
}
