package clustertest

import (
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/engine"
)

// homeCluster is a cluster whose document sales has the database sales.db. The test writes it in place of the engine.
type homeCluster struct {
	*Cluster
	users       []browser
	home, other *Node
}

// withHome runs a test after six users have opened the document at the same moment, through all doors.
func withHome(t *testing.T, test func(*homeCluster)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &homeCluster{Cluster: New(t, 3)}
		s.other = s.Node(1)
		s.withLibrary("documents")
		s.succeeds(s.other.API().PutLibrary(t.Context(), "documents", api.LibrarySpec{Mode: "folder", OneWriter: []string{"*.db"}}))
		s.succeeds(s.other.API().SetSetting(t.Context(), "session.scope", "document"))
		s.succeeds(s.other.putFile(t.Context(), "documents", "sales.db", "first"))
		s.awaitDatabase("first")
		s.Settle()
		for range 6 {
			s.addUser()
		}
		s.visitAll()
		test(s)
	})
}

func (s *homeCluster) addUser() browser {
	b := s.NewBrowser(nil)
	b.client.Timeout, s.users = time.Minute, append(s.users, b)
	return b
}

// visit opens a document, and expects the door's error code.
func (s *homeCluster) visit(user browser, door *Node, document, want string) response {
	s.T.Helper()
	r := user.At(door).Get("/doc/" + document)
	if r.errorCode() != want || want == "" && r.status != http.StatusOK {
		s.T.Errorf("GET %s at %s: %v, want the error code %q", document, door.Name, r, want)
	}
	return r
}

// visitAll sends a request for each user, and checks that all sessions are at the home.
func (s *homeCluster) visitAll() {
	s.T.Helper()
	var all sync.WaitGroup
	for i, user := range s.users {
		all.Go(func() { s.visit(user, s.Up()[i%len(s.Up())], "sales", "") })
	}
	all.Wait()
	homes := s.homes()
	if len(homes) != 1 {
		s.T.Fatalf("the homes are %+v, want one", homes)
	}
	for _, n := range s.Up() {
		if n.Name == homes[0].Node.Name {
			s.home = n
		} else {
			s.other = n
		}
	}
	s.Eventually(10*time.Second, "sessions only at the home", func() bool {
		all := s.sessions()
		return len(all) >= len(s.users) && !slices.ContainsFunc(all, func(x api.Session) bool { return x.Node.Name != s.home.Name })
	})
}

func (s *homeCluster) homes() []api.Home {
	l, err := s.other.API().Library(s.T.Context(), "documents")
	testkit.OK(s.T, err)
	return l.Homes
}

func (s *homeCluster) sessions() []api.Session {
	l, err := s.other.API().Sessions(s.T.Context(), api.SessionFilter{Document: "sales"})
	testkit.OK(s.T, err)
	return l.Items
}

func (s *homeCluster) warning(code string) *api.Warning {
	l, err := s.other.API().Warnings(s.T.Context())
	testkit.OK(s.T, err)
	if i := slices.IndexFunc(l.Items, func(w api.Warning) bool { return w.Code == code }); i >= 0 {
		return &l.Items[i]
	}
	return nil
}

func (s *homeCluster) write(n *Node, name, text string) {
	testkit.OK(s.T, os.WriteFile(filepath.Join(n.documents(), name), []byte(text), 0o600))
}

func (s *homeCluster) open(n *Node) *os.File {
	f, err := os.OpenFile(filepath.Join(n.documents(), "sales.db"), os.O_RDWR, 0)
	testkit.OK(s.T, err)
	s.T.Cleanup(func() { f.Close() })
	return f
}

func (s *homeCluster) awaitDatabase(text string) {
	s.T.Helper()
	s.Eventually(time.Minute, text+" on all nodes", func() bool {
		return !slices.ContainsFunc(s.Up(), func(n *Node) bool { return n.file("documents/sales.db") != text })
	})
}

func (s *homeCluster) wantAside(n *Node, want string) {
	s.T.Helper()
	s.Eventually(time.Minute, want+" set aside", func() bool {
		names, _ := filepath.Glob(filepath.Join(n.documents(), ".usher/aside/*/sales.db"))
		if len(names) != 1 {
			return false
		}
		database, _ := os.ReadFile(names[0])
		log, _ := os.ReadFile(names[0] + "-wal")
		return string(database)+string(log) == want && n.file("documents/sales.db-wal") == ""
	})
}

