package files

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// download describes one file that usher file get downloads, or would download.
type download struct {
	Does string `json:"does"` // "add" or "replace"
	Path string `json:"path"` // in the library
	File string `json:"file"` // on this machine
	Size int64  `json:"size"`

	version api.File
}

// downloadResult is what usher file get prints as JSON.
type downloadResult struct {
	Library   string     `json:"library"`
	DryRun    bool       `json:"dry_run,omitempty"`
	Files     []download `json:"files"`
	Unchanged int        `json:"unchanged,omitempty"`

	dirs []string // directories to create even if they stay empty
}

func fileGet(c *command.Call) error {
	from, err := find(c, c.Arg(0))
	if err != nil {
		return err
	}
	target := c.Arg(1)
	if target == "-" {
		return getStream(c, from)
	}
	name := path.Base(folder.OnDisk(from.path))
	if from.path == "" {
		name = from.library
	}
	switch info, err := os.Stat(target); {
	case target == "":
		target = name
	case os.IsPathSeparator(target[len(target)-1]), err == nil && info.IsDir() && !from.folder:
		target = filepath.Join(target, name)
	case err == nil && !info.IsDir() && from.folder:
		return command.Usage("specify a directory", "%s is a file, but %s is a folder", target, from)
	}
	out, err := planDownloads(c, from, target)
	if err != nil {
		return err
	}
	if out.DryRun = c.CLI.Bool("dry-run"); !out.DryRun {
		if err := checkReplaced(c, out.Files); err != nil {
			return err
		}
		if err := downloadAll(c, out); err != nil {
			return err
		}
	}
	return c.Print(out, func(o *output.Printer) { printGotten(o, out, target) })
}

func printGotten(o *output.Printer, out downloadResult, target string) {
	var bytes int64
	var rows [][]string
	for _, f := range out.Files {
		bytes += f.Size
		rows = append(rows, []string{f.Does, output.Bytes(uint64(f.Size)), f.File})
	}
	same := ""
	if out.Unchanged > 0 {
		same = fmt.Sprintf(", %d unchanged", out.Unchanged)
	}
	switch {
	case len(out.Files) == 0:
		o.Line("nothing to get%s", same)
	case out.DryRun:
		o.Table([]string{"DOES", "SIZE", "FILE"}, rows)
		o.Line("\n%s to get%s; nothing was changed", output.Plural(len(rows), "file"), same)
	case out.Files[0].File == target:
		o.Line("%s: %s", target, output.Bytes(uint64(bytes)))
	default:
		o.Line("%s in %s, %s%s", output.Plural(len(rows), "file"), target, output.Bytes(uint64(bytes)), same)
	}
}

// getStream writes one file to standard output.
func getStream(c *command.Call, from selection) error {
	if from.folder {
		return command.Usage("specify one of its files", "%s is a folder; only a single file can be written to standard output", from)
	}
	f := from.files[0]
	m := newMeter(c.Program, "read", 1, f.Size)
	defer m.done()
	return readVersion(c.Ctx, c, from.library, f, c.Stdout, m)
}

// readVersion downloads one version of a file to a writer, and verifies its checksum.
func readVersion(ctx context.Context, c *command.Call, library string, f api.File, to io.Writer, m *meter) error {
	body, _, err := c.API.OpenFile(ctx, library, f.Path, f.Revision)
	if err != nil {
		return fmt.Errorf("get %s: %w", f.Path, err)
	}
	defer body.Close()
	sum := content.New()
	_, err = io.CopyBuffer(struct{ io.Writer }{io.MultiWriter(to, sum)}, metered{body, m}, make([]byte, 256<<10))
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case err != nil:
		return fmt.Errorf("get %s: %w", f.Path, err)
	case sum.ID().String() != f.Content:
		return command.Failed("try again; if the problem persists, connect to another node with --address",
			"get %s: the downloaded data does not match the library's checksum", f.Path)
	}
	return nil
}

// planDownloads plans a download: it returns the local files to add or replace, and omits those that are already identical.
func planDownloads(c *command.Call, from selection, target string) (downloadResult, error) {
	out := downloadResult{Library: from.library, Files: []download{}}
	all := make([]download, 0, len(from.files))
	for _, f := range from.files {
		one := download{Path: f.Path, File: target, Size: f.Size, version: f}
		if from.folder {
			// Linux allows names that are not UTF-8, but Localize does not.
			rel := localName(f.Path, from.relative(f))
			if _, err := filepath.Localize(strings.ToValidUTF8(rel, "_")); err != nil {
				return out, command.Failed("download it on another operating system", "%s is not a valid file name on this system", f.Path)
			}
			if one.File = pathOnDisk(target, filepath.FromSlash(rel)); isDirectory(f) {
				out.dirs = append(out.dirs, filepath.Dir(one.File))
				continue
			}
		}
		all = append(all, one)
	}
	var err error
	out.Files, err = skipIdentical(c, all)
	out.Unchanged = len(all) - len(out.Files)
	return out, err
}

