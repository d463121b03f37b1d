//go:build unix

package machine

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
)

// A build with cgo cannot create files as another user.
func TestRootCannotRunAnAgentWhoseFilesItWouldOwn(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can give files away")
	}
	dir := t.TempDir()
	testkit.OK(t, os.Chown(dir, 65534, 65534))
	withCgo := systemNode{createAsOwner: func(string) error { return errors.ErrUnsupported }}
	_, err := withCgo.Open(config.Config{DataDir: dir}, agent.Options{})
	if files, _ := os.ReadDir(dir); err == nil || !strings.Contains(err.Error(), "cannot run the agent as root") || len(files) > 0 {
		t.Errorf("Open = %v and created %d files, want a refusal and none", err, len(files))
	}
}

// When root runs init, the admin token, which is written last, also belongs to the agent's user.
func TestAdminTokenBelongsToTheDataDirectorysOwner(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can give files away")
	}
	const user = 65534
	dir := t.TempDir()
	testkit.OK(t, os.Chown(dir, user, user))
	_, err := saveAdminToken(dir, "usht_admin")
	testkit.OK(t, err)
	info, err := os.Stat(filepath.Join(dir, datadir.AdminToken))
	testkit.OK(t, err)
	if uid := info.Sys().(*syscall.Stat_t).Uid; uid != user || info.Mode().Perm() != 0o600 {
		t.Errorf("the token file has owner %d and mode %v, want %d and 0600", uid, info.Mode(), user)
	}
}
