package admin

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// fakeFiles is an in-memory replica of every library.
type fakeFiles struct {
	t testing.TB
	b *fakeBackend

	mu        sync.Mutex
	bytes     map[fsm.Content][]byte
	err       error // returned by every call
	confirmed []string
	silent    []peer.ID // nodes that Missing reports as unresponsive
	aside     map[peer.ID][]folder.Aside
}

func newFakeFiles(t testing.TB, b *fakeBackend) *fakeFiles {
	return &fakeFiles{t: t, b: b, bytes: map[fsm.Content][]byte{}}
}

func (f *fakeFiles) Upload(_ uint64, from io.Reader, _ int64) (fsm.Content, int64, error) {
	if f.err != nil {
		return fsm.Content{}, 0, f.err
	}
	b, err := io.ReadAll(from)
	if err != nil {
		return fsm.Content{}, 0, err
	}
	id, size, err := content.Sum(bytes.NewReader(b))
	f.mu.Lock()
	defer f.mu.Unlock()
	f.bytes[fsm.Content(id)] = b
	return fsm.Content(id), size, err
}

func (f *fakeFiles) Open(_ context.Context, _ uint64, id fsm.Content, _ int64) (*os.File, error) {
	f.mu.Lock()
	b, ok := f.bytes[id]
	f.mu.Unlock()
	if f.err != nil || !ok {
		return nil, errors.Join(f.err, library.ErrNobodyHas)
	}
	file, err := os.CreateTemp(f.t.TempDir(), "")
	if err != nil {
		return nil, err
	}
	if _, err := file.Write(b); err != nil {
		return nil, err
	}
	_, err = file.Seek(0, io.SeekStart)
	return file, err
}

func (f *fakeFiles) Publish(
	ctx context.Context, lib uint64, changes []fsm.FileChange, commit library.Commit, report func(library.Progress),
) (library.Published, error) {
	if f.err != nil {
		return library.Published{}, f.err
	}
	v := f.b.FSM.View()
	carrier := v.Carrier(lib, f.b.self)
	if carrier == nil {
		return library.Published{}, library.ErrNotHere
	}
	var id fsm.PublicationID
	rand.Read(id[:])
	stage := &fsm.StageFiles{Node: f.b.self, Publication: id, Library: lib, Changes: changes}
	actor := fsm.Actor{Kind: fsm.ActorNode, ID: string(f.b.self)}
	r, err := f.b.State.Apply(fsm.Proposal{Actor: actor, Known: v.Revision(), Command: stage})
	if err == nil {
		err = r.Err()
	}
	if err != nil {
		return library.Published{}, err
	}
	if report != nil {
		report(library.Progress{Files: 1, AllFiles: len(changes), Bytes: 3, AllBytes: 9})
	}
	r, err = commit(ctx, fsm.Publication{ID: id, Files: len(changes), Disks: []uint64{carrier.Number}})
	return library.Published{Revision: r.Revision, Files: len(changes), Nodes: []peer.ID{f.b.self}, Copies: 2}, err
}

func (f *fakeFiles) Missing(_ context.Context, _ uint64, all []fsm.Content) (map[fsm.Content]bool, []peer.ID, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	out := map[fsm.Content]bool{}
	for _, id := range all {
		if _, ok := f.bytes[id]; !ok {
			out[id] = true
		}
	}
	return out, f.silent, f.err
}

func (f *fakeFiles) Unpublished(context.Context, uint64) ([]string, []peer.ID) { return nil, nil }

func (f *fakeFiles) Sole(context.Context, uint64, uint64, []peer.ID) (library.Sole, error) {
	return library.Sole{}, nil
}

func (f *fakeFiles) Held(context.Context, uint64, uint64, []peer.ID) []library.HeldFile { return nil }

func (f *fakeFiles) SetAside(context.Context, uint64, string) map[peer.ID][]folder.Aside {
	return f.aside
}

