package apps

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/fsm"
)

// This file gives an incremental run the last published output. That output is the user's only history, so a run fails rather than start
// with anything else. The failures are not permanent, because another node may have the file. See ADR 0122.

// contentBlock is the size of the blocks from whose hashes a library derives a file's content ID.
const contentBlock = 4 << 20

// restoreOutput unpacks the last output into the script's copy, whichever code has made it. last is RefreshRequest.LastOutput.
func (r *scriptRun) restoreOutput(last string) error {
	if last == engine.NoOutput {
		r.out.note("the app has no output yet, so this run starts with an empty " + OutputDir + "/")
		return nil
	}

	began, err := unpackLast(r.work, filepath.Join(r.o.Dir, r.process.app.name), last)
	if err != nil {
		return fmt.Errorf("cannot give the script its last output: %w; see usher library status apps", err)
	}
	r.out.note("starting with the output of " + began.Format(time.RFC3339))
	return nil
}

// unpackLast unpacks the archive in the folder from, which must have the content ID want. It returns the time of the data.
func unpackLast(to, from, want string) (none time.Time, _ error) {
	in, err := os.OpenInRoot(from, fsm.OutputFile)
	if errors.Is(err, fs.ErrNotExist) {
		return none, errors.New("this node lacks " + fsm.OutputFile)
	} else if err != nil {
		return none, err
	}
	defer in.Close()

	// Damage inside a file, or an archive that ends between two files, would otherwise become part of every later output.
	id, err := contentID(in)
	if err != nil {
		return none, err
	}
	if id != want {
		return none, errors.New(fsm.OutputFile + " on this node is damaged, or is not the published one")
	}

	if _, err := in.Seek(0, io.SeekStart); err != nil {
		return none, err
	}
	archive, err := readArchive(in)
	if err != nil {
		return none, err
	}
	return archive.made.Began, archive.unpackInto(to)
}

// contentID returns the ID that a library gives to some content. Engines may not import the package that defines it.
func contentID(in io.Reader) (string, error) {
	all := sha256.New()
	for {
		block := sha256.New()
		n, err := io.CopyN(block, in, contentBlock)
		if n > 0 {
			all.Write(block.Sum(nil))
		}

		if errors.Is(err, io.EOF) {
			return hex.EncodeToString(all.Sum(nil)), nil
		} else if err != nil {
			return "", err
		}
	}
}
