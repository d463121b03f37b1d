package clustertest

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
)

// runPrinting runs a task on the node, and makes text the task's output.
func (n *Node) runPrinting(text string) api.Occurrence {
	c, ctx := n.c, n.c.T.Context()
	ln, err := c.User.Listen(ctx, "tcp", "10.9.9.9:80")
	testkit.OK(c.T, err)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, text) })}
	go server.Serve(ln)
	defer server.Close()
	c.succeeds(n.API().PutTask(ctx, "print", api.TaskSpec{HTTP: &api.HTTPCall{URL: "http://10.9.9.9/"}, Triggers: []string{"external"}}))
	run, err := n.API().RunTaskOn(ctx, "print", n.Name, nil)
	testkit.OK(c.T, err)
	c.Eventually(time.Minute, "successful run", func() bool {
		o, _ := n.API().Occurrence(ctx, run.ID)
		return o.State == "succeeded"
	})
	return run
}

func TestLogsOutliveTheirNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		engineLog := filepath.Join(t.TempDir(), "engine.log")
		c := New(t, 3, func(n *Node) {
			if n.Ring = new(logs.Ring); n.Name == "n3" {
				n.Config.Engine.Logs = []string{engineLog + "*"}
			} else {
				n.Config.Engines = nil
			}
		})
		ctx, lost, client := t.Context(), c.Node(3), c.Node(2).API()
		set(t, lost, "log.archive", "true")
		testkit.OK(t, os.WriteFile(engineLog, []byte("out of memory password=hunter22\n"), 0o600))
		c.Eventually(time.Minute, "replicas", func() bool { l, _ := client.Library(ctx, fsm.LogLibrary); return l.Whole == 3 })

		// n3 restarts, runs a task and serves two documents.
		lost.Stop()
		lost.Ring = new(logs.Ring)
		time.Sleep(time.Second)
		lost.Start()
		lost.WaitReady()
		c.Settle()
		run := lost.runPrinting("42 rows")
		get(t, c.Browser(), lost.Door()+"/doc/sales")
		get(t, c.Browser(), lost.Door()+"/doc/people")
		time.Sleep(70 * time.Second)
		check := func(when string) {
			t.Helper()
			l, err := client.NodeLog(ctx, "n3", api.LogFilter{Search: `"agent started"`})
			if err != nil || len(l.Lines) != 2 || l.Archived.IsZero() != (when == "up") {
				t.Errorf("%s: log: %+v, %v; want two starts, from the archive unless the node is up", when, l, err)
			}
			l, err = client.NodeLog(ctx, "n3", api.LogFilter{Engines: true})
			if err != nil || len(l.Lines) != 1 || l.Lines[0].Message != "out of memory password=(secret)" {
				t.Errorf("%s: engine log: %+v, %v; want one line with the password redacted", when, l, err)
			}
			out, err := client.Output(ctx, run.ID, 0, 0)
			if err != nil || !strings.Contains(out.Text, "42 rows") || !out.Done || out.Partial {
				t.Errorf("%s: output: %+v, %v; want the complete text \"42 rows\"", when, out, err)
			}
			var page api.List[api.Access]
			for _, want := range []string{"people", "sales"} {
				page, err = client.Accesses(ctx, api.AccessFilter{}, api.Page(1, page.Next))
				if err != nil || len(page.Items) != 1 || page.Items[0].Document != want || len(page.Missing) != btoi(when == "down") {
					t.Errorf("%s: access records: %+v, %v; want one of %s", when, page, err, want)
				}
			}
		}

		// The records of n3 are readable while it runs, after its disk is lost, and after its removal.
		check("up")
		lost.Crash()
		testkit.OK(t, errors.Join(os.Remove(engineLog), os.RemoveAll(lost.Config.DataDir), os.Mkdir(lost.Config.DataDir, 0o700)))
		c.Eventually(time.Minute, "failed node", func() bool { n, _ := client.Node(ctx, "n3"); return n.Status == "failed" })
		check("down")
		testkit.OK(t, client.RemoveNode(ctx, "n3", false))
		check("removed")
	})
}

