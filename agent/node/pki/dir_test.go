package pki

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/fsm/peer"
)

func testDir(t *testing.T) *Dir {
	t.Helper()
	d, err := OpenDir(filepath.Join(t.TempDir(), "data"))
	testkit.OK(t, err)
	return d
}

// newClusterDir is a directory that holds a saved node.
func newClusterDir(t *testing.T) (*Dir, *CA, Node) {
	t.Helper()
	d, ca := testDir(t), testCA(t, testCluster, "paris", testTime())
	p, err := d.Prepare("abcdefgh", testTime())
	testkit.OK(t, err)
	n := testNode(t, ca, p, peer.ClassServer, testTime())
	testkit.OK(t, d.Save(n))
	return d, ca, n
}

func names(t *testing.T, d *Dir) []string {
	t.Helper()
	entries, err := os.ReadDir(d.Path())
	testkit.OK(t, err)
	var out []string
	for _, e := range entries {
		out = append(out, e.Name())
	}
	return out
}

func sameNode(a, b Node) bool {
	ah, err1 := a.KeyHash()
	bh, err2 := b.KeyHash()
	return errors.Join(err1, err2) == nil && ah == bh && a.Identity == b.Identity && a.ClusterName == b.ClusterName &&
		cmp.Equal(a.Chain, b.Chain) && cmp.Equal(a.SealKey.Public(), b.SealKey.Public()) &&
		slices.EqualFunc(a.Roots, b.Roots, (*x509.Certificate).Equal)
}

func TestSavedIdentityIsPrivateAndLoadsBack(t *testing.T) {
	d, _, n := newClusterDir(t)
	back, err := d.Load()
	testkit.OK(t, err)
	if !sameNode(n, back) || back.ClusterName != "paris" {
		t.Errorf("Load = %v, want the saved node %v of paris", back, n)
	}
	want := []string{datadir.Authorities, datadir.Certificate, datadir.NodeID, datadir.NodeKey, datadir.SealKey}
	if diff := cmp.Diff(want, names(t, d)); diff != "" {
		t.Errorf("files (-want +got):\n%s", diff)
	}
	for _, name := range want {
		info, err := os.Stat(d.file(name))
		if err != nil || othersHaveAccess(info.Mode()) {
			t.Errorf("Stat(%s) = %v, %v, want access only for the owner", name, info.Mode(), err)
		}
	}
	cert := back.TLSCertificate()
	if _, err := tls.X509KeyPair(pemCerts(cert.Certificate), mustRead(t, d.file(datadir.NodeKey))); err != nil || cert.Leaf == nil {
		t.Errorf("X509KeyPair = %v, want a usable certificate with its leaf", err)
	}
	if _, err := d.Prepare("abcdefgh", testTime()); !errors.Is(err, ErrHasIdentity) {
		t.Errorf("Prepare over an identity = %v, want ErrHasIdentity", err)
	}
}

func mustRead(t *testing.T, path string) []byte {
	t.Helper()
	b, err := os.ReadFile(path)
	testkit.OK(t, err)
	return b
}

func mustParse(t *testing.T, der []byte) *x509.Certificate {
	t.Helper()
	c, err := x509.ParseCertificate(der)
	testkit.OK(t, err)
	return c
}

func TestPrepareKeepsItsKeysAcrossRestarts(t *testing.T) {
	d := testDir(t)
	if _, err := d.Load(); !errors.Is(err, ErrNoIdentity) {
		t.Fatalf("Load of an empty directory = %v, want ErrNoIdentity", err)
	}
	first, err := d.Prepare("abcdefgh", testTime())
	testkit.OK(t, err)
	if _, err := d.Load(); !errors.Is(err, ErrNoIdentity) {
		t.Errorf("Load after Prepare = %v, want ErrNoIdentity", err)
	}
	// The process crashes and restarts.
	d, err = OpenDir(d.Path())
	testkit.OK(t, err)
	again, err := d.Prepare("abcdefgh", testTime().Add(time.Hour))
	testkit.OK(t, err)
	h1, _ := first.KeyHash()
	h2, _ := again.KeyHash()
	if first.ID != again.ID || h1 != h2 || !cmp.Equal(first.SealKey.Public(), again.SealKey.Public()) {
		t.Error("a second Prepare returned another ID or other keys, want the same")
	}
	if !again.Since.Equal(testTime()) || again.TokenID != "abcdefgh" {
		t.Errorf("a second Prepare is pending since %s with token %s, want the first time and token", again.Since, again.TokenID)
	}
	other, err := d.Prepare("bbbbbbbb", testTime().Add(2*time.Hour))
	testkit.OK(t, err)
	if other.ID != first.ID || !other.Since.Equal(testTime().Add(2*time.Hour)) {
		t.Errorf("Prepare with another token returned node %s since %s, want the same node and the new time", other.ID, other.Since)
	}
}

