package library

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/fsm"
)

// The test checks that one corrupt file holds back its change, and that a stalled download is aborted and later resumed where it
// stopped.
func TestDownloadSurvivesCorruptFilesAndStalls(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		m := c.machine(1)
		m.start(c)
		c.awaitReplicas(1)

		large := strings.Repeat("large ", 1<<19)
		texts := map[content.ID]string{}
		for _, text := range []string{"one", "two", "three", large} {
			texts[content.ID(sum(text))] = text
		}
		s := &badSource{texts: texts, wrong: content.ID(sum("two"))}
		s.serve(c, 2)
		defer s.Close()
		disk := c.mustApply(&fsm.ReportCarrier{Node: idOfNode(2), Library: c.library().ID(), Disk: make([]byte, 16), Folder: "/x"}).Revision
		p := fsm.PublicationID{1}
		var changes []fsm.FileChange
		for _, text := range []string{"one", "two", "three", large} {
			changes = append(changes, fsm.FileChange{Path: text[:3], Content: sum(text), Size: int64(len(text))})
		}
		c.mustApply(&fsm.StageFiles{Node: idOfNode(2), Publication: p, Library: c.library().ID(), Changes: changes})
		publication := fsm.Publication{ID: p, Files: len(changes), Disks: []uint64{disk}}
		c.mustApply(&fsm.PublishFiles{Library: "documents", Publication: publication})
		time.Sleep(time.Minute)
		m.wantFiles("one", "", "two", "", "lar", "")
		const want = `[{library_behind 4 files are out of date, such as "two": it cannot be fetched from any other node}]`
		if own := c.View().Carrier(c.library().ID(), idOfNode(1)); fmt.Sprint(own.Warnings()) != want || !own.IsStuck() {
			t.Errorf("the replica reports %+v, want it stuck with %s", own, want)
		}
		s.mu.Lock()
		s.wrong = content.ID{}
		ranges := s.ranges
		s.mu.Unlock()
		c.eventually(time.Minute, "installation after the source was fixed", func() bool { return m.file("two") == "two" })
		synctest.Wait()
		m.wantFiles("one", "one", "thr", "three", "lar", large)
		if len(ranges) != 2 || ranges[1] == "bytes=0-" {
			t.Errorf("the large file was requested with the ranges %q, want a second request that resumes the first", ranges)
		}
	})
}

// badSource is a library server that misbehaves.
type badSource struct {
	http.Server
	texts map[content.ID]string

	mu     sync.Mutex
	wrong  content.ID // the content for which the source sends corrupt data
	ranges []string
}

func (s *badSource) serve(c *cluster, i int) {
	mux := http.NewServeMux()
	mux.HandleFunc("POST /contents/{library}", func(w http.ResponseWriter, r *http.Request) {
		var ids []content.ID
		if err := json.NewDecoder(r.Body).Decode(&ids); err != nil {
			c.t.Error(err)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, id := range ids {
			text := s.texts[id]
			if id == s.wrong {
				text = strings.ToUpper(text)
			}
			w.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(text))), text...)) //nolint:errcheck // the client notices
		}
	})
	mux.HandleFunc("GET /content/{library}/{id}", func(w http.ResponseWriter, r *http.Request) {
		id, _ := content.Parse(r.PathValue("id"))
		s.mu.Lock()
		if len(s.texts[id]) > smallFile {
			s.ranges = append(s.ranges, r.Header.Get("Range"))
		}
		first, text := len(s.ranges) == 1 && len(s.texts[id]) > smallFile, s.texts[id]
		if id == s.wrong {
			text = strings.ToUpper(text)
		}
		s.mu.Unlock()
		if !first {
			http.ServeContent(w, r, "", time.Time{}, strings.NewReader(text))
			return
		}
		w.Header().Set("Content-Length", fmt.Sprint(len(text)))
		w.WriteHeader(http.StatusPartialContent)
		io.WriteString(w, text[:len(text)/2]) //nolint:errcheck // the client notices
		http.NewResponseController(w).Flush() //nolint:errcheck // likewise
		<-r.Context().Done()                  // Stall after half of the file.
	})
	s.Handler = mux
	l, err := c.net.Host(fmt.Sprintf("n%d", i), ipOf(i)).Listen(c.t.Context(), "tcp", ipOf(i)+":1")
	testkit.OK(c.t, err)
	go s.Serve(l) //nolint:errcheck // Close ends it
}

