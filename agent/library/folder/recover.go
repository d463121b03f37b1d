package folder

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math"
	"os"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/library/content"
)

// recover cleans up the exchanges that a crash interrupted. It identifies the files left in swap by their content. It then finishes
// the interrupted changes, which needs no cluster, so that the folder does not keep a mix of old and new files.
func (f *Folder) recover() error {
	begun, err := f.idx.begun()
	if err != nil {
		return err
	}
	numbers := slices.Sorted(maps.Keys(begun))
	if f.cfg.Recovering != nil && slices.ContainsFunc(numbers, func(n uint64) bool { return begun[n].Change != 0 }) {
		f.cfg.Recovering()
	}
	var now []record
	rest := map[string]File{} // by path, because a crash during an earlier recovery leaves two exchanges for a file
	for _, n := range numbers {
		e := begun[n]
		if err := f.undo(n, e); err != nil {
			return fmt.Errorf("recover %s after a crash: %w", e.Want.Path, err)
		}
		if is, ok := f.inPlace(e.Want); ok {
			now = append(now, is)
		} else if had, err := f.Installed(e.Want.Path); err == nil && e.Change != 0 && had.Revision == e.Had.Revision {
			e.Want.Change = e.Change
			rest[e.Want.Path] = e.Want
		}
	}
	if len(numbers) == 0 {
		return f.removeUnfinished()
	}
	if err := errors.Join(f.syncDir(past), f.syncDir(incoming), f.idx.end(nil, now), f.removeUnfinished()); err != nil {
		return err
	}
	disk := uint64(0)
	if f.Shared() {
		disk = math.MaxUint64 // No version has this disk number, but it makes Put spare the files that programs are writing.
	}
	if _, err := f.put(slices.Collect(maps.Values(rest)), disk); err != nil { // The replica tries again, and reports the error.
		f.cfg.Log.Warn().Err(err).Msg("cannot finish an interrupted change yet")
	}
	return f.idx.end(numbers, nil)
}

// undo cleans up the files that an unfinished exchange left in swap.
func (f *Folder) undo(n uint64, e exchange) error {
	for _, name := range []string{swapName(n), swapName(n) + replaced} {
		if err := f.undoOne(name, e); err != nil {
			return err
		}
	}
	return nil
}

// undoOne handles one file in swap. The new version goes back to incoming, and a displaced file is passed to storeDisplaced.
func (f *Folder) undoOne(name string, e exchange) error {
	info, err := f.root.Lstat(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if there, err := f.root.Lstat(e.Want.Path); err == nil && strings.HasSuffix(name, replaced) && os.SameFile(info, there) {
		// replaceLinked was interrupted after it made this link. The old file is still in place, so the link is not needed.
		return f.remove(name)
	}
	if info.Mode().IsRegular() && !e.Want.Deleted {
		id, err := f.sum(name)
		if err != nil {
			return err
		}
		if id == e.Want.Content {
			return f.returnToIncoming(name, e.Want)
		}
	}
	return f.storeDisplaced(name, e)
}

// returnToIncoming moves a new version back to incoming, unless it is already installed.
func (f *Folder) returnToIncoming(name string, want File) error {
	f.moving.Lock()
	defer f.moving.Unlock()
	delete(f.moved, want.Content)
	here, err := f.root.Lstat(name)
	if err != nil {
		return err
	}
	// linkIn has installed the file, and was interrupted before it removed this second name.
	if there, err := f.root.Lstat(want.Path); err == nil && os.SameFile(here, there) {
		return f.remove(name)
	}
	return f.rename(name, incoming+"/"+want.Content.String())
}

// inPlace checks on disk whether a version is installed, and returns its record.
func (f *Folder) inPlace(want File) (record, bool) {
	if want.Deleted {
		return record{File: want}, f.untouched(record{File: want})
	}
	info, err := f.root.Lstat(want.Path)
	if err != nil || !info.Mode().IsRegular() || info.Size() != want.Size {
		return record{}, false
	}
	id, err := f.sum(want.Path)
	return recordOf(want, statOf(info)), err == nil && id == want.Content
}

// removeUnfinished removes the partial uploads and copies that the previous process left behind.
func (f *Folder) removeUnfinished() error {
	arrived, err := fs.ReadDir(f.root.FS(), incoming)
	for _, e := range arrived {
		if strings.HasPrefix(e.Name(), uploading) {
			err = errors.Join(err, f.remove(incoming+"/"+e.Name()))
		} else if id, notWhole := content.Parse(e.Name()); notWhole == nil {
			err = errors.Join(err, f.checkArrived(id, e))
		}
	}
	left, e := fs.ReadDir(f.root.FS(), swap)
	err = errors.Join(err, e)
	for _, e := range left {
		name := swap + "/" + e.Name()
		if strings.HasSuffix(name, copying) {
			err = errors.Join(err, f.remove(name))
		} else {
			// The index that described this file was lost. It may be a user's file, so it is set aside.
			err = errors.Join(err, f.setAside(name, "interrupted-"+e.Name()))
		}
	}
	return err
}

// checkArrived removes a small file from incoming if a power failure damaged it before it was synced. Large files need no check,
// because they are synced before they get their final names.
func (f *Folder) checkArrived(id content.ID, e fs.DirEntry) error {
	info, err := e.Info()
	if err != nil || info.Size() >= syncAlone {
		return err
	}
	name := incoming + "/" + e.Name()
	is, err := f.sum(name)
	if err == nil && is != id {
		return f.remove(name)
	}
	f.unsynced = append(f.unsynced, name)
	return err
}
