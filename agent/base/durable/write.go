package durable

import (
	"errors"
	"io/fs"
	"os"
)

// TempSuffix ends the name under which WriteFile writes a file. A crash can leave that file behind.
const TempSuffix = ".tmp"

// WriteFile is Replace for content in memory. Calls for one path must not overlap, and the directory must belong to usher, because a
// file with TempSuffix is taken for a leftover.
func WriteFile(path string, content []byte) error {
	return Replace(path, path+TempSuffix, func(f *os.File) error {
		_, err := f.Write(content)
		return err
	})
}

// Replace creates or replaces the file at path, which has either its old or its complete new content at any time, even after a power
// failure. The new content is on the disk when Replace returns.
//
// write fills a new file at temp, which must be in the same directory. The file has the mode 0600 unless write changes it.
func Replace(path, temp string, write func(*os.File) error) error {
	if err := os.Remove(temp); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	// O_EXCL does not follow a link that another user has created since.
	f, err := os.OpenFile(temp, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}

	err = write(f)
	if err == nil {
		err = f.Sync()
	}
	err = errors.Join(err, f.Close()) // Windows cannot rename an open file.
	if err == nil {
		err = Rename(temp, path)
	}

	if err != nil {
		_ = os.Remove(temp) // The first error says what went wrong.
	}
	return err
}