// localName returns rel, which is the end of a library's path, with the original names where the library has escaped them.
func localName(whole, rel string) string {
	names := strings.Split(folder.OnDisk(whole), "/")
	return path.Join(names[len(names)-1-strings.Count(rel, "/"):]...)
}

// pathOnDisk joins dir and rel, using the Unicode form of any name that already exists on disk. macOS writes names in decomposed
// form, with ä as an a followed by a combining accent.
func pathOnDisk(dir, rel string) string {
	for name := range strings.SplitSeq(rel, string(filepath.Separator)) {
		if _, err := os.Lstat(filepath.Join(dir, name)); errors.Is(err, fs.ErrNotExist) && !norm.NFD.IsNormalString(name) {
			existing, _ := os.ReadDir(dir) //nolint:errcheck // a missing directory is created later
			for _, e := range existing {
				if norm.NFC.String(e.Name()) == name {
					name = e.Name()
					break
				}
			}
		}
		dir = filepath.Join(dir, name)
	}
	return dir
}

// skipIdentical returns the files whose local copy is missing or different.
func skipIdentical(c *command.Call, all []download) ([]download, error) {
	m := newMeter(c.Program, "compared", len(all), 0)
	defer m.done()
	err := inParallel(c.Ctx, api.MaxTransfers, all, func(_ context.Context, f *download) error {
		defer m.add(1, 0)
		switch info, err := os.Lstat(f.File); {
		case errors.Is(err, fs.ErrNotExist):
			f.Does = changeAdd
			return nil
		case err != nil:
			return Unreadable(err)
		case info.IsDir():
			return command.Failed("choose another destination", "%s is a directory here, but a file in the library", f.File)
		case !info.Mode().IsRegular():
			return command.NotRegularFile(f.File)
		case info.Size() != f.Size:
			f.Does = changeReplace
			return nil
		}
		id, err := hashFile(c, f.File, m)
		if id != f.version.Content {
			f.Does = changeReplace
		}
		return err
	})
	return slices.DeleteFunc(all, func(f download) bool { return f.Does == "" }), err
}

// checkReplaced returns an error if a download would replace a different local file and --force is not set. Even with --force, it fails
// if a destination has a database journal with changes, which would damage the downloaded database.
func checkReplaced(c *command.Call, files []download) error {
	first, n := "", 0
	for _, f := range files {
		if _, has := folder.Journaled(f.File); has {
			return command.Failed("choose another destination, or move that database away with its journal; nothing was changed",
				"%s has a journal with changes, which would damage the downloaded database", f.File)
		}
		if f.Does == changeReplace {
			if n++; first == "" {
				first = f.File
			}
		}
	}
	if n == 0 || c.CLI.Bool("force") {
		return nil
	}
	return command.Failed("choose another destination, or add --force to replace existing files; nothing was changed",
		"%s already exists and differs%s", first, andMore(n-1))
}

// downloadAll downloads files in parallel. Each is written under a temporary name and renamed when it is complete.
func downloadAll(c *command.Call, out downloadResult) error {
	for _, dir := range out.dirs {
		if err := makeDir(c.Program, dir); err != nil {
			return unwritable(err)
		}
	}
	var bytes int64
	for _, f := range out.Files {
		bytes += f.Size
	}
	m := newMeter(c.Program, "read", len(out.Files), bytes)
	defer m.done()
	return inParallel(c.Ctx, api.MaxTransfers, out.Files, func(ctx context.Context, f *download) error {
		defer m.add(1, 0)
		if err := makeDir(c.Program, filepath.Dir(f.File)); err != nil {
			return unwritable(err)
		}
		return unwritable(command.WriteAtomically(f.File, func(to *os.File) error {
			if err := readVersion(ctx, c, out.Library, f.version, to, m); err != nil {
				return err
			}
			mode := os.FileMode(0o666)
			if f.version.Executable {
				mode = 0o777
			}
			if err := to.Chmod(mode &^ c.Umask); err != nil {
				return err
			}
			return os.Chtimes(to.Name(), f.version.Changed, f.version.Changed)
		}))
	})
}

func unwritable(err error) error {
	if errors.Is(err, fs.ErrPermission) && !errors.Is(err, api.ErrUnreachable) {
		return command.Failed("choose a directory that you can write to", "%w", err)
	}
	return err
}

// makeDir creates a directory and its parents, with the permissions that the user's original umask allows.
func makeDir(p *command.Program, dir string) error {
	if info, err := os.Stat(dir); err == nil && info.IsDir() {
		return nil
	}
	if above := filepath.Dir(dir); above != dir {
		if err := makeDir(p, above); err != nil {
			return err
		}
	}
	err := os.Mkdir(dir, 0o777) //nolint:gosec // the user's umask is applied below
	if errors.Is(err, fs.ErrExist) {
		if info, statErr := os.Stat(dir); statErr == nil && info.IsDir() {
			return nil // a parallel download has just created it
		}
	}
	if err != nil {
		return err
	}
	return os.Chmod(dir, 0o777&^p.Umask)
}
