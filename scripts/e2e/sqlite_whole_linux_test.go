package e2e

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/scripts/kit/cluster"
)

// crash is a database whose writer is killed on n1. All of its rows have the same value, so a mix of values is half a transaction.
type crash struct {
	library string // named after its mode
	journal string
	then    string // what happens next: recover, restore or change
}

func (c crash) name() string { return c.library + "/" + c.journal + "-" + c.then + ".sqlite" }

// want returns the value that the other nodes have in the end.
func (c crash) want() string {
	switch {
	// A restore or a change from another node has no effect in a one-writer library, because only the file's home, n1, can change it.
	case c.then == "restore" && c.library != "one-writer":
		return "old"
	case c.then == "change" && c.library != "one-writer":
		return "other"
	case c.journal == "wal" && c.library != "publish":
		return "committed"
	}
	return "base"
}

// TestKilledWriterNeverCorruptsSQLite kills a writer in the middle of a transaction, in every library mode and journal mode. The database
// is then recovered, restored, or changed on another node. No node may ever have a damaged database or half a transaction.
func TestKilledWriterNeverCorruptsSQLite(t *testing.T) {
	s := startLibraries(t)
	n1, n2, n3 := s.Agents[0], s.Agents[1], s.Agents[2]
	var all []crash
	for _, library := range []string{"publish", "folder", "one-writer"} {
		for _, journal := range []string{"delete", "truncate", "persist", "wal"} {
			for _, then := range []string{"recover", "restore", "change"} {
				all = append(all, crash{library, journal, then})
			}
		}
	}
	// Publish two versions of each database.
	source, oldRevision := t.TempDir(), map[crash]uint64{}
	for _, c := range all {
		draft := filepath.Join(source, filepath.Base(c.name()))
		s.sql(draft, "PRAGMA journal_mode="+c.journal+`; DROP TABLE IF EXISTS t; CREATE TABLE t(v, filler); CREATE INDEX i ON t(v, filler);
			INSERT INTO t SELECT 'old', randomblob(50) FROM generate_series(1, 3000)`)
		s.usher("file put " + draft + " " + c.name())
		versions, err := n1.Client.FileVersions(t.Context(), c.library, filepath.Base(c.name()))
		testkit.OK(s.T, err)
		oldRevision[c] = versions.Items[0].Revision
		s.sql(draft, "UPDATE t SET v = 'base'")
		s.usher("file put " + draft + " " + c.name())
	}

	// Kill a writer of each database. The half-written files must not reach the other nodes.
	for _, c := range all {
		s.killWriter(at(n1, c.name()), c.journal)
	}
	// The markers are written last, so they arrive later than any of the half-written files would.
	for _, marker := range []string{"folder/marker.sqlite", "one-writer/marker.sqlite"} {
		s.sql(at(n1, marker), "CREATE TABLE t AS SELECT 'marker' AS v")
		s.awaitSame(marker, n1, n2, n3)
	}
	for _, c := range all {
		want := "base"
		if c.library == "one-writer" && c.journal == "wal" { // The home publishes the log's committed transactions, even after a crash.
			want = "committed"
			s.until(c.name()+" is merged on n3", func() bool { return s.valueOfMainFile(at(n3, c.name())) == want })
		}
		s.wantValue(at(n3, c.name()), want)
	}

	// Restore or change the databases from another node.
	for _, c := range all {
		switch {
		case c.then == "restore":
			got, err := n2.Usher(t.Context(), "file", "restore", fmt.Sprint(c.name(), "@", oldRevision[c]))
			if refused := strings.Contains(got.Err, "in use"); err != nil || refused != (c.library == "one-writer") {
				t.Fatalf("%s: %v, %s; want it refused only for a file with one writer", got.Line, err, got.Err)
			}
		case c.then == "change" && c.library == "publish":
			draft := filepath.Join(source, filepath.Base(c.name()))
			s.sql(draft, "UPDATE t SET v = 'other'")
			s.usher("file put " + draft + " " + c.name())
		case c.then == "change":
			s.sql(at(n2, c.name()), "UPDATE t SET v = 'other'")
		}
	}
	// n1 recovers its own database, or sets it aside for the new version. The other nodes end with the final version.
	for _, c := range all {
		own := "base"
		if c.journal == "wal" {
			own = "committed"
		}
		if c.then == "recover" || c.library == "one-writer" {
			s.wantValue(at(n1, c.name()), own)
			continue
		}
		s.until(c.name()+" is replaced on n1", func() bool { return s.valueOfMainFile(at(n1, c.name())) == c.want() })
		s.wantValue(at(n1, c.name()), c.want()) // Opening the database would apply a leftover journal, if there were one.
		aside, _ := filepath.Glob(filepath.Join(n1.Libraries(), c.library, ".usher/aside/*", filepath.Base(c.name())))
		if len(aside) != 1 {
			t.Fatalf("%s is set aside as %q, want one file", c.name(), aside)
		}
		s.wantValue(aside[0], own)
	}
	for _, c := range all {
		for _, n := range []*cluster.Agent{n2, n3} {
			s.until(c.name()+" is final on "+n.Name, func() bool { return s.valueOfMainFile(at(n, c.name())) == c.want() })
			s.wantValue(at(n, c.name()), c.want())
		}
	}
}