func (f *fakeFiles) Installed(uint64, uint64, string) bool { return true }

func (f *fakeFiles) Confirm(name string, _ bool) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.confirmed = append(f.confirmed, name)
	return f.err
}

func (f *fakeFiles) Status(uint64) (library.Status, error) {
	aside := []folder.Aside{{Path: "jan.csv", Kept: "/srv/usher/sales/.usher/aside/1/jan.csv", At: statetest.Epoch(), Size: 3}}
	return library.Status{Folder: "/srv/usher/sales", Missing: []string{"feb.csv"}, Aside: aside, Free: 1 << 30}, f.err
}

// files returns a node's fake replica.
func (r *testCluster) files(id peer.ID) *fakeFiles { return r.node[id].cfg.Files.(*fakeFiles) }

// seedLibrary creates the library sales, with a replica on alpha and the file 2030/jan.csv.
func (r *testCluster) seedLibrary() {
	r.t.Helper()
	r.tr.Must(r.t, &fsm.PutLibrary{Name: "sales", Copies: 2, Least: 1, Ignore: []string{"*.tmp"}})
	id := r.tr.FSM.View().Library("sales").ID()
	r.tr.Must(r.t, &fsm.ReportCarrier{Node: n1, Library: id, Disk: bytes.Repeat([]byte{1}, 16), Folder: "/srv/usher/sales"})
	f := r.files(n1)
	sum, size, err := f.Upload(id, strings.NewReader("a,b\n1,2\n"), -1)
	testkit.OK(r.t, err)
	commit := func(_ context.Context, p fsm.Publication) (fsm.Result, error) {
		publish := &fsm.PublishFiles{Library: "sales", Publication: p}
		return r.tr.Apply(fsm.Proposal{Actor: fsm.Actor{Kind: fsm.ActorLocal, ID: "root"}, Command: publish})
	}
	change := fsm.FileChange{Path: "2030/jan.csv", Content: sum, Size: size, Changed: fsm.StampOf(statetest.Epoch())}
	_, err = f.Publish(context.Background(), id, []fsm.FileChange{change}, commit, nil)
	testkit.OK(r.t, err)
}

// seedApp deploys the app sales, and returns the revision of the deployment.
func (r *testCluster) seedApp() uint64 {
	r.t.Helper()
	r.tr.Must(r.t, &fsm.PutLibrary{Name: api.AppsLibrary, Copies: 1, Least: 1})
	id := r.tr.FSM.View().Library(api.AppsLibrary).ID()
	r.tr.Must(r.t, &fsm.ReportCarrier{Node: n1, Library: id, Disk: bytes.Repeat([]byte{2}, 16), Folder: "/srv/usher/apps"})
	c := r.client(n1, r.tok.Admin)
	up, err := c.Upload(r.t.Context(), api.AppsLibrary, strings.NewReader("x"), 1)
	testkit.OK(r.t, err)
	done, err := c.DeployApp(r.t.Context(), "sales", []api.FileChange{{Path: "app.R", Content: up.Content, Size: 1}}, nil)
	testkit.OK(r.t, err)
	return done.At
}

func TestBrowseShowsDirectoryEntriesAsFolders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		r.seedLibrary()
		c := r.client(n1, r.tok.Admin)
		up, err := c.Upload(t.Context(), "sales", strings.NewReader(""), 0)
		if err == nil {
			_, err = c.ChangeFiles(t.Context(), "sales", []api.FileChange{
				{Path: "2030/.usher-directory", Content: up.Content}, {Path: "inbox/.usher-directory", Content: up.Content},
			}, nil)
		}
		testkit.OK(t, err)
		for folder, want := range map[string]string{"": "2030/:1 inbox/:0 ", "2030": "2030/jan.csv:1 ", "inbox": ""} {
			all, err := c.Browse(t.Context(), "sales", folder, api.Sort("name"))
			got := ""
			for _, e := range all.Items {
				got += fmt.Sprintf("%s:%d ", e.Path, e.Files)
			}
			if err != nil || got != want {
				t.Errorf("Browse(%q) = %q, want %q (%v)", folder, got, want, err)
			}
		}
	})
}

