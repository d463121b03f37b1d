package machine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"unicode"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/service"
	"github.com/ushercluster/usher/fsm/peer"
)

// backupDropIn is the file in Host.DropIns that lets the service write to its snapshot_dir.
const backupDropIn = "backup.conf"

// hiddenFromService lists the directories that the unit hides or replaces with private ones, whatever ReadWritePaths says.
var hiddenFromService = []string{"/home", "/root", "/run/user", "/tmp", "/var/tmp", "/dev"}

// SavesSnapshotsIn reports whether dir is where this machine's node saves its snapshots.
func (h *Host) SavesSnapshotsIn(c *cli.Context, dir string) bool {
	cfg, _, _, err := configure(h.Program, c)
	return err == nil && resolved(dir) == resolved(cmp.Or(cfg.SnapshotDir, filepath.Join(cfg.DataDir, datadir.Snapshots)))
}

// resolved returns a path without symbolic links, even if its end does not exist yet.
func resolved(path string) string {
	if real, err := filepath.EvalSymlinks(path); err == nil {
		return real
	}
	if parent := filepath.Dir(path); parent != path {
		return filepath.Join(resolved(parent), filepath.Base(path))
	}
	return path
}

// BackupPlan is what this machine needs so that its service saves backups in a directory.
type BackupPlan struct {
	Node         peer.ID
	NeedsRestart bool

	host             *Host
	dir              string
	uid              int // of the service's user
	dropIn, nodeFile fileEdit
}

// PlanBackups checks that the service can save its backups in dir, and changes nothing.
func (h *Host) PlanBackups(c *cli.Context, dir string) (p BackupPlan, err error) {
	cfg, _, _, err := configure(h.Program, c)
	if err != nil {
		return p, err
	}
	if h.Facts.Windows || !h.isService(c) {
		return p, command.Failed("create the directory, set snapshot_dir in the node's configuration, and restart its agent",
			"--schedule works only for a node that is installed as a service of systemd")
	}
	p = BackupPlan{host: h, dir: dir}
	if p.Node, err = h.Node.NodeID(cfg.DataDir); err != nil {
		return p, err
	}
	p.uid, _ = pki.OtherOwner(cfg.DataDir)
	if err := p.checkDir(slices.Concat(h.Hidden, []string{cfg.DataDir})); err != nil {
		return p, command.Failed("choose a new directory on another disk, such as /backup/usher; nothing was changed", "%w", err)
	}

	p.nodeFile, err = planEdit(h.DefaultConfig, func(file []byte) ([]byte, error) {
		if cfg.SnapshotDir == dir {
			return file, nil
		}
		return config.SetKey(file, "snapshot_dir", dir)
	})
	if err != nil {
		return p, err
	}
	p.dropIn, err = planEdit(filepath.Join(h.DropIns, backupDropIn), func([]byte) ([]byte, error) { return dropInFor(dir), nil })

	_, absent := os.Stat(dir) // The service can write only to a directory that existed when it started.
	p.NeedsRestart = p.nodeFile.changes() || p.dropIn.changes() || absent != nil
	return p, err
}

// dropInFor returns the unit's drop-in for a snapshot_dir. The dash lets the node start without that disk.
func dropInFor(dir string) []byte {
	quoted := strings.NewReplacer(`\`, `\\`, `"`, `\"`, "%", "%%").Replace(dir)
	return []byte("[Service]\nReadWritePaths=\"-" + quoted + "\"\n")
}

// checkDir returns the reason why the service cannot have the directory, if there is one.
func (p BackupPlan) checkDir(unsuitable []string) error {
	if strings.ContainsFunc(p.dir, unicode.IsControl) {
		return fmt.Errorf("%q has a control character", p.dir)
	}
	for at := resolved(p.dir); at != filepath.Dir(at); at = filepath.Dir(at) {
		if slices.Contains(unsuitable, at) {
			return fmt.Errorf("the service cannot keep backups in %s", at)
		}
		above := filepath.Dir(at)
		if info, err := os.Stat(above); err == nil && info.Mode()&0o011 == 0 && !p.isServices(above) {
			return fmt.Errorf("the service's user cannot enter %s", above)
		}
	}

	entries, err := os.ReadDir(p.dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	// The directory changes its owner, which must not happen to one that serves another purpose.
	if slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() != "lost+found" }) && !p.isServices(p.dir) {
		return fmt.Errorf("%s is not empty, and does not belong to the service's user", p.dir)
	}
	return nil
}

func (p BackupPlan) isServices(dir string) bool {
	uid, _ := pki.OtherOwner(dir)
	return uid == p.uid
}

// Apply creates the directory and writes the files. They take effect when the agent restarts.
func (p BackupPlan) Apply(ctx context.Context) error {
	err := cmp.Or(makePublicDir(filepath.Dir(p.dir)), os.MkdirAll(p.dir, 0o700), makePublicDir(p.host.DropIns))
	if err == nil && !p.isServices(p.dir) {
		err = cmp.Or(os.Chown(p.dir, p.uid, -1), os.Chmod(p.dir, 0o700)) //nolint:gosec // it is a directory
	}
	if err == nil {
		err = p.host.writeEdits(p.dropIn, p.nodeFile)
	}
	if err != nil {
		return err
	}
	return p.host.Manage(ctx, "daemon-reload", service.Name)
}

// makePublicDir creates a directory and its parents so that every user can enter them, whatever the umask is.
func makePublicDir(dir string) error {
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return cmp.Or(makePublicDir(filepath.Dir(dir)), os.Mkdir(dir, 0o700), os.Chmod(dir, 0o755)) //nolint:gosec // see above
}
