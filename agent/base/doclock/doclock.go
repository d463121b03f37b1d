// Package doclock keeps the agent from replacing a document's files while an engine's process uses them. See ADR 0096.
//
// A library's folder has one file for all locks, in which each document has one byte. The engine shares that byte from before a process
// starts until it has exited, and the agent takes it exclusively to install a version. The kernel releases the lock of a program that
// dies. Only Linux has these locks. Elsewhere the file never exists, and every lock is granted.
package doclock

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
)

// Path returns the name of the file in a library's folder. It exists while the library has files with one writer.
func Path(folder string) string { return filepath.Join(folder, ".usher", "locks") }

// Enable creates or removes the file.
func Enable(folder string, on bool) error {
	switch _, err := os.Lstat(Path(folder)); {
	case !Supported, on != errors.Is(err, fs.ErrNotExist):
		return nil
	case on:
		// The engine's group needs only to read it. That does not allow an exclusive lock.
		return errors.Join(os.WriteFile(Path(folder), nil, 0o600), os.Chmod(Path(folder), 0o640)) //nolint:gosec // see above
	}
	return os.Remove(Path(folder))
}

type mode int

const (
	unlocked mode = iota
	shared
	exclusive
)

// offsetOf returns the byte of a document. All functions take the document's name with its case folded.
func offsetOf(document string) int64 {
	sum := sha256.Sum256([]byte(document))
	return int64(binary.BigEndian.Uint64(sum[:]) >> 2) //nolint:gosec // it has 62 bits
}

// Share takes a shared lock in the open file, and returns false if the agent has the lock. It never waits. The lock lasts until Release,
// or until every process that has inherited the file has closed it. file may be nil.
func Share(file *os.File, document string) bool {
	return file == nil || set(file, offsetOf(document), shared)
}

// Release undoes Share.
func Release(file *os.File, document string) {
	if file != nil {
		set(file, offsetOf(document), unlocked)
	}
}

// Take takes an exclusive lock, and returns the function that releases it. It returns nil if an engine has the lock.
func Take(folder, document string) (release func()) {
	file, err := os.OpenFile(Path(folder), os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return func() {}
	} else if err != nil {
		return nil
	}
	release = func() {
		Release(file, document) // A child process that is just starting may have a copy of the file.
		_ = file.Close()
	}
	if !set(file, offsetOf(document), exclusive) {
		release()
		return nil
	}
	return release
}

// IsShared reports whether an engine has a document's lock.
func IsShared(folder, document string) bool {
	file, err := os.Open(Path(folder))
	if err != nil {
		return false
	}
	defer file.Close()
	return isShared(file, offsetOf(document))
}
