package world

import "testing"

func TestLeakCheckDetectsGrowthButToleratesLeaderChange(t *testing.T) {
	before := []Resources{{"n1", 60, 130}, {"n2", 40, 100}, {"n3", 41, 99}}
	for _, tc := range []struct {
		name string
		now  []Resources
		kept int
		want bool
	}{
		{"as before", before, 0, false},
		{"another one leads", []Resources{{"n1", 41, 100}, {"n2", 62, 131}, {"n3", 42, 101}}, 0, false},
		{"a follower holds what a leader does", []Resources{{"n1", 60, 130}, {"n2", 60, 100}, {"n3", 41, 99}}, 0, true},
		{"the leader has more", []Resources{{"n1", 73, 130}, {"n2", 40, 100}, {"n3", 41, 99}}, 0, true},
		{"which is kept for a while", []Resources{{"n1", 73, 130}, {"n2", 40, 100}, {"n3", 41, 99}}, 10, false},
		{"goroutines", []Resources{{"n1", 60, 130}, {"n2", 40, 131}, {"n3", 41, 131}}, 0, true},
		{"one more node", []Resources{{"n1", 60, 130}, {"n2", 40, 100}, {"n3", 41, 99}, {"n4", 45, 105}}, 0, false},
		{"one more node, and it leaks", []Resources{{"n1", 60, 130}, {"n2", 55, 100}, {"n3", 41, 99}, {"n4", 60, 105}}, 0, true},
		{"a node less", []Resources{{"n2", 40, 100}, {"n3", 41, 99}}, 0, false},
	} {
		if err := leaked(before, tc.now, tc.kept); (err != nil) != tc.want {
			t.Errorf("leaked(%s) = %v, want a leak: %t", tc.name, err, tc.want)
		}
	}
}

func TestDescriptorCountSkipsFilesKeptOpenByDesign(t *testing.T) {
	const segment, past = "/data/raft/wal/1.wal", "/lab/.usher/past"
	for name, c := range map[string]struct {
		files []string
		want  int
	}{
		"sockets":               {[]string{"socket:[1]", "socket:[2]"}, 2},
		"segments":              {[]string{segment, "/data/raft/wal/2.wal"}, 0},
		"a segment twice":       {[]string{segment, segment}, 1},
		"a deleted segment":     {[]string{segment + " (deleted)"}, 1},
		"a library":             {[]string{past, past, "/lab/.usher/index.db"}, 0},
		"a library open twice":  {[]string{past, past, past, past}, 2},
		"a file of the library": {[]string{past + "/sales.csv"}, 1},
	} {
		if got := countDescriptors(c.files); got != c.want {
			t.Errorf("countDescriptors(%s) = %d, want %d", name, got, c.want)
		}
	}
}

func TestGoroutineCountSkipsIdleWorkers(t *testing.T) {
	const worker = "usher/agent/wire/serve.(*workers).run(0x1)\n\tworkers.go:34\n"
	idle := "goroutine 1 [select]:\n" + worker
	busy := "goroutine 2 [IO wait]:\nusher/agent/wire/serve.(*Conn).run(0x2)\n\tconn.go:90\n" + worker
	other := "goroutine 3 [running]:\nmain.main()\n\tmain.go:1\n"
	if got := countGoroutines(idle + "\n" + busy + "\n" + other); got != 2 {
		t.Errorf("countGoroutines = %d, want 2", got)
	}
}
