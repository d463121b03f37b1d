package main

import (
	"archive/zip"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"
)

// zipArchive is like archive, but writes a zip file.
func zipArchive(out io.Writer, dir string, at time.Time) error {
	files, parent := zip.NewWriter(out), os.DirFS(filepath.Dir(dir))
	err := fs.WalkDir(parent, filepath.Base(dir), func(name string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		b, err := fs.ReadFile(parent, name)
		if err != nil {
			return err
		}
		w, err := files.CreateHeader(&zip.FileHeader{Name: name, Method: zip.Deflate, Modified: at.UTC()})
		if err == nil {
			_, err = w.Write(b)
		}
		return err
	})
	return errors.Join(err, files.Close())
}