// TestSQLiteIsPublishedWhileBeingWritten opens a database, inserts a row and closes it, more often than the database can be copied. The
// writer has no busy timeout, so it would fail if the agent took SQLite's lock.
func TestSQLiteIsPublishedWhileBeingWritten(t *testing.T) {
	s := startLibraries(t)
	n1, n2 := s.Agents[0], s.Agents[1]
	ctx, stop := context.WithCancel(t.Context())
	var writers sync.WaitGroup
	defer writers.Wait()
	defer stop()
	names := map[string]string{"one-writer/delete.sqlite": "delete", "one-writer/wal.sqlite": "wal", "folder/delete.sqlite": "delete"}
	for name, journal := range names {
		s.sql(at(n1, name), "PRAGMA journal_mode="+journal+`; CREATE TABLE t AS SELECT 'base' AS v;
			CREATE TABLE ballast AS SELECT randomblob(1 << 20) FROM generate_series(1, 40)`)
		writers.Go(func() {
			for cadence.Sleep(ctx, 10*time.Millisecond) == nil {
				if out, err := exec.Command("sqlite3", at(n1, name), "INSERT INTO t VALUES ('busy')").CombinedOutput(); err != nil {
					t.Errorf("insert into %s: %v: %s", name, err, out)
					return
				}
			}
		})
	}
	for name := range names {
		testkit.OK(s.T, cluster.Until(ctx, 5*time.Minute, name+" has new rows on n2", func(context.Context) error {
			if got := s.valueOfMainFile(at(n2, name)); got != "base,busy" {
				return fmt.Errorf("it has %q", got)
			}
			return nil
		}))
		s.wantValue(at(n2, name), "base,busy")
	}
}

// startLibraries starts three nodes with a library of each mode.
func startLibraries(t *testing.T) *sqliteCluster {
	testtier.E2E(t, "needs sqlite3, and runs agents as processes")
	s := &sqliteCluster{T: t}
	engine := httptest.NewServer(http.NotFoundHandler()) // Only nodes with an engine get replicas.
	t.Cleanup(engine.Close)
	var err error
	s.Cluster, err = cluster.Open(t.Context(), cluster.Config{
		Binary: buildUsher(t), Dir: t.TempDir(), Nodes: 3, Libraries: true, Engines: []string{engine.URL, engine.URL, engine.URL},
		Flags: []string{"--election-timeout", "2s"},
	})
	testkit.OK(s.T, err)
	t.Cleanup(func() { testkit.OK(s.T, s.Close()) })
	for _, library := range []string{"publish", "folder --mode folder", "one-writer --mode folder --one-writer *.sqlite"} {
		s.usher("library add --copies 3 " + library)
		name, _, _ := strings.Cut(library, " ")
		s.until("all nodes have library "+name, func() bool {
			l, err := s.Agents[0].Client.Library(t.Context(), name)
			return err == nil && len(l.Carriers) == 3
		})
	}
	return s
}

func at(n *cluster.Agent, name string) string { return filepath.Join(n.Libraries(), name) }

func (s *sqliteCluster) sql(database, statements string) string {
	s.Helper()
	out, err := exec.CommandContext(s.Context(), "sqlite3", database, statements).CombinedOutput()
	if err != nil {
		s.Fatalf("sqlite3 %s: %v: %.300s", database, err, out)
	}
	return strings.TrimSpace(string(out))
}

const selectValues = "SELECT group_concat(v) FROM (SELECT DISTINCT v FROM t NOT INDEXED ORDER BY v)"

// wantValue opens a database as any program would, and checks its integrity and its rows.
func (s *sqliteCluster) wantValue(database, want string) {
	s.Helper()
	if got := s.sql(database, "PRAGMA integrity_check; "+selectValues); got != "ok\n"+want {
		s.Fatalf("%s: the integrity check and the rows are %.300q, want ok and %s", database, got, want)
	}
}

// valueOfMainFile reads a database without touching its side files. It returns "" if that fails.
func (s *sqliteCluster) valueOfMainFile(database string) string {
	out, _ := exec.CommandContext(s.Context(), "sqlite3", "-readonly", "file:"+database+"?immutable=1", selectValues).Output()
	return strings.TrimSpace(string(out))
}

// killWriter kills a program whose transaction has outgrown its cache, and has therefore reached the disk.
func (s *sqliteCluster) killWriter(database, journal string) {
	s.until(database+" has arrived", func() bool { return s.valueOfMainFile(database) == "base" })
	script := "PRAGMA journal_mode=" + journal + "; PRAGMA cache_size=10;\n"
	if journal == "wal" {
		script += "UPDATE t SET v = 'committed';\n"
	}
	cmd := exec.CommandContext(s.Context(), "sqlite3", "-bail", database)
	in, err := cmd.StdinPipe()
	testkit.OK(s.T, err)
	out, err := cmd.StdoutPipe()
	testkit.OK(s.T, err)
	testkit.OK(s.T, cmd.Start())
	_, err = io.WriteString(in, script+"BEGIN; UPDATE t SET v = 'half', filler = randomblob(60);\nSELECT 'written';\n")
	testkit.OK(s.T, err)
	for lines := bufio.NewScanner(out); lines.Text() != "written"; {
		if !lines.Scan() {
			s.Fatalf("the writer of %s ended early: %v", database, cmd.Wait())
		}
	}
	testkit.OK(s.T, cmd.Process.Kill())
	_ = cmd.Wait()
}

func (s *sqliteCluster) awaitSame(name string, first *cluster.Agent, others ...*cluster.Agent) {
	want, err := os.ReadFile(at(first, name))
	testkit.OK(s.T, err)
	for _, n := range others {
		s.until(name+" has reached "+n.Name, func() bool { got, _ := os.ReadFile(at(n, name)); return bytes.Equal(got, want) })
	}
}