func TestOnlyOperatorsReadArchivedLogs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, func(n *Node) { n.Config.API.Listen = "127.0.0.1:14748" })
		ctx, n := t.Context(), c.Node(1)
		set(t, n, "log.archive", "true")
		c.Eventually(time.Minute, "a file", func() bool { _, err := n.putFile(ctx, fsm.LogLibrary, "a", "text"); return err == nil })
		if n.API().RemoveLibrary(ctx, fsm.LogLibrary) == nil || n.file(fsm.LogLibrary+"/a") != "" {
			t.Error("the archive could be removed while in use, or is in the engines' folder; want neither")
		}
		set(t, n, "log.archive", "false") // Turning the archive off must not make it readable to more roles.
		for _, name := range []string{"viewer", "runner", "author", "operator", "scoped-author", "scoped-operator"} {
			role, scoped := strings.CutPrefix(name, "scoped-")
			spec := api.TokenSpec{Name: name, Role: role}
			if scoped {
				spec.Documents = []string{fsm.LogLibrary + "/*"}
			}
			token, err := n.API().CreateToken(ctx, spec)
			testkit.OK(t, err)
			client := tokenClient(c, n, token.Secret)
			body, _, download := client.OpenFile(ctx, fsm.LogLibrary, "a", 0)
			if download == nil {
				body.Close()
			}
			_, list := client.Files(ctx, fsm.LogLibrary)
			_, browse := client.Browse(ctx, fsm.LogLibrary, "")
			_, versions := client.FileVersions(ctx, fsm.LogLibrary, "a")
			_, missing := client.MissingFiles(ctx, fsm.LogLibrary)
			_, change := client.ChangeFiles(ctx, fsm.LogLibrary, []api.FileChange{{Path: "a", Delete: true}}, nil)
			for i, err := range []error{change, download, list, browse, versions, missing} {
				p, _ := errors.AsType[*api.Problem](err)
				if allowed := name == "operator" && i > 0; allowed && err != nil || !allowed && (p == nil || p.Code != api.CodeDenied) {
					t.Errorf("%s, request %d: %v, want success only for an operator's reads, and otherwise denied", name, i, err)
				}
			}
		}
		testkit.OK(t, n.API().RemoveLibrary(ctx, fsm.LogLibrary))
		c.Eventually(time.Minute, "deleted replica", func() bool {
			left, _ := filepath.Glob(filepath.Join(n.Config.DataDir, "logs", "archive-*"))
			return len(left) == 0
		})
	})
}

func TestArchivedLogsExpire(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		n := c.Node(1)
		set(t, n, "log.archive", "true")
		set(t, n, "log.archive_size", "1048576")
		set(t, n, "log.archive_keep", "5m")
		for _, name := range []string{"old", "new"} {
			time.Sleep(5 * time.Second)
			c.succeeds(n.putFile(t.Context(), fsm.LogLibrary, "gone/agent/2000-01-01T00-"+name, strings.Repeat(name, 200<<10)))
		}
		time.Sleep(2 * time.Minute)
		left, _ := filepath.Glob(filepath.Join(n.Config.DataDir, "logs", "archive-*", "gone", "agent", "*"))
		if len(left) != 1 || !strings.HasSuffix(left[0], "new") {
			t.Errorf("over the size limit, the files are %v, want only the new one", left)
		}
		time.Sleep(9 * time.Minute)
		left, _ = filepath.Glob(filepath.Join(n.Config.DataDir, "logs", "archive-*", "*", "*", "*"))
		if l := n.Agent.View().ArchivedLogs(); l.Rows != 0 || len(left) != 0 {
			t.Errorf("after the time limit: %d rows, and on disk %v; want none", l.Rows, left)
		}
	})
}

func TestRemovalArchivesTheNodesLastLogs(t *testing.T) {
	t.Parallel()
	for name, asked := range map[string]int{"through another node": 1, "through the node itself": 2} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := New(t, 2, func(n *Node) { n.Ring = new(logs.Ring) })
				ctx, leaving, client := t.Context(), c.Node(2), c.Node(1).API()
				set(t, leaving, "log.archive", "true")
				c.Eventually(time.Minute, "replicas", func() bool { l, _ := client.Library(ctx, fsm.LogLibrary); return l.Whole == 2 })

				run := leaving.runPrinting("42 rows")
				testkit.OK(t, c.Node(asked).API().RemoveNode(ctx, "n2", false))
				_ = leaving.Ended()
				time.Sleep(time.Minute)

				if out, err := client.Output(ctx, run.ID, 0, 0); err != nil || !strings.Contains(out.Text, "42 rows") {
					t.Errorf("the output after the removal: %+v, %v; want \"42 rows\"", out, err)
				}
			})
		})
	}
}

func TestNodeThatCannotArchiveItsLogsIsRemovedAnyway(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 4)
		set(t, c.Node(1), "log.archive", "true")
		c.Settle()

		c.Node(4).Crash() // Gossip still takes it for alive.
		testkit.OK(t, c.Node(1).API().RemoveNode(t.Context(), "n4", true))
	})
}
