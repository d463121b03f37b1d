package process

import (
	"bufio"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestOpenFilesOfADescendantFollowTheRenamingOfTheirDirectory(t *testing.T) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	testkit.OK(t, err)
	testkit.OK(t, os.Mkdir(filepath.Join(dir, "output"), 0o700))

	cmd := exec.CommandContext(t.Context(), "sh", "-c", "(exec 3>output/data; echo open; read -r _); true")
	cmd.Dir = dir
	in, _ := cmd.StdinPipe()
	out, _ := cmd.StdoutPipe()
	testkit.OK(t, cmd.Start())
	defer cmd.Wait()
	defer in.Close()
	_, err = bufio.NewReader(out).ReadString('\n')
	testkit.OK(t, err)

	testkit.OK(t, os.Rename(filepath.Join(dir, "output"), filepath.Join(dir, "replaced")))
	if got, want := OpenFiles(t.Context(), cmd.Process.Pid), filepath.Join(dir, "replaced", "data"); !slices.Contains(got, want) {
		t.Errorf("OpenFiles = %q, want it to contain %s", got, want)
	}
}
