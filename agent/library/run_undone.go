package library

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/library/folder"
)

// This file reports what undoing a run has done to a shared folder, where the changes may be anyone's. The files that it sets aside never
// expire, so a task whose failures use too much space must wait.

// listUndone records the changes to paths that are about to be undone. now holds the folder's files.
func (p *runFiles) listUndone(paths []string, now map[string]folder.Stat) {
	if !p.r.shared.Load() {
		return
	}

	changed := slices.DeleteFunc(slices.Clone(paths), func(path string) bool { return !p.f.IsEdited(path) })
	before, err := p.f.Recorded(changed)
	changes := describeChanges(changed, before, now)
	if len(changes) > 0 && err == nil {
		p.undone, err = p.f.WriteUndoList(p.fence, p.keeping, changes)
	}
	if err != nil { // The files must be restored anyway.
		p.r.log.Warn().Err(err).Str("task", p.task).Msg("cannot list the changes that are undone after a failed run")
	}
}

// describeChanges returns a sorted line for each changed path. before holds the metadata of those that had a file, and now that of all
// present files.
func describeChanges(paths []string, before, now map[string]folder.Stat) (lines []string) {
	places := map[folder.Stat]string{}
	for path, is := range now {
		places[fileID(is)] = path
	}

	created := map[string]bool{}
	for _, path := range paths {
		_, had := before[path]
		_, has := now[path]
		created[path] = has && !had
	}

	for path, was := range before {
		_, has := now[path]
		to := places[fileID(was)]
		_, isUndone := created[to]
		switch {
		case has:
			lines = append(lines, fmt.Sprintf("edited %q", path))
		case folder.IsDirEntry(path):
			lines = append(lines, fmt.Sprintf("deleted %q", path[:strings.LastIndexByte(path, '/')+1]))
		case to == "":
			lines = append(lines, fmt.Sprintf("deleted %q", path))
		case isUndone:
			lines = append(lines, fmt.Sprintf("moved %q to %q", path, to))
			created[to] = false
		default:
			lines = append(lines, fmt.Sprintf("moved %q to %q, which stays too", path, to))
		}
	}

	for path, isNew := range created {
		if isNew {
			lines = append(lines, fmt.Sprintf("wrote the new file %q", path))
		}
	}
	slices.Sort(lines)
	return lines
}

// failureText says which task has failed, and which others were running.
func failureText(list folder.UndoList) string {
	text := fmt.Sprintf("task %q failed", list.Task)
	for _, task := range list.Concurrent {
		text += fmt.Sprintf(", while task %q was running", task)
	}
	return text
}

// maxListsRead limits the work for the warning, which is computed every few seconds.
const maxListsRead = 100

// undoneWarning describes one of the runs that were undone, or returns "". It prefers the latest that has overlapped with another task,
// because that task's output may be lost.
func undoneWarning(f *folder.Folder) string {
	lists, total := f.UndoLists(maxListsRead)
	if total == 0 {
		return ""
	}

	overlapped := slices.IndexFunc(lists, func(l folder.UndoList) bool { return len(l.Concurrent) > 0 })
	list := lists[max(overlapped, 0)]
	text := failureText(list)
	if total > 1 {
		text += fmt.Sprintf(" (one of %d undone runs)", total)
	}

	// The changes come last, because a long warning is truncated.
	return fmt.Sprintf("%s; %s lists what was undone: %s", text, list.Path, strings.Join(list.Changes, ", "))
}

const crowdedText = "its failed runs have set aside too much for the free space; delete those files"

// awaitSpace waits while the files that the task's failed runs have set aside use too much of the disk.
func (p *runFiles) awaitSpace(ctx context.Context, patience time.Duration) error {
	if !p.r.shared.Load() || len(p.writes) == 0 {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for began := time.Now(); p.f.IsCrowdedBy(p.task); {
		p.r.mu.Lock()
		p.r.crowding[p.task] = true
		p.r.mu.Unlock()

		if poll(ctx, began) != nil {
			return errors.New("the task cannot run on this node, because " + crowdedText + " below .usher/aside")
		}
	}
	return nil
}

// spaceWarning names the tasks that have had to wait for space and still would, or returns "".
func (r *replica) spaceWarning(f *folder.Folder) (text string) {
	r.mu.Lock()
	tasks := slices.Sorted(maps.Keys(r.crowding))
	r.mu.Unlock()

	for _, task := range tasks {
		if f.IsCrowdedBy(task) {
			text += waitPrefix(task)
			continue
		}
		r.mu.Lock()
		delete(r.crowding, task)
		r.mu.Unlock()
	}

	if text == "" {
		return ""
	}
	return text + crowdedText
}
