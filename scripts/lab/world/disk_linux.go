package world

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/scripts/kit/cluster"
)

// diskBytes is the size of a node's own file system, whose image is sparse. Each snapshot fault adds about 35 MB of audit rows to
// the state, and a node needs space for three Raft snapshots and its backups.
const diskBytes = 1 << 30

// Ioctls of file systems, and the flag that throws away what was not synced: see
// fs/ext4/ext4.h and include/uapi/linux/fs.h of the kernel.
const (
	ext4Shutdown   = 0x8004587d
	shutdownNoLog  = 2
	freezeAll      = 0xc0045877
	thawAll        = 0xc0045878
	ownerExecution = 0o700
)

// disk is a node's private file system, backed by an image file.
type disk struct {
	image, mount string
}

func openDisk(ctx context.Context, dir, name string) (*disk, error) {
	d := &disk{image: filepath.Join(dir, name+".img"), mount: filepath.Join(dir, name)}
	f, err := os.OpenFile(d.image, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, fmt.Errorf("make disk: %w", err)
	}
	if err := f.Truncate(diskBytes); err != nil {
		f.Close()
		return nil, fmt.Errorf("make disk: %w", err)
	}
	if err := f.Close(); err != nil {
		return nil, fmt.Errorf("make disk: %w", err)
	}
	if err := d.format(ctx); err != nil {
		return nil, err
	}
	if err := os.Mkdir(d.mount, ownerExecution); err != nil {
		return nil, fmt.Errorf("make disk: %w", err)
	}
	return d, d.attach(ctx)
}

// format creates an empty file system. The disk must not be mounted.
func (d *disk) format(ctx context.Context) error {
	return run(ctx, "mkfs.ext4", "-q", "-F", "-m", "0", d.image)
}

// attach mounts the disk through a new loop device. Any mount namespace that another program has created since the last attach keeps
// the old device, and with it the file system that lost power, which "mount -o loop" would use again.
func (d *disk) attach(ctx context.Context) error {
	out, err := output(ctx, "", "losetup", "--find", "--show", d.image)
	if err != nil {
		return err
	}
	device := strings.TrimSpace(out)
	err = run(ctx, "mount", device, d.mount)
	// The kernel postpones this until the device is unmounted.
	return errors.Join(err, run(context.WithoutCancel(ctx), "losetup", "--detach", device))
}

// detach unmounts the disk. It retries, because programs that the agent started may still be writing to it.
func (d *disk) detach(ctx context.Context) error {
	return cluster.Until(ctx, 5*time.Second, "nobody uses the disk", func(ctx context.Context) error { return run(ctx, "umount", d.mount) })
}

// cutPower throws away whatever was not synced. The file system answers every call with
// an error from then on.
func (d *disk) cutPower() error {
	flags := uint32(shutdownNoLog)
	return d.ioctl("cut the power", ext4Shutdown, uintptr(unsafe.Pointer(&flags)))
}

// freeze blocks writes until thaw is called.
func (d *disk) freeze() error { return d.ioctl("freeze", freezeAll, 0) }
func (d *disk) thaw() error   { return d.ioctl("thaw", thawAll, 0) }

func (d *disk) ioctl(what string, request uint, arg uintptr) error {
	return ioctlDir(d.mount, what, request, arg)
}

func ioctlDir(dir, what string, request uint, arg uintptr) error {
	f, err := os.Open(dir)
	if err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	defer f.Close()
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), uintptr(request), arg); errno != 0 {
		return fmt.Errorf("%s: %s: %w", what, dir, errno)
	}
	return nil
}
