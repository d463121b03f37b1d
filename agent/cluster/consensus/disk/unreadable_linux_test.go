package disk

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/hashicorp/raft-wal/metadb"
	"github.com/rs/zerolog"
	"golang.org/x/sys/unix"
)

func TestUnreadableIsNoDamage(t *testing.T) {
	obeyModes(t)
	for _, name := range []string{"stable.db", filepath.Join("wal", metadb.FileName)} {
		dir := written(t)
		must(t, os.Chmod(filepath.Join(dir, name), 0))
		_, err := Open(dir, zerolog.Nop())
		var d *DamageError
		if !errors.Is(err, fs.ErrPermission) || errors.As(err, &d) || !strings.Contains(err.Error(), name) {
			t.Errorf("%s without permission: %v", name, err)
		}
	}
}

// obeyModes drops root's capability to ignore file permissions. Capabilities are per thread, and this thread ends with the test.
func obeyModes(t *testing.T) {
	t.Helper()
	runtime.LockOSThread()
	head := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var caps [2]unix.CapUserData
	must(t, unix.Capget(&head, &caps[0]))
	caps[0].Effective &^= 1<<unix.CAP_DAC_OVERRIDE | 1<<unix.CAP_DAC_READ_SEARCH
	must(t, unix.Capset(&head, &caps[0]))
}