func (s *homeCluster) awaitLost() {
	s.Eventually(2*time.Minute, "a lost home", func() bool {
		l, err := s.other.API().Library(s.T.Context(), "documents")
		return err == nil && l.Homes[0].Lost
	})
}

func TestOnlyTheHomePublishesCompleteTransactions(t *testing.T) {
	withHome(t, func(s *homeCluster) {
		// Nothing is published during a transaction, and a replica's change is set aside.
		s.open(s.home)
		s.write(s.home, "sales.db-journal", "old pages")
		s.write(s.home, "sales.db", "half")
		s.write(s.other, "sales.db", "stray")
		s.wantAside(s.other, "stray")
		time.Sleep(10 * time.Second)
		if got := s.other.file("documents/sales.db"); got != "first" {
			s.T.Errorf("during a transaction, another node has %q, want first", got)
		}

		// The committed file is published.
		s.write(s.home, "sales.db", "whole")
		s.write(s.home, "sales.db-journal", "")
		s.awaitDatabase("whole")
		if all, err := s.other.API().FileVersions(s.T.Context(), "documents", "sales.db"); err != nil || !all.Items[0].Open {
			s.T.Errorf("FileVersions() = %+v, %v; want the latest marked as open", all, err)
		}

		// Neither the file nor a single session can be taken from the home.
		_, err := s.other.putFile(s.T.Context(), "documents", "sales.db", "upload")
		if err == nil || !strings.Contains(err.Error(), "in use") {
			s.T.Errorf("an upload over the open file: %v, want \"in use\"", err)
		}
		if _, err := s.other.API().MoveSession(s.T.Context(), s.sessions()[0].ID, api.SessionMove{}); err == nil {
			s.T.Error("MoveSession of one session away from the home succeeded, want an error")
		}

		// Only documents in the library get a home, and new files are published without a session.
		if s.visit(s.users[0], s.other, "people", ""); len(s.homes()) != 1 {
			s.T.Error("a document outside the library has a home, want none")
		}
		long := strings.Repeat("x", 129)
		s.succeeds(s.other.putFile(s.T.Context(), "documents", long+".db", "first"))
		s.visit(s.users[0], s.other, long, "name_too_long")
		s.write(s.other, "new.db", "without a session")
		s.Eventually(time.Minute, "the new file", func() bool { return s.home.file("documents/new.db") != "" })
	})
}

func TestDrainMovesHomeAfterItsFileCloses(t *testing.T) {
	for _, how := range []string{"leave", "deadline", "move"} {
		t.Run(how, func(t *testing.T) {
			if how != "move" {
				testtier.Slow(t, "needs a cluster for each kind of drain")
			}
			withHome(t, func(s *homeCluster) {
				ctx, old, f, drain := s.T.Context(), s.home, s.open(s.home), api.StateChange{Then: "standby"}
				if how == "deadline" {
					drain.Deadline = api.Duration(10 * time.Second)
				}

				// While the file is open, the home stays on the draining node.
				s.succeeds(old.API().Drain(ctx, old.Name, drain))
				s.Settle()
				s.addUser()
				s.visitAll()
				before := s.sessions()
				for i, x := range before {
					if how == "leave" {
						testkit.OK(s.T, old.API().CloseSession(ctx, x.ID))
					} else if how == "move" && i < 3 { // Move only three sessions, as if the operator's command were interrupted.
						s.succeeds(old.API().MoveSession(ctx, x.ID, api.SessionMove{}))
					}
				}
				time.Sleep(15 * time.Second)
				if n, err := old.API().Node(ctx, old.Name); err != nil || n.Homes != 1 || n.State != "draining" {
					s.T.Fatalf("while the file is open, the node is %+v, %v; want it draining with one home", n, err)
				}

				// Once the file is closed, the home moves, and the new home has the last change.
				s.write(old, "sales.db", "last words")
				if f.Close(); how == "leave" {
					s.Eventually(time.Minute, "no home", func() bool { return len(s.homes()) == 0 })
				}
				s.visitAll()
				got := s.home.file("documents/sales.db")
				if s.home == old || got != "last words" || s.warning(api.WarnLibraryHomeLost) != nil {
					s.T.Errorf("the home went from %s to %s with %q, want another node with \"last words\" and no warning",
						old.Name, s.home.Name, got)
				}
				for _, x := range s.sessions() {
					if kept := slices.ContainsFunc(before, func(y api.Session) bool { return x.ID == y.ID }); kept != (how == "move") {
						s.T.Errorf("a session was kept: %t, want that only after a move", kept)
					}
				}
			})
		})
	}
}

