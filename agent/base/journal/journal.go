// Package journal recognizes the side files in which SQLite and DuckDB keep changes to a database.
package journal

import (
	"io"
	"io/fs"
	"os"
	"strings"
)

// Suffixes returns the endings that turn a database's name into those of its journals.
func Suffixes() []string { return []string{"-wal", ".wal", "-journal"} }

// Root is a directory, such as an *os.Root.
type Root interface {
	Lstat(name string) (fs.FileInfo, error)
	Open(name string) (*os.File, error)
}

// HasChanges reports whether a journal exists and may hold changes. In the modes TRUNCATE and PERSIST, SQLite ends a transaction by
// emptying the journal or by zeroing its header.
func HasChanges(root Root, name string) bool {
	if info, err := root.Lstat(name); err != nil || !info.Mode().IsRegular() || info.Size() == 0 {
		return false
	}
	if !strings.HasSuffix(name, "-journal") {
		return true
	}
	file, err := root.Open(name)
	if err != nil {
		return true
	}
	defer file.Close()
	var header [8]byte
	_, err = io.ReadFull(file, header[:])
	return err != nil || header != [8]byte{}
}
