package service

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/ushercluster/usher/agent/base/acl"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
)

const firstConfig = "# The configuration of this usher node. usher agent --print-config shows every key.\r\n" +
	"# Write paths in single quotes, as in 'D:\\usher'.\r\n" +
	"#\r\n" +
	"# engines: [http://127.0.0.1:3838]\r\n"

// prepareHome creates the service's directories and returns its configuration. The service may only read the configuration,
// because it lists the programs that tasks can run.
func (in *installer) prepareHome() (cfg config.Config, err error) {
	if in.HomeErr != nil {
		return cfg, in.HomeErr
	}
	if err := in.sys.protect(in.Facts.Home, acl.ReadAndExecute); err != nil {
		return cfg, err
	}
	file, err := config.ReadFile(in.DefaultConfig)
	if errors.Is(err, fs.ErrNotExist) {
		err = os.WriteFile(in.DefaultConfig, []byte(firstConfig), 0o600)
	}
	if err != nil {
		return cfg, err
	}
	// Ignore this user's environment variables, because the service does not inherit them.
	if cfg, _, err = command.MergeConfig(file, config.Defaults(in.Facts.OfService())); err != nil {
		return cfg, err
	}
	if !filepath.IsAbs(cfg.DataDir) || !dedicated(cfg.DataDir) {
		return cfg, command.Permanent("correct data_dir in "+in.DefaultConfig,
			"the data directory %s must be an absolute path, and be empty or hold a node", cfg.DataDir)
	}
	dirs := []string{cfg.DataDir, filepath.Dir(in.Facts.ServiceLog())}
	libraries := filepath.Join(in.Facts.Home, datadir.Libraries)
	// Prepare the directory only if it is new. Once it exists, its permissions are the operator's decision.
	if _, err := os.Stat(libraries); err != nil {
		dirs = append(dirs, libraries)
	}
	for _, dir := range dirs {
		if err := in.sys.protect(dir, acl.FullControl); err != nil {
			return cfg, err
		}
	}
	return cfg, nil
}

// dedicated reports whether dir can be restricted without locking users out of unrelated files.
func dedicated(dir string) bool {
	entries, _ := os.ReadDir(dir) // it may not exist yet
	return config.HasNode(dir) || !slices.ContainsFunc(entries, func(e fs.DirEntry) bool {
		_, ours := datadir.Of(e.Name())
		return !ours
	})
}

// isProtected reports whether a directory's access control list can stay as it is: it gives the public no access, gives the service the
// rights in the mask service, and has a trusted owner. Accounts that an operator has added are accepted.
func isProtected(l acl.List, service uint32) bool {
	return len(l.Public(acl.AnyAccess)) == 0 && slices.Contains(l.Entries, acl.Entry{SID: acl.Service, Mask: service}) &&
		slices.Contains([]string{acl.Administrators, acl.System, acl.Service}, l.Owner)
}

// adoptOldNode offers to move a node from this user's profile, which the service cannot read, to dataDir.
func (in *installer) adoptOldNode(ctx context.Context, dataDir string) error {
	old := filepath.Join(in.Facts.UserDir, Name)
	if !in.Facts.UserNode || config.HasNode(dataDir) {
		return nil
	}
	if in.Confirm(ctx, in.cli, "move the node in %s to %s", old, dataDir) != nil {
		return fmt.Errorf("the service does not use the node in %s: usher service install --yes moves it", old)
	}
	if err := moveNode(old, dataDir); err != nil {
		return fmt.Errorf("the node in %s was not moved: %w; stop its agent, move its files to %s, and run this again", old, err, dataDir)
	}
	// A renamed directory keeps its old permissions, so give it those of the service.
	return in.sys.protect(dataDir, acl.FullControl)
}

// moveNode renames a data directory in one step, so that a node never exists twice or in part.
func moveNode(from, to string) error {
	dir, err := pki.OpenDir(from)
	if err != nil {
		return err
	}
	lock, err := dir.Lock()
	if err != nil {
		return err
	}
	_ = os.Remove(filepath.Join(to, datadir.Lock))
	if err := errors.Join(lock.Close(), os.Remove(to)); err != nil {
		return err
	}
	if err := os.Rename(from, to); err != nil {
		return err
	}
	// The saved login belongs to the user and not to the node, so move it back. If that fails, the user only has to sign in again.
	const login = "login.json"
	if _, err := os.Stat(filepath.Join(to, login)); err == nil && os.Mkdir(from, 0o700) == nil {
		_ = os.Rename(filepath.Join(to, login), filepath.Join(from, login))
	}
	return nil
}