func TestDocumentsHomeStaysIfDrainIsCanceled(t *testing.T) {
	testtier.Slow(t, "waits for timeouts while three nodes scan their folders")
	withHome(t, func(s *homeCluster) {
		ctx, old := s.T.Context(), s.home
		s.open(old)
		s.succeeds(old.API().Drain(ctx, old.Name, api.StateChange{}))
		s.succeeds(old.API().MoveSession(ctx, s.sessions()[0].ID, api.SessionMove{}))
		s.visit(s.addUser(), s.other, "sales", "home_unavailable")
		s.succeeds(old.API().Activate(ctx, old.Name, api.StateChange{}))
		if s.visitAll(); s.home != old {
			s.T.Error("the home moved although its file is open, want it to stay")
		}
	})
}

// TestUpToDateReplicaBecomesHomeAfterCrash crashes a home whose write-ahead log must never be combined with a later version of the
// database. One replica is behind and must not become the home.
func TestUpToDateReplicaBecomesHomeAfterCrash(t *testing.T) {
	testtier.Slow(t, "waits for timeouts while three nodes scan their folders")
	withHome(t, func(s *homeCluster) {
		// One replica falls behind, and the home has unpublished changes in its log.
		old, behind, f := s.home, s.other, s.open(s.other)
		s.write(old, "sales.db", "second")
		time.Sleep(15 * time.Second)
		s.write(old, "sales.db-wal", " and frames")
		time.Sleep(130 * time.Second)
		if w := s.warning(api.WarnLibraryUnpublished); w == nil || !strings.Contains(w.Text, "its journal has changes") {
			s.T.Errorf("the warning is %+v, want one about the journal", w)
		}

		// The home crashes. The up-to-date replica takes over, with a warning.
		old.Crash()
		s.visit(s.addUser(), s.other, "sales", "home_unavailable")
		s.awaitLost()
		s.Settle()
		if s.visitAll(); s.home == behind {
			s.T.Fatal("the outdated replica is the home, want the current one")
		}
		f.Close()
		w := s.warning(api.WarnLibraryHomeLost)
		if w == nil || !strings.Contains(w.Text, "lost its home "+old.Name) {
			s.T.Fatalf("the warning is %+v, want one about the lost home", w)
		}
		s.succeeds(s.other.API().AcknowledgeWarning(s.T.Context(), api.AcknowledgeWarning{ID: w.ID}))
		if w = s.warning(w.Code); w != nil && w.Acknowledged == nil {
			s.T.Error("after AcknowledgeWarning, the warning is not acknowledged")
		}

		// The old home returns, and sets its database and log aside.
		s.write(s.home, "sales.db", "third")
		s.awaitDatabase("third")
		old.Start()
		old.WaitReady()
		s.awaitDatabase("third")
		s.wantAside(old, "second and frames")
	})
}

func TestIsolatedHomeIsReplacedAndItsChangesSetAside(t *testing.T) {
	testtier.Slow(t, "waits for timeouts while three nodes scan their folders")
	withHome(t, func(s *homeCluster) {
		old := s.home
		s.Net.Isolate(old.Host)
		s.write(old, "sales.db", "cut off")
		s.awaitLost()
		s.visit(s.addUser(), s.other, "sales", "")
		s.Net.HealAll()
		s.wantAside(old, "cut off")
		s.awaitDatabase("first")
		s.Settle()
		if s.visitAll(); s.home == old {
			s.T.Error("the former home serves again, want its successor")
		}
	})
}

