package clustertest

import (
	"bytes"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/text/encoding/unicode"

	"github.com/ushercluster/usher/agent/admin/clusterfile"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/kerberos/kerberostest"
	"github.com/ushercluster/usher/agent/auth/saml/samltest"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/cluster/snapshot"
	"github.com/ushercluster/usher/agent/node/vault"
	"github.com/ushercluster/usher/fsm"
)

const cheapHash = "$argon2id$v=19$m=8,t=1,p=1$AAAAAAAAAAA$AAAAAAAAAAAAAAAAAAAAAA"

func (s *accessCluster) export() string {
	s.T.Helper()
	f, err := s.api.ExportCluster(s.T.Context())
	testkit.OK(s.T, err)
	return f.YAML
}

// applyFile applies a file, checks that its dry run predicted the changes and that repeating it changes nothing, and lists the changes.
func (s *accessCluster) applyFile(in api.ClusterApply) string {
	s.T.Helper()
	var plans [3]api.ClusterPlan
	for i := range plans {
		var err error
		in.DryRun = i == 0
		plans[i], err = s.api.ApplyCluster(s.T.Context(), in, api.Widen(api.WidenAllow))
		testkit.OK(s.T, err)
	}
	if diff := cmp.Diff(plans[0].Changes, plans[1].Changes); diff != "" || len(plans[2].Changes) > 0 {
		s.T.Errorf("difference from the dry run: %s; changes of a second run: %v; want neither", diff, plans[2].Changes)
	}
	for name, secret := range in.Secrets {
		if strings.Contains(fmt.Sprint(plans)+s.export(), secret) {
			s.T.Errorf("the plan or the export contains the secret %s, want it hidden", name)
		}
	}
	var out []string
	for _, c := range plans[1].Changes {
		out = append(out, c.Action+" "+c.Kind+"/"+c.Name)
	}
	return strings.Join(out, ", ")
}

func keytabSecret(t *testing.T, version uint8) string {
	return base64.StdEncoding.EncodeToString(kerberostest.Keytab(t, "HTTP/bi.example", "CORP.EXAMPLE", version, 18))
}

// applyEverything applies testdata/cluster.yaml and returns its secrets.
func (s *accessCluster) applyEverything() map[string]string {
	s.T.Helper()
	text, err := os.ReadFile("testdata/cluster.yaml")
	testkit.OK(s.T, err)
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Node(1).Agent.View().Cluster().Roots[0]})
	fill := strings.NewReplacer("METADATA", strconv.Quote(samltest.New("https://id.example").Metadata()),
		"CERTIFICATE", strconv.Quote(string(ca)))
	secrets := map[string]string{
		"setting/user.jwt_secret": tokenSecret, "provider/corp": "for corp", "provider/directory": "for searches",
		"task/hook": "for the hook", "keytab/directory": keytabSecret(s.T, 1), "user/ada": cheapHash,
		"receiver/chat": "https://chat.example/key",
	}
	s.applyFile(api.ClusterApply{File: []byte(fill.Replace(string(text))), Secrets: secrets})
	return secrets
}

// storedFields returns, for each field of the configuration's rows, the nonzero values that occur in the state.
func storedFields(v fsm.View) map[string][]string {
	notInFile := strings.Fields(`Meta By At Receiver.Progress Provider.Since Task.Cursor TaskFiles.Due TaskFiles.Revision TaskFiles.Published
		TaskFiles.App Library.Rows Library.Files Library.Bytes Library.Latest Library.Cleaned Library.Restored Library.Until`)
	notInFile = append(notInFile, "Application.SharedURLs") // It follows from the URLs and the nodes.
	out := map[string][]string{}
	var add func(reflect.Value)
	add = func(row reflect.Value) {
		for f, value := range row.Fields() {
			switch name := row.Type().Name() + "." + f.Name; {
			case slices.Contains(notInFile, f.Name) || slices.Contains(notInFile, name):
			case value.Kind() == reflect.Struct:
				add(value)
			case value.IsZero() || value.Kind() == reflect.Slice && value.Len() == 0:
				out[name] = slices.Clip(out[name])
			default:
				out[name] = append(out[name], fmt.Sprint(value))
			}
		}
	}
	for _, rows := range []any{
		v.SettingRows(), v.Applications(), v.Providers(), v.Grants(), v.Rules(), v.Libraries(), v.Tasks(), v.Catalogue(), v.Users(),
		v.Receivers(), []*fsm.TaskFiles{v.TaskFiles("load")},
	} {
		for _, row := range reflect.ValueOf(rows).Seq2() {
			add(row.Elem())
		}
	}
	out["Node.Tags"] = slices.Concat(v.Nodes()[0].Tags, v.Nodes()[1].Tags)
	return out
}

