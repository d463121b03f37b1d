package pki

import (
	"crypto/x509"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/node/datadir"
)

func TestCertificateRenewalIsDueInSecondHalfOfLifetime(t *testing.T) {
	const day = 24 * time.Hour
	for _, c := range []struct {
		name       string
		age, life  time.Duration
		share      float64
		due        bool
		madeBefore time.Duration // how far the cluster's clock, which sets NotBefore, was behind
	}{
		{"new", 0, CertificateLife, 0, false, 0},
		{"the first of all", 15 * day, CertificateLife, 0, true, 0},
		{"just before", 15*day - time.Second, CertificateLife, 0, false, 0},
		{"the last of all", 24 * day, CertificateLife, 1, true, 0},
		{"just before it", 24*day - time.Second, CertificateLife, 1, false, 0},
		{"it has ended", 31 * day, CertificateLife, 1, true, 0},
		{"one that lasts a year, as they did once", 0, 397 * day, 0, true, 0},
		{"one that the end of its CA cut short", 5*day - time.Second, 10 * day, 0, false, 0},
		{"half of that", 5 * day, 10 * day, 0, true, 0},
		{"made in a cluster that was silent for a month", 0, CertificateLife, 0, false, 30 * day},
		{"then it lasts as long as any other", 15*day - time.Second, CertificateLife, 0, false, 30 * day},
	} {
		made := testTime()
		leaf := &x509.Certificate{NotBefore: made.Add(-time.Hour - c.madeBefore), NotAfter: made.Add(c.life)}
		if got := RenewalDue(leaf, c.share, made.Add(c.age)); got != c.due {
			t.Errorf("%s: RenewalDue = %v, want %v", c.name, got, c.due)
		}
	}
}

func TestRenewKeepsTheIdentityAndNeedsATrustedCA(t *testing.T) {
	d, ca, n := newClusterDir(t)
	later := testTime().Add(100 * 24 * time.Hour)
	next := testCA(t, testCluster, "paris", later)
	both := [][]byte{ca.CertDER(), next.CertDER()}
	got, err := n.Renew(ca, both, later, later.Add(time.Minute))
	testkit.OK(t, err)
	if leaf, _ := got.Leaf(); leaf.NotAfter.Sub(later) != CertificateLife || later.Sub(leaf.NotBefore) != time.Hour {
		t.Errorf("the certificate is valid from %s to %s, want from an hour before %s for CertificateLife",
			leaf.NotBefore, leaf.NotAfter, later)
	}
	behind, err := n.Renew(ca, both, later, later.Add(-3*time.Hour)) // this machine's clock is ahead
	testkit.OK(t, err)
	if leaf, _ := behind.Leaf(); later.Sub(leaf.NotBefore) != 4*time.Hour {
		t.Errorf("the certificate is valid from %s, want an hour before the cluster's time %s", leaf.NotBefore, later.Add(-3*time.Hour))
	}
	if got.Identity != n.Identity || !got.IssuedBy(ca.CertDER()) || got.IssuedBy(next.CertDER()) ||
		!got.TrustsExactly([][]byte{both[1], both[0]}) || got.TrustsExactly(both[:1]) || n.TrustsExactly(both) {
		t.Errorf("Renew = %v, want the same identity, issued by the first CA and trusting exactly both", got)
	}
	testkit.OK(t, d.Save(got))
	if back, err := d.Load(); err != nil || !sameNode(got, back) {
		t.Errorf("Load = %v, want the renewed node", err)
	}
	if _, err := n.Renew(next, both[:1], later, later); err == nil {
		t.Error("Renew by an untrusted CA succeeded, want an error")
	}
	other := testCA(t, "bbbbbbbb-bbbb-4bbb-8bbb-bbbbbbbbbbbb", "rome", later)
	if _, err := n.Renew(other, [][]byte{other.CertDER()}, later, later); err == nil {
		t.Error("Renew by another cluster's CA succeeded, want an error")
	}
}

// TestKeyFilesMayBeSymbolicLinks checks that key files may be symlinks into the read-only directory where a service manager puts decrypted
// credentials.
func TestKeyFilesMayBeSymbolicLinks(t *testing.T) {
	d, ca, n := newClusterDir(t)
	elsewhere := t.TempDir()
	for _, name := range []string{datadir.NodeKey, datadir.SealKey} {
		to := filepath.Join(elsewhere, name)
		testkit.OK(t, os.WriteFile(to, mustRead(t, d.file(name)), 0o400))
		testkit.OK(t, os.Remove(d.file(name)))
		if err := os.Symlink(to, d.file(name)); err != nil {
			t.Skip(err) // Windows without the privilege to create symlinks
		}
		if _, err := os.Lstat(d.file(name)); err != nil {
			t.Skip(err) // Wine reports success without creating a link.
		}
	}
	d, err := OpenDir(d.Path())
	testkit.OK(t, err)
	renewed, err := n.Renew(ca, [][]byte{ca.CertDER()}, testTime(), testTime())
	testkit.OK(t, err)
	testkit.OK(t, d.Save(renewed))
	if back, err := d.Load(); err != nil || !sameNode(renewed, back) {
		t.Errorf("Load with linked keys = %v, want the renewed node", err)
	}
	for _, name := range []string{datadir.NodeKey, datadir.SealKey} {
		if info, err := os.Lstat(d.file(name)); err != nil || info.Mode()&os.ModeSymlink == 0 {
			t.Errorf("%s is no longer a link (%v), want Save to leave it alone", name, err)
		}
	}
}
