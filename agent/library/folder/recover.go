package folder

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"github.com/ushercluster/usher/agent/library/content"
)

// recover cleans up the exchanges that a crash interrupted. It identifies the files left in swap by their content.
func (f *Folder) recover() error {
	begun, err := f.idx.begun()
	if err != nil {
		return err
	}
	var numbers []uint64
	var now []record
	for n, e := range begun {
		if err := f.undo(n, e); err != nil {
			return fmt.Errorf("recover %s after a crash: %w", e.Want.Path, err)
		}
		if is, ok := f.inPlace(e.Want); ok {
			now = append(now, is)
		}
		numbers = append(numbers, n)
	}
	if len(numbers) > 0 {
		if err := errors.Join(f.syncDir(past), f.syncDir(incoming), f.idx.end(numbers, now)); err != nil {
			return err
		}
	}
	return f.removeUnfinished()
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
