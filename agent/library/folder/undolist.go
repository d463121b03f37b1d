package folder

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
)

// Undoing a run in a shared folder may undo people's changes, and a deletion or a move leaves no file to set aside. So the directory of
// the files that were set aside gets a list of all changes, for operators and for the warning:
//
//	task: summary
//	concurrent task: import
//	deleted "shop/a.csv"
//
// The lines about tasks are collected beside the run's record while it works, so that they survive a crash.

const (
	tasksSuffix      = ".tasks" // ends the name of the file with those lines; earlier releases ignore it
	taskPrefix       = "task: "
	concurrentPrefix = "concurrent task: "

	undoList     = own + "/undone.txt" // relative to Keeping.Aside; no file of a library can have this path
	maxListBytes = 8 << 10             // how much of a list is read
)

// UndoList describes a run that was undone.
type UndoList struct {
	Path       string // relative to the folder
	Task       string
	Concurrent []string // tasks that may have made some of the changes
	Changes    []string // only the first ones, if the list is long
}

// NoteTask records the task of a run that BeginRun has recorded.
func (f *Folder) NoteTask(fence uint64, task string) error { return f.addTask(fence, taskPrefix+task) }

// NoteConcurrent records a task that may write to the files of a run.
func (f *Folder) NoteConcurrent(fence uint64, task string) error {
	if slices.Contains(f.readList(runName(fence)+tasksSuffix).Concurrent, task) {
		return nil
	}
	return f.addTask(fence, concurrentPrefix+task)
}

func (f *Folder) addTask(fence uint64, line string) error {
	file, err := f.root.OpenFile(runName(fence)+tasksSuffix, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}

	_, err = file.WriteString(line + "\n")
	return errors.Join(err, file.Sync(), file.Close())
}

// WriteUndoList durably stores the changes that undoing a run takes back. It returns the whole list even if it cannot store it.
func (f *Folder) WriteUndoList(fence uint64, k Keeping, changes []string) (UndoList, error) {
	list := f.readList(runName(fence) + tasksSuffix)
	list.Path = path.Join(k.Aside, undoList)
	list.Changes = changes

	lines := []string{taskPrefix + list.Task}
	for _, task := range list.Concurrent {
		lines = append(lines, concurrentPrefix+task)
	}
	text := strings.Join(append(lines, changes...), "\n") + "\n"

	if err := f.root.MkdirAll(path.Dir(list.Path), 0o700); err != nil {
		return list, err
	}
	return list, f.writeSynced(list.Path, []byte(text))
}

// UndoLists returns the lists that operators have not deleted, the newest first. It reads at most limit of them, and also returns how
// many there are.
func (f *Folder) UndoLists(limit int) (lists []UndoList, total int) {
	names, _ := fs.Glob(f.root.FS(), aside+"/*/"+undoList) // Only an invalid pattern is an error.
	slices.Reverse(names)
	for _, name := range names[:min(len(names), limit)] {
		lists = append(lists, f.readList(name))
	}
	return lists, len(names)
}

// readList returns what can be read of a list's beginning.
func (f *Folder) readList(name string) UndoList {
	list := UndoList{Path: name}
	file, _ := f.openRegular(name)
	if file == nil {
		return list
	}
	defer file.Close()

	b, _ := io.ReadAll(io.LimitReader(file, maxListBytes)) //nolint:errcheck // a part is better than nothing
	lines := strings.Split(string(b), "\n")
	for _, line := range lines[:len(lines)-1] { // The last one is empty or incomplete.
		if task, ok := strings.CutPrefix(line, taskPrefix); ok {
			list.Task = task
		} else if task, ok := strings.CutPrefix(line, concurrentPrefix); ok {
			list.Concurrent = append(list.Concurrent, task)
		} else {
			list.Changes = append(list.Changes, line)
		}
	}
	return list
}
