package probe

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"math/big"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"software.sslmate.com/src/go-pkcs12"

	"github.com/ushercluster/usher/agent/admin/doctor"
	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestDiskLatencyProbeLeavesNoFiles(t *testing.T) {
	dir := t.TempDir()
	m := &Machine{Dir: dir}
	got := m.Sync(t.Context())
	measured := got.Median > 0 || runtime.GOOS == "windows" // The clock of Windows is too coarse to measure a fast write.
	if got.Err != nil || got.Writes != syncWrites || !measured || got.Worst < got.Median {
		t.Errorf("Sync = %+v, want syncWrites measured writes", got)
	}
	if left, _ := os.ReadDir(dir); len(left) > 0 {
		t.Errorf("Sync left the files %v, want none", left)
	}
	m.Dir = filepath.Join(dir, "absent")
	if got := m.Sync(t.Context()); !errors.Is(got.Err, os.ErrNotExist) {
		t.Errorf("Sync of a missing directory = %+v, want ErrNotExist", got)
	}
}

func TestDiskSpaceAndMemoryAreMeasured(t *testing.T) {
	m := &Machine{Dir: t.TempDir()}
	if s := m.Space(t.Context()); s.Err != nil || s.Total == 0 || s.Free > s.Total {
		t.Errorf("Space = %+v, want a total, and no more free than that", s)
	}
	if v := Memory(t.Context(), os.Getpid()); v.Err != nil || v.Total == 0 || v.Own == 0 {
		t.Errorf("Memory = %+v, want a total and the process's own use", v)
	}
}

// A hung file system does not block callers past their deadline, and is not accessed again while it hangs.
func TestHungFileSystemDoesNotBlockProbes(t *testing.T) {
	var busy atomic.Bool
	release := make(chan struct{})
	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	_, err := bounded(ctx, &busy, func() (int, error) { <-release; return 1, nil })
	if !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("bounded with a hanging call = %v, want DeadlineExceeded", err)
	}
	again := func() (int, error) {
		t.Error("bounded started a second call during the hang, want none")
		return 0, nil
	}
	if _, err := bounded(t.Context(), &busy, again); !errors.Is(err, errHangs) {
		t.Errorf("bounded during the hang = %v, want errHangs", err)
	}
	close(release)
	for busy.Load() { // Wait until the hung check has returned.
		time.Sleep(time.Millisecond)
	}
	if v, err := bounded(t.Context(), &busy, func() (int, error) { return 2, nil }); v != 2 || err != nil {
		t.Errorf("bounded after the hang = %d, %v; want 2", v, err)
	}
}

func TestDirectoryReportsLoosePermissionsAndLockHolder(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	write := func(name string, mode os.FileMode) string {
		t.Helper()
		path := filepath.Join(dir, name)
		testkit.OK(t, errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte("x"), 0o600), os.Chmod(path, mode)))
		return path
	}
	write("node.key", 0o600)
	write("raft/wal/1", 0o644) // This mode is acceptable, because the data directory keeps other users out.
	write("node.crt", 0o644)
	m := &Machine{Dir: dir}
	if d := m.Directory(t.Context()); d.Err != nil || len(d.Loose)+len(d.Foreign) > 0 || d.Holder != 0 {
		t.Fatalf("Directory = %+v, want no findings", d)
	}
	if _, has := ownerOf(stat(t, dir)); !has {
		t.Skip("modes mean nothing on this system")
	}
	key := write("seal.key", 0o640)
	testkit.OK(t, os.Chmod(dir, 0o750))
	d := m.Directory(t.Context())
	var loose []string
	for _, f := range d.Loose {
		loose = append(loose, f.Path)
	}
	if diff := cmp.Diff([]string{dir, key}, loose); diff != "" {
		t.Errorf("the paths with loose permissions differ (-want +got):\n%s", diff)
	}
	testkit.OK(t, os.WriteFile(filepath.Join(dir, "LOCK"), []byte("1234567890\n"), 0o600))
	if d := m.Directory(t.Context()); d.Holder != 0 {
		t.Errorf("Directory with a stale lock has the holder %d, want none", d.Holder)
	}
	testkit.OK(t, os.WriteFile(filepath.Join(dir, "LOCK"), []byte(itoa(os.Getppid())+"\n"), 0o600))
	if d := m.Directory(t.Context()); d.Holder != os.Getppid() {
		t.Errorf("Directory has the holder %d, want %d", d.Holder, os.Getppid())
	}
	file := &Machine{Dir: key}
	if d := file.Directory(t.Context()); d.Err == nil {
		t.Error("Directory of a file succeeded, want an error")
	}
}

