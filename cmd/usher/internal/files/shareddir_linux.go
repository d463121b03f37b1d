package files

import (
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// makeSharedDir atomically creates a directory that a group shares. Mode 2770 makes new files inherit the group, and a default ACL
// gives the group full access to them regardless of the umask.
func makeSharedDir(dir string, group int) (err error) {
	temp, err := os.MkdirTemp(filepath.Dir(dir), ".usher-")
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, os.Remove(temp))
		}
	}()
	if err := os.Chown(temp, -1, group); err != nil {
		return err
	}
	if err := unix.Setxattr(temp, "system.posix_acl_default", defaultACL(), 0); err != nil {
		return &os.PathError{Op: "setxattr", Path: temp, Err: err}
	}
	// This must follow the chown, which clears the setgid bit.
	if err := os.Chmod(temp, os.ModeSetgid|0o770); err != nil { //nolint:gosec // a directory
		return err
	}
	return os.Rename(temp, dir)
}

// defaultACL encodes user::rwx,group::rwx,other::--- in the kernel's format; see posix_acl_xattr.h.
func defaultACL() []byte {
	const version, owner, group, other, none = 2, 0x01, 0x04, 0x20, ^uint32(0)
	b := binary.LittleEndian.AppendUint32(nil, version)
	for _, e := range [][2]uint16{{owner, 7}, {group, 7}, {other, 0}} {
		b = binary.LittleEndian.AppendUint16(b, e[0])
		b = binary.LittleEndian.AppendUint16(b, e[1])
		b = binary.LittleEndian.AppendUint32(b, none)
	}
	return b
}
