// Package probe inspects the local machine for package doctor: the data directory, its disk, memory, file descriptors and the
// systemd service. It leaves no files behind.
//
// A system call on a hung disk cannot be canceled, so a check that times out is abandoned in its goroutine. A Machine has at most
// one such goroutine for each kind of check.
package probe

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/shirou/gopsutil/v4/disk"
	"github.com/shirou/gopsutil/v4/mem"
	"github.com/shirou/gopsutil/v4/process"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/admin/doctor"
	"github.com/ushercluster/usher/agent/base/acl"
	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/base/keypair"
	"github.com/ushercluster/usher/agent/node/datadir"
)

// Machine inspects the local machine and one data directory. Only Dir needs to be set. It is safe for concurrent use.
type Machine struct {
	Dir string // data directory
	// Usage returns the free and total bytes of a path's file system. If it is nil, the operating system is queried.
	Usage func(path string) (free, total uint64)

	space, sync, listing, certificates, libraries atomic.Bool // set while a check of that kind is running
}

// errHangs means that a previous check of the same kind has not returned yet.
var errHangs = errors.New("the file system is not responding: a previous check is still blocked")

// bounded runs inspect, which cannot be interrupted, in a goroutine and waits until it returns or ctx ends. busy is set while inspect
// runs. If an earlier call is still running, bounded returns errHangs immediately.
func bounded[T any](ctx context.Context, busy *atomic.Bool, inspect func() (T, error)) (T, error) {
	type result struct {
		v   T
		err error
	}
	var none T
	if !busy.CompareAndSwap(false, true) {
		return none, errHangs
	}
	done := make(chan result, 1)
	go func() {
		v, err := inspect()
		busy.Store(false) // before sending the result, so that the caller can check again immediately
		done <- result{v, err}
	}()
	select {
	case r := <-done:
		return r.v, r.err
	case <-ctx.Done():
		return none, fmt.Errorf("the file system is not responding: %w", ctx.Err())
	}
}

// Space returns the free and total space of the data directory's file system.
func (m *Machine) Space(ctx context.Context) *doctor.Disk {
	out := &doctor.Disk{Path: m.Dir}
	u, err := bounded(ctx, &m.space, func() (*disk.UsageStat, error) { return m.usage(m.Dir) })
	if err != nil {
		out.Err = err
		return out
	}
	out.Free, out.Total = u.Free, u.Total
	return out
}

func (m *Machine) usage(path string) (*disk.UsageStat, error) {
	if m.Usage == nil {
		return disk.Usage(path)
	}
	free, total := m.Usage(path)
	return &disk.UsageStat{Free: free, Total: total}, nil
}

const (
	syncWrites = 7
	syncBytes  = 4 << 10
)

// Sync measures the latency of a few small synchronous writes. Except on Windows, its temporary file disappears even if the process
// is killed.
func (m *Machine) Sync(ctx context.Context) *doctor.Sync {
	out := &doctor.Sync{Path: m.Dir, Writes: syncWrites}
	took, err := bounded(ctx, &m.sync, func() ([]time.Duration, error) { return syncTimes(ctx, m.Dir) })
	if err != nil {
		out.Err = err
		return out
	}
	slices.Sort(took)
	out.Writes, out.Median, out.Worst = len(took), took[len(took)/2], took[len(took)-1]
	return out
}

func syncTimes(ctx context.Context, dir string) (took []time.Duration, err error) {
	f, err := os.CreateTemp(dir, ".usher-doctor-*")
	if err != nil {
		return nil, err
	}
	// Unlink the file at once, so that it is not left behind if the process dies. If the system refuses that for an open file, it
	// is removed after closing.
	early := os.Remove(f.Name()) == nil
	defer func() {
		if e := f.Close(); err == nil {
			err = e
		}
		if !early {
			_ = os.Remove(f.Name())
		}
	}()
	block := make([]byte, syncBytes)
	for range syncWrites {
		if ctx.Err() != nil && len(took) > 0 {
			break // on a slow disk, use the samples collected so far
		}
		began := time.Now()
		if _, err := f.Write(block); err != nil {
			return nil, err
		}
		if err := datasync(f); err != nil {
			return nil, err
		}
		took = append(took, time.Since(began))
	}
	return took, nil
}

// Memory returns the machine's memory statistics and, unless pid is 0, the resident size of that process.
func Memory(ctx context.Context, pid int) *doctor.Memory {
	v, err := mem.VirtualMemoryWithContext(ctx)
	if err != nil {
		return &doctor.Memory{Err: err}
	}
	out := &doctor.Memory{Free: v.Available, Total: v.Total}
	if pid > 0 {
		if p, err := process.NewProcessWithContext(ctx, int32(pid)); err == nil { //nolint:gosec // a process ID
			if i, err := p.MemoryInfoWithContext(ctx); err == nil {
				out.Own = i.RSS
			}
		}
	}
	return out
}

// Directory checks the modes and owners of the files in the data directory and its subdirectories.
func (m *Machine) Directory(ctx context.Context) *doctor.Dir {
	out, err := bounded(ctx, &m.listing, func() (*doctor.Dir, error) { return directory(m.Dir), nil })
	if err != nil {
		return &doctor.Dir{Path: m.Dir, Err: err}
	}
	return out
}