func (r *testCluster) read(c *api.Client, path string, revision uint64) string {
	r.t.Helper()
	body, _, err := c.OpenFile(context.Background(), "sales", path, revision)
	if err != nil {
		return err.Error()
	}
	defer body.Close()
	b, err := io.ReadAll(body)
	testkit.OK(r.t, err)
	return string(b)
}

func TestFilesAreUploadedCopiedAndReadByVersion(t *testing.T) {
	synctest.Test(t, testFilesAreUploadedCopiedAndReadByVersion)
}

func testFilesAreUploadedCopiedAndReadByVersion(t *testing.T) {
	r := newTestCluster(t)
	r.seedLibrary()
	ctx, c := context.Background(), r.client(n1, r.token(fsm.RoleAuthor, nil, nil))
	first, err := c.FileVersions(ctx, "sales", "2030/jan.csv")
	testkit.OK(t, err)
	body := strings.NewReader(strings.Repeat("x", 2<<20)) // large enough for Expect: 100-continue
	up, err := c.Upload(ctx, "sales", body, body.Size())
	if err != nil || up.Size != 2<<20 {
		t.Fatalf("Upload = %+v, %v; want a size of 2 MiB", up, err)
	}
	var told []api.FileProgress
	done, err := c.ChangeFiles(ctx, "sales", []api.FileChange{
		{Path: "2030/jan.csv", Content: up.Content, Size: up.Size},
		{Path: "old/jan.csv", From: "2030/jan.csv"},
	}, func(p api.FileProgress) { told = append(told, p) })
	if err != nil || done.Files != 2 || done.Copies != 2 || len(done.Nodes) != 1 || len(told) != 1 {
		t.Fatalf("ChangeFiles = %+v with the progress %v, %v; want two files, two copies and one report", done, told, err)
	}
	if got := r.read(c, "old/jan.csv", 0); got != "a,b\n1,2\n" {
		t.Errorf("the copy holds %.20q, want the original content", got)
	}
	if got := r.read(c, "2030/jan.csv", first.Items[0].Revision); got != "a,b\n1,2\n" {
		t.Errorf("the past version holds %.20q, want the original content", got)
	}
	if got := r.read(c, "2030/jan.csv", 0); got != strings.Repeat("x", 2<<20) {
		t.Errorf("the new version has %d bytes, want the uploaded 2 MiB", len(got))
	}
	l, err := c.Files(ctx, "sales", api.Below("OLD/"))
	if err != nil || len(l.Items) != 1 || l.Items[0].Path != "old/jan.csv" || l.Items[0].Nodes[0].Name != "alpha" {
		t.Errorf("Files below OLD/ = %+v, %v; want old/jan.csv on alpha", l, err)
	}
}

func TestInvalidFileChangesAreRejected(t *testing.T) {
	synctest.Test(t, testInvalidFileChangesAreRejected)
}

