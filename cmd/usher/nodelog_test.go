package main

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// usher node log --all asks for the logs of three nodes: one is running, one has only an archived log, and one has no log. The test
// matches a pattern, because a golden file would depend on the order of the parallel requests.
func TestNodeLogAllMergesLogsAndNamesMissingOnes(t *testing.T) {
	f, fake := newFixture(t), newFakeAPI(t)
	fake.fill()
	fake.on("GET /v1/nodes/bi-2/log", api.NodeLog{Node: ref(id2, "bi-2"), Archived: time.Unix(60, 0), Lines: []api.LogLine{
		{At: time.Unix(1, 0), Level: "error", Message: "disk failed"},
	}})
	want := regexp.MustCompile(`(?s)exit 6.*bi-2 ERROR disk failed.*bi-1 WARN.*bi-2: .*archived log.*the log of bi-3\S* is missing`)
	if got := runCommand(t, f, fake, "node", "log", "--all"); !want.MatchString(got) || strings.Contains(got, "\x1b") {
		t.Errorf("node log --all:\n%s\nwant a match of %s without escape sequences", got, want)
	}
	if got := runCommand(t, f, fake, "node", "log", "--all", "bi-1"); !strings.Contains(got, "exit 2") {
		t.Errorf("node log --all with a node:\n%s\nwant exit 2", got)
	}
}