// maxEntries limits the number of directory entries that are inspected.
const maxEntries = 2000

func directory(path string) *doctor.Dir {
	out := &doctor.Dir{Path: path}
	info, err := os.Stat(path)
	if err == nil && !info.IsDir() {
		err = errors.New("not a directory")
	}
	if err != nil {
		out.Err = err
		return out
	}
	out.Mode = info.Mode()
	uid, hasOwner := ownerOf(info)
	if hasOwner {
		out.Owner = userName(uid)
	}
	if loose(info.Mode()) {
		out.Loose = append(out.Loose, doctor.File{Path: path, Mode: info.Mode()})
	}
	addReaders(out, path)
	seen := 0
	err = filepath.WalkDir(path, func(name string, e os.DirEntry, err error) error {
		seen++
		if err != nil && name == path {
			return err
		}
		if name == path || err != nil {
			return nil // skip entries that have been deleted or are inaccessible
		}
		if seen > maxEntries {
			return filepath.SkipAll
		}
		info, err := e.Info()
		if err != nil {
			return nil
		}
		if who, ok := ownerOf(info); ok && hasOwner && who != uid {
			out.Foreign = append(out.Foreign, name)
		}
		if e.Type().IsRegular() && secret(filepath.Base(name)) {
			addReaders(out, name)
		}
		if e.Type().IsRegular() && loose(info.Mode()) && secret(filepath.Base(name)) {
			out.Loose = append(out.Loose, doctor.File{Path: name, Mode: info.Mode()})
		}
		return nil
	})
	out.Err = err
	out.Holder = holder(filepath.Join(path, datadir.Lock))
	return out
}

// addReaders records the untrusted accounts that can access path, if the system has access control lists.
func addReaders(d *doctor.Dir, path string) {
	l, err := acl.Read(path)
	d.HasACL = d.HasACL || err == nil
	for _, sid := range l.Others() {
		public := slices.Contains(l.Public(acl.AnyAccess), sid)
		d.Readers = append(d.Readers, doctor.Reader{Path: path, Name: acl.Name(sid), SID: sid, Public: public})
	}
}

// secret reports whether the data file with this name contains secrets. The directory's mode already keeps other users out, but
// these files must be private themselves as well.
func secret(name string) bool {
	e, ours := datadir.Of(name)
	return ours && e.Secret
}

// maxCertificate is the maximum number of bytes read from a certificate file. The leaf certificate comes first.
const maxCertificate = 1 << 20

// Certificates returns a copy of files in which each entry has either its expiration time or an error.
func (m *Machine) Certificates(ctx context.Context, files []doctor.Certificate) []doctor.Certificate {
	if len(files) == 0 {
		return nil
	}
	out, err := bounded(ctx, &m.certificates, func() ([]doctor.Certificate, error) {
		read := make([]doctor.Certificate, len(files))
		for i, c := range files {
			c.Ends, c.Err = leafExpiry(c.Path, c.Key)
			if p, ok := errors.AsType[*fs.PathError](c.Err); ok {
				c.Err = p.Err // the report line already includes the path
			}
			read[i] = c
		}
		return read, nil
	})
	if err == nil {
		return out
	}
	for _, c := range files {
		c.Err = err
		out = append(out, c)
	}
	return out
}

// leafExpiry returns the expiration time of the first certificate in a PEM file, or of the leaf in a PFX file.
func leafExpiry(path, keyPath string) (time.Time, error) {
	info, err := os.Stat(path)
	if err == nil && !info.Mode().IsRegular() { // opening a pipe would block
		err = errors.New("not a regular file")
	}
	if err != nil {
		return time.Time{}, err
	}
	text, err := durable.ReadStart(path, maxCertificate)
	if err != nil {
		return time.Time{}, err
	}
	if keypair.IsPFX(text) {
		s, err := certs.Open([]certs.Files{{Cert: path, Key: keyPath}}, nil, zerolog.Nop())
		return s.Ends(), err
	}

	chain, err := keypair.Certificates(text)
	if err != nil {
		return time.Time{}, err
	}
	return chain[0].NotAfter, nil
}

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
			out[i].Err = m.inspect(&out[i], data)
		}
		return out, nil
	})
	if err == nil {
		return out
	}
	out = make([]doctor.Library, len(all)) // Make a copy, because the hung goroutine may still read the slice all.
	for i, l := range all {
		out[i], out[i].Err = l, err
	}
	return out
}

func (m *Machine) inspect(l *doctor.Library, data fs.FileInfo) error {
	info, err := os.Stat(l.Folder)
	if err != nil {
		return err
	}
	u, err := m.usage(l.Folder)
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

// CrashesGoToSocket reports whether the kernel hands crashed processes to a socket, for which it ignores their limit on core files.
func CrashesGoToSocket() bool {
	pattern, _ := os.ReadFile("/proc/sys/kernel/core_pattern") // Only Linux has it.
	return strings.HasPrefix(string(pattern), "@")
}
