package main

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
)

func (a *fakeAPI) fillClusterFile() {
	a.on("GET /v1/cluster/export", api.ClusterFile{YAML: "settings:\n  log.level: warn\n"})
	a.on("POST /v1/cluster/apply", api.ClusterPlan{
		Version: "v1", Warnings: []string{`there is no node "bi-9"`}, Widens: []api.Widening{{Text: "grant hr no longer reserves /hr/*"}},
		Changes: []api.ClusterChange{
			{Kind: "settings", Name: "log.level", Action: api.ChangeUpdate, Fields: []api.FieldChange{{Before: `"warn"`, After: `"debug"`}}},
			{Kind: "grants", Name: "hr", Action: api.ChangeRemove, Fields: []api.FieldChange{{Field: "path", Before: `"/hr/*"`}}},
			{Kind: "catalogue", Name: "sales", Action: api.ChangeAdd},
		},
	})
}

func TestApplyAndPartialRestorePrintExpectedOutputAndErrors(t *testing.T) {
	dir, f, server := t.TempDir(), newFixture(t), newFakeAPI(t)
	whole, key := saved(t)
	for name, text := range map[string]string{
		"file": "grants: {}", "secrets": "\uFEFFuser/ada: 007\r\n", "unquoted": "a: b\nc: @hunter2\n",
		"tagged": "user/ada: !Winter 2031\n", "snapshot": string(whole), "key": key.Reveal(),
	} {
		commandtest.PutFile(t, filepath.Join(dir, name), text, 0o600)
	}
	server.fill()
	var text strings.Builder
	run := func(lines ...string) {
		for _, line := range lines {
			args := strings.Fields(line)
			for i := range args {
				args[i] = strings.Replace(args[i], "./", dir+"/", 1)
			}
			text.WriteString(runCommand(t, f, server, args...) + "\n")
		}
	}
	const apply, restore = "cluster apply ./file ", "snapshot restore ./snapshot --recovery-key-file ./key "
	run(apply, apply+"--yes", apply+"--yes --widen --prune --secrets ./secrets", apply+"--secrets ./unquoted",
		apply+"--secrets ./tagged", "cluster apply - --secrets -",
		restore+"--all", restore+"--over --dry-run", restore+"--over --only grant", restore+"--over --only grants/gone",
		restore+"--over --only grants --dry-run", restore+"--over --only settings/log.level --yes --widen")
	const cause = `grants.hr: there is no application "hr"`
	mistake := &api.Problem{Status: 422, Code: api.CodeInvalid, Detail: "line 3: " + cause, Cause: cause, Next: "correct the file"}
	server.on("POST /v1/cluster/apply", answer{status: mistake.Status, body: mistake})
	run(apply+"--yes", restore+"--over --only grants")
	commandtest.Golden(t, "apply.txt", strings.ReplaceAll(text.String(), dir, "."))
}
