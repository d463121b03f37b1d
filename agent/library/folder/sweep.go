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

// Sweep removes past versions and received content that are no longer needed. It calls needed once with all stored content IDs, and
// needed must delete from the map those that have to stay. A past version that a program has modified is set aside.
func (f *Folder) Sweep(needed func(map[content.ID]bool)) (removed int, err error) {
	f.sweeping.Lock()
	defer f.sweeping.Unlock()
	f.mu.Lock()
	defer f.mu.Unlock()
	unneeded := map[content.ID]bool{}
	names := map[content.ID][]string{}
	for _, dir := range []string{incoming, past} {
		all, err := fs.ReadDir(f.root.FS(), dir)
		if err != nil {
			return 0, err
		}
		for _, e := range all {
			id, err := content.Parse(strings.TrimSuffix(e.Name(), partial))
			if err != nil { // an upload in progress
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
		stamp, _, _ := strings.Cut(t.Name(), "Z")
		at, err := time.Parse(asideTime, stamp)
		if err != nil {
			continue
		}
		dir := aside + "/" + t.Name()
		err = fs.WalkDir(f.root.FS(), dir, func(name string, d fs.DirEntry, err error) error {
			if err != nil || d.IsDir() || len(out) == maxAside {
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

func asideName(now time.Time, as string) string {
	return path.Join(aside, now.UTC().Format(asideTime)+"Z"+randomText()[:6], as)
}

func randomText() string {
	var b [8]byte
	rand.Read(b[:]) //nolint:errcheck // it never fails
	return hex.EncodeToString(b[:])
}