// TestExportedClusterFileRecreatesTheConfiguration also fails if a stored row gets a field that the file does not carry.
func TestExportedClusterFileRecreatesTheConfiguration(t *testing.T) {
	t.Parallel()
	var file string
	var secrets map[string]string
	var fields map[string][]string

	// Configure everything in one cluster, and export it.
	synctest.Test(t, func(t *testing.T) {
		s := newAccessCluster(t)
		time.Sleep(time.Second) // The clusters must not agree on a task's start by chance.
		secrets = s.applyEverything()
		file, fields = s.export(), storedFields(s.Node(1).Agent.View())
	})
	for name, values := range fields {
		if len(values) == 0 {
			t.Errorf("no file sets %s: carry it in package clusterfile and testdata/cluster.yaml, or list it in storedFields", name)
		}
	}
	for _, want := range []string{"sign_in.access: open", "sign_in.access: granted", `X-Version: "1.10"`, "quota: 9007199254740993"} {
		if !strings.Contains(file, want) {
			t.Errorf("the export lacks %s:\n%s", want, file)
		}
	}

	// The export gives a new cluster the same configuration, in any encoding.
	synctest.Test(t, func(t *testing.T) {
		s := newAccessCluster(t)
		s.applyFile(api.ClusterApply{File: []byte(file), Secrets: secrets})
		if diff := cmp.Diff(file, s.export()) + cmp.Diff(fields, storedFields(s.Node(1).Agent.View())); diff != "" {
			t.Errorf("the new cluster differs (-old +new):\n%s", diff)
		}
		crlf := strings.ReplaceAll(file, "\n", "\r\n")
		little, _ := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(crlf)
		big, _ := unicode.UTF16(unicode.BigEndian, unicode.UseBOM).NewEncoder().String(file)
		for name, saved := range map[string]string{"CRLF": crlf, "byte order mark": "\uFEFF" + file, "UTF-16LE": little, "UTF-16BE": big} {
			if got := s.applyFile(api.ClusterApply{File: []byte(saved), Prune: true}); got != "" {
				t.Errorf("applying the same file as %s changed %q, want nothing", name, got)
			}
		}
		s.WaitSame()
	})
}

func TestInvalidClusterFileChangesNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newAccessCluster(t)
		s.applyEverything()
		before := s.export()
		for _, c := range []struct {
			file string
			line int
			want string
		}{
			{"grant: {}", 2, `no section "grant"`},
			{"grants:", 2, "no value"},
			{"grants:\n\ta: {}", 3, "tab"},
			{"grants:\n a:\n  too: anyone", 4, `"too" is not known`},
			{"grants:\n a:\n  document: d\n  to:\n  - anyone\n  - ada", 7, `"ada"`},
			{"applications: {}\ngrants:\n a:\n  to: anyone\n  path: /\n  application: hr", 7, `no application "hr"`},
			{"applications:\n a: {hosts: a.example, engines: a}\n b: {hosts: a.example, engines: b}", 3, "belongs to application b"},
			{"applications:\n a: {hosts: a.example, engines: a, answer_headers: {Date: x}}", 3, "reserved"},
			{"settings:\n log.levle: warn", 3, "log.level"},
			{"settings:\n door.tls: cluster", 3, "usher.yaml"},
			{"settings:\n door.allow_networks:", 3, "no value"},
			{"settings:\n sign_in.provider: gone", 3, "no provider"},
			{"settings:\n cluster.allow_networks: 192.0.2.0/24", 3, "locked out"},
			{"settings:\n engine.closed: ''", 3, "runtime state"},
			{"settings:\n user.jwt_secret: hunter2", 3, "must not be written"},
			{"users:\n eve:\n  password: ${secret:eve}", 4, "no value"},
			{"users:\n eve:\n  password: ${secret:cut}", 3, "hash"},
			{"rules:\n r: {resource: '*', condition: 'user.nmae =='}", 3, "rules.r"},
			{"tasks:\n a: {document: d, cron: 61 * * * *}", 3, "61"},
			{"tasks:\n a: {document: d, triggers: after b}\n b: {document: d, triggers: after a}", 4, "tasks.b"},
			{"tasks:\n a: {document: d, every: 1h, writes: gone/x}", 3, "gone"},
			{"tasks:\n a: {document: d, every: 1h}\n 'a ': {document: d, every: 2h}", 4, "line 3"},
			{"tasks:\n a: {document: d, triggers: after load}", 2, "cannot prune tasks.load"},
			{"providers: {}", 2, "cannot prune providers.own"},
			{"providers:\n linked: {issuer: 'https://id.example', client_id: a, allow: everybody}", 3, "cannot keep its secret"},
			{"providers:\n directory: {issuer: 'https://id.example', client_id: a, allow: everybody, secret: '${secret:a}'}", 3, "no value"},
			{"libraries: {}", 2, "task load writes"},
			{"secrets: {}", 2, "cannot prune secrets.hook"},
			{"nodes:\n n1: {tags: Not A Tag}", 3, "nodes.n1"},
		} {
			in := api.ClusterApply{
				File: []byte("catalogue: {valid: {}}\n" + c.file), Prune: true, Secrets: map[string]string{"cut": cheapHash[:30]},
			}
			_, err := s.api.ApplyCluster(t.Context(), in, api.Widen(api.WidenAllow))
			got := fmt.Sprint(err)
			if !strings.HasPrefix(got, fmt.Sprintf("line %d: ", c.line)) || !strings.Contains(got, c.want) ||
				strings.Contains(got, "hunter2") {
				t.Errorf("%q: got %s, want line %d and %s", c.file, got, c.line, c.want)
			}
		}
		if _, err := s.api.ApplyCluster(t.Context(), api.ClusterApply{File: []byte("# nothing\n"), Prune: true}); err == nil {
			t.Error("ApplyCluster of an empty file succeeded, want an error")
		}
		if diff := cmp.Diff(before, s.export()); diff != "" {
			t.Errorf("invalid files changed the configuration (-before +after):\n%s", diff)
		}
	})
}