func testInvalidFileChangesAreRejected(t *testing.T) {
	r := newTestCluster(t)
	r.seedLibrary()
	some := strings.Repeat("ab", 32)
	tests := []struct {
		name   string
		change api.FileChange
		want   string
	}{
		{"out of the folder", api.FileChange{Path: "../passwd", Content: some}, "leads out of its folder"},
		{"not on Windows", api.FileChange{Path: `a\b.csv`, Content: some}, "Windows allows none of"},
		{"nothing said", api.FileChange{Path: "a.csv"}, "specify exactly one of content, from and delete"},
		{"two things said", api.FileChange{Path: "a.csv", Content: some, Delete: true}, "specify exactly one of content, from and delete"},
		{"ignored", api.FileChange{Path: "a.tmp", Content: some}, "ignores the file a.tmp"},
		{"no source", api.FileChange{Path: "a.csv", From: "b.csv"}, `there is no file "b.csv"`},
		{"no such version", api.FileChange{Path: "a.csv", From: "2030/jan.csv@1"}, "has no version 1"},
		{"changed since", api.FileChange{Path: "2030/jan.csv", Delete: true, Etag: "1"}, "2030/jan.csv"},
		{"in other letters", api.FileChange{Path: "2030/JAN.csv", Content: some}, "already exists as 2030/jan.csv"},
	}
	c := r.client(n1, r.tok.Admin)
	for _, tt := range tests {
		runStep(t, tt.name, func(t *testing.T) {
			_, err := c.ChangeFiles(context.Background(), "sales", []api.FileChange{tt.change}, nil)
			if p, ok := errors.AsType[*api.Problem](err); !ok || !strings.Contains(p.Detail, tt.want) {
				t.Errorf("ChangeFiles = %v, want %q", err, tt.want)
			}
		})
	}
}

func TestScopedAuthorSeesAndChangesOnlyItsFiles(t *testing.T) {
	synctest.Test(t, testScopedAuthorSeesAndChangesOnlyItsFiles)
}

func testScopedAuthorSeesAndChangesOnlyItsFiles(t *testing.T) {
	r := newTestCluster(t)
	r.seedLibrary()
	ctx, c := context.Background(), r.client(n1, r.token(fsm.RoleAuthor, []string{"sales/old/*"}, nil))
	up, err := c.Upload(ctx, "sales", strings.NewReader("x"), 1)
	testkit.OK(t, err)
	if _, err := c.ChangeFiles(ctx, "sales", []api.FileChange{{Path: "old/a.csv", Content: up.Content, Size: 1}}, nil); err != nil {
		t.Error(err)
	}
	if _, err := c.ChangeFiles(ctx, "sales", []api.FileChange{{Path: "new.csv", Content: up.Content, Size: 1}}, nil); !isDenied(err) {
		t.Errorf("ChangeFiles outside the scope = %v, want the problem denied", err)
	}
	l, err := c.Files(ctx, "sales")
	if err != nil || len(l.Items) != 1 || l.Items[0].Path != "old/a.csv" {
		t.Errorf("Files = %+v, %v; want only old/a.csv", l.Items, err)
	}
	if got := r.read(c, "2030/jan.csv", 0); !strings.Contains(got, "there is no file") {
		t.Errorf("reading a file outside the scope gives %q, want \"there is no file\"", got)
	}
}

func isDenied(err error) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && p.Code == api.CodeDenied
}

func TestUploadFailsWithAdviceBeforeSendingTheBody(t *testing.T) {
	tests := []struct {
		err        error
		code       api.Code
		says, next string
	}{
		{library.ErrNotHere, api.CodeNotCarrier, "no replica", "use a node that has a replica: alpha"},
		{&folder.SpaceError{Dir: "/srv/usher/sales", Size: 2 << 20, Free: 7}, api.CodeNoSpace,
			"/srv/usher/sales has 7 bytes available", ""},
		{library.ErrNobodyHas, api.CodeUnreachable, "", "usher file history"},
		{library.ErrFewDisks, api.CodeUnreachable, "too few disks", "usher library status sales"},
	}
	for _, tt := range tests {
		runInBubble(t, string(tt.code), func(t *testing.T) {
			r := newTestCluster(t)
			r.seedLibrary()
			r.files(n1).err = tt.err
			body := strings.NewReader(strings.Repeat("x", 2<<20))
			_, err := r.client(n1, r.tok.Admin).Upload(context.Background(), "sales", body, body.Size())
			p, ok := errors.AsType[*api.Problem](err)
			if !ok || p.Code != tt.code || !strings.Contains(p.Detail, tt.says) || !strings.Contains(p.Next, tt.next) {
				t.Errorf("Upload = %v (%+v), want %s with %q and the next step %q", err, p, tt.code, tt.says, tt.next)
			}
			if body.Len() != int(body.Size()) {
				t.Errorf("the client sent %d bytes before the refusal, want none", int(body.Size())-body.Len())
			}
		})
	}
}

