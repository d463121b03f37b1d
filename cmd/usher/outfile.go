package main

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/base/durable"
)

// progressWriter reports how many bytes were written.
type progressWriter struct {
	io.Writer
	interval, n, last int64
	report            func(int64)
}

// Write implements io.Writer.
func (t *progressWriter) Write(b []byte) (int, error) {
	n, err := t.Writer.Write(b)
	if t.n += int64(n); t.n-t.last >= t.interval {
		t.last = t.n
		t.report(t.n)
	}
	return n, err
}

// notRegularFile returns the error for an output path that is a device, a pipe or a socket. These are never replaced: --force with
// /dev/null would otherwise remove it for the whole machine.
func notRegularFile(path string) error {
	return failed("specify a regular file", "%s is not a regular file and cannot be replaced, even with --force", path)
}

// writeAtomically writes a temporary file that only this user can read, and renames it when it is
// complete and on disk.
func writeAtomically(path string, write func(*os.File) error) error {
	base := filepath.Base(path)
	// file names are limited to 255 bytes
	f, err := os.CreateTemp(filepath.Dir(path), "."+strings.ToValidUTF8(base[:min(len(base), 200)], "")+"-")
	if err != nil {
		var in *fs.PathError
		if errors.As(err, &in) { // keep the temporary name out of the message
			err = in.Err
		}
		return failed("create the directory, or choose another location", "write %s: %w", path, err)
	}
	err = write(f)
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = durable.Rename(f.Name(), path)
	}
	var in *fs.PathError
	if errors.As(err, &in) && in.Path == f.Name() { // report the final name instead of the temporary one
		err = fmt.Errorf("%s %s: %w", in.Op, path, in.Err)
	}
	if err != nil {
		if rerr := os.Remove(f.Name()); rerr != nil && !errors.Is(rerr, fs.ErrNotExist) {
			return errors.Join(err, rerr)
		}
	}
	return err
}

// writePrivateFile writes a file that only this user can read. It replaces an existing one only
// with --force.
func writePrivateFile(c *cli.Context, path, content string) error {
	vacant := func() error {
		info, err := os.Lstat(path)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return nil
		case err != nil:
			return fmt.Errorf("check output file: %w", err)
		case info.IsDir():
			return failed("specify a file in that directory", "%s is a directory", path)
		case !info.Mode().IsRegular():
			return notRegularFile(path)
		case !c.Bool("force"):
			return failed("choose another file, or add --force", "%s already exists", path)
		}
		return nil
	}
	if path == "-" {
		return usage("omit --out to print to standard output", "--out takes the name of a file")
	}
	if err := vacant(); err != nil {
		return err
	}
	return writeAtomically(path, func(f *os.File) error {
		if _, err := f.WriteString(content); err != nil {
			return err
		}
		return vacant() // it may have been created in the meantime
	})
}
