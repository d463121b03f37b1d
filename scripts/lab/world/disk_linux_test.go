package world

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

func TestDiskWorksAfterAPowerCutAlthoughAnotherNamespaceHasItsOldMount(t *testing.T) {
	testtier.E2E(t, "needs mkfs.ext4 and loop devices")
	if os.Geteuid() != 0 {
		t.Skip("only root can mount a disk")
	}
	d, err := openDisk(t.Context(), t.TempDir(), "n1")
	testkit.OK(t, err)
	defer func() { testkit.OK(t, d.detach(context.Background())) }()
	other := exec.CommandContext(t.Context(), "sleep", "infinity")
	other.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
	testkit.OK(t, other.Start())
	defer func() { _, _ = other.Process.Kill(), other.Wait() }()

	testkit.OK(t, d.cutPower())
	testkit.OK(t, d.detach(t.Context()))
	testkit.OK(t, d.attach(t.Context()))
	if err := os.WriteFile(filepath.Join(d.mount, "file"), nil, 0o600); err != nil {
		t.Errorf("writing to the disk after the power cut: %v, want no error", err)
	}
}