// TestUploadWorksOnANodeWithOutdatedState uses a library through a node that still has only the state of its last snapshot.
func TestUploadWorksOnANodeWithOutdatedState(t *testing.T) {
	synctest.Test(t, testUploadWorksOnANodeWithOutdatedState)
}

func testUploadWorksOnANodeWithOutdatedState(t *testing.T) {
	r := newTestCluster(t)
	old := r.tr.FSM.View()
	r.seedLibrary()
	r.node[n1].b.behind.Store(&old)
	if _, err := r.client(n1, r.tok.Admin).Upload(context.Background(), "sales", strings.NewReader("x"), 1); err != nil {
		t.Error(err)
	}
}

func TestLibraryListsNodeWithoutAFolderAsIncomplete(t *testing.T) {
	synctest.Test(t, testLibraryListsNodeWithoutAFolderAsIncomplete)
}

func testLibraryListsNodeWithoutAFolderAsIncomplete(t *testing.T) {
	r := newTestCluster(t)
	r.seedLibrary()
	l, err := r.client(n1, r.tok.Viewer).Library(context.Background(), "sales")
	testkit.OK(t, err)
	if len(l.Carriers) != 2 || l.Carriers[0].Problem != "" || l.Carriers[1].Node.Name != "beta" ||
		l.Carriers[1].Folder != "" || l.Carriers[1].Complete {
		t.Errorf("Library has the replicas %+v, want a healthy one, and beta incomplete without a folder", l.Carriers)
	}
}

func TestListOfMissingFilesKeepsAllVersionsOfAFileOnOnePage(t *testing.T) {
	synctest.Test(t, testListOfMissingFilesKeepsAllVersionsOfAFileOnOnePage)
}

func testListOfMissingFilesKeepsAllVersionsOfAFileOnOnePage(t *testing.T) {
	r := newTestCluster(t)
	r.seedLibrary()
	ctx, c, files := context.Background(), r.client(n1, r.tok.Admin), r.files(n1)
	files.silent = []peer.ID{n2}
	for _, path := range []string{"a.csv", "b.csv", "c.csv", "a.csv"} {
		up, err := c.Upload(ctx, "sales", strings.NewReader(path+strings.Repeat("x", len(files.bytes))), -1)
		testkit.OK(t, err)
		_, err = c.ChangeFiles(ctx, "sales", []api.FileChange{{Path: path, Content: up.Content, Size: up.Size}}, nil)
		testkit.OK(t, err)
	}
	for id, b := range files.bytes {
		if b[0] == 'a' && b[1] == '.' || b[0] == 'c' {
			delete(files.bytes, id)
		}
	}
	for _, tt := range []struct {
		name string
		opts []api.Option
		want string
	}{
		{"present ones", nil, "a.csv c.csv"},
		{"past ones, too", []api.Option{api.WithPast()}, "a.csv a.csv c.csv"},
		{"one by one", []api.Option{api.WithPast(), api.Page(1, "")}, "a.csv a.csv"},
	} {
		l, err := c.MissingFiles(ctx, "sales", tt.opts...)
		if err != nil || len(l.Missing) != 1 || l.Missing[0].Name != "beta" {
			t.Fatalf("%s: MissingFiles = %v with the unresponsive nodes %v, want success and beta", tt.name, err, l.Missing)
		}
		var got []string
		for _, f := range l.Items {
			got = append(got, f.Path)
		}
		if strings.Join(got, " ") != tt.want || (l.Next != "") != (tt.name == "one by one") {
			t.Errorf("%s: MissingFiles = %v with the cursor %q, want %s", tt.name, got, l.Next, tt.want)
		}
		if l.Next != "" {
			l, err = c.MissingFiles(ctx, "sales", api.WithPast(), api.Page(1, l.Next))
			if err != nil || len(l.Items) != 1 || l.Items[0].Path != "c.csv" || l.Next != "" {
				t.Errorf("the next page of MissingFiles = %+v, %v; want only c.csv", l, err)
			}
		}
	}
	all, err := api.All(ctx, func(ctx context.Context, opts ...api.Option) (api.List[api.File], error) {
		return c.Files(ctx, "sales", append(opts, api.WithPast())...)
	})
	if err != nil || len(all.Items) != 5 || all.Items[1].Etag == "" || all.Items[2].Path != "a.csv" || all.Items[2].Etag != "" {
		t.Errorf("Files with past versions = %+v, %v; want five, with an etag only on current ones", all.Items, err)
	}
}

