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
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/doclock"
	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/agent/base/journal"
)

// An app with data: true runs in its data folder, to which the engine copies the code between two processes. See ADR 0097.

const (
	copyingFile = ".copied-by-usher"
	maxRecord   = 64 << 20  // bytes of DeployedFile and copiedFile
	maxOwnBytes = 512 << 20 // that takeOwnership copies at one start
	keptSums    = 4
	folderWait  = 30 * time.Second
)

// DeployedFile records the code that was copied to the data folder of an app with data: true. It is there, so that it moves with the home.
const DeployedFile = ".deployed-by-usher"

// TemporaryFiles is the ignore pattern for what the engine puts into a data folder only for a moment.
const TemporaryFiles = "*/" + copyingFile + "*"

// deployed records what has been copied to a data folder.
type deployed struct {
	Version string   `json:"version"`
	Deleted []string `json:"deleted,omitempty"` // by the app; they come back only with a deployment
	// Uploaded lists the files that were there before the first deployment, and equal to its own. They may be data, so a later
	// deployment that lacks them does not delete them.
	Uploaded map[string]bool `json:"uploaded,omitempty"`
	// Left lists the files that only an earlier version had, and that may be data. They keep their sums, so that a deployment after a
	// rollback can still replace them.
	Left map[string]bool `json:"left,omitempty"`
	// Sums has the latest contents of each file. There are several, because after a crash of the home, the next one may have this record
	// but an older file. A replaced one is followed by "@" and its modification time, because the app may later save the same content.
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
	content := func(sum string) string { return sum[:max(0, len(sum)-1)] } // without the executable bit
	onlyMode := func(sum string) bool { return content(sum) == content(is) && content(is) != content(want) }
	switch {
	case is == want:
		return leave
	// A file that the app has only made executable gets new content too.
	case is == unknownSum, is != "" && !slices.Contains(earlier, is) && !slices.ContainsFunc(earlier, onlyMode):
		return keep
	case want == "":
		return remove
	}
	return replace
}

// installCode brings the code in a process's data folder up to date. No other process of the app is running.
func (s *Server) installCode(ctx context.Context, p *process, out *output) error {
	dir := s.dataFolder(p.app)
	var replicated, deploys, newest bool
	for began := time.Now(); !replicated || !isDir(dir); { // The deployment has created the folder, but it may not have reached this node.
		if time.Since(began) >= folderWait || cadence.Sleep(ctx, 100*time.Millisecond) != nil {
			const text = "the app has data: true, but %s is not a folder of a library with --mode folder --one-writer '*'; create both"
			return fmt.Errorf(text, dir)
		}
		s.locked(func() {
			replicated = s.locks != nil || !doclock.Supported
			deploys = slices.ContainsFunc(p.app.trials, func(t *trial) bool { return t.process == p })
			newest = len(p.app.versions) > 0 && p.app.newest() == p.version
		})
	}
	free, _ := s.o.system.freeBytes(dir) // After an error, no file is copied.
	if left, err := takeOwnership(dir, s.o.system.userID(), int64(min(free/4, maxOwnBytes))); left > 0 || err != nil {
		why := cmp.Or(err, fmt.Errorf("copying %d more would take too much time or space", left))
		out.note(oneLine("the app can write the files from other nodes, but cannot set the modes and times of all: "+why.Error(), maxLine))
	}
	done, err := copyCode(dir, p.version, deploys, newest)
	if err != nil {
		return fmt.Errorf("copy the app to its data folder: %w", err)
	}

	summary := done.report(p.app.name, out)
	s.locked(func() { p.kept = summary })
	return nil
}