func TestClusterFileChangesOnlyWhatDiffers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newAccessCluster(t), t.Context()
		secrets := s.applyEverything()
		provider := s.Node(1).Agent.View().SettingRow("sign_in.provider")
		secrets["user/ada"], secrets["task/hook"], secrets["keytab/directory"] = "a new password", "rotated", keytabSecret(t, 2)
		got := s.applyFile(api.ClusterApply{File: []byte(s.export()), Secrets: secrets})
		if got != "update providers/directory, update users/ada, update secrets/hook" {
			t.Errorf("applying new secrets changed %q, want only the directory, ada and the hook", got)
		}
		if s.Node(1).Agent.View().SettingRow("sign_in.provider") != provider {
			t.Error("the unchanged provider setting was written, which signs all users out")
		}
		s.succeeds(s.api.PauseTask(ctx, "tidy", "incident"))
		for _, c := range []struct {
			name, file, want string
			prune            bool
		}{
			{"keep a pause", "tasks: {tidy: {program: tidy, every: 1440m, attempts: 1}}", "", false},
			{"end a pause", "tasks: {tidy: {program: tidy, every: 24h, paused: false}}", "update tasks/tidy", false},
			{"omit a field", "nodes: {n1: {}, later: {tags: a}}", "update nodes/n1", false},
			{"add", "applications: {a: {hosts: a.example, engines: a}, b: {hosts: b.example, engines: b}}",
				"add applications/a, add applications/b", false},
			{"swap hosts", "applications: {a: {hosts: b.example, engines: a}, b: {hosts: a.example, engines: b}}",
				"update applications/a, update applications/b", false},
			{"first grant", "grants: {a: {application: a, path: /, to: anyone}}", "update applications/a, add grants/a", false},
			{"reverse a chain", "tasks: {load: {document: d, triggers: 'after \"a report\"'}, a report: {document: d, every: 1h}}",
				"update tasks/a report, update tasks/load", false},
			{"prune a chain, and no other section", "tasks: {}",
				"remove tasks/a report, remove tasks/import, remove tasks/load, remove tasks/tidy", true},
		} {
			if got := s.applyFile(api.ClusterApply{File: []byte(c.file), Prune: c.prune}); got != c.want {
				t.Errorf("%s: got %q, want %q", c.name, got, c.want)
			}
		}
	})
}

func TestProviderDoesNotKeepItsSecretWhenItsKindChanges(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newAccessCluster(t)
		s.applyEverything()
		s.applyFile(api.ClusterApply{File: []byte("providers: {pasted: {kind: local}}")})
		if strings.Contains(s.export(), "provider/pasted") {
			t.Error("the export of a local provider refers to its former SAML key, want no secret")
		}
		spec := api.ProviderSpec{Issuer: "https://id.example", ClientID: "a", Allow: []string{"everybody"}}
		for _, name := range []string{"linked", "pasted", "directory"} {
			_, err := s.api.PutProvider(t.Context(), name, api.ProviderChange{ProviderSpec: spec})
			if !strings.Contains(fmt.Sprint(err), "cannot keep its secret") {
				t.Errorf("PutProvider(%s) of another kind without a secret: %v, want \"cannot keep its secret\"", name, err)
			}
		}
		for _, c := range []struct {
			name, issuer string
			kept         bool
		}{{"corp", "id", true}, {"corp", "former", false}, {"linked", "id", false}} {
			const file = "providers: {%s: {issuer: 'https://%s.example', client_id: 1e3, allow: everybody, secret: '${secret:a}'}}"
			revision := func() uint64 { return s.Node(1).Agent.View().Secret(fsm.ProviderSecret(c.name)).Modified }
			before, saved := revision(), map[string]string{"a": "from a snapshot"}
			s.applyFile(api.ClusterApply{File: fmt.Appendf(nil, file, c.name, c.issuer), Secrets: saved, KeepSecrets: true})
			if kept := revision() == before; kept != c.kept {
				t.Errorf("restore %+v: the secret was kept: %t, want the opposite", c, kept)
			}
		}
	})
}

func TestPruningKeepsLibrariesWithFilesOrLogs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newAccessCluster(t)
		s.applyFile(api.ClusterApply{File: []byte("settings: {log.archive: true}\nlibraries: {empty: {}, full: {}}")})
		s.Eventually(10*time.Minute, "the libraries", func() bool {
			l, err := s.api.Library(t.Context(), "full")
			return err == nil && l.Whole == 2 && s.Node(1).Agent.View().ArchivedLogs() != nil
		})
		up, err := s.api.Upload(t.Context(), "full", strings.NewReader("a"), 1)
		testkit.OK(t, err)
		s.succeeds(s.api.ChangeFiles(t.Context(), "full", []api.FileChange{{Path: "a", Content: up.Content, Size: up.Size}}, nil))
		got := s.applyFile(api.ClusterApply{File: []byte("libraries: {}"), Prune: true})
		if got != "remove libraries/empty" || strings.Contains(s.export(), fsm.LogLibrary) {
			t.Errorf("pruning changed %q, want only the empty library removed, and no log library in the export:\n%s", got, s.export())
		}
	})
}

