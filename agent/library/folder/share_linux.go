package folder

import (
	"errors"
	"io/fs"
	"os"
	"path"

	"golang.org/x/sys/unix"
)

// ShareLike gives a folder that is not open the group, modes and default ACL that it would have if it had been created in parent.
func ShareLike(dir, parent string) error {
	var like unix.Stat_t
	if err := unix.Stat(parent, &like); err != nil {
		return &os.PathError{Op: "stat", Path: parent, Err: err}
	}

	const defaultACL = "system.posix_acl_default"
	list := make([]byte, 64<<10) // the largest value of an extended attribute
	n, err := unix.Getxattr(parent, defaultACL, list)
	if errors.Is(err, unix.ENODATA) || errors.Is(err, errors.ErrUnsupported) {
		return nil // Without that ACL, the agent's umask keeps new files private too.
	}
	if err != nil {
		return &os.PathError{Op: "getxattr", Path: parent, Err: err}
	}

	// The caller is root, and must not follow a link out of the folder.
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()

	return fs.WalkDir(root.FS(), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.IsDir() && !entry.Type().IsRegular() {
			return err
		}
		file, err := root.Open(name)
		if err != nil {
			return err
		}
		defer file.Close()
		info, err := file.Stat()
		if err != nil {
			return err
		}

		if err := file.Chown(-1, int(like.Gid)); err != nil {
			return err
		}
		if info.IsDir() {
			if err := unix.Fsetxattr(int(file.Fd()), defaultACL, list[:n], 0); err != nil {
				return &os.PathError{Op: "setxattr", Path: file.Name(), Err: err}
			}
		}
		return file.Chmod(sharedMode(name, info.Mode()))
	})
}

// sharedMode returns the mode that a file or directory has in a folder that a group shares.
func sharedMode(name string, private fs.FileMode) fs.FileMode {
	mode := private.Perm()
	switch {
	case name == own:
		mode = ownMode
	case path.Dir(name) == own:
		// These stay private. What they contain is shared, because it may be renamed into the library.
	default:
		mode |= mode & 0o700 >> 3
	}

	if private.IsDir() {
		mode |= fs.ModeSetgid
	}
	return mode
}
