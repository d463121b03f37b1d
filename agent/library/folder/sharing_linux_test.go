package folder

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestAccessAdviceRestoresTheGroupAndItsAccess(t *testing.T) {
	f := &Folder{cfg: Config{Dir: t.TempDir()}}
	inbox := filepath.Join(f.cfg.Dir, "the inbox")
	testkit.OK(t, os.Mkdir(inbox, 0o700))
	if os.Geteuid() == 0 { // Only root can do what sudo rsync -a does, which may include the library's own directory.
		testkit.OK(t, os.Chown(inbox, -1, 4711))
		testkit.OK(t, os.Chown(f.cfg.Dir, -1, 4711))
	}

	advice := f.AccessAdvice("the inbox")
	_, command, _ := strings.Cut(advice, " with ")
	out, err := exec.CommandContext(t.Context(), "sh", "-c", command).CombinedOutput()
	if err != nil || !strings.HasPrefix(command, "chgrp -R ") {
		t.Fatalf("the advice %q ends with %v and %q, want a chgrp that succeeds", advice, err, out)
	}

	info, err := os.Stat(inbox)
	testkit.OK(t, err)
	if group := int(info.Sys().(*syscall.Stat_t).Gid); group != os.Getegid() || info.Mode().Perm() != 0o770 {
		t.Errorf("the inbox has the group %d and the mode %s, want the agent's group with full access", group, info.Mode())
	}
}