// A failing write simulates a crash at that point: whichever file fails, the directory then
// contains no identity or a complete one.
func TestInterruptedSaveLeavesNoPartialIdentity(t *testing.T) {
	block := func(t *testing.T, d *Dir, name string) func() {
		t.Helper()
		dir := d.file(name + durable.TempSuffix)
		testkit.OK(t, os.MkdirAll(filepath.Join(dir, "x"), 0o700))
		return func() { _ = os.RemoveAll(dir) }
	}
	for _, name := range []string{datadir.NodeID, datadir.NodeKey, datadir.SealKey, datadir.Authorities, datadir.Certificate} {
		t.Run("another identity, "+name, func(t *testing.T) {
			d, ca, _ := newClusterDir(t)
			n := testNode(t, ca, testPending(t, "bbbbbbbbbbbbbbbb"), peer.ClassServer, testTime())
			if name == datadir.Authorities { // Only a new CA changes this file, and Save skips unchanged files.
				ca = testCA(t, testCluster, "paris", testTime())
				n = testNode(t, ca, testPending(t, "bbbbbbbbbbbbbbbb"), peer.ClassServer, testTime())
			}
			unblock := block(t, d, name)
			if err := d.Save(n); err == nil {
				t.Fatal("Save with a blocked file succeeded, want an error")
			}
			if _, err := d.Load(); !errors.Is(err, ErrNoIdentity) {
				t.Errorf("Load after a half-finished Save = %v, want ErrNoIdentity", err)
			}
			unblock()
			testkit.OK(t, d.Save(n))
			if back, err := d.Load(); err != nil || !sameNode(n, back) {
				t.Errorf("Load after a second Save = %v, want the saved node", err)
			}
		})
	}
	t.Run("renewal", func(t *testing.T) {
		d, ca, old := newClusterDir(t)
		n := testNode(t, ca, old.Pending(), peer.ClassServer, testTime().Add(year/2))
		defer block(t, d, datadir.Certificate)()
		if err := d.Save(n); err == nil {
			t.Fatal("Save with a blocked file succeeded, want an error")
		}
		if back, err := d.Load(); err != nil || !sameNode(old, back) {
			t.Errorf("Load after a failed renewal = %v, want the old certificate", err)
		}
	})
}

func TestLoadNamesTheDamagedFile(t *testing.T) {
	ca := testCA(t, testCluster, "paris", testTime())
	stranger := testNode(t, ca, testPending(t, "cccccccccccccccc"), peer.ClassServer, testTime())
	strangerKey, err := pemPrivate(stranger.Key)
	testkit.OK(t, err)
	foreign := testCA(t, otherCluster, "rome", testTime())
	cases := []struct {
		name, file string
		content    []byte // nil removes the file
		says       string
	}{
		{"no key", datadir.NodeKey, nil, "missing"},
		{"no id", datadir.NodeID, nil, "missing"},
		{"no ca", datadir.Authorities, nil, "missing"},
		{"no seal key", datadir.SealKey, nil, "missing"},
		{"key empty", datadir.NodeKey, []byte{}, "PEM"},
		{"key of another type", datadir.NodeKey, pemCerts([][]byte{{1}}), "PEM"},
		{"another key", datadir.NodeKey, strangerKey, "another key"},
		{"node key as seal key", datadir.SealKey, strangerKey, "X25519"},
		{"certificate torn", datadir.Certificate, pemCerts(stranger.Chain)[:900], "PEM"},
		{"certificate empty", datadir.Certificate, []byte{}, "PEM"},
		{"certificate zeroed", datadir.Certificate, make([]byte, 1000), "PEM"},
		{"another node's certificate", datadir.Certificate, pemCerts(stranger.Chain), "cccccccccccccccc"},
		{"another id", datadir.NodeID, []byte("bbbbbbbbbbbbbbbb\n"), "bbbbbbbbbbbbbbbb"},
		{"id malformed", datadir.NodeID, []byte("me"), "not a node ID"},
		{"another ca", datadir.Authorities, pemCerts([][]byte{ca.CertDER()}), "not trusted"},
		{"foreign ca", datadir.Authorities, pemCerts([][]byte{foreign.CertDER()}), "not trusted"},
		{"too large", datadir.Authorities, make([]byte, maxFileBytes+1), "larger than"},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			d, _, _ := newClusterDir(t)
			testkit.OK(t, os.Remove(d.file(c.file)))
			if c.content != nil {
				testkit.OK(t, os.WriteFile(d.file(c.file), c.content, 0o600))
			}
			_, err := d.Load()
			damaged, ok := errors.AsType[*FileError](err)
			if !ok || !strings.Contains(err.Error(), c.says) {
				t.Fatalf("error %v, want a FileError that says %q", err, c.says)
			}
			if named := filepath.Base(damaged.Path); named != c.file && named != datadir.Certificate {
				t.Errorf("the error names %s, want %s or the certificate", named, c.file)
			}
		})
	}
}