func TestAdminCanConfirmALibraryFolderAndDeleteOldFileVersions(t *testing.T) {
	synctest.Test(t, testAdminCanConfirmALibraryFolderAndDeleteOldFileVersions)
}

func testAdminCanConfirmALibraryFolderAndDeleteOldFileVersions(t *testing.T) {
	r := newTestCluster(t)
	r.seedLibrary()
	ctx, c := context.Background(), r.client(n1, r.tok.Admin)
	if err := c.ConfirmFolder(ctx, "sales", api.ConfirmSpec{}); err != nil || !slices.Equal(r.files(n1).confirmed, []string{"sales"}) {
		t.Errorf("ConfirmFolder = %v and confirmed %v, want sales", err, r.files(n1).confirmed)
	}
	_, err := c.ChangeFiles(ctx, "sales", []api.FileChange{{Path: "2030/jan.csv", Delete: true}}, nil)
	testkit.OK(t, err)
	r.tr.Advance(2 * time.Hour)
	for _, tt := range []struct {
		name string
		spec api.CleanSpec
		want int
	}{
		{"younger ones stay", api.CleanSpec{Older: api.Duration(3 * time.Hour)}, 0},
		{"only looked", api.CleanSpec{Older: api.Duration(time.Hour), Dry: true}, 2},
		{"done", api.CleanSpec{Older: api.Duration(time.Hour)}, 2},
		{"nothing left", api.CleanSpec{Older: api.Duration(time.Hour)}, 0},
	} {
		if got, err := c.CleanLibrary(ctx, "sales", tt.spec); err != nil || got.Versions != tt.want {
			t.Errorf("%s: CleanLibrary = %+v, %v; want %d versions", tt.name, got, err, tt.want)
		}
	}
}

// A browser must never render a downloaded file with the console's origin.
func TestDownloadsAreServedAsSandboxedAttachments(t *testing.T) {
	synctest.Test(t, testDownloadsAreServedAsSandboxedAttachments)
}

func testDownloadsAreServedAsSandboxedAttachments(t *testing.T) {
	r := newTestCluster(t)
	r.seedLibrary()
	got := r.admin(request{method: http.MethodGet, path: "/v1/libraries/sales/content/2030/jan.csv",
		header: map[string]string{"Range": "bytes=4-"}})
	h := got.header
	if got.status != http.StatusPartialContent || string(got.body) != "1,2" || h.Get("Content-Type") != "application/octet-stream" ||
		!strings.HasPrefix(h.Get("Content-Disposition"), "attachment; filename=") || h.Get("X-Content-Type-Options") != "nosniff" ||
		!strings.Contains(h.Get("Content-Security-Policy"), "sandbox") {
		t.Errorf("a range request = %d %q %v, want 206 \"1,2\" as a sandboxed attachment with nosniff", got.status, got.body, h)
	}
}

func TestBrowseListsAndSearchesFolders(t *testing.T) {
	synctest.Test(t, testBrowseListsAndSearchesFolders)
}

