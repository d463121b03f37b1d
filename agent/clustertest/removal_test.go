package clustertest

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/cluster/setup"
)

// patiently repeats a change while other nodes are getting the files, as the command line does.
func (c *Cluster) patiently(change func() error) (err error) {
	c.T.Helper()
	for range 300 {
		if err = change(); problemCode(err) != string(api.CodeFilesPending) {
			return err
		}
		time.Sleep(time.Second)
	}
	c.T.Fatalf("after five minutes, the change still waits: %v", err)
	return nil
}

// removeLive removes a running node through another one, and waits until its agent has exited.
func (c *Cluster) removeLive(n, through *Node, opts ...api.Option) error {
	c.T.Helper()
	err := c.patiently(func() error { return through.API().RemoveNode(c.T.Context(), n.Name, false, opts...) })
	if err != nil {
		return err
	}

	if err := n.Ended(); !errors.Is(err, agent.ErrRemoved) {
		c.T.Errorf("%s exited with %v, want ErrRemoved", n.Name, err)
	}
	return nil
}

// download returns a version of a file from any node that can serve it. Revision 0 is the current one.
func (c *Cluster) download(library, path string, revision uint64) (string, error) {
	var errs []error
	for _, n := range c.Up() {
		body, _, err := n.API().OpenFile(c.T.Context(), library, path, revision)
		if err != nil {
			errs = append(errs, err)
			continue
		}

		text, err := io.ReadAll(body)
		return string(text), errors.Join(err, body.Close())
	}
	return "", errors.Join(errs...)
}

// shrinking is a cluster in which an operator joins, drains, retags and removes nodes at random, while files are added.
type shrinking struct {
	*Cluster
	rng     *rand.Rand
	files   map[[2]string]string // by library and path
	refused int
}

// Publications wait for one copy, so that the other replicas are often behind.
var shrinkingLibraries = map[string]api.LibrarySpec{
	"everywhere": {Copies: new(1)},
	"tagged":     {Copies: new(1), Tags: []string{"a"}},
	"writable":   {Copies: new(1), Tags: []string{"b"}, Mode: "folder"},
}

func (s *shrinking) anyNode() *Node { return s.Up()[s.rng.IntN(len(s.Up()))] }

func (s *shrinking) someTags() []string {
	return [][]string{{}, {"a"}, {"b"}, {"a", "b"}}[s.rng.IntN(4)]
}

// write adds a file to each library on a node that has a replica. In the writable one, it does not wait for the publication.
func (s *shrinking) write() {
	for _, library := range slices.Sorted(maps.Keys(shrinkingLibraries)) {
		n, path := s.anyNode(), fmt.Sprintf("f%d.txt", len(s.files))
		if _, err := n.API().FileFolder(s.T.Context(), library); err != nil {
			continue
		}

		text := strings.Repeat(path, 1000)
		if library == "writable" {
			if err := os.WriteFile(filepath.Join(n.Config.Library.Dir, library, path), []byte(text), 0o600); err != nil {
				continue
			}
		} else if _, err := n.putFile(s.T.Context(), library, path, text); err != nil {
			continue // The replica has only just started, or stopped.
		}
		s.files[[2]string{library, path}] = text
	}
}

