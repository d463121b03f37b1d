package apps

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
)

// An app with data: true runs in its data folder, to which the engine copies the code between two processes. See ADR 0097.

const (
	deployedFile = ".deployed-by-usher" // in the data folder, so that it moves with the home
	copyingFile  = ".copied-by-usher"
	maxDeployed  = 64 << 20 // bytes
	keptSums     = 4
	folderWait   = 30 * time.Second
)

// deployed records what has been copied to a data folder.
type deployed struct {
	Version string `json:"version"` // empty while a copy is in progress
	// Sums has the latest contents of each file. There are several, because after a crash of the home, the next one may have this record
	// but an older file.
	Sums map[string][]string `json:"sums"`
}

// What to do with a file in the data folder.
type treatment int

const (
	leave   treatment = iota // it has the deployed content
	replace                  // or create it
	remove
	keep // the app has changed it
)

// treat decides about a file. is and want are the sums of its present and new contents, and empty if there is no such file. earlier lists
// what deployments have put there.
func treat(is, want string, earlier []string) treatment {
	switch {
	case is == want:
		return leave
	case is != "" && !slices.Contains(earlier, is):
		return keep
	case want == "":
		return remove
	}
	return replace
}

// installCode brings the code in a process's data folder up to date. No other process of the app is running.
func (s *Server) installCode(ctx context.Context, p *process, out *output) error {
	dir := s.dataFolder(p.app)
	for began := time.Now(); !isDir(dir); { // The deployment has created the folder, but it may not have reached this node.
		if time.Since(began) >= folderWait || cadence.Sleep(ctx, 100*time.Millisecond) != nil {
			return fmt.Errorf("the app has data: true, but %s does not exist; create that folder on one node", dir)
		}
	}
	var forced bool
	s.locked(func() { forced = p == p.app.reload })
	kept, err := copyCode(dir, p.version, forced)
	if err != nil {
		return fmt.Errorf("copy the app to its data folder: %w", err)
	}
	if len(kept) > 0 {
		text := oneLine("kept the files that the app has changed, instead of the deployed ones: "+strings.Join(kept, ", "), maxLine)
		out.note(text)
		s.locked(func() { p.kept = text })
	}
	return nil
}

// copyCode copies a version to dir, unless that has been done and forced is false. It returns the deployed files that it has not copied,
// because the app has changed them. It stays within dir, whatever links the app has left there.
func copyCode(dir string, v *version, forced bool) (kept []string, _ error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, err
	}
	defer root.Close()
	record := readDeployed(root)
	if record.Version == v.id && !forced {
		return nil, nil
	}
	code, err := os.OpenRoot(v.dir)
	if err != nil {
		return nil, err
	}
	defer code.Close()
	files, err := listFiles(v.dir)
	if err != nil {
		return nil, err
	}
	want, todo, first := map[string]string{}, map[treatment][]string{}, len(record.Sums) == 0
	for _, f := range slices.DeleteFunc(files, func(f file) bool { return f.path == deployedFile || f.path == copyingFile }) {
		want[f.path] = sumOf(code, f.path)
	}
	for _, name := range names(record.Sums) { // Deletions come first, because they may free a name.
		if want[name] == "" {
			if treat(sumOf(root, name), "", record.Sums[name]) == remove {
				err = cmp.Or(err, root.Remove(name))
			}
			delete(record.Sums, name)
		}
	}
	for _, name := range names(want) {
		t := treat(sumOf(root, name), want[name], record.Sums[name])
		// A file that the app has written stays the app's, even if its author has downloaded and deployed it.
		if todo[t] = append(todo[t], name); t == replace || t == leave && first {
			earlier := slices.DeleteFunc(record.Sums[name], func(sum string) bool { return sum == want[name] })
			record.Sums[name] = append(earlier[max(0, len(earlier)+1-keptSums):], want[name])
		}
	}
	err = cmp.Or(err, deployed{Sums: record.Sums}.write(root))
	for _, name := range todo[replace] {
		if err == nil {
			err = copyInto(root, code, name)
		}
	}
	if err != nil {
		return nil, err
	}
	return todo[keep], deployed{v.id, record.Sums}.write(root)
}

// sumOf identifies a file's content and its executable bit. It is empty if there is nothing to lose at that path, and never matches a
// deployed file if the path has something other than a readable file, or a database whose journal may hold changes.
func sumOf(root *os.Root, name string) string {
	const other = "other"
	info, err := root.Lstat(name)
	if errors.Is(err, fs.ErrNotExist) {
		return ""
	} else if err != nil || !info.Mode().IsRegular() {
		if entries, err := fs.ReadDir(root.FS(), name); info != nil && info.IsDir() && err == nil && len(entries) == 0 {
			return ""
		}
		return other
	}
	for _, suffix := range []string{"-wal", "-journal", ".wal"} {
		if side, err := root.Lstat(name + suffix); err == nil && side.Size() > 0 {
			return other
		}
	}
	in, err := root.Open(name)
	if err != nil {
		return other
	}
	defer in.Close()
	sum := sha256.New()
	if _, err := io.Copy(sum, in); err != nil {
		return other
	}
	return fmt.Sprintf("%.12x%o", sum.Sum(nil), info.Mode()&0o100>>6)
}

// readDeployed returns an empty record if the folder has no valid one. All files that differ then count as changed by the app.
func readDeployed(root *os.Root) deployed {
	var d deployed
	if info, err := root.Lstat(deployedFile); err == nil && info.Mode().IsRegular() && info.Size() <= maxDeployed {
		if text, err := root.ReadFile(deployedFile); err != nil || json.Unmarshal(text, &d) != nil {
			d = deployed{}
		}
	}
	if d.Sums == nil {
		d.Sums = map[string][]string{}
	}
	return d
}

func (d deployed) write(root *os.Root) error {
	return writeWhole(root, deployedFile, bytes.NewReader(encode(d)), 0o660, time.Time{})
}

func copyInto(root, code *os.Root, name string) error {
	in, err := code.Open(name)
	if err != nil {
		return err
	}
	defer in.Close()
	info, err := in.Stat()
	if err := cmp.Or(err, root.MkdirAll(filepath.FromSlash(path.Dir(name)), 0o770)); err != nil {
		return err
	}
	if there, err := root.Lstat(name); err == nil && there.IsDir() {
		_ = root.Remove(name) // It is empty. The rename reports a failure.
	}
	return writeWhole(root, name, in, 0o660|info.Mode()&0o100, info.ModTime())
}

// writeWhole replaces a file durably, because a part of one would count as the app's change. The old file may belong to the agent.
func writeWhole(root *os.Root, name string, from io.Reader, mode fs.FileMode, modified time.Time) error {
	_ = root.Remove(copyingFile) // It is left only after a crash.
	to, err := root.OpenFile(copyingFile, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return err
	}
	_, err = io.Copy(to, from)
	if err := errors.Join(err, to.Sync(), to.Close(), root.Chtimes(copyingFile, modified, modified)); err != nil {
		return errors.Join(err, root.Remove(copyingFile))
	}
	return root.Rename(copyingFile, name)
}
