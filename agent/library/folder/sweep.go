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

// Sweep removes past versions and promised bytes that nobody needs any more. needed is asked about all contents at once
// and deletes those that are. A past version that somebody went on writing to is set aside.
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
			if err != nil { // an upload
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

// Aside is something that others had put where a version belonged.
type Aside struct {
	Path string // in the library
	At   time.Time
	Kept string // where it is now, below the folder
	Size int64
}

// maxAside bounds what is listed.
const maxAside = 1_000

// Aside lists what was set aside, the latest first.
func (f *Folder) Aside() ([]Aside, error) {
	var out []Aside
	times, err := fs.ReadDir(f.root.FS(), aside)
	if err != nil {
		return nil, ignore(err, fs.ErrNotExist) // Operators delete it.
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

// asideTime is the form of times in names below aside: Windows allows no colons.
const asideTime = "2006-01-02T15.04.05"

func asideName(now time.Time, as string) string {
	return path.Join(aside, now.UTC().Format(asideTime)+"Z"+randomText()[:6], as)
}

func randomText() string {
	var b [8]byte
	rand.Read(b[:]) //nolint:errcheck // it never fails
	return hex.EncodeToString(b[:])
}
