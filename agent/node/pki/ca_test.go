package pki

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"math/big"
	"net/netip"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// describe lists everything in a certificate that is not random.
func describe(c *x509.Certificate) string {
	var b bytes.Buffer
	fmt.Fprintf(&b, "subject      %s\nissuer       %s\n", c.Subject, c.Issuer)
	fmt.Fprintf(&b, "valid        %s to %s\n", c.NotBefore.Format(time.RFC3339), c.NotAfter.Format(time.RFC3339))
	fmt.Fprintf(&b, "key          %s, signed %s\n", c.PublicKeyAlgorithm, c.SignatureAlgorithm)
	fmt.Fprintf(&b, "ca           %v, path length %d (zero set %v)\n", c.IsCA, c.MaxPathLen, c.MaxPathLenZero)
	fmt.Fprintf(&b, "key usage    %09b\next usage    %v\n", c.KeyUsage, c.ExtKeyUsage)
	fmt.Fprintf(&b, "dns          %s\nuri          %s\n", c.DNSNames, c.URIs)
	fmt.Fprintf(&b, "email, ip    %s %s\n", c.EmailAddresses, c.IPAddresses)
	fmt.Fprintf(&b, "constraints  critical %v, dns %s, uri %s\n",
		c.PermittedDNSDomainsCritical, c.PermittedDNSDomains, c.PermittedURIDomains)
	return b.String()
}

func TestCAAndNodeCertificatesKeepTheirFieldsAndGetRandomSerials(t *testing.T) {
	ca := testCA(t, testCluster, "paris", testTime())
	n := testNode(t, ca, testPending(t, testID), peer.ClassServer, testTime())
	leaf, err := n.Leaf()
	testkit.OK(t, err)
	testkit.Golden(t, "testdata/certificates.golden", []byte("CA\n"+describe(n.Roots[0])+"\nnode\n"+describe(leaf)))
	if bits := leaf.SerialNumber.BitLen(); bits > 128 || bits < 64 {
		t.Errorf("the serial number has %d bits, want 64 to 128", bits)
	}
	if again := testNode(t, ca, testPending(t, testID), peer.ClassServer, testTime()); bytes.Equal(again.Chain[0], n.Chain[0]) {
		t.Error("two issued certificates are equal, want them to differ")
	}
}

func TestParseCAAcceptsOnlyMatchingCertificateAndKey(t *testing.T) {
	ca := testCA(t, testCluster, "paris", testTime())
	back, err := ParseCA(ca.CertDER(), ca.KeyDER())
	testkit.OK(t, err)
	if back.Fingerprint() != ca.Fingerprint() || back.Cluster() != testCluster {
		t.Errorf("ParseCA returned the CA %x of %s, want %x of %s", back.Fingerprint(), back.Cluster(), ca.Fingerprint(), testCluster)
	}
	n := testNode(t, ca, testPending(t, testID), peer.ClassServer, testTime())
	other := testCA(t, testCluster, "paris", testTime())
	for name, c := range map[string][2][]byte{
		"another key":        {ca.CertDER(), other.KeyDER()},
		"damaged key":        {ca.CertDER(), ca.KeyDER()[1:]},
		"damaged":            {ca.CertDER()[1:], ca.KeyDER()},
		"a node certificate": {n.Chain[0], ca.KeyDER()},
		"nothing":            {nil, nil},
	} {
		t.Run(name, func(t *testing.T) {
			if _, err := ParseCA(c[0], c[1]); err == nil {
				t.Error("ParseCA succeeded, want an error")
			}
		})
	}
}

func TestNewCARejectsInvalidClusterIDsAndNames(t *testing.T) {
	for _, c := range [][2]string{
		{"not-a-uuid", "paris"}, {strings.ToUpper(testCluster), "paris"}, {testCluster, ""},
		{testCluster, "a b"}, {testCluster, strings.Repeat("a", 64)},
	} {
		if _, err := NewCA(c[0], c[1], testTime()); err == nil {
			t.Errorf("NewCA(%q, %q) succeeded, want an error", c[0], c[1])
		}
	}
}

