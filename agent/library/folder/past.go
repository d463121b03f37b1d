package folder

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"io/fs"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/library/content"
)

// takePast moves a past version to swap. It verifies the file first, because a program that had it open when it was replaced may
// have kept writing.
func (f *Folder) takePast(id content.ID, name string) error {
	file := past + "/" + id.String()
	info, err := f.root.Lstat(file)
	if err != nil {
		return err
	}
	if ok, err := f.checkPast(id, info); err != nil {
		return err
	} else if !ok {
		return ErrDamaged
	}
	return f.take(file, name, id)
}

// A past version is sealed by giving it a modification time that a write would not produce: the current second plus
// sealNanos. Older releases used the date oldSeal, which cleanup scripts mistake for the file's age. It is still used on file
// systems that cannot store sealNanos.
const (
	sealNanos = 500_000_100
	oldSeal   = 500_000_000 // Unix time
)

// isSealed reports whether a past version is unchanged since it was stored.
func isSealed(info fs.FileInfo) bool {
	return info.ModTime().Nanosecond() == sealNanos || info.ModTime().Equal(time.Unix(oldSeal, 0))
}

// toPast stores a file as a sealed past version, or removes the file if that version is already stored.
func (f *Folder) toPast(name string, id content.ID) error {
	if f.hasSealed(id) {
		return f.remove(name)
	}
	f.seal(name)
	return f.rename(name, past+"/"+id.String())
}

// retire is toPast for a version that has just been replaced. If toPast would remove the file while a program still has it open for
// writing, the file is set aside instead, so that the program's writes are not lost.
func (f *Folder) retire(name string, had record) error {
	if f.hasSealed(had.Content) && f.Writers(name) == SomeWriters {
		return f.setAside(name, had.Path)
	}
	// If the file has another hard link, store a copy, because a write through that link would change the past version.
	if !f.hasSealed(had.Content) && f.isLinked(name) {
		if err := f.copyToPast(name, had.Content); err != nil {
			return err
		}
	}
	return f.toPast(name, had.Content)
}

// isLinked reports whether a file has other hard links.
func (f *Folder) isLinked(name string) bool {
	info, err := f.root.Lstat(name)
	if err != nil {
		return false
	}
	_, _, linked := identity(info)
	return linked
}

// copyToPast stores a copy of a file in swap as a past version.
func (f *Folder) copyToPast(name string, id content.ID) error {
	from, err := f.root.Open(name)
	if err != nil {
		return err
	}
	defer from.Close()
	temp := name + copying // If the agent crashes, the next start removes this temporary file.
	if err := f.copyFile(from, id, temp); err != nil {
		return err
	}
	if err := f.syncFile(temp); err != nil {
		return err
	}
	return f.toPast(temp, id)
}

// hasSealed reports whether an unmodified past version with this content exists.
func (f *Folder) hasSealed(id content.ID) bool {
	info, err := f.root.Lstat(past + "/" + id.String())
	return err == nil && isSealed(info)
}

// StorePast moves received content from incoming to the past versions.
func (f *Folder) StorePast(all []content.ID) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.syncArrived(); err != nil {
		return err
	}
	for _, id := range all {
		f.moving.Lock()
		err := f.toPast(incoming+"/"+id.String(), id)
		f.moving.Unlock()
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // Skip content that was not received.
			return err
		}
	}
	return errors.Join(f.syncDir(past), f.syncDir(incoming))
}

func (f *Folder) seal(name string) {
	for _, at := range []time.Time{time.Unix(f.cfg.Now().Unix(), sealNanos), time.Unix(oldSeal, 0)} {
		// If another user owns the file, it stays unsealed and is hashed when needed.
		if err := f.root.Chtimes(name, at, at); err != nil {
			f.cfg.Log.Debug().Err(err).Str("file", name).Msg("cannot seal a past version")
			return
		}
		if info, err := f.root.Lstat(name); err != nil || isSealed(info) {
			return
		}
	}
}

// checkPast reports whether a past version is intact. If a program that still had the file open has changed it, the file is set
// aside.
func (f *Folder) checkPast(id content.ID, info fs.FileInfo) (ok bool, err error) {
	file := past + "/" + id.String()
	if isSealed(info) {
		if info.ModTime().Unix() == oldSeal {
			f.seal(file)
		}
		return true, nil
	}
	is, err := f.sum(file)
	if err != nil {
		return false, err
	}
	if is != id {
		return false, f.setAside(file, id.String())
	}
	// Seal the file only if it has not changed while it was hashed.
	if now, err := f.root.Lstat(file); err == nil && now.ModTime().Equal(info.ModTime()) {
		f.seal(file)
	}
	return true, nil
}

// isIntact reports whether a file's metadata proves that it still holds the published version that had records. Call it before moving the
// file away from its path, because renaming changes the status change time.
func (f *Folder) isIntact(had record) bool {
	info, err := f.root.Lstat(had.Path)
	return err == nil && had.isIntact(info)
}

func (r record) isIntact(info fs.FileInfo) bool {
	return r.Revision != 0 && !r.Deleted && r.describes(info)
}

// keepPast stores the replaced file at name as a past version, if it still holds the version that had records. intact is what isIntact
// returned before the file was moved to name. keepPast returns true if no file is left at name.
func (f *Folder) keepPast(name string, had record, intact bool) bool {
	info, err := f.root.Lstat(name)
	if err != nil {
		return errors.Is(err, fs.ErrNotExist)
	}
	same := intact && had.resembles(info) && statOf(info).Inode == had.Inode
	return same && !f.isLinked(name) && f.retire(name, had) == nil
}

