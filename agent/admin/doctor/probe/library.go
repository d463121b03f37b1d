package probe

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/shirou/gopsutil/v4/disk"

	"github.com/ushercluster/usher/agent/admin/doctor"
)

// Libraries inspects the folder of each library and returns a copy of all with the results added.
func (m *Machine) Libraries(ctx context.Context, all []doctor.Library) []doctor.Library {
	if len(all) == 0 {
		return nil
	}
	out, err := bounded(ctx, &m.libraries, func() ([]doctor.Library, error) {
		data, err := os.Stat(m.Dir)
		if err != nil {
			return nil, err
		}
		out := make([]doctor.Library, len(all))
		for i, l := range all {
			out[i] = l
			out[i].Err = inspect(&out[i], data)
		}
		return out, nil
	})
	if err == nil {
		return out
	}
	out = make([]doctor.Library, len(all)) // a copy, because the hung goroutine may still read all
	for i, l := range all {
		out[i], out[i].Err = l, err
	}
	return out
}

func inspect(l *doctor.Library, data fs.FileInfo) error {
	info, err := os.Stat(l.Folder)
	if err != nil {
		return err
	}
	u, err := disk.Usage(l.Folder)
	if err != nil {
		return err
	}
	l.Free, l.Total, l.SharesDataDisk = u.Free, u.Total, sameVolume(info, data)
	l.Closed, err = unreadablePath(l.Folder, info)
	return err
}

// unreadablePath returns the path whose permissions prevent users other than the owner from reading a folder's files, or "" if there is
// none. It checks the parent directories, the folder, and the folder's top-level entries.
func unreadablePath(folder string, info fs.FileInfo) (string, error) {
	way := ""
	for dir := filepath.Dir(folder); ; dir = filepath.Dir(dir) {
		above, err := os.Stat(dir)
		if err != nil {
			return "", err
		}
		if impassable(above.Mode()) {
			way = dir // report the topmost directory, which must be fixed first
		}
		if dir == filepath.Dir(dir) {
			break
		}
	}
	if way != "" {
		return way, nil
	}
	if closed(info.Mode()) {
		return folder, nil
	}
	d, err := os.Open(folder)
	if err != nil {
		return "", err
	}
	defer d.Close()
	entries, err := d.ReadDir(maxEntries)
	if err != nil && !errors.Is(err, io.EOF) {
		return "", err
	}
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), ".") || e.Name() == "lost+found" {
			continue
		}
		if info, err := e.Info(); err == nil && closed(info.Mode()) {
			return filepath.Join(folder, e.Name()), nil
		}
	}
	return "", nil
}