// step gives a random order, and returns its description.
func (s *shrinking) step() (string, error) {
	ctx, n, client := s.T.Context(), s.anyNode(), s.anyNode().API()
	library, tags := []string{"tagged", "writable"}[s.rng.IntN(2)], s.someTags()

	switch kind := s.rng.IntN(8); {
	case kind < 2 && len(s.Up()) < 4, len(s.Up()) == 1:
		next := s.Add()
		token, err := n.API().CreateJoinToken(ctx, api.JoinTokenSpec{Uses: 1})
		testkit.OK(s.T, err)
		next.Config.Cluster.Join = []string{n.Host.IP() + ":14747"}
		s.succeeds(setup.Join(ctx, next.Config, setup.JoinOptions{Token: token.Token, Network: next.Host}))
		next.Start()
		next.WaitReady()
		return "join " + next.Name, nil
	case kind == 2:
		_, err := client.Drain(ctx, n.Name, api.StateChange{})
		return "drain " + n.Name, err
	case kind == 3:
		return fmt.Sprint("tag ", n.Name, tags), s.patiently(func() error {
			_, err := client.UpdateNode(ctx, n.Name, api.NodeUpdate{Tags: &tags})
			return err
		})
	case kind == 4:
		spec := shrinkingLibraries[library]
		spec.Tags = tags
		return fmt.Sprint("tag ", library, tags), s.patiently(func() error {
			_, err := client.PutLibrary(ctx, library, spec)
			return err
		})
	case kind == 5:
		file := fmt.Sprintf("nodes:\n  %s:\n    tags: [%s]\n", n.Name, strings.Join(tags, ", "))
		return "apply " + file, s.patiently(func() error {
			_, err := client.ApplyCluster(ctx, api.ClusterApply{File: []byte(file)})
			return err
		})
	}

	others := slices.DeleteFunc(s.Up(), func(o *Node) bool { return o == n })
	return "remove " + n.Name, s.removeLive(n, others[s.rng.IntN(len(others))])
}

func TestNoSuccessfulCommandTakesAFileOutOfTheCluster(t *testing.T) {
	t.Parallel()
	for seed := range uint64(testtier.Size(3, 20)) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				s := &shrinking{Cluster: New(t, 1), rng: rand.New(rand.NewPCG(seed, 117)), files: map[[2]string]string{}}
				s.succeeds(s.Node(1).API().UpdateNode(t.Context(), "n1", api.NodeUpdate{Tags: &[]string{"a", "b"}}))
				for name, spec := range shrinkingLibraries {
					s.succeeds(s.Node(1).API().PutLibrary(t.Context(), name, spec))
				}
				time.Sleep(5 * time.Second)

				for range 24 {
					s.write()
					order, err := s.step()
					if problemCode(err) == string(api.CodeFilesStranded) {
						s.refused++
					} else if err != nil {
						t.Fatalf("%s: %v, want success or a refusal because of files", order, err)
					}

					// Half of the orders follow a join at once, while the new node is still fetching.
					if strings.HasPrefix(order, "join") && s.rng.IntN(2) == 0 {
						continue
					}
					time.Sleep(20 * time.Second)
					for file, want := range s.files {
						if got, err := s.download(file[0], file[1], 0); got != want {
							t.Fatalf("after %q, %s has %d bytes (%v), want %d", order, file, len(got), err, len(want))
						}
					}
				}
				t.Logf("%d files, %d refusals", len(s.files), s.refused)
			})
		})
	}
}

func TestMovingTheOnlyNodeCarriesItsFilesAndTheirHistoryAlong(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		old := c.Node(1)
		c.withLibrary("documents")
		first, err := old.putFile(t.Context(), "documents", "report.csv", "first")
		testkit.OK(t, err)
		c.succeeds(old.putFile(t.Context(), "documents", "report.csv", "second"))

		c.JoinNode(c.Add())
		c.succeeds(old.API().Drain(t.Context(), old.Name, api.StateChange{}))
		c.WaitVoters(2)
		testkit.OK(t, c.removeLive(old, c.Node(2)))

		for revision, want := range map[uint64]string{0: "second", first.At: "first"} {
			if got, err := c.download("documents", "report.csv", revision); got != want {
				t.Errorf("revision %d is %q (%v), want %q", revision, got, err, want)
			}
		}
	})
}

// withOnlyCopy returns a cluster in which only n3 has the tag files, and so the library archive.
func withOnlyCopy(t *testing.T) *Cluster {
	c := New(t, 3)
	c.succeeds(c.Node(1).API().UpdateNode(t.Context(), "n3", api.NodeUpdate{Tags: &[]string{"files"}}))
	c.succeeds(c.Node(1).API().PutLibrary(t.Context(), "archive", api.LibrarySpec{Tags: []string{"files"}, Mode: "folder"}))
	time.Sleep(5 * time.Second)
	c.succeeds(c.Node(3).putFile(t.Context(), "archive", "2030.csv", "rows"))
	return c
}

