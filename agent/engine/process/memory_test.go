package process

import (
	"os"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestFreeMemoryRespectsCgroupLimits(t *testing.T) {
	for _, c := range []struct {
		name, cgroup, files string
		free, total         uint64
	}{
		{"no cgroups", "", "", 500, 1000},
		{"no limit", "0::/", "memory.max=max,memory.current=30", 500, 1000},
		{"a limit", "0::/", "memory.max=100,memory.current=30", 70, 100},
		{"cached files", "0::/", "memory.max=100,memory.current=99,memory.stat=inactive_file 40\nactive_file 9", 50, 100},
		{"over the limit", "0::/", "memory.max=100,memory.current=101", 0, 100},
		{"a fuller pod", "0::/p/c", "p/c/memory.max=100,p/memory.max=200,p/memory.current=190", 10, 200},
		{"a fuller machine", "0::/", "memory.max=900,memory.current=10", 500, 1000},
		{"the agent's unit", "0::/usher.service", "usher.service/memory.max=100", 500, 1000},
		{"v1 without a limit", "4:memory:/\n0::/", "memory/memory.limit_in_bytes=9223372036854771712", 500, 1000},
		{"v1 with the host's path", "4:memory:/docker/a\n0::/",
			"memory/memory.limit_in_bytes=100,memory/memory.usage_in_bytes=60,memory/memory.stat=total_inactive_file 20", 60, 100},
	} {
		root, files := t.TempDir(), fstest.MapFS{"proc/self/cgroup": {Data: []byte(c.cgroup)}}
		for file := range strings.SplitSeq(c.files, ",") {
			if name, text, ok := strings.Cut(file, "="); ok {
				files[cgroupRoot+"/"+name] = &fstest.MapFile{Data: []byte(text + "\n")}
			}
		}
		testkit.OK(t, os.CopyFS(root, files))
		if free, total := (machine{root: root}).memory(500, 1000); free != c.free || total != c.total {
			t.Errorf("%s: memory = %d of %d free, want %d of %d", c.name, free, total, c.free, c.total)
		}
	}
}