func TestCertificatesReadsExpiryFromPEMAndPFX(t *testing.T) {
	dir := t.TempDir()
	write := func(name string, text []byte) string {
		t.Helper()
		path := filepath.Join(dir, name)
		testkit.OK(t, os.WriteFile(path, text, 0o600))
		return path
	}
	pub, key, err := ed25519.GenerateKey(rand.Reader)
	testkit.OK(t, err)
	at := time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)
	chain := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: []byte("not looked at")})
	var last *x509.Certificate
	for i := range 2 { // the leaf, and a CA certificate that expires later
		c := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: at.AddDate(i, 0, 0)}
		der, err := x509.CreateCertificate(rand.Reader, c, c, pub, key)
		testkit.OK(t, err)
		last = &x509.Certificate{Raw: der}
		chain = append(chain, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})...)
	}
	m := &Machine{Dir: dir}
	got := m.Certificates(t.Context(), []doctor.Certificate{
		{Name: "a", Path: write("chain.pem", chain)}, {Path: write("empty.pem", nil)}, {Path: filepath.Join(dir, "absent")}, {Path: dir},
	})
	if len(got) != 4 || got[0].Err != nil || !got[0].Ends.Equal(at) || got[0].Name != "a" {
		t.Fatalf("Certificates = %+v, want four results, the first with the leaf's expiry", got)
	}
	for _, c := range got[1:] {
		if c.Err == nil {
			t.Errorf("Certificates(%s) succeeded, want an error", c.Path)
		}
	}
	pfx, _ := pkcs12.Modern.Encode(key, last, nil, "secret")
	files := []doctor.Certificate{{Path: write("a.pfx", pfx), Key: write("password", []byte("secret"))}}
	if got := m.Certificates(t.Context(), files); !got[0].Ends.Equal(at.AddDate(1, 0, 0)) {
		t.Errorf("Certificates of a PFX file = %+v, want its expiry", got)
	}
	m.certificates.Store(true)
	if got := m.Certificates(t.Context(), got[:1]); len(got) != 1 || !errors.Is(got[0].Err, errHangs) {
		t.Errorf("Certificates while an earlier read hangs = %+v, want errHangs", got)
	}
}

func stat(t *testing.T, path string) os.FileInfo {
	t.Helper()
	info, err := os.Stat(path)
	testkit.OK(t, err)
	return info
}

func itoa(n int) string { b, _ := json.Marshal(n); return string(b) }

func TestParseUnitReadsSystemctlOutput(t *testing.T) {
	got := parseUnit("Result=exit-code\nNRestarts=4\nLimitNOFILE=262144\nLoadState=loaded\nActiveState=failed\nUnitFileState=enabled\nnonsense\nNRestarts\n")
	want := &doctor.Unit{Load: "loaded", Active: "failed", Result: "exit-code", File: "enabled", Limit: 262_144}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("parseUnit differs (-want +got):\n%s", diff)
	}
	if got := parseUnit("LimitNOFILE=infinity\nNRestarts=2\n"); got.Limit != 0 || got.Restarts != 2 {
		t.Errorf("parseUnit with an infinite limit = %+v, want no limit and 2 restarts", got)
	}
}

func TestMachineDescriptionListsDataFilesButNoSecrets(t *testing.T) {
	dir := t.TempDir()
	testkit.OK(t, os.WriteFile(filepath.Join(dir, "node.key"), []byte("planted-key-material"), 0o600))
	t.Setenv("USHER_TOKEN", "planted-in-the-environment")
	text, err := Describe(t.Context(), dir)
	var d Description
	err = errors.Join(err, json.Unmarshal(text, &d))
	if err != nil || d.CPUs == 0 || d.MemoryTotal == 0 || len(d.Entries) != 2 || d.Entries[1].Bytes != 20 {
		t.Errorf("Describe = %+v, %v; want CPUs, memory and the file of 20 bytes", d, err)
	}
	if strings.Contains(string(text), "planted") {
		t.Errorf("Describe reveals a secret, want no file contents or environment:\n%s", text)
	}
}