func TestOnlyCopyLeavesTheClusterOnlyOnAnOrderOrWithADeadNode(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		crash, force bool
		consent      string
		want         api.Code
	}{
		"by default":           {want: api.CodeFilesStranded},
		"abandoned":            {consent: api.FilesAbandon},
		"forced":               {force: true},
		"dead":                 {crash: true},
		"dead after some wait": {crash: true, consent: api.FilesKeep, want: api.CodeFilesStranded},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := withOnlyCopy(t)
				if tt.crash {
					c.Node(3).Crash()
					time.Sleep(time.Minute)
					c.WaitCentral()
				}

				preview, err := c.Node(1).API().PreviewRemoval(t.Context(), "n3", api.RemovalSpec{})
				if err != nil || len(preview.Files) != 1 || !strings.Contains(preview.Files[0].Text, "only node n3 has 1 file of library archive") {
					t.Errorf("the preview is %+v, %v; want the file of n3", preview, err)
				}

				err = c.Node(1).API().RemoveNode(t.Context(), "n3", tt.force, api.OnlyCopies(tt.consent))
				if problemCode(err) != string(tt.want) || tt.want == "" && err != nil {
					t.Errorf("RemoveNode = %v, want the code %q", err, tt.want)
				}
				if err == nil && !tt.crash {
					_ = c.Node(3).Ended()
				}
			})
		})
	}
}

func TestRefusalsSayHowToKeepTheFiles(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := withOnlyCopy(t)
		ctx, client := t.Context(), c.Node(1).API()
		wantAdvice := func(err error, want string) {
			t.Helper()
			p, ok := errors.AsType[*api.Problem](err)
			if !ok || p.Code != api.CodeFilesStranded || !strings.Contains(p.Next, want) || !strings.Contains(p.Next, "--abandon-files") {
				t.Errorf("the error is %+v, want a refusal that advises %q and names --abandon-files", p, want)
			}
		}
		retag := func(tags ...string) error {
			_, err := client.PutLibrary(ctx, "archive", api.LibrarySpec{Tags: tags, Mode: "folder"})
			return err
		}

		_, err := client.UpdateNode(ctx, "n3", api.NodeUpdate{Tags: &[]string{}})
		wantAdvice(err, "usher node set NODE --add-tag files")
		c.succeeds(client.UpdateNode(ctx, "n2", api.NodeUpdate{Tags: &[]string{"new"}}))
		wantAdvice(retag("new"), "usher library set archive --tag files --tag new")
		testkit.OK(t, retag("files", "new"))

		// A link is never published, so waiting would not help.
		link := filepath.Join(c.Node(3).Config.Library.Dir, "archive", "latest")
		testkit.OK(t, os.Symlink("2030.csv", link))
		wantAdvice(c.patiently(func() error { return retag("new") }), "usher library status archive on n3")
		testkit.OK(t, os.Remove(link))

		testkit.OK(t, c.patiently(func() error { return retag("new") }))
		time.Sleep(10 * time.Second)
		if got, err := c.download("archive", "2030.csv", 0); got != "rows" {
			t.Errorf("the file is %q (%v), want rows", got, err)
		}
	})
}

func TestNodeWithItsOwnFolderKeepsALibraryWithoutItsTag(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3, func(n *Node) {
			if n.Name == "n2" {
				n.Config.Library.Folders = []string{"archive=" + filepath.Join(t.TempDir(), "archive")}
			}
		})
		c.withLibrary("archive")
		c.succeeds(c.Node(3).putFile(t.Context(), "archive", "2030.csv", "rows"))

		err := c.patiently(func() error {
			_, err := c.Node(1).API().PutLibrary(t.Context(), "archive", api.LibrarySpec{Tags: []string{"none"}})
			return err
		})
		testkit.OK(t, err)
	})
}