// copyCode makes sure that dir has a version's files, except those that the app has changed. It compares them even for the recorded
// version, because a crashed home may not have published them all. It follows no link out of dir.
// The app's newest version is refused at its first copy if it would run with other source code.
func copyCode(dir string, v *version, deploys, newest bool) (done dataChanges, _ error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return done, err
	}
	defer root.Close()
	code, err := os.OpenRoot(v.dir)
	if err != nil {
		return done, err
	}
	defer code.Close()
	files, err := listFiles(v.dir)
	if err != nil {
		return done, err
	}
	record, want, todo := readDeployed(root), map[string]string{}, map[treatment][]string{}
	for _, f := range slices.DeleteFunc(files, func(f file) bool { return f.path == DeployedFile || f.path == copyingFile }) {
		want[f.path] = sumOf(code, f.path)
	}
	if record.Version == "" {
		record.adopt(root, v, want)
	}
	if newest && record.Version != v.id {
		if err := record.checkSources(root, v, want); err != nil {
			return done, err
		}
	}
	if deploys || record.Version != v.id {
		record.Version, record.Deleted = v.id, nil
	}
	err = record.dropLacking(root, v, want, &done) // Deletions come first, because they may free a name.
	for _, name := range slices.DeleteFunc(names(want), func(name string) bool { return slices.Contains(record.Deleted, name) }) {
		is := stateOf(root, name)
		t := treat(is, want[name], record.sumsFor(root, name))
		// Only what is copied gets a sum. A file that the app has written stays the app's, even if its author downloads and deploys it.
		switch todo[t] = append(todo[t], name); {
		case t == replace:
			if record.Sums[name] != nil && !isCode(name) && !v.isSource(name) {
				done.noteOverwritten(name, is)
			}
			earlier := record.superseded(root, name, is)
			record.Sums[name] = append(earlier[max(0, len(earlier)+1-keptSums):], want[name])
		case t == keep && record.Sums[name] != nil: // The app may later save what an earlier version had.
			record.Sums[name] = slices.DeleteFunc(record.Sums[name], func(sum string) bool { return sum != want[name] })
		}
	}
	err = cmp.Or(err, record.write(root))
	for _, name := range todo[replace] {
		if err == nil {
			err = removeJournals(root, name, want)
		}
		if err == nil {
			err = copyInto(root, code, name)
		}
	}

	done.changed = todo[keep]
	return done, err
}

// dropLacking deletes the unchanged code that an earlier version had, and that v lacks. want has the files of v.
func (d *deployed) dropLacking(root *os.Root, v *version, want map[string]string, done *dataChanges) (err error) {
	text, _ := readIn(os.DirFS(v.dir), glob.IgnoreFile) // Authors list their data there to keep it out of deployments.
	ignored, _ := glob.ParsePatterns(strings.Split(string(text), "\n"))
	wasLeft, files := d.Left, names(want)
	d.Left = map[string]bool{}

	for _, name := range slices.DeleteFunc(names(d.Sums), func(name string) bool { return want[name] != "" }) {
		mayBeData := wasLeft[name] || !isCode(name) || ignored.Selects(name) && !v.isSource(name)
		stays := mayBeData && !isInTheWay(name, files)
		if wasLeft[name] && stays {
			d.Left[name] = true
			continue
		}

		switch isDeployed := !d.Uploaded[name] && treat(stateOf(root, name), "", d.sumsFor(root, name)) == remove; {
		case isDeployed && stays:
			d.Left[name], done.left = true, append(done.left, name)
			continue
		case isDeployed:
			err = cmp.Or(err, root.Remove(name))
			done.deleted = append(done.deleted, name)
		}
		delete(d.Sums, name)
		delete(d.Uploaded, name)
	}

	done.deleted = slices.DeleteFunc(done.deleted, v.isSource)
	return err
}

// isSource reports whether one of a version's files is certainly code, and not data.
func (v *version) isSource(name string) bool {
	return name == path.Clean(v.File) || programFile.MatchString(name)
}

// adopt counts the files that equal those of the first deployment as deployed, because an app's code is often uploaded with its data.
func (d *deployed) adopt(root *os.Root, v *version, want map[string]string) {
	d.Uploaded = map[string]bool{}
	for name, sum := range want {
		if sum != unknownSum && stateOf(root, name) == sum {
			d.Sums[name] = []string{sum}
			d.Uploaded[name] = !v.isSource(name)
		}
	}
}

// checkSources returns an error if the data folder would keep other source code than a version has.
func (d deployed) checkSources(root *os.Root, v *version, want map[string]string) error {
	var kept []string
	for _, name := range slices.DeleteFunc(names(want), func(name string) bool { return !v.isSource(name) }) {
		if is := stateOf(root, name); is != unknownSum && treat(is, want[name], d.sumsFor(root, name)) == keep {
			kept = append(kept, name)
		}
	}
	if len(kept) == 0 {
		return nil
	}
	return fmt.Errorf("it has other source code, which was uploaded or which the app wrote; remove these files from it with "+
		"usher file remove, or leave them out of the deployment: %s", strings.Join(kept, ", "))
}