// oldState simulates a node that has just restarted: it has an old snapshot and no leader.
type oldState struct{ *fsm.FSM }

func (oldState) Apply(ctx context.Context, _ fsm.Proposal) (fsm.Result, error) {
	return fsm.Result{}, errors.New("no quorum")
}

// A node loses its folder's index and restarts with an old snapshot of the cluster state. Without the index it cannot tell that the state
// is outdated, but it must still not revert its files to that state.
func TestOutdatedClusterStateDoesNotRevertFiles(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		m := c.machine(1)
		m.start(c)
		c.awaitReplicas(1)
		_, err := m.publish("a", "old", "deleted", "old")
		testkit.OK(t, err)
		snapshot := c.entries()
		_, err = m.publish("a", "new", "deleted", "", "b", "new")
		testkit.OK(t, err)
		m.stop()
		testkit.OK(t, os.Remove(filepath.Join(m.dir, ".usher/index.db")))
		old := oldState{fsm.New(fsm.Options{})}
		for _, entry := range snapshot {
			_, err := old.FSM.Apply(entry)
			testkit.OK(t, err)
		}
		m.start(old)
		for range 300 {
			time.Sleep(100 * time.Millisecond)
			if m.file("a") != "new" || m.file("deleted") != "" || m.file("b") != "new" {
				t.Fatalf("with the old state, the files hold %q, %q and %q; want new, nothing and new",
					m.file("a"), m.file("deleted"), m.file("b"))
			}
		}
		m.stop()
		m.start(c)
		if _, err := os.Stat(filepath.Join(m.dir, ".usher/past", content.ID(sum("old")).String())); err != nil {
			t.Errorf("Stat of the past version: %v, want it to exist", err)
		}
		c.eventually(time.Minute, "up-to-date replica", func() bool {
			return c.View().Carrier(c.library().ID(), idOfNode(1)).Complete >= c.library().Latest
		})
		if m.file("a") != "new" || m.file("deleted") != "" || m.file("b") != "new" {
			t.Errorf("after catching up, the files hold %q, %q and %q; want new, nothing and new",
				m.file("a"), m.file("deleted"), m.file("b"))
		}
	})
}

// A second node starts with a copy of the first node's folder. The cluster must reject the copy with a message that names the first node,
// and the second node's retries must not flood the cluster with commands.
func TestCloneOfAnotherNodesFolderIsRejected(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		m, clone := c.machine(1), c.machine(2)
		m.start(c)
		c.awaitReplicas(1)
		_, err := m.publish("a", "one")
		testkit.OK(t, err)
		testkit.OK(t, os.CopyFS(clone.dir, os.DirFS(m.dir)))
		clone.start(c)
		c.eventually(time.Minute, "refusal", func() bool { return strings.Contains(clone.problem(), "node n1") })
		before := c.View().Revision()
		time.Sleep(time.Minute)
		if n := c.View().Revision() - before; n > 30 {
			t.Errorf("the clone caused %d commands in a minute, want at most 30", n)
		}
	})
}

func TestUnmountedFolderIsRefusedDespiteEarlierOperatorConfirmation(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		m := c.machine(1)
		m.start(c)
		c.awaitReplicas(1)
		_, err := m.publish("a", "one")
		testkit.OK(t, err)
		testkit.OK(t, m.Confirm("documents", false))
		testkit.OK(t, os.Rename(m.dir, m.dir+".unmounted"))
		c.eventually(time.Minute, "warning", func() bool { return strings.Contains(m.problem(), "mounted") })
		time.Sleep(time.Minute)
		if row := c.View().Carrier(c.library().ID(), idOfNode(1)); !strings.Contains(row.Problem, "mounted") {
			t.Errorf("the replica reports %q, want a problem that asks whether the disk is mounted", row.Problem)
		}
		if _, err := os.Stat(filepath.Join(m.dir, ".usher/library")); err == nil {
			t.Error("the empty folder was adopted, want it refused until it is confirmed")
		}
		if err := m.Confirm("documents", false); err != nil { // This confirmation applies to the empty folder.
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		if _, err := os.Stat(filepath.Join(m.dir, ".usher/library")); err != nil {
			t.Errorf("Stat of the marker after the confirmation: %v, want it to exist", err)
		}
	})
}

