package e2e

import (
	"context"
	"crypto/rand"
	"errors"
	"net/http"
	"net/http/cookiejar"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/scripts/kit/cluster"
)

// sqliteCluster is a cluster whose engines write to a real SQLite database.
type sqliteCluster struct {
	*testing.T
	*cluster.Cluster
	mode    string
	engines []*cluster.Process

	mu        sync.Mutex
	committed []string
}

// Users keep adding rows to a SQLite database through all doors. Meanwhile the database's home node is drained or killed, and the test
// checks the rows on the node that takes over.
func TestSQLiteKeepsRowsWhenItsHomeMovesOrDies(t *testing.T) {
	testtier.E2E(t, "needs python3 and sqlite3, and runs agents as processes")
	binary := buildUsher(t)
	for _, mode := range []string{"delete", "wal"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			s := &sqliteCluster{T: t, mode: mode}
			s.start(binary)
			stop := s.startUsers()
			defer stop()
			// Draining the home, in either way, moves the database with all its rows.
			var published []string
			for _, flags := range []string{"--move --yes", "--deadline 2s"} {
				published = s.awaitRows()
				old := s.Agents[s.home()]
				s.usher("node drain " + old.Name + " " + flags)
				rows := s.awaitRows()
				if home := s.Agents[s.home()]; home == old || len(s.missing(rows, s.database(home))) > 0 {
					t.Fatalf("drain %s moved the home from %s to %s, want another node that has all rows", flags, old.Name, home.Name)
				}
				s.usher("node activate " + old.Name)
			}

			// A crash may lose only rows that were not published, and raises a warning.
			at := s.home()
			old := s.Agents[at]
			testkit.OK(s.T, errors.Join(old.Kill(t.Context()), s.engines[at].Kill(t.Context())))
			s.awaitRows()
			stop()
			database := s.database(s.Agents[s.home()])
			if lost := s.missing(published, database); len(lost) > 0 {
				t.Errorf("the crash lost %d published rows, want none", len(lost))
			}
			if !strings.Contains(s.usher("warning list"), api.WarnLibraryHomeLost) {
				t.Errorf("usher warning list lacks %s after the crash", api.WarnLibraryHomeLost)
			}
			lost := s.missing(s.committed, database)
			t.Logf("%d of %d rows were not published", len(lost), len(s.committed))
			// The former home returns, takes the new version, and keeps its unpublished rows aside.
			testkit.OK(s.T, old.Start())
			// Until the checkpoint, the two nodes have the same database file and differ only in their logs.
			s.until("the new home has checkpointed its log", func() bool {
				_, err := os.Stat(database + "-wal")
				return errors.Is(err, os.ErrNotExist)
			})
			want, err := os.ReadFile(database)
			testkit.OK(s.T, err)
			s.until("the former home has the new version", func() bool {
				got, _ := os.ReadFile(s.database(old))
				return slices.Equal(got, want)
			})
			if !slices.Equal(s.missing(s.committed, s.database(old)), lost) {
				t.Error("the former home lacks different rows than the new home, want the same")
			}
			var aside []string
			// If the old database has no journal, it is set aside only after the new version is installed, so wait for that.
			s.until("the old version is set aside", func() bool {
				aside, _ = filepath.Glob(filepath.Join(old.Libraries(), "data/.usher/aside/*", mode, "data.sqlite"))
				return len(lost) == 0 || len(aside) > 0
			})
			if len(lost) > 0 && (len(aside) != 1 || len(s.missing(lost, aside[0])) > 0) {
				t.Errorf("the unpublished rows are not in %v", aside)
			}
			s.usher("library status data")
		})
	}
}

func buildUsher(t *testing.T) string {
	binary := filepath.Join(t.TempDir(), "usher")
	if out, err := exec.CommandContext(t.Context(), "go", "build", "-o", binary, "../../cmd/usher").CombinedOutput(); err != nil {
		t.Fatalf("go build: %v: %s", err, out)
	}
	return binary
}