// TestHomeServesWithoutQuorumUntilItRestarts also restarts the home, which then cannot know whether it still is one.
func TestHomeServesWithoutQuorumUntilItRestarts(t *testing.T) {
	testtier.Slow(t, "waits for timeouts while three nodes scan their folders")
	withHome(t, func(s *homeCluster) {
		old := s.home
		for _, n := range s.Up() {
			if n != old {
				n.Crash()
			}
		}
		time.Sleep(time.Minute)
		s.visit(s.addUser(), old, "sales", "")
		s.write(old, "sales.db", "alone")
		old.Crash()
		old.Start()
		time.Sleep(10 * time.Second)
		s.visit(s.users[0], old, "sales", "home_unavailable")
		s.visit(s.users[0], old, "people", "")
		s.other.Start()
		s.other.WaitReady()
		s.awaitDatabase("alone")
		s.Settle()
		if s.visitAll(); s.home != old || s.warning(api.WarnLibraryHomeLost) != nil {
			s.T.Error("after the restart, the home has moved or is reported lost; want it unchanged")
		}
	})
}

// TestRequestsReachDocumentsHomeWithOneSessionPerBrowser has users whose sessions begin away from the home, so that their requests
// qualify for the fast path.
func TestRequestsReachDocumentsHomeWithOneSessionPerBrowser(t *testing.T) {
	withHome(t, func(s *homeCluster) {
		if w := s.warning(api.WarnLibraryScope); w != nil {
			s.T.Errorf("in document scope, the warning is %+v, want none", w)
		}
		s.succeeds(s.other.API().PutApplication(s.T.Context(), "unrelated", api.ApplicationSpec{
			Hosts: []string{"unrelated.example"}, Engines: []string{"unrelated"}, Settings: map[string]string{"session.scope": "document"},
		}))
		set(s.T, s.other, "session.scope", "browser")
		set(s.T, s.other, "door.show_node", "true")
		s.Settle()
		served := func(user browser, door *Node, document string) string {
			return s.visit(user, door, document, "").servedBy()
		}
		s.open(s.home)
		s.write(s.other, "people.db", "first")
		s.Eventually(time.Minute, "a second home", func() bool { return s.home.file("documents/people.db") != "" })
		for _, door := range s.Up() {
			user := s.addUser()
			for range 3 {
				people, sales := served(user, door, "people"), served(user, door, "sales")
				if people != s.other.Name || sales != s.home.Name {
					s.T.Errorf("through %s: served by %s and %s, want %s and %s", door.Name, people, sales, s.other.Name, s.home.Name)
				}
			}
		}
		s.Eventually(time.Minute, "a warning", func() bool { return s.warning(api.WarnLibraryScope) != nil })
	})
}

// TestAllSpellingsOfQlikViewLinkShareOneHome uses the settings of docs/qlik/qlikview.md. All spellings of a link must lead to one home.
func TestAllSpellingsOfQlikViewLinkShareOneHome(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &homeCluster{Cluster: New(t, 1)}
		s.other = s.Node(1)
		s.withLibrary("documents")
		s.succeeds(s.other.API().PutLibrary(t.Context(), "documents", api.LibrarySpec{Mode: "folder", OneWriter: []string{"*.Shared"}}))
		s.succeeds(s.other.API().PutApplication(t.Context(), "qlikview", api.ApplicationSpec{
			Hosts: []string{strings.Split(s.other.Config.Door.Listen, ":")[0]}, Engines: []string{"*"},
			Settings: map[string]string{"session.scope": "document", "door.document_patterns": "?document={document}"},
		}))
		set(t, s.other, "document.ignore_case", "true")
		s.succeeds(s.other.putFile(t.Context(), "documents", "Finance/Sales.qvw", "document"))
		s.Settle()
		for _, name := range []string{"Finance%2FSales.qvw", "finance%5Csales.QVW", "Finance/Sales", "finance/sales.qvw"} {
			s.visit(s.addUser(), s.other, "sales?document="+name, "")
			if all := s.homes(); len(all) != 1 || all[0].Document != "Finance/Sales.qvw" {
				t.Fatalf("after opening %s, the homes are %+v, want only Finance/Sales.qvw", name, all)
			}
		}
	})
}