// sumsFor returns the sums with which the file that is at a path now counts as deployed.
func (d deployed) sumsFor(root *os.Root, name string) (sums []string) {
	for _, entry := range d.Sums[name] {
		if sum, at, replaced := strings.Cut(entry, "@"); !replaced || at == modifiedAt(root, name) {
			sums = append(sums, sum)
		}
	}
	return sums
}

// superseded returns the entries that stay in the record when a file with the given sum is replaced. Each entry has the form
// SUM@TIME, so that it matches only the deployed file, and not the same content that the app saves later.
func (d deployed) superseded(root *os.Root, name, sum string) (entries []string) {
	for _, entry := range d.Sums[name] {
		if entry == sum {
			entry += "@" + modifiedAt(root, name)
		}
		if strings.Contains(entry, "@") {
			entries = append(entries, entry)
		}
	}
	return entries
}

// modifiedAt returns a file's modification time in Unix milliseconds, or "".
func modifiedAt(root *os.Root, name string) string {
	info, err := root.Lstat(name)
	if err != nil {
		return ""
	}
	return strconv.FormatInt(info.ModTime().UnixMilli(), 10)
}

// removeJournals removes what is left of a database that the app has deleted, because it would be applied to the deployed one. It spares
// deployed files, and names without an extension, beside which an app may have written any "-journal".
func removeJournals(root *os.Root, name string, deployed map[string]string) error {
	for _, suffix := range journal.Suffixes() {
		if info, err := root.Lstat(name + suffix); err == nil && info.Mode().IsRegular() && deployed[name+suffix] == "" && path.Ext(name) != "" {
			if err := root.Remove(name + suffix); err != nil {
				return err
			}
		}
	}
	return nil
}

// noteDeleted records which deployed files a process has deleted from its data folder.
func noteDeleted(dir string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	record := readDeployed(root)
	record.Deleted = slices.DeleteFunc(names(record.Sums), func(name string) bool {
		_, err := root.Lstat(name)
		return !errors.Is(err, fs.ErrNotExist)
	})
	return record.write(root)
}

// unknownSum stands for content that is not that of any deployed file.
const unknownSum = "unknown"

// stateOf returns the sum of a path in the data folder, or "" if there is nothing to lose there.
func stateOf(root *os.Root, name string) string {
	info, err := root.Lstat(name)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return ""
	case err == nil && info.IsDir():
		if entries, err := fs.ReadDir(root.FS(), name); err == nil && len(entries) == 0 {
			return ""
		}
	case err == nil && info.Mode().IsRegular():
		hasJournal := slices.ContainsFunc(journal.Suffixes(), func(suffix string) bool { return journal.HasChanges(root, name+suffix) })
		if !hasJournal {
			return sumOf(root, name)
		}
	}
	return unknownSum
}

// sumOf identifies a file's content and its executable bit.
func sumOf(root *os.Root, name string) string {
	in, err := root.Open(name)
	if err != nil {
		return unknownSum
	}
	defer in.Close()
	sum := sha256.New()
	info, err := in.Stat()
	if _, copyErr := io.Copy(sum, in); err != nil || copyErr != nil {
		return unknownSum
	}
	return fmt.Sprintf("%.12x%o", sum.Sum(nil), info.Mode()&0o100>>6)
}

// readDeployed returns an empty record if the folder has no valid one. All files that differ then count as changed by the app.
func readDeployed(root *os.Root) deployed {
	var d deployed
	if info, err := root.Lstat(DeployedFile); err == nil && info.Mode().IsRegular() && info.Size() <= maxRecord {
		if text, err := root.ReadFile(DeployedFile); err != nil || json.Unmarshal(text, &d) != nil {
			d = deployed{}
		}
	}
	if d.Sums == nil {
		d.Sums = map[string][]string{}
	}
	return d
}

func (d deployed) write(root *os.Root) error {
	if bytes.Equal(encode(d), encode(readDeployed(root))) {
		return nil
	}
	return writeWhole(root, DeployedFile, bytes.NewReader(encode(d)), 0o660, time.Time{})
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
	_ = root.RemoveAll(copyingFile) // It is left only after a crash.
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