func TestIssueTakesOnlyTheKeyFromTheRequest(t *testing.T) {
	ca := testCA(t, testCluster, "paris", testTime())
	p := testPending(t, testID)
	evil, _ := url.Parse("usher://" + testCluster + "/server/zzzzzzzzzzzzzzzz")
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{
		Subject:  pkix.Name{CommonName: "root"},
		DNSNames: []string{"bank.example"}, URIs: []*url.URL{evil},
		ExtraExtensions: []pkix.Extension{{Id: []int{2, 5, 29, 19}, Critical: true, Value: []byte{0x30, 3, 1, 1, 0xff}}},
	}, p.Key)
	testkit.OK(t, err)
	id := transport.Identity{Cluster: testCluster, Class: peer.ClassEdge, ID: testID}
	der, err := ca.Issue(csr, id, testTime(), year)
	testkit.OK(t, err)
	leaf, err := x509.ParseCertificate(der)
	testkit.OK(t, err)
	got, err := transport.IdentityOf(leaf)
	if err != nil || got != id {
		t.Errorf("IdentityOf = %v, %v, want %v", got, err, id)
	}
	if diff := cmp.Diff(id.DNSNames(), leaf.DNSNames); diff != "" || leaf.IsCA {
		t.Errorf("IsCA = %v, want false; DNS names (-want +got):\n%s", leaf.IsCA, diff)
	}
}

// Clients that trust the CA accept a door's certificate for its addresses and its names below the
// cluster's, and no node accepts it as a node certificate.
func TestDoorCertificateIsValidOnlyForItsDoor(t *testing.T) {
	ca := testCA(t, testCluster, "paris", testTime())
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	testkit.OK(t, err)
	of := DoorSubject{Node: "n1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1")}}
	der, err := ca.IssueDoor(&key.PublicKey, of, testTime(), 30*24*time.Hour)
	testkit.OK(t, err)
	leaf, err := x509.ParseCertificate(der)
	testkit.OK(t, err)
	root, err := x509.ParseCertificate(ca.CertDER())
	testkit.OK(t, err)
	roots := x509.NewCertPool()
	roots.AddCert(root)
	for name, good := range map[string]bool{
		"192.0.2.1": true, "2001:db8::1": true, "door." + testCluster + ".usher": true, "n1.door." + testCluster + ".usher": true,
		"192.0.2.2": false, "n2.door." + testCluster + ".usher": false, testCluster + ".usher": false,
		transport.Identity{Cluster: testCluster, ID: testID}.NodeName(): false,
	} {
		_, err := leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: name, CurrentTime: testTime()})
		if (err == nil) != good {
			t.Errorf("Verify(%s) = %v, want valid: %t", name, err, good)
		}
	}
	if _, err := leaf.Verify(x509.VerifyOptions{
		Roots: roots, CurrentTime: testTime(), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}); err == nil {
		t.Error("Verify as a client certificate succeeded, want an error")
	}
	if id, err := transport.IdentityOf(leaf); !errors.Is(err, transport.ErrNoIdentity) {
		t.Errorf("IdentityOf = %v, %v, want ErrNoIdentity", id, err)
	}
	if _, err := ca.IssueDoor(&key.PublicKey, of, testTime().AddDate(caYears, 0, 0), time.Hour); err == nil {
		t.Error("IssueDoor after the CA expired succeeded, want an error")
	}
	if _, err := ca.IssueDoor(&key.PublicKey, of, testTime(), 0); err == nil {
		t.Error("IssueDoor with no lifetime succeeded, want an error")
	}
}

func TestIssuedCertificateNeverOutlivesTheCA(t *testing.T) {
	ca := testCA(t, testCluster, "paris", testTime())
	csr, err := testPending(t, testID).CSR()
	testkit.OK(t, err)
	id := transport.Identity{Cluster: testCluster, Class: peer.ClassServer, ID: testID}
	der, err := ca.Issue(csr, id, testTime().AddDate(19, 11, 0), year)
	testkit.OK(t, err)
	leaf, err := x509.ParseCertificate(der)
	testkit.OK(t, err)
	if want := testTime().AddDate(20, 0, 0); !leaf.NotAfter.Equal(want) {
		t.Errorf("the certificate expires at %s, want %s like the CA", leaf.NotAfter, want)
	}
	if _, err := ca.Issue(csr, id, testTime().AddDate(20, 0, 0), year); err == nil {
		t.Error("Issue by an expired CA succeeded, want an error")
	}
}

