package snapshots

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/cluster/snapshot"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
)

// storedIn returns the backups in a directory, newest first. If path is the snapshot of one of them, it returns only that.
func storedIn(path string) ([]snapshot.Stored, error) {
	dir := path
	if info, err := os.Stat(path); err == nil && !info.IsDir() {
		dir = filepath.Dir(path)
	}
	all, err := snapshot.List(dir)
	if dir != path {
		all = slices.DeleteFunc(all, func(s snapshot.Stored) bool { return s.File != path })
	}

	const next = "specify the directory of usher backup, or a node's snapshot_dir; usher snapshot restore takes any single snapshot"
	switch {
	case err != nil:
		return nil, command.Failed(next, "%w", err)
	case len(all) == 0:
		return nil, command.Failed(next, "%s is not a backup", path)
	}
	return all, nil
}

// choice is the backup to restore.
type choice struct {
	snapshot.Stored
	libraries []string // those that have files
	skipped   []string // why each newer backup is not used

	newest snapshot.Stored // the newest backup that can be read
}

// refuseLoss fails if the choice would drop changes that a newer, incomplete backup has. Only the operator can weigh those against the
// files that it lacks.
func (c choice) refuseLoss() error {
	if c.newest.Header.Revision <= c.Header.Revision {
		return nil
	}
	return command.Usage("specify one of the two files instead of the directory",
		"the newest backup, %s, lacks files, and the newest complete one, %s, lacks all changes since %s",
		c.newest.File, c.File, c.Header.Taken.Format(time.RFC3339))
}

// choose returns the newest complete backup, or else the newest one that can be read. librariesOf returns the libraries with files.
func choose(all []snapshot.Stored, librariesOf func(snapshot.Stored) ([]string, error)) (choice, error) {
	var fallback *choice
	var skipped []string
	for _, s := range all {
		libraries, flaw := librariesOf(s)

		// An older backup is no remedy for the wrong key or the wrong version of usher.
		if fallback == nil && (errors.Is(flaw, snapshot.ErrRecoveryKey) || errors.Is(flaw, snapshot.ErrTooNew)) {
			return choice{}, unreadableSnapshot(s.File, flaw)
		}
		if fallback == nil && flaw == nil {
			fallback = &choice{s, libraries, slices.Clone(skipped), s}
		}

		for _, name := range libraries {
			if flaw == nil {
				_, flaw = s.Library(name)
			}
		}
		if flaw == nil && s.Header.ClusterID == fallback.Header.ClusterID {
			return choice{s, libraries, skipped, fallback.Stored}, nil
		} else if flaw != nil {
			skipped = append(skipped, fmt.Sprintf("skipping %s: %v", s.File, flaw))
		}
	}

	if fallback == nil {
		return choice{}, command.Failed("use another copy of the backup", "no backup can be read: %s", skipped[0])
	}
	return *fallback, nil
}

// librariesIn returns the libraries that have files in a backup's state.
func librariesIn(s snapshot.Stored, key pki.RecoveryKey) (names []string, err error) {
	f, err := os.Open(s.File)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	opened, err := snapshot.Open(f, key)
	if err != nil {
		return nil, err
	}
	for _, l := range opened.State.View().Libraries() {
		if l.Files > 0 {
			names = append(names, l.Name)
		}
	}
	return names, nil
}
