package main

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"
)

// archive writes dir as a compressed tar archive, with its name as the top-level directory. The output is reproducible, and does
// not depend on file ownership.
func archive(out io.Writer, dir string, at time.Time) error {
	packed, err := gzip.NewWriterLevel(out, gzip.BestCompression)
	if err != nil {
		return err
	}
	files := tar.NewWriter(packed)
	err = filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error { // WalkDir sorts by name
		if err != nil {
			return err
		}
		return addFile(files, filepath.Dir(dir), path, e, at)
	})
	return errors.Join(err, files.Close(), packed.Close())
}

func addFile(files *tar.Writer, root, path string, e fs.DirEntry, at time.Time) error {
	name, err := filepath.Rel(root, path)
	if err != nil {
		return err
	}
	info, err := e.Info()
	if err != nil {
		return err
	}
	h := &tar.Header{
		Typeflag: tar.TypeReg, Name: filepath.ToSlash(name), Mode: 0o644, Size: info.Size(),
		ModTime: at.UTC().Truncate(time.Second), Format: tar.FormatUSTAR,
	}
	// Only the owner's execute bit is kept, so that the umask does not affect the archive.
	if info.Mode()&0o100 != 0 {
		h.Mode = 0o755
	}
	if e.IsDir() {
		h.Typeflag, h.Size, h.Name = tar.TypeDir, 0, h.Name+"/"
		return files.WriteHeader(h)
	}
	if err := files.WriteHeader(h); err != nil {
		return err
	}
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = io.Copy(files, f)
	return err
}
