// Package ipc connects processes on one machine, through a Unix socket or, on Windows, a named pipe. The path selects which.
package ipc

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"time"
)

const pipePrefix = `\\.\pipe\`

// ServicePipe is where the Windows service serves its admin API.
const ServicePipe = pipePrefix + "usher"

// IsPipe reports whether path names a pipe on this machine.
func IsPipe(path string) bool { return strings.HasPrefix(path, pipePrefix) }

// Path returns the path of the socket called name in dir. On Windows it returns a pipe that is specific to that path.
func Path(dir, name string) string {
	path := filepath.Join(dir, name)
	if runtime.GOOS != "windows" {
		return path
	}
	if abs, err := filepath.Abs(path); err == nil {
		path = abs
	}
	return fmt.Sprintf("%s-%.8x", ServicePipe, sha256.Sum256([]byte(strings.ToLower(path))))
}

// Address returns the admin API address for a path.
func Address(path string) string {
	if IsPipe(path) {
		return path
	}
	return "unix:" + path
}

// Listen listens at path. A pipe admits only local processes of the accounts that acl.Trusted accepts.
func Listen(path string) (net.Listener, error) {
	if IsPipe(path) {
		return listenPipe(path)
	}
	return net.Listen("unix", path)
}

// Dial is like net.Dialer.DialContext, but also connects to pipes. It rejects a pipe that an untrusted account has created.
func Dial(ctx context.Context, network, addr string) (net.Conn, error) {
	if IsPipe(addr) {
		return dialPipe(ctx, addr)
	}
	return new(net.Dialer).DialContext(ctx, network, addr)
}

// Find returns nil if there is a socket or pipe at path, and an error that matches fs.ErrPermission if this user may not check.
func Find(path string) error {
	if !IsPipe(path) {
		info, err := os.Stat(path)
		if err == nil && info.Mode()&fs.ModeSocket == 0 {
			return fs.ErrNotExist
		}
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	switch c, err := dialPipe(ctx, path); {
	case err == nil:
		return c.Close()
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, fs.ErrPermission):
		return err
	}
	return nil // The pipe is busy or untrusted, which the caller's own connection will report.
}