func TestSessionStateMovesWithDocumentsHome(t *testing.T) {
	testtier.Slow(t, "waits until a home is lost")
	withHome(t, func(s *homeCluster) {
		set(s.T, s.other, "session.save_every", saveEvery.String())
		s.Settle()
		a, old, f := newWebSocketUser(s.Cluster, "ada", s.home), s.home, s.open(s.home)
		a.choose("north")

		// A drain moves the selection and the file.
		s.succeeds(old.API().Drain(s.T.Context(), old.Name, api.StateChange{Deadline: api.Duration(time.Second)}))
		time.Sleep(15 * time.Second)
		s.write(old, "sales.db", "last words")
		f.Close()
		got := a.choose("")
		if s.visitAll(); got != "north" || s.home == old || s.home.file("documents/sales.db") != "last words" {
			s.T.Fatalf("after the drain, %s has the selection %q and the file %q, want north and \"last words\" on another node",
				s.home.Name, got, s.home.file("documents/sales.db"))
		}

		// After a crash, the selection is restored only once the old home is fenced.
		a.choose("south")
		time.Sleep(2 * saveEvery)
		a.hangUp()
		s.home.Crash()
		if _, err := a.tryChoose(""); err == nil {
			s.T.Error("a node served the document before its home was fenced, want an error")
		}
		s.awaitLost()
		if got := a.choose(""); got != "south" {
			s.T.Errorf("after the crash, the selection is %q, want south", got)
		}
	})
}

func TestTasksCannotDeclareWritesToSingleWriterFiles(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newReloadCluster(t, 1, func(n *Node, _ engine.ReloadRequest) error {
			return errors.Join(n.write("sales.db", "a user's row"), n.write("sales.qvd", "half"), errors.New("the source is down"))
		})
		client := w.Node(1).API()
		for pattern, want := range map[string]string{"*": "status 500", "*.db": "has one writer", "Sales.db": "has one writer"} {
			// The task is older than the library's pattern, so only its run can fail.
			w.succeeds(client.PutLibrary(t.Context(), "documents", api.LibrarySpec{Mode: "folder", OneWriter: []string{"*.other"}}))
			spec := api.TaskSpec{Document: "sales", Attempts: 1, Writes: []string{"documents/" + pattern}, Triggers: []string{"external"}}
			w.task("load", spec)
			w.succeeds(client.PutLibrary(t.Context(), "documents", api.LibrarySpec{Mode: "folder", OneWriter: []string{"*.db"}}))
			w.Settle()
			if _, err := client.PutTask(t.Context(), "new", spec); (err == nil) != (pattern == "*") {
				t.Errorf("adding a task that writes %s: %v, want an error unless it also matches other files", pattern, err)
			}
			if o := w.run("load"); o.State != "failed" || !strings.Contains(o.Error, want) {
				t.Errorf("a run that writes %s: %+v, want a failure with %q", pattern, o, want)
			}
		}
		w.awaitFile("sales.qvd", "half") // Nothing is taken back in a writable library.
		w.awaitFile("sales.db", "a user's row")
	})
}

// TestHomePublishesEveryKindOfFileChange changes the database in ways that file replicators tend to miss. After each step, the file on
// every node must contain that step's name.
func TestHomePublishesEveryKindOfFileChange(t *testing.T) {
	testtier.Slow(t, "waits for many scans")
	withHome(t, func(s *homeCluster) {
		path := filepath.Join(s.home.documents(), "sales.db")
		for _, step := range []struct {
			name   string
			change func(text string)
		}{
			{"first", func(string) { testkit.OK(s.T, os.Remove(filepath.Join(s.other.documents(), "sales.db"))) }},
			{"equal", func(text string) { // the file keeps its size and modification time
				was, err := os.Stat(path)
				testkit.OK(s.T, err)
				s.write(s.home, "sales.db", text)
				testkit.OK(s.T, os.Chtimes(path, was.ModTime(), was.ModTime()))
			}},
			{"replaced by a compacted copy", func(text string) {
				s.write(s.home, "sales.db.tmp", text)
				testkit.OK(s.T, os.Rename(path+".tmp", path))
			}},
			{"shrunk", func(text string) { s.write(s.home, "sales.db", text) }},
			{"with empty side files left behind", func(text string) {
				s.write(s.home, "sales.db-wal", "")
				s.write(s.home, "sales.db-shm", "index")
				s.write(s.home, "sales.db", text)
			}},
			{"created again, where a replica has an orphaned log", func(text string) {
				testkit.OK(s.T, os.Remove(path))
				s.awaitDatabase("")
				s.write(s.other, "sales.db-wal", "frames")
				s.write(s.home, "sales.db", text)
			}},
		} {
			step.change(step.name)
			s.awaitDatabase(step.name)
		}
		if s.other.file("documents/sales.db-wal")+s.other.file("documents/sales.db-shm") != "" {
			s.T.Error("the replica has side files that do not belong to its database, want none")
		}
	})
}