func TestTasksAndRulesThatNeedANodeDrawWarnings(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		ctx, client := t.Context(), c.Node(1).API()
		c.succeeds(client.UpdateNode(ctx, "n3", api.NodeUpdate{Tags: &[]string{"big"}}))
		for name, tag := range map[string]string{"tagged": "big", "ruled": "", "free": ""} {
			c.succeeds(client.PutTask(ctx, name, api.TaskSpec{Document: "sales", Tag: tag, Triggers: []string{"external"}}))
		}
		c.succeeds(client.PutRule(ctx, "only-n3", api.RuleSpec{Action: api.RuleRuns, Resource: "ruled", Condition: `node.name == "n3"`}))
		c.succeeds(client.PutRule(ctx, "sales-on-big", api.RuleSpec{Resource: "sales", Condition: `"big" in node.tags`}))
		c.Settle()

		for _, tt := range []struct {
			node string
			tags *[]string
			want []string
		}{
			{"n2", nil, nil},
			{"n3", nil, []string{"tasks: ruled, tagged", ": sales-on-big"}},
			{"n3", &[]string{"small"}, []string{"tasks: tagged", ": sales-on-big"}},
		} {
			got, err := client.PreviewRemoval(ctx, tt.node, api.RemovalSpec{Tags: tt.tags})
			if err != nil || !slices.EqualFunc(got.Warnings, tt.want, strings.HasSuffix) {
				t.Errorf("the warnings for %s with the tags %v are %q (%v), want them to end with %q", tt.node, tt.tags, got.Warnings, err, tt.want)
			}
		}

		testkit.OK(t, c.removeLive(c.Node(3), c.Node(1)))
		c.WaitCentral()
		if w := warningsOf(c.Node(1))["task_impossible/ruled"]; !strings.Contains(w.Text, "rule only-n3 does not allow it") {
			t.Errorf("the warning about the task is %q, want it to name the rule", w.Text)
		}
	})
}

func TestPlannedRestartRecordsNoLostNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newPagesCluster(t, 1)
		s.Settle()
		var page *openPage
		for page == nil || page.door == page.owner || page.owner == s.Node(1) {
			user := fmt.Sprint("user", len(s.pages))
			page = s.open(user, s.signedIn(user), true)
		}

		// The user returns while the node reboots.
		s.succeeds(s.admin.Drain(t.Context(), page.owner.Name, api.StateChange{UntilRestart: true}))
		page.owner.Stop()
		page.mustGet(200, page.door)
		time.Sleep(time.Minute)
		page.owner.Start()
		page.owner.WaitReady()
		s.Settle()

		if got := s.reasons(page.user); !slices.Equal(got, []string{"agent-stopped"}) {
			t.Errorf("the records say %q, want only agent-stopped", got)
		}
		sessions, err := s.admin.Sessions(t.Context(), api.SessionFilter{User: page.user})
		testkit.OK(t, err)
		if moved := sessions.Items[0].Moved; moved == nil || moved.Reason != "agent-stopped" {
			t.Errorf("the session's move is %+v, want the reason agent-stopped", moved)
		}
	})
}

// withTwoReplicas is like withOnlyCopy, after n2 has fetched the file too.
func withTwoReplicas(t *testing.T) *Cluster {
	c := withOnlyCopy(t)
	c.succeeds(c.Node(1).API().UpdateNode(t.Context(), "n2", api.NodeUpdate{Tags: &[]string{"files"}}))
	time.Sleep(2 * time.Minute)
	return c
}

func TestDrainedNodesDoNotRelyOnEachOther(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := withTwoReplicas(t)
		ctx, client := t.Context(), c.Node(1).API()
		c.succeeds(client.Drain(ctx, "n2", api.StateChange{}))
		c.succeeds(client.Drain(ctx, "n3", api.StateChange{}))

		p, _ := errors.AsType[*api.Problem](client.RemoveNode(ctx, "n3", false))
		if p == nil || p.Code != api.CodeFilesStranded || !strings.Contains(p.Next, "usher node activate n2") {
			t.Errorf("the error is %+v, want a refusal that advises activating n2", p)
		}
	})
}

func TestNodeThatCannotBeAskedMayHaveUnpublishedChanges(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := withTwoReplicas(t)
		ctx, client := t.Context(), c.Node(1).API()
		c.Node(3).Crash()
		time.Sleep(time.Minute)
		c.WaitCentral()

		err := client.RemoveNode(ctx, "n3", false, api.OnlyCopies(api.FilesKeep))
		if problemCode(err) != string(api.CodeFilesStranded) {
			t.Errorf("a removal that was waiting for n3 = %v, want a refusal", err)
		}
		testkit.OK(t, client.RemoveNode(ctx, "n3", false))
	})
}
