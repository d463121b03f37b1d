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

// Libraries looks at the folders of libraries. What the caller knows of them stays.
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
			out[i].Err = look(&out[i], data)
		}
		return out, nil
	})
	if err == nil {
		return out
	}
	out = make([]doctor.Library, len(all)) // not all itself: the look that hangs still reads it
	for i, l := range all {
		out[i], out[i].Err = l, err
	}
	return out
}

func look(l *doctor.Library, data fs.FileInfo) error {
	info, err := os.Stat(l.Folder)
	if err != nil {
		return err
	}
	u, err := disk.Usage(l.Folder)
	if err != nil {
		return err
	}
	l.Free, l.Total, l.BesideLog = u.Free, u.Total, sameVolume(info, data)
	l.Closed, err = closedPart(l.Folder, info)
	return err
}

// closedPart is what keeps other users than the owner from a folder's files: a directory above it, the folder, or one of the
// files at its top.
func closedPart(folder string, info fs.FileInfo) (string, error) {
	way := ""
	for dir := filepath.Dir(folder); ; dir = filepath.Dir(dir) {
		above, err := os.Stat(dir)
		if err != nil {
			return "", err
		}
		if impassable(above.Mode()) {
			way = dir // the highest counts: it has to be opened first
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