func TestClusterFileConflictsWithLaterEdit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newAccessCluster(t), t.Context()
		s.succeeds(s.api.PutTask(ctx, "often", api.TaskSpec{Document: "sales", Every: api.Duration(time.Second)}))
		for _, edited := range []bool{true, false} {
			file := []byte("settings: {site.title: From the file}")
			plan, err := s.api.ApplyCluster(ctx, api.ClusterApply{File: file, DryRun: true})
			testkit.OK(t, err)
			if time.Sleep(5 * time.Second); edited { // Runs of the task change its row, but must not count as a conflict.
				s.succeeds(s.Node(2).API().SetSetting(ctx, "site.title", "By hand"))
			}
			_, err = s.api.ApplyCluster(ctx, api.ClusterApply{File: file, Version: plan.Version})
			if (err != nil) != edited || strings.Contains(s.export(), "By hand") != edited {
				t.Errorf("apply (edited since the plan: %t): %v, want an error and the edit kept only if edited; the export:\n%s",
					edited, err, s.export())
			}
		}
	})
}

// TestClusterFileNeverWidensAccessWithoutConsent makes the changes of TestNoChangeWidensAccessWithoutConsent through a file. The
// default tier samples them.
func TestClusterFileNeverWidensAccessWithoutConsent(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, ctx, allow := newAccessCluster(t), t.Context(), api.Widen(api.WidenAllow)
		for cases := range slices.Chunk(accessCases(), testtier.Size(4, 1)) {
			c := cases[0]
			prepare := func() {
				s.reset()
				for _, edit := range c.prepare {
					testkit.OK(t, edit(ctx, s.api, allow))
				}
			}
			prepare()
			testkit.OK(t, c.change(ctx, s.api, allow))
			file := s.export()
			prepare()
			before := s.admitted()
			_, err := s.api.ApplyCluster(ctx, api.ClusterApply{File: []byte(file), Prune: true})
			if more := gained(before, s.admitted()); len(more) > 0 || err != nil && (!widens(err) || c.want == staysClosed) {
				t.Errorf("%s: ApplyCluster returned %v and newly admitted %v, want no new access and no needless refusal",
					c.name, err, more)
			}
		}
	})
}

// TestLargeClusterFileIsAppliedAtomically sends a file that needs many Raft entries to a follower, and watches that node's states.
func TestLargeClusterFileIsAppliedAtomically(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, size := newAccessCluster(t), testtier.Size(300, fsm.MaxCatalogue)
		file := bytes.NewBufferString("catalogue:\n")
		for i := range size {
			fmt.Fprintf(file, "  d%d: {text: %s}\n", i, strings.Repeat("x", 1000))
		}
		seen := make(chan int, 1)
		go func() {
			v := s.Node(2).Agent.View()
			for ; len(v.Catalogue()) == 0; v = s.Node(2).Agent.View() {
				<-v.Newer()
			}
			seen <- len(v.Catalogue())
		}()
		s.succeeds(s.Node(2).API().ApplyCluster(t.Context(), api.ClusterApply{File: file.Bytes()}))
		if n := <-seen; n != size {
			t.Errorf("the follower showed %d of %d entries, want all or none", n, size)
		}
		s.WaitSame()
	})
}