func TestIssueRejectsInvalidRequestsAndIdentities(t *testing.T) {
	ca := testCA(t, testCluster, "paris", testTime())
	good, err := testPending(t, testID).CSR()
	testkit.OK(t, err)
	forged := bytes.Clone(good)
	forged[len(forged)-1] ^= 1
	id := transport.Identity{Cluster: testCluster, Class: peer.ClassServer, ID: testID}
	with := func(change func(*transport.Identity)) transport.Identity { i := id; change(&i); return i }
	csrOf := func(key any) []byte {
		der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
		testkit.OK(t, err)
		return der
	}
	_, edKey, _ := ed25519.GenerateKey(rand.Reader)
	p384, _ := ecdsa.GenerateKey(elliptic.P384(), rand.Reader)
	cases := []struct {
		name string
		csr  []byte
		id   transport.Identity
		life time.Duration
		want string
	}{
		{"forged signature", forged, id, year, "signature"},
		{"garbage", []byte("CSR"), id, year, "parse certificate request"},
		{"too large", make([]byte, MaxCSRBytes+1), id, year, "at most"},
		{"Ed25519", csrOf(edKey), id, year, "not ECDSA P-256"},
		{"P-384", csrOf(p384), id, year, "not ECDSA P-256"},
		{"another cluster", good, with(func(i *transport.Identity) { i.Cluster = otherCluster }), year, "not the ca's"},
		{"malformed id", good, with(func(i *transport.Identity) { i.ID = "x" }), year, "malformed"},
		{"unknown class", good, with(func(i *transport.Identity) { i.Class = "king" }), year, "unknown"},
		{"no time", good, id, 0, "not positive"},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			_, err := ca.Issue(c.csr, c.id, testTime(), c.life)
			if err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("Issue = %v, want %q", err, c.want)
			}
		})
	}
}

// The name constraints make a stolen or misused CA key worthless against other clusters.
func TestCACannotCertifyOtherClusters(t *testing.T) {
	ca := testCA(t, testCluster, "paris", testTime())
	p := testPending(t, testID)
	sign := func(id transport.Identity, dns ...string) *x509.Certificate {
		der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
			SerialNumber: big.NewInt(1), NotBefore: testTime(), NotAfter: testTime().Add(year),
			ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
			DNSNames:    dns, URIs: []*url.URL{id.URI()},
		}, ca.cert, p.Key.Public(), ca.key)
		testkit.OK(t, err)
		leaf, err := x509.ParseCertificate(der)
		testkit.OK(t, err)
		return leaf
	}
	ours := transport.Identity{Cluster: testCluster, Class: peer.ClassServer, ID: testID}
	theirs := transport.Identity{Cluster: otherCluster, Class: peer.ClassServer, ID: testID}
	if err := verifyLeaf(sign(ours, ours.DNSNames()...), ca.cert, testTime()); err != nil {
		t.Errorf("verifyLeaf of the cluster's own certificate: %v", err)
	}
	for name, leaf := range map[string]*x509.Certificate{
		"foreign URI": sign(theirs, ours.DNSNames()...),
		"foreign DNS": sign(ours, append(ours.DNSNames(), "bank.example")...),
		"no DNS":      sign(ours),
	} {
		if err := verifyLeaf(leaf, ca.cert, testTime()); err == nil {
			t.Errorf("%s: verifyLeaf succeeded, want an error", name)
		}
	}
}

func TestUUIDIsValidOnlyInLowercaseWithHyphens(t *testing.T) {
	const valid = "f81d4fae-7dec-11d0-a765-00a0c91e6bf6"
	for _, s := range []string{valid, strings.ToUpper(valid), strings.ReplaceAll(valid, "-", ""), "{" + valid + "}", "urn:uuid:" + valid, ""} {
		if got := validUUID(s); got != (s == valid) {
			t.Errorf("validUUID(%q) = %t, want %t", s, got, !got)
		}
	}
}