func testBrowseListsAndSearchesFolders(t *testing.T) {
	r := newTestCluster(t)
	r.seedLibrary()
	c := r.client(n1, r.tok.Admin)
	var changes []api.FileChange
	for _, path := range []string{"2030/feb.csv", "2030/q1/all.csv", "2030-old.csv", "readme.txt", "2031/jan.csv"} {
		changes = append(changes, api.FileChange{Path: path, From: "2030/jan.csv"})
	}
	_, err := c.ChangeFiles(t.Context(), "sales", changes, nil)
	testkit.OK(t, err)
	_, err = c.ChangeFiles(t.Context(), "sales", []api.FileChange{{Path: "readme.txt", Delete: true}}, nil)
	testkit.OK(t, err)
	for _, b := range []struct {
		folder string
		opts   []api.Option
		want   string
	}{
		{"", nil, "2030/ 3, 2031/ 1, 2030-old.csv 1"},
		{"", []api.Option{api.WithDeleted()}, "2030/ 3, 2031/ 1, 2030-old.csv 1, readme.txt 1"},
		{"2030", nil, "2030/q1/ 1, 2030/feb.csv 1, 2030/jan.csv 1"},
		{"2030/q1/", nil, "2030/q1/all.csv 1"},
		{"", []api.Option{api.Search("JAN")}, "2030/jan.csv 1, 2031/jan.csv 1"},
		{"2030", []api.Option{api.Search("2030")}, ""},
		{"none", nil, ""},
	} {
		l, err := c.Browse(t.Context(), "sales", b.folder, append(b.opts, api.Sort("name"))...)
		testkit.OK(t, err)
		var got []string
		for _, e := range l.Items {
			got = append(got, fmt.Sprint(e.Path, " ", e.Files))
		}
		if text := strings.Join(got, ", "); text != b.want {
			t.Errorf("Browse(%q) = %s, want %s", b.folder, text, b.want)
		}
	}
	only, err := r.client(n1, r.token(fsm.RoleAuthor, []string{"sales/2031/*"}, nil)).Browse(t.Context(), "sales", "")
	if err != nil || len(only.Items) != 1 || only.Items[0].Path != "2031/" {
		t.Errorf("Browse with a scoped token = %+v, %v; want only 2031/", only.Items, err)
	}
}

func TestFileHistoryListsCopiesThatLostAConflict(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		r.seedLibrary()
		r.files(n2).aside = map[peer.ID][]folder.Aside{n1: {{Kept: ".usher/aside/1/2030/jan.csv", At: statetest.Epoch(), Size: 3}}}
		got, err := r.client(n2, r.tok.Viewer).FileVersions(t.Context(), "sales", "2030/jan.csv")
		if err != nil || len(got.Aside) != 1 || got.Aside[0].Node.Name != "alpha" || got.Aside[0].Kept != ".usher/aside/1/2030/jan.csv" {
			t.Errorf("FileVersions has the copies set aside %+v, %v; want alpha's", got.Aside, err)
		}
	})
}

func TestLibraryThatATaskWritesCannotBeRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		r.seedLibrary()
		r.tr.Must(t, &fsm.PutLibrary{Name: "sale", Copies: 2, Least: 1})
		task := fsm.Task{Name: "load", Document: "d", Every: time.Hour, Attempts: 1, Timeout: time.Minute, CatchUp: time.Minute}
		r.tr.Must(t, &fsm.PutWritingTask{Task: task, Writes: []string{"sales/*.qvd"}})
		c := r.client(n1, r.token(fsm.RoleAdmin, nil, nil))
		if err := c.RemoveLibrary(t.Context(), "sales"); err == nil || !strings.Contains(err.Error(), "task load writes to it") {
			t.Errorf("RemoveLibrary of the task's library = %v, want an error that names the task", err)
		}
		if err := c.RemoveLibrary(t.Context(), "sale"); err != nil {
			t.Errorf("RemoveLibrary of another library = %v, want success", err)
		}
	})
}