func TestSaveRejectsMismatchedKeysAndCertificates(t *testing.T) {
	d, _, n := newClusterDir(t)
	other := testPending(t, testID)
	foreign := testNode(t, testCA(t, otherCluster, "rome", testTime()), other, peer.ClassServer, testTime())
	for name, change := range map[string]func(*Node){
		"another key":      func(n *Node) { n.Key = other.Key },
		"no key":           func(n *Node) { n.Key = nil },
		"no seal key":      func(n *Node) { n.SealKey = SealKey{} },
		"another identity": func(n *Node) { n.Identity.ID = testID },
		"no chain":         func(n *Node) { n.Chain = nil },
		"no roots":         func(n *Node) { n.Roots = nil },
		"leaf alone":       func(n *Node) { n.Chain = n.Chain[:1] },
		"a foreign root":   func(n *Node) { n.Roots = append(slices.Clone(n.Roots), foreign.Roots...) },
		"leaf of another ca": func(n *Node) {
			n.Chain = [][]byte{n.Chain[0], testCA(t, testCluster, "paris", testTime()).CertDER()}
			n.Roots = append(slices.Clone(n.Roots), mustParse(t, n.Chain[1]))
		},
	} {
		bad := n
		change(&bad)
		if err := d.Save(bad); err == nil {
			t.Errorf("%s: Save succeeded, want an error", name)
		}
	}
	if back, err := d.Load(); err != nil || !sameNode(n, back) {
		t.Errorf("Load after the rejected saves = %v, want the original node", err)
	}
}

func TestPurgeRemovesOnlyTheIdentityFiles(t *testing.T) {
	d, _, _ := newClusterDir(t)
	mine := d.file("raft.db")
	testkit.OK(t, errors.Join(os.WriteFile(mine, nil, 0o600), os.WriteFile(d.file(datadir.NodeKey+durable.TempSuffix), nil, 0o600)))
	testkit.OK(t, d.Purge())
	if diff := cmp.Diff([]string{"raft.db"}, names(t, d)); diff != "" {
		t.Errorf("left (-want +got):\n%s", diff)
	}
	if _, err := d.Load(); !errors.Is(err, ErrNoIdentity) {
		t.Errorf("Load after Purge = %v, want ErrNoIdentity", err)
	}
	if err := d.Purge(); err != nil {
		t.Errorf("second Purge = %v, want no error", err)
	}
}

// systemd 254 and later show a service's credentials as 0440.
func TestOnlySystemdCredentialsMayBeGroupReadable(t *testing.T) {
	for _, c := range []struct {
		path string
		mode fs.FileMode
		want bool
	}{
		{"/run/credentials/usher.service/node.key", 0o440, true},
		{"/run/credentials/usher.service/node.key", 0o444, false},
		{"/run/credentials/usher.service/node.key", 0o640, false},
		{"/run/credentials-of-mine/node.key", 0o440, false},
		{"/var/lib/usher/node.key", 0o440, false},
	} {
		if got := heldBySystemd(c.path, c.mode); got != c.want {
			t.Errorf("heldBySystemd(%s, %o) = %v, want %v", c.path, c.mode, got, c.want)
		}
	}
}

