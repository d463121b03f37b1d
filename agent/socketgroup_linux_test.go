package agent

import (
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/ushercluster/usher/agent/admin"
	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestShareSocketChangesDirectoryModeOnlyIfAgentCreatedIt(t *testing.T) {
	for _, c := range []struct {
		name    string
		made    bool
		mode    os.FileMode
		reached bool
		after   os.FileMode
	}{
		{"a directory that the agent has made", true, 0o700, true, socketDirMode},
		{"one that was there", false, 0o700, false, 0o700},
		{"one that lets everybody through", false, 0o751, true, 0o751},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := filepath.Join(t.TempDir(), "run")
			path := filepath.Join(dir, "usher.sock")
			testkit.OK(t, os.Mkdir(dir, 0o700))
			testkit.OK(t, os.WriteFile(path, nil, 0o600))
			testkit.OK(t, os.Chmod(dir, c.mode))
			reached, err := shareSocket(path, os.Getgid(), c.made)
			if err != nil || reached != c.reached {
				t.Errorf("reached %v, %v; want %v", reached, err, c.reached)
			}
			if st, err := os.Stat(dir); err != nil || st.Mode().Perm() != c.after {
				t.Errorf("mode %v, %v; want %v", st.Mode(), err, c.after)
			}
		})
	}
}

func TestSocketGroupIsGivenByNameOrNumber(t *testing.T) {
	for name, want := range map[string]int{
		"": admin.NoGroup, "root": 0, "4711": 4711, strconv.Itoa(1 << 40): 0, "-1": 0, "no such group": 0,
	} {
		got, err := groupNumber(name)
		if (err != nil) != (want == 0 && name != "root") || got != want {
			t.Errorf("groupNumber(%q) = %d, %v, want %d (an error for 0, except for root)", name, got, err, want)
		}
	}
}
