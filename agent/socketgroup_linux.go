package agent

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"

	"github.com/ushercluster/usher/agent/admin"
)

// groupNumber resolves the name or number in --socket-group to a group ID. Only the ID is used afterwards; the kernel reports each
// caller's groups.
func groupNumber(name string) (int, error) {
	if name == "" {
		return admin.NoGroup, nil
	}
	text := name
	if g, err := user.LookupGroup(name); err == nil {
		text = g.Gid
	}
	id, err := strconv.ParseUint(text, 10, 31)
	if err != nil {
		return 0, fmt.Errorf("--socket-group %s: there is no such group on this machine", name)
	}
	return int(id), nil
}

// shareSocket changes the group of the socket file, and also of its directory if the agent has just created it. reached reports
// whether the directory's permissions let the group's members reach the socket.
func shareSocket(path string, group int, madeDir bool) (reached bool, err error) {
	dir := filepath.Dir(path)
	files := []string{path}
	if madeDir {
		files = append(files, dir)
	}
	for _, file := range files {
		if err := os.Chown(file, -1, group); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return false, fmt.Errorf("change the group of the admin socket: %w: the agent's own user must be a member of that group", err)
		}
	}
	if madeDir {
		// The umask may have removed the group's permissions.
		if err := os.Chmod(dir, socketDirMode); err != nil { //nolint:gosec // a directory
			return false, fmt.Errorf("give the group access to the admin socket's directory: %w", err)
		}
	}
	st, err := os.Stat(dir)
	if err != nil {
		return false, err
	}
	of, ok := st.Sys().(*syscall.Stat_t)
	return st.Mode()&0o001 != 0 || ok && int(of.Gid) == group && st.Mode()&0o010 != 0, nil
}
