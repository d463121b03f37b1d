package clustertest

import (
	"encoding/json"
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
	"github.com/ushercluster/usher/agent/engine"
)

// lingeringEngine runs the document sales on demand, and keeps its database open until it is unloaded. It then takes 5 seconds to exit.
type lingeringEngine struct {
	node *Node

	mu       sync.Mutex
	database *os.File
	served   bool
	exitAt   time.Time
}

func (e *lingeringEngine) start() {
	if e.database == nil && e.exitAt.IsZero() {
		e.database, _ = os.OpenFile(filepath.Join(e.node.documents(), "sales.db"), os.O_RDWR, 0)
	}
}

func (e *lingeringEngine) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	e.mu.Lock()
	defer e.mu.Unlock()
	report := engine.Report{Version: 1, ListTag: "1"}
	if e.database != nil || !e.exitAt.IsZero() {
		report.Documents = []engine.DocumentReport{{Key: "sales"}}
	}
	w.Header().Set("Content-Type", "application/json")
	call := strings.TrimPrefix(r.URL.Path, engine.DefaultPrefix)
	switch {
	case call == "/doc/sales":
		e.served = true
		e.start()
	case call != "unload":
	case e.database != nil:
		e.database.Close()
		e.database, e.exitAt = nil, time.Now().Add(5*time.Second)
		fallthrough
	case time.Now().Before(e.exitAt):
		w.WriteHeader(http.StatusConflict)
	case !e.exitAt.IsZero():
		if e.exitAt = (time.Time{}); e.served {
			os.WriteFile(filepath.Join(e.node.documents(), "sales.db"), []byte("saved at the exit"), 0o600)
		}
	}
	list := engine.DocumentList{Documents: []engine.ListedDocument{{Key: "sales"}}}
	json.NewEncoder(w).Encode(map[string]any{"load": report, "documents": list}[call])
}

func newLingeringCluster(t *testing.T) (*homeCluster, []*lingeringEngine) {
	t.Helper()
	var engines []*lingeringEngine
	s := &homeCluster{Cluster: New(t, 3, func(n *Node) {
		e := &lingeringEngine{node: n}
		engines, n.Config.Engines = append(engines, e), []string{"http://" + n.Host.IP() + ":9000"}
		listen(t, n, n.Host.IP()+":9000", e)
	})}
	s.other = s.Node(1)
	s.withLibrary("documents")
	s.succeeds(s.other.API().PutLibrary(t.Context(), "documents", api.LibrarySpec{Mode: "folder", OneWriter: []string{"*"}}))
	s.succeeds(s.other.API().SetSetting(t.Context(), "session.scope", "document"))
	s.succeeds(s.other.API().SetSetting(t.Context(), "door.document_patterns", "/doc/{document}"))
	s.succeeds(s.other.putFile(t.Context(), "documents", "sales.db", "first"))
	s.awaitDatabase("first")
	s.Settle()
	return s, engines
}

func TestDrainStopsAnAppThatKeepsItsDatabaseOpen(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, engines := newLingeringCluster(t)
		for _, e := range engines { // every engine runs the app already, as with the option keep: 1
			e.mu.Lock()
			e.start()
			e.mu.Unlock()
		}
		s.addUser()
		s.visitAll()

		old := s.home
		s.succeeds(old.API().Drain(t.Context(), old.Name, api.StateChange{}))
		s.succeeds(old.API().MoveSession(t.Context(), s.sessions()[0].ID, api.SessionMove{}))
		s.visitAll()
		if got := s.home.file("documents/sales.db"); s.home == old || got != "saved at the exit" {
			t.Errorf("after the drain of %s, the home %s has %q; want another node with what the app saved at its exit",
				old.Name, s.home.Name, got)
		}
	})
}

func TestHomeStaysUntilItsIdleAppHasExited(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, engines := newLingeringCluster(t)
		s.succeeds(s.other.API().SetSetting(t.Context(), "session.idle_timeout", "5s"))
		s.addUser()
		s.visitAll()
		e := engines[slices.IndexFunc(engines, func(e *lingeringEngine) bool { return e.node == s.home })]
		e.mu.Lock()
		e.database.Close() // The app closes its database but keeps running, with its data in memory.
		e.mu.Unlock()
		time.Sleep(90 * time.Second)
		if sessions, homes := s.sessions(), s.homes(); len(sessions) != 0 || len(homes) != 1 {
			t.Fatalf("while an idle app runs: sessions %+v and homes %+v, want no session and one home", sessions, homes)
		}
		e.mu.Lock()
		e.database = nil
		e.mu.Unlock()
		s.Eventually(2*time.Minute, "no home after the app's exit", func() bool { return len(s.homes()) == 0 })
	})
}