func TestSnapshotRestoresEveryKindOfConfiguration(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newAccessCluster(t), t.Context()
		s.applyEverything()
		var saved bytes.Buffer
		testkit.OK(t, s.api.Snapshot(ctx, &saved))
		then, err := snapshot.Open(&saved, s.Recovery)
		testkit.OK(t, err)
		restore := func(only ...string) string {
			file, err := clusterfile.Export(then.State.View(), only...)
			testkit.OK(t, err)
			secrets, err := clusterfile.Secrets(then.State.View(), file, then.OpenSecret)
			testkit.OK(t, err)
			return s.applyFile(api.ClusterApply{File: file, Secrets: secrets, KeepSecrets: true, Prune: true})
		}

		// Restoring some sections adds what is missing, and keeps a newer secret.
		before := s.export()
		testkit.OK(t, s.api.RemoveGrant(ctx, "sales"))
		s.applyFile(api.ClusterApply{File: []byte(s.export()), Secrets: map[string]string{"task/hook": "after a leak"}})
		if got := restore("grants", "secrets"); got != "add grants/sales" {
			t.Errorf("restoring grants and secrets changed %q, want only add grants/sales", got)
		}

		// After everything is pruned, a full restore brings it all back.
		s.applyFile(api.ClusterApply{File: []byte(strings.Join(clusterfile.Sections(), ": {}\n") + ": {}"), Prune: true})
		if left := s.export(); strings.Count(left, "\n") != len(clusterfile.Sections())+5 {
			t.Errorf("after pruning everything, want only the nodes in the export:\n%s", left)
		}
		restore()
		s.succeeds(s.api.UnsetSetting(ctx, fsm.SettingClosed)) // Pruning the application has turned this setting on.
		fields := storedFields(then.State.View())
		if diff := cmp.Diff(before, s.export()) + cmp.Diff(fields, storedFields(s.Node(1).Agent.View())); diff != "" {
			t.Errorf("the restored configuration differs (-want +got):\n%s", diff)
		}
	})
}

// A snapshot is taken during a CA rotation, and restored as a new cluster. The old cluster's nodes will trust the CA that the
// rotation has created, so the new cluster must not get that CA's key.
func TestRestoreOmitsKeyOfUnfinishedCARotation(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, ctx := &accessCluster{Cluster: New(t, 3)}, t.Context()
		s.api = s.Node(1).API()
		s.WaitVoters(3)
		// The CA rotation waits for this node, so it stays unfinished.
		s.Node(3).Crash()
		s.succeeds(s.api.RotateCA(ctx))
		s.Eventually(time.Minute, "the next CA", func() bool { return s.Node(1).Agent.View().Secret(vault.NextCAKey) != nil })
		var saved bytes.Buffer
		testkit.OK(t, s.api.Snapshot(ctx, &saved))
		n := s.Add()
		s.succeeds(setup.Restore(ctx, n.Config, setup.RestoreOptions{From: &saved, Key: s.Recovery, By: "root", Now: time.Now}))
		n.Start()
		if n.WaitReady(); n.Agent.View().Secret(vault.NextCAKey) != nil {
			t.Error("the restored cluster has the next CA's key, want it dropped")
		}
	})
}

func TestClusterFileExampleInTheManualApplies(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newAccessCluster(t)
		page, err := os.ReadFile("../../docs/reference/administration.md")
		testkit.OK(t, err)
		_, example, _ := bytes.Cut(page, []byte("```yaml"))
		example, _, _ = bytes.Cut(example, []byte("```"))
		got := s.applyFile(api.ClusterApply{File: example, Secrets: map[string]string{"user/ada": cheapHash}})
		if !strings.Contains(got, "grants/") {
			t.Errorf("the example changed %q, want grants among the changes", got)
		}
	})
}

func TestClusterFileAcceptsListsUnitsAndYes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newAccessCluster(t)
		s.applyFile(api.ClusterApply{File: []byte(`
settings: {door.allow_networks: [10.0.0.0/8, 192.0.2.0/24], log.archive: no}
libraries: {documents: {quota: 10GiB}}
applications: {wiki: {hosts: wiki.example, engines: wiki, settings: {door.compress: yes, door.allow_networks: [10.1.0.0/16]}}}
`)})
		got := s.export()
		for _, want := range []string{
			"door.allow_networks: 10.0.0.0/8,192.0.2.0/24", `log.archive: "false"`, "quota: 10737418240", `door.compress: "true"`,
			"door.allow_networks: 10.1.0.0/16",
		} {
			if !strings.Contains(got, want) {
				t.Errorf("the export lacks %s:\n%s", want, got)
			}
		}
	})
}