// storeDisplaced hashes a displaced file to decide where it goes. The previously installed version goes to past, a duplicate of the new
// version is removed, and anything else is set aside.
func (f *Folder) storeDisplaced(name string, e exchange) error {
	info, err := f.root.Lstat(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	had, want := e.Had, e.Want
	known := had.Revision != 0 && !had.Deleted && info.Size() == had.Size
	// Hashing is slow, so do it only if the size matches one of the two versions.
	if info.Mode().IsRegular() && (known || !want.Deleted && info.Size() == want.Size) {
		id, err := f.sum(name)
		switch {
		case err != nil:
			return err
		case known && id == had.Content:
			return f.retire(name, had)
		case !want.Deleted && id == want.Content: // Another program had already written the new content, so this file is only a duplicate.
			return f.remove(name)
		}
	}
	if e.Want.KeepIn != "" {
		return f.keepAs(name, path.Join(e.Want.KeepIn, e.Want.Path))
	}
	return f.setAside(name, e.Want.Path)
}

// setAside preserves a file that another program wrote by moving it below aside, where "usher library status" lists it.
func (f *Folder) setAside(name, as string) error {
	to := asideName(f.cfg.Now(), as)
	if err := f.keepAs(name, to); err != nil {
		return err
	}
	f.cfg.Log.Warn().Str("file", as).Str("kept", to).Msg("set aside a file that another program wrote to the library's folder")
	return nil
}

// keepAs durably moves a file to a path below aside or undone.
func (f *Folder) keepAs(name, to string) error {
	if err := f.root.MkdirAll(path.Dir(to), 0o700); err != nil {
		return err
	}
	if err := f.rename(name, to); err != nil {
		return err
	}
	return f.syncDir(path.Dir(to))
}

// Sweep removes past versions and received content that are no longer needed. It calls needed once with all stored content IDs, and
// needed must delete from the map those that have to stay. A past version that a program has modified is set aside.
func (f *Folder) Sweep(needed func(map[content.ID]bool)) (removed int, err error) {
	f.sweeping.Lock()
	defer f.sweeping.Unlock()
	f.mu.Lock()
	defer f.mu.Unlock()
	unneeded := map[content.ID]bool{}
	names := map[content.ID][]string{}
	for _, dir := range []string{incoming, past, blocks} {
		all, err := fs.ReadDir(f.root.FS(), dir)
		if err != nil && dir != blocks { // That directory does not exist until the first large file arrives.
			return 0, err
		}
		for _, e := range all {
			id, err := content.Parse(strings.TrimSuffix(e.Name(), partial))
			if err != nil { // A file that is not named by its content is an upload in progress, which must stay.
				continue
			}
			if dir == past {
				info, err := e.Info()
				if err != nil {
					return 0, err
				}
				if ok, err := f.checkPast(id, info); err != nil {
					return 0, err
				} else if !ok {
					continue
				}
			}
			unneeded[id] = true
			names[id] = append(names[id], dir+"/"+e.Name())
		}
	}
	if len(unneeded) == 0 {
		return 0, nil
	}
	needed(unneeded)
	for id, is := range unneeded {
		if !is || f.isReceiving(id) {
			continue
		}
		for _, name := range names[id] {
			err = errors.Join(err, f.remove(name))
			removed++
		}
	}
	return removed, err
}

func (f *Folder) isReceiving(id content.ID) bool {
	f.receiving.Lock()
	defer f.receiving.Unlock()
	return f.writing[id] != nil
}

// Aside describes a file that another program wrote and that was moved out of the way of a version.
type Aside struct {
	Path string // path within the library
	At   time.Time
	Kept string // current location, relative to the folder
	Size int64
}

// maxAside limits how many files Aside returns.
const maxAside = 1_000

// Aside returns the files that were set aside, newest first.
func (f *Folder) Aside() ([]Aside, error) {
	var out []Aside
	times, err := fs.ReadDir(f.root.FS(), aside)
	if err != nil {
		return nil, ignore(err, fs.ErrNotExist) // An operator may have deleted the directory.
	}
	for _, t := range slices.Backward(times) {
		at, ok := timeOfAside(t.Name())
		if !ok {
			continue
		}
		dir := aside + "/" + t.Name()
		err = fs.WalkDir(f.root.FS(), dir, func(name string, d fs.DirEntry, err error) error {
			isList := name == dir+"/"+own+"/undone.txt" // Earlier releases listed there what they had undone.
			if err != nil || d.IsDir() || isList || len(out) == maxAside {
				return err
			}
			one := Aside{Path: strings.TrimPrefix(name, dir+"/"), At: at, Kept: name}
			if info, err := d.Info(); err == nil {
				one.Size = info.Size()
			}
			out = append(out, one)
			return nil
		})
		if err != nil {
			return out, err
		}
	}
	return out, nil
}

// asideTime is the time layout for directory names below aside. It avoids colons, which Windows does not allow.
const asideTime = "2006-01-02T15.04.05"

// timeOfAside returns when a directory below aside or undone was named.
func timeOfAside(dir string) (time.Time, bool) {
	stamp, _, _ := strings.Cut(dir, "Z")
	at, err := time.Parse(asideTime, stamp)
	return at, err == nil
}

func asideName(now time.Time, as string) string {
	return path.Join(aside, now.UTC().Format(asideTime)+"Z"+randomText()[:6], as)
}

func randomText() string {
	var b [8]byte
	rand.Read(b[:]) //nolint:errcheck // it never fails
	return hex.EncodeToString(b[:])
}