func (s *sqliteCluster) start(binary string) {
	ports, err := cluster.FreePorts(s.Context(), 3)
	testkit.OK(s.T, err)
	cfg := cluster.Config{Binary: binary, Dir: s.TempDir(), Nodes: 3, Libraries: true, Flags: []string{"--election-timeout", "2s"}}
	for i, name := range []string{"n1", "n2", "n3"} {
		e := &cluster.Process{
			Name: "engine of " + name, Log: filepath.Join(cfg.Dir, name+"-engine.log"),
			Args: []string{"python3", "testdata/sqlite_engine.py", ports[i], filepath.Join(cfg.Dir, name, "libraries/data")},
		}
		testkit.OK(s.T, e.StartAt(s.Context(), ports[i]))
		s.Cleanup(func() { _ = e.Kill(context.Background()) })
		s.engines, cfg.Engines = append(s.engines, e), append(cfg.Engines, "http://"+ports[i])
	}
	s.Cluster, err = cluster.Open(s.Context(), cfg)
	testkit.OK(s.T, err)
	s.Cleanup(func() { testkit.OK(s.T, s.Close()) })
	s.usher("setting set session.scope document")
	s.usher("library add data --mode folder --one-writer *.sqlite")
	testkit.OK(s.T, os.Mkdir(filepath.Dir(s.database(s.Agents[0])), 0o750))
	for _, a := range s.Agents {
		s.until("the document's folder is replicated", func() bool { _, err := os.Stat(filepath.Dir(s.database(a))); return err == nil })
	}
}

func (s *sqliteCluster) startUsers() (stop func()) {
	ctx, cancel := context.WithCancel(s.Context())
	var users sync.WaitGroup
	for i := range 6 {
		users.Go(func() {
			jar, _ := cookiejar.New(nil)
			for door := i; cadence.Sleep(ctx, 100*time.Millisecond) == nil; door++ {
				row := rand.Text()
				url := "http://" + s.Agents[door%3].Door + "/doc/" + s.mode + "/" + row
				req, _ := http.NewRequestWithContext(s.Context(), http.MethodPost, url, http.NoBody)
				resp, err := (&http.Client{Jar: jar}).Do(req)
				if err != nil {
					continue
				}
				if resp.Body.Close(); resp.StatusCode == http.StatusOK {
					s.mu.Lock()
					s.committed = append(s.committed, row)
					s.mu.Unlock()
				}
			}
		})
	}
	return func() { cancel(); users.Wait() }
}

// awaitRows waits for 100 more rows, and returns all that have been committed.
func (s *sqliteCluster) awaitRows() []string {
	rows := func() []string {
		s.mu.Lock()
		defer s.mu.Unlock()
		return slices.Clone(s.committed)
	}
	want := len(rows()) + 100
	s.until("users write rows", func() bool { return len(rows()) >= want })
	return rows()
}

// missing checks a database's integrity, and returns the rows that it lacks.
func (s *sqliteCluster) missing(rows []string, database string) []string {
	out, err := exec.CommandContext(s.Context(), "sqlite3", database, ".timeout 60000", "PRAGMA integrity_check; SELECT id FROM t").Output()
	if err != nil || !strings.HasPrefix(string(out), "ok\n") {
		s.Fatalf("integrity check of %s = %.200s, %v, want ok", database, out, err)
	}
	return slices.DeleteFunc(slices.Clone(rows), func(row string) bool { return strings.Contains(string(out), row) })
}

func (s *sqliteCluster) database(a *cluster.Agent) string {
	return filepath.Join(a.Libraries(), "data", s.mode, "data.sqlite")
}

func (s *sqliteCluster) running() *cluster.Agent {
	return s.Agents[slices.IndexFunc(s.Agents, (*cluster.Agent).Running)]
}

func (s *sqliteCluster) home() int {
	l, err := s.running().Client.Library(s.Context(), "data")
	if err != nil || len(l.Homes) != 1 {
		s.Fatalf("homes of the library = %+v, %v, want one", l.Homes, err)
	}
	return slices.IndexFunc(s.Agents, func(a *cluster.Agent) bool { return a.Name == l.Homes[0].Node.Name })
}

func (s *sqliteCluster) usher(line string) string {
	ctx, cancel := context.WithTimeout(s.Context(), 2*time.Minute)
	defer cancel()
	got, err := s.running().Usher(ctx, strings.Fields(line)...)
	if s.Logf("$ usher %s\n%s%s", line, got.Out, got.Err); err != nil || got.Status != 0 {
		s.Fatalf("usher %s = exit code %d, %v, want 0", line, got.Status, err)
	}
	return got.Out
}

func (s *sqliteCluster) until(what string, done func() bool) {
	s.Helper()
	testkit.OK(s.T, cluster.Until(s.Context(), 2*time.Minute, what, func(context.Context) error {
		if !done() {
			return errors.New("not yet")
		}
		return nil
	}))
}
