package folder

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
)

// Attempt is the record of a run whose deletions need no confirmation. It survives a crash, so that those deletions still need none.
type Attempt struct {
	Fence  uint64 `json:"fence"`
	Task   string `json:"task"`
	Direct bool   `json:"direct,omitempty"` // the task says that it is direct
	// Only holds the case-folded patterns of the deletions that need no confirmation. If it is empty, no deletion needs one.
	Only []string `json:"only,omitempty"`
	// Waiting lists, in sorted order, the deletions that were unpublished when the run began.
	Waiting []string `json:"waiting,omitempty"`
	// Beside maps the fence of each overlapping run that says it is direct to the last revision that may have its deletions.
	Beside map[uint64]uint64 `json:"beside,omitempty"`
}

// attemptSuffix ends the name of an Attempt's file among the records of runs. Earlier releases ignore that file.
const attemptSuffix = ".attempt"

// BeginAttempt durably stores a record.
func (f *Folder) BeginAttempt(a Attempt) error {
	b, err := json.Marshal(a)
	if err != nil {
		return err
	}
	if err := f.root.MkdirAll(runs, 0o700); err != nil {
		return err
	}
	return f.writeSynced(runName(a.Fence)+attemptSuffix, b)
}

// EndAttempt durably deletes the record that BeginAttempt has stored.
func (f *Folder) EndAttempt(fence uint64) error {
	if err := f.root.Remove(runName(fence) + attemptSuffix); err != nil {
		return ignore(err, fs.ErrNotExist)
	}
	return f.syncDir(runs)
}

// Attempts returns the stored records. If some cannot be read, it returns the others and an error.
func (f *Folder) Attempts() (all []Attempt, _ error) {
	names, failures := fs.Glob(f.root.FS(), runs+"/*"+attemptSuffix)
	for _, name := range names {
		var a Attempt
		b, err := f.root.ReadFile(name)
		if err == nil {
			err = json.Unmarshal(b, &a)
		}
		if err != nil {
			failures = errors.Join(failures, fmt.Errorf("read %s: %w", name, err))
			continue
		}
		all = append(all, a)
	}
	return all, failures
}