func TestDirectoryAndKeysMustBePrivate(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("access is not a matter of mode bits")
	}
	wantMode := func(t *testing.T, err error, path, command string) {
		t.Helper()
		loose, ok := errors.AsType[*ModeError](err)
		if !ok || loose.Path != path || !strings.Contains(err.Error(), command) {
			t.Errorf("error %v, want a ModeError with %q", err, command)
		}
	}
	t.Run("missing is made", func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "a", "b")
		_, err := OpenDir(path)
		testkit.OK(t, err)
		info, err := os.Stat(path)
		if err != nil || info.Mode().Perm() != 0o700 {
			t.Errorf("the new directory has the mode %v (%v), want 0700", info.Mode(), err)
		}
	})
	t.Run("empty is taken over", func(t *testing.T) {
		path := t.TempDir()
		testkit.OK(t, os.Chmod(path, 0o755))
		_, err := OpenDir(path)
		testkit.OK(t, err)
		if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o700 {
			t.Errorf("the directory has the mode %v (%v), want 0700", info.Mode(), err)
		}
	})
	t.Run("full and open is refused", func(t *testing.T) {
		d, _, _ := newClusterDir(t)
		testkit.OK(t, os.Chmod(d.Path(), 0o750))
		_, err := OpenDir(d.Path())
		wantMode(t, err, d.Path(), "chmod 700 "+d.Path())
	})
	for _, name := range []string{datadir.NodeKey, datadir.SealKey} {
		t.Run(name, func(t *testing.T) {
			d, _, _ := newClusterDir(t)
			testkit.OK(t, os.Chmod(d.file(name), 0o640))
			_, err := OpenDir(d.Path())
			wantMode(t, err, d.file(name), "chmod 600 "+d.file(name))
			_, err = d.Load()
			wantMode(t, err, d.file(name), "chmod 600 "+d.file(name))
		})
	}
	t.Run("a link to a file that a group may read", func(t *testing.T) {
		d, _, _ := newClusterDir(t)
		target := filepath.Join(t.TempDir(), datadir.NodeKey)
		testkit.OK(t, errors.Join(os.Rename(d.file(datadir.NodeKey), target),
			os.Chmod(target, 0o440), os.Symlink(target, d.file(datadir.NodeKey))))
		_, err := OpenDir(d.Path())
		wantMode(t, err, d.file(datadir.NodeKey), "0440")
	})
	t.Run("a link that leads nowhere", func(t *testing.T) {
		d, _, _ := newClusterDir(t)
		testkit.OK(t, errors.Join(os.Remove(d.file(datadir.SealKey)), os.Symlink("/none", d.file(datadir.SealKey))))
		_, err := d.Load()
		if _, damaged := errors.AsType[*FileError](err); err == nil || damaged || !strings.Contains(err.Error(), "link to /none") {
			t.Errorf("Load = %v, want an error that names the link's target and is not a FileError", err)
		}
	})
	t.Run("a file", func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "f")
		testkit.OK(t, os.WriteFile(path, nil, 0o600))
		if _, err := OpenDir(path); err == nil {
			t.Error("OpenDir of a file succeeded, want an error")
		}
	})
}

func TestDirectoryLockHasOneHolderAtATime(t *testing.T) {
	d := testDir(t)
	l, err := d.Lock()
	testkit.OK(t, err)
	_, err = d.Lock()
	held, ok := errors.AsType[*LockedError](err)
	if !ok || held.PID != os.Getpid() || held.Path != d.file(datadir.Lock) {
		t.Fatalf("second Lock = %v, want a LockedError with this process and the lock file", err)
	}
	testkit.OK(t, l.Close())
	l, err = d.Lock()
	if err != nil {
		t.Fatalf("Lock after Close: %v", err)
	}
	testkit.OK(t, l.Close())
	// Files that a killed agent left behind do no harm.
	testkit.OK(t, os.WriteFile(d.file(datadir.Lock), []byte("99999\n"), 0o600))
	if l, err = d.Lock(); err != nil {
		t.Fatalf("Lock with a stale lock file: %v", err)
	}
	testkit.OK(t, l.Close())
}

func TestWriteFileLeavesNoTemporaryFile(t *testing.T) {
	dir := t.TempDir()
	testkit.OK(t, os.WriteFile(filepath.Join(dir, "f"+durable.TempSuffix), []byte("left over"), 0o644))
	testkit.OK(t, writeFile(dir, "f", []byte("new")))
	info, err := os.Stat(filepath.Join(dir, "f"))
	if err != nil || othersHaveAccess(info.Mode()) || string(mustRead(t, filepath.Join(dir, "f"))) != "new" {
		t.Errorf("Stat = %v, %v, want a private file with the new content", info.Mode(), err)
	}
	if _, err := os.Stat(filepath.Join(dir, "f"+durable.TempSuffix)); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Stat of the temporary file = %v, want ErrNotExist", err)
	}
}

func TestParsePEMRejectsTruncatedAndForeignBlocks(t *testing.T) {
	block := string(pem.EncodeToMemory(&pem.Block{Type: pemCert, Bytes: []byte("body")}))
	cases := []struct {
		name, text string
		blocks     int
	}{
		{"one", block, 1},
		{"two", block + block, 2},
		{"second cut short", block + block[:len(block)-5], 0},
		{"trailing text", block + "x", 0},
		{"other type", strings.ReplaceAll(block, pemCert, pemKey), 0},
		{"empty", "", 0},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			got, err := parsePEM([]byte(c.text), pemCert)
			if len(got) != c.blocks || (err == nil) != (c.blocks > 0) {
				t.Errorf("parsePEM found %d blocks (%v), want %d", len(got), err, c.blocks)
			}
		})
	}
}
