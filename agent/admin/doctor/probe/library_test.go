//go:build unix

package probe

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/ushercluster/usher/agent/admin/doctor"
	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestProbeFindsThePathThatKeepsOtherUsersFromReadingALibrary(t *testing.T) {
	top := t.TempDir()
	folder := filepath.Join(top, "srv", "documents")
	file := filepath.Join(folder, "a.csv")
	testkit.OK(t, os.MkdirAll(folder, 0o755))
	testkit.OK(t, os.WriteFile(file, nil, 0o644))
	for name := file; name != filepath.Clean(os.TempDir()); name = filepath.Dir(name) {
		if err := os.Chmod(name, 0o755); err != nil { // Let other users access the file and its directories, whatever the umask is.
			t.Fatal(err)
		}
	}
	if info, err := os.Stat(os.TempDir()); err != nil || info.Mode().Perm()&0o011 == 0 {
		t.Skip("others cannot enter the directory for temporary files")
	}
	m := &Machine{Dir: top}
	is := func(want string) {
		t.Helper()
		l := m.Libraries(t.Context(), []doctor.Library{{Name: "documents", Folder: folder}})[0]
		if l.Err != nil || l.Closed != want || !l.SharesDataDisk || l.Free == 0 || l.Name != "documents" {
			t.Errorf("Libraries = %+v, want Closed = %q", l, want)
		}
	}
	chmod := func(name string, mode os.FileMode) {
		t.Helper()
		testkit.OK(t, os.Chmod(name, mode))
	}
	is("")
	chmod(file, 0o600)
	is(file)
	chmod(folder, 0o710)
	is(folder)
	chmod(filepath.Dir(folder), 0o700)
	is(filepath.Dir(folder))
	chmod(filepath.Dir(folder), 0o755)
	if l := m.Libraries(t.Context(), []doctor.Library{{Folder: folder + "2"}})[0]; l.Err == nil {
		t.Errorf("Libraries of a missing folder = %+v, want an error", l)
	}
}