func TestReplicaStopsWhileOpeningAndAfterLibraryRemoval(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		m := c.machine(1)
		for i := range 40 {
			m.start(c)
			for range 50 * i { // Stop at a different point each time.
				runtime.Gosched()
			}
			m.stop()
		}
		m.start(c)
		c.eventually(time.Minute, "open folder", func() bool { _, err := m.replicaOf(c.library().ID()); return err == nil })
		c.mustApply(&fsm.RemoveLibrary{Name: "documents"})
		time.Sleep(time.Minute)
		m.mu.Lock()
		defer m.mu.Unlock()
		if len(m.replicas) != 0 {
			t.Error("the removed library still has a replica, want none")
		}
		if _, err := os.Stat(filepath.Join(m.dir, ".usher/library")); err == nil {
			t.Error("the removed library's folder still has its marker, want it retired")
		}
	})
}

// The test deletes a file and recreates it in different letter case while a node is down. That node must end up with only the new file.
func TestReturningNodeKeepsOnlyTheNewLetterCase(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		m, away := c.machine(1), c.machine(2)
		m.start(c)
		away.start(c)
		c.awaitReplicas(2)
		_, err := m.publish("sales.csv", "one")
		testkit.OK(t, err)
		c.eventually(time.Minute, "the file on both", func() bool { return away.file("sales.csv") == "one" })
		away.stop()
		_, err = m.publish("sales.csv", "")
		testkit.OK(t, err)
		_, err = m.publish("Sales.csv", "two")
		testkit.OK(t, err)
		away.start(c)
		c.eventually(time.Minute, "the file in its new spelling", func() bool { return away.file("Sales.csv") == "two" })
		if away.file("sales.csv") != "" {
			t.Error("sales.csv still exists, want only Sales.csv")
		}
	})
}

// All but one of the disks that confirmed the publication are lost immediately after it.
func TestPublicationSurvivesOnOneRemainingDisk(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for left := range 2 {
		inBubble(t, func(t *testing.T) {
			c := newCluster(t, 3)
			all := []*machine{c.machine(1), c.machine(2), c.machine(3)}
			for _, m := range all {
				m.start(c)
			}
			c.awaitReplicas(3)
			large := strings.Repeat("large ", 1<<19)
			out, err := all[0].publish("a", "one", "large", large)
			if err != nil || len(out.Nodes) < 2 {
				t.Fatalf("Publish = %+v, %v; want at least two nodes", out, err)
			}
			for _, m := range all {
				m.stop()
				if idOfNode(m.i) != out.Nodes[left] {
					testkit.OK(t, os.RemoveAll(filepath.Dir(m.dir)))
				}
			}
			for _, m := range all {
				testkit.OK(t, os.MkdirAll(filepath.Dir(m.dir), 0o700))
				m.start(c)
			}
			for _, m := range all {
				c.eventually(time.Minute, fmt.Sprintf("files on n%d", m.i), func() bool {
					return m.file("a") == "one" && m.file("large") == large
				})
			}
		})
	}
}

func TestIsolatedNodeFailsOperationsThatNeedOtherNodes(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		a, b := c.machine(1), c.machine(2)
		a.start(c)
		b.start(c)
		c.awaitReplicas(2)
		c.net.Isolate(b.host)
		_, err := a.publish("a", "one")
		testkit.OK(t, err)
		if _, err := b.Open(t.Context(), c.library().ID(), sum("one"), 3); !errors.Is(err, ErrNobodyHas) {
			t.Errorf("Open of a file that only the other node has = %v, want ErrNobodyHas", err)
		}
		c.mustApply(&fsm.PutLibrary{Name: "documents", Copies: 2, Least: 2})
		if _, err := b.publish("b", "two"); !errors.Is(err, ErrFewDisks) {
			t.Errorf("Publish with a minimum of two disks = %v, want ErrFewDisks", err)
		}
	})
}

func TestNewDiskDownloadsPastVersions(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		first, late := c.machine(1), c.machine(2)
		first.start(c)
		c.awaitReplicas(1)
		for _, text := range []string{"one", "two", "three"} {
			_, err := first.publish("a", text)
			testkit.OK(t, err)
		}
		late.start(c)
		c.eventually(time.Minute, "current version", func() bool { return late.file("a") == "three" })
		time.Sleep(time.Minute)
		first.stop()
		for _, text := range []string{"one", "two"} {
			file, err := late.Open(t.Context(), c.library().ID(), sum(text), int64(len(text)))
			testkit.OK(t, err)
			b, err := io.ReadAll(file)
			file.Close()
			if err != nil || string(b) != text {
				t.Errorf("reading a past version = %q, %v; want %q", b, err, text)
			}
		}
	})
}

