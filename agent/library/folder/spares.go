package folder

import (
	"errors"
	"io/fs"
	"maps"
	"slices"

	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/fsm"
)

// A spare is a copy in past of a file that is installed. A run needs spares to undo a failure. They stay afterward, so that the next run
// copies only what is new, and they are the first to go if space is short.

// KeepTaken makes the output of a run durable, and turns the copies that Take has made into spares.
func (f *Folder) KeepTaken(taken map[string]File) error {
	var ids []content.ID
	for _, file := range taken {
		ids = append(ids, file.Content)
	}
	if len(ids) == 0 {
		return nil
	}
	return errors.Join(f.syncOthers(slices.Collect(maps.Keys(taken))), f.StorePast(ids))
}

// HasRoomForSpares reports whether half of the disk is free, or so much more than the library's size in bytes that its spares hardly
// matter. Other programs cannot ask for the space that spares use.
func (f *Folder) HasRoomForSpares(size int64) bool {
	free, total, err := f.cfg.Space(f.cfg.Dir)
	return err != nil || free >= total/2 || f.FreeSpace()/4 >= size
}

// DropSpares removes the spares, except those of unfinished runs and of the files that match the case-folded patterns in keep. A shared
// folder keeps all, because users may overwrite its files at any time.
func (f *Folder) DropSpares(keep []string) error {
	f.sparing.Lock()
	defer f.sparing.Unlock()
	if f.noSpares || f.Shared() {
		return nil
	}
	begun, err := f.BegunRuns()
	if err != nil {
		return err
	}
	needed := slices.Concat(append(slices.Collect(maps.Values(begun)), keep)...)
	all, err := fs.ReadDir(f.root.FS(), past)
	for _, e := range all {
		if id, unnamed := content.Parse(e.Name()); unnamed == nil {
			err = errors.Join(err, f.dropSpare(id, needed))
		}
	}
	f.noSpares = err == nil && len(keep) == 0
	return err
}

// dropSpare removes content from past if an installed file certainly has it, and none that has it matches a pattern in needed.
func (f *Folder) dropSpare(id content.ID, needed []string) error {
	var installed record
	for r, ok := f.idx.next(id, ""); ok; r, ok = f.idx.next(id, r.Path) {
		if slices.ContainsFunc(needed, func(pattern string) bool { return glob.Matches(pattern, fsm.FoldPath(r.Path)) }) {
			return nil
		}
		installed = r
	}
	if installed.Path == "" || f.syncOthers([]string{installed.Path}) != nil {
		return nil
	}
	f.moving.Lock() // Put cannot replace the installed file between the check and the removal.
	defer f.moving.Unlock()
	if !f.isIntact(installed) || !f.hasSealed(id) {
		return nil
	}
	return ignore(f.remove(past+"/"+id.String()), fs.ErrNotExist)
}