// In the slow test tier, the publication has the maximum number of files.
func TestPublicationOfManyFilesIsReplicated(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	files := testtier.Size(200, fsm.MaxPublished)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		m, other := c.machine(1), c.machine(2)
		m.start(c)
		other.start(c)
		c.awaitReplicas(2)
		var pairs []string
		for i := range files {
			path := fmt.Sprintf("%d/%d", i%10, i)
			pairs = append(pairs, path, "text "+path)
		}
		out, err := m.publish(pairs...)
		if err != nil || len(out.Nodes) != 2 || out.Files != files {
			t.Fatalf("Publish = %+v, %v; want %d files on two nodes", out, err, files)
		}
		c.eventually(time.Minute, "all files on the other node", func() bool {
			for i := 0; i < len(pairs); i += 2 {
				if other.file(pairs[i]) != pairs[i+1] {
					return false
				}
			}
			return true
		})
	})
}

// In the slow test tier, the file is much larger than the amount by which the heap may grow.
func TestLargeFileIsReplicatedInBoundedMemory(t *testing.T) {
	size := testtier.Size[int64](8<<20, 300<<20)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		m, other := c.machine(1), c.machine(2)
		m.start(c)
		other.start(c)
		c.awaitReplicas(2)
		most := uint64(0)
		sample := func() {
			var s runtime.MemStats
			runtime.ReadMemStats(&s)
			most = max(most, s.HeapAlloc)
		}
		sample()
		before := most
		id, n, err := m.Upload(c.library().ID(), samplingReader{io.LimitReader(zeros{}, size), sample}, size)
		if err != nil || n != size {
			t.Fatalf("Upload = %d bytes, %v; want %d", n, err, size)
		}
		ctx, cancel := context.WithCancel(t.Context())
		var scans sync.WaitGroup
		scans.Go(func() {
			for ctx.Err() == nil {
				sample()
				time.Sleep(time.Millisecond)
			}
		})
		out, err := m.publishChanges([]fsm.FileChange{{Path: "large", Content: id, Size: n}})
		cancel()
		scans.Wait()
		if err != nil || len(out.Nodes) != 2 {
			t.Fatalf("Publish = %+v, %v; want two nodes", out, err)
		}
		c.eventually(time.Minute, "file on the other node", func() bool {
			info, err := os.Stat(filepath.Join(other.dir, "large"))
			return err == nil && info.Size() == size
		})
		if grown := int64(most) - int64(before); grown > 64<<20 {
			t.Errorf("the heap grew by %d MiB, want at most 64", grown>>20)
		}
	})
}

// samplingReader is a reader that calls sample before each Read.
type samplingReader struct {
	io.Reader
	sample func()
}

// Read implements io.Reader.
func (l samplingReader) Read(p []byte) (int, error) {
	l.sample()
	return l.Reader.Read(p)
}

// A file that cannot be installed must block only its own change, and its retries must not flood the cluster with commands.
func TestFailedInstallationIsReportedAndRetried(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		m, other := c.machine(1), c.machine(2)
		m.start(c)
		other.start(c)
		c.awaitReplicas(2)
		synctest.Wait()
		// A file is in the way of the directory d, and it cannot be set aside.
		aside, obstacle := filepath.Join(other.dir, ".usher/aside"), filepath.Join(other.dir, "d")
		testkit.OK(t, errors.Join(os.Remove(aside), os.WriteFile(aside, nil, 0o600), os.WriteFile(obstacle, []byte("local"), 0o600)))
		m.change("d/a", "one", "c", "three")
		m.change("b", "two")
		other.wantFiles("c", "")
		c.eventually(time.Minute, "the other file", func() bool { return other.file("b") == "two" })
		before := c.View().Revision()
		time.Sleep(time.Minute)
		if n := c.View().Revision() - before; n > 30 {
			t.Errorf("the retries caused %d commands in a minute, want at most 30", n)
		}
		synctest.Wait()
		if problem, text := other.problem(), other.file("d"); !strings.Contains(problem, "d/a: ") || text != "local" {
			t.Errorf("the problem is %q and d holds %q, want a problem with d/a and the local file", problem, text)
		}
		testkit.OK(t, errors.Join(os.Remove(aside), os.Mkdir(aside, 0o700)))
		c.eventually(time.Minute, "successful retry", func() bool { return other.file("d/a") == "one" && other.problem() == "" })
	})
}
