package pki

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"math/big"
	"net/netip"
	"slices"
	"strings"
	"time"
	"uuid"

	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

const (
	caYears      = 20
	backdate     = time.Hour // certificates are valid from this long ago, because a joining machine's clock may be slow
	caNamePrefix = "usher CA "

	// MaxCSRBytes bounds a certificate request. One for a P-256 key takes about 250.
	MaxCSRBytes = 4 << 10
)

// CA is the cluster's certificate authority. Critical name constraints in its certificate (RFC
// 5280, 4.2.1.10) limit it to names of its own cluster. It is immutable and safe for concurrent
// use.
type CA struct {
	cert   *x509.Certificate
	key    *ecdsa.PrivateKey
	keyDER []byte
}

// NewCA creates the CA of a new cluster: ECDSA P-256, valid for 20 years. cluster is a UUID,
// name the cluster's initial name.
func NewCA(cluster, name string, now time.Time) (*CA, error) {
	if !validUUID(cluster) {
		return nil, fmt.Errorf("create ca: cluster %q is not a lower-case UUID", cluster)
	}
	if !peer.ValidName(name) {
		return nil, fmt.Errorf("create ca: cluster name %q: use 1 to 63 characters of a-z, 0-9, '-' and '.'", name)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("generate ca key: %w", err)
	}
	serial, err := newSerial()
	if err != nil {
		return nil, fmt.Errorf("create ca: %w", err)
	}
	template := &x509.Certificate{
		SerialNumber:                serial,
		Subject:                     pkix.Name{CommonName: caNamePrefix + cluster, Organization: []string{name}},
		NotBefore:                   now.Add(-backdate),
		NotAfter:                    now.AddDate(caYears, 0, 0),
		KeyUsage:                    x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
		BasicConstraintsValid:       true,
		IsCA:                        true,
		MaxPathLenZero:              true,
		PermittedDNSDomainsCritical: true,
		PermittedDNSDomains:         []string{cluster + ".usher"},
		PermittedURIDomains:         []string{cluster},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("sign ca certificate: %w", err)
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, fmt.Errorf("encode ca key: %w", err)
	}
	return ParseCA(der, keyDER)
}

// ParseCA restores a CA from the results of CertDER and KeyDER.
func ParseCA(certDER, keyDER []byte) (*CA, error) {
	cert, err := x509.ParseCertificate(certDER)
	if err != nil {
		return nil, fmt.Errorf("parse ca certificate: %w", err)
	}
	if _, err := caCluster(cert); err != nil {
		return nil, fmt.Errorf("parse ca certificate: %w", err)
	}
	key, err := parseKey(keyDER)
	if err != nil {
		return nil, fmt.Errorf("parse ca key: %w", err)
	}
	if !key.PublicKey.Equal(cert.PublicKey) {
		return nil, errors.New("parse ca: the key does not match the certificate")
	}
	return &CA{cert: cert, key: key, keyDER: slices.Clone(keyDER)}, nil
}

// CertDER returns the CA's certificate. The caller must not modify it.
func (c *CA) CertDER() []byte { return c.cert.Raw }

// KeyDER returns the CA's private key in PKCS #8. The key must be encrypted with a DataKey before it leaves the process. The caller
// must not modify it.
func (c *CA) KeyDER() []byte { return c.keyDER }

// Cluster returns the UUID of the CA's cluster.
func (c *CA) Cluster() string { return strings.TrimPrefix(c.cert.Subject.CommonName, caNamePrefix) }

// Fingerprint returns the SHA-256 of the CA's certificate. Join tokens contain it.
func (c *CA) Fingerprint() [32]byte { return sha256.Sum256(c.cert.Raw) }

// Format implements fmt.Formatter. It never prints the key.
func (c *CA) Format(f fmt.State, _ rune) { redact(f, "CA "+c.Cluster()) }

// Issue signs a node certificate for the public key in a certificate request (PKCS #10, DER). It ignores the rest of the request
// and takes the names from id. The certificate is valid from an hour before now until now+life, but never outlives the CA. Issue
// returns the leaf; the full chain is the leaf followed by CertDER.
func (c *CA) Issue(csrDER []byte, id transport.Identity, now time.Time, life time.Duration) ([]byte, error) {
	return c.issue(csrDER, id, now, now, life)
}

// issue is Issue with a certificate that is valid from an hour before since.
func (c *CA) issue(csrDER []byte, id transport.Identity, since, now time.Time, life time.Duration) ([]byte, error) {
	pub, err := csrKey(csrDER)
	if err != nil {
		return nil, fmt.Errorf("issue certificate: %w", err)
	}
	if err := c.mayIssue(id, now, life); err != nil {
		return nil, fmt.Errorf("issue certificate: %w", err)
	}
	serial, err := newSerial()
	if err != nil {
		return nil, fmt.Errorf("issue certificate: %w", err)
	}
	until := now.Add(life)
	if until.After(c.cert.NotAfter) {
		until = c.cert.NotAfter
	}
	template := &x509.Certificate{
		SerialNumber:          serial,
		Subject:               pkix.Name{CommonName: string(id.ID)},
		NotBefore:             since.Add(-backdate),
		NotAfter:              until,
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		BasicConstraintsValid: true,
		DNSNames:              id.DNSNames(),
	}
	template.URIs = append(template.URIs, id.URI())
	leaf, err := x509.CreateCertificate(rand.Reader, template, c.cert, pub, c.key)
	if err != nil {
		return nil, fmt.Errorf("sign certificate: %w", err)
	}
	return leaf, nil
}

// DoorSubject is the subject of a door's certificate.
type DoorSubject struct {
	Node      string // the node's name; may be empty
	Addresses []netip.Addr
}

// IssueDoor signs an HTTPS certificate for a door whose users or load balancers trust the CA. It covers the given IP addresses,
// door.CLUSTER.usher and NODE.door.CLUSTER.usher; the CA's name constraints allow no other domain. It contains no node identity, so
// it cannot be used as a node certificate. Its validity period is computed as in Issue.
func (c *CA) IssueDoor(pub *ecdsa.PublicKey, of DoorSubject, now time.Time, life time.Duration) ([]byte, error) {
	if life <= 0 || !now.Before(c.cert.NotAfter) {
		return nil, fmt.Errorf("issue door certificate: cannot be valid for %s from %s with a ca that expires at %s", life,
			now.Format(time.RFC3339), c.cert.NotAfter.Format(time.RFC3339))
	}
	serial, err := newSerial()
	if err != nil {
		return nil, fmt.Errorf("issue door certificate: %w", err)
	}
	until := now.Add(life)
	if until.After(c.cert.NotAfter) {
		until = c.cert.NotAfter
	}
	name := transport.DoorName(c.Cluster())
	template := &x509.Certificate{
		SerialNumber:          serial,
		Subject:               pkix.Name{CommonName: "usher door"},
		NotBefore:             now.Add(-backdate),
		NotAfter:              until,
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
		BasicConstraintsValid: true,
		DNSNames:              []string{name},
	}
	if peer.ValidName(of.Node) {
		template.DNSNames = append(template.DNSNames, of.Node+"."+name)
	}
	for _, a := range of.Addresses {
		template.IPAddresses = append(template.IPAddresses, a.Unmap().AsSlice())
	}
	leaf, err := x509.CreateCertificate(rand.Reader, template, c.cert, pub, c.key)
	if err != nil {
		return nil, fmt.Errorf("sign door certificate: %w", err)
	}
	return leaf, nil
}

func (c *CA) mayIssue(id transport.Identity, now time.Time, life time.Duration) error {
	switch {
	case id.Cluster != c.Cluster():
		return fmt.Errorf("cluster %q is not the ca's cluster, %s", id.Cluster, c.Cluster())
	case !id.ID.Valid():
		return fmt.Errorf("node id %q is malformed", id.ID)
	case id.Class != peer.ClassServer && id.Class != peer.ClassEdge:
		return fmt.Errorf("node class %q is unknown", id.Class)
	case life <= 0:
		return fmt.Errorf("the lifetime %s is not positive", life)
	case !now.Before(c.cert.NotAfter):
		return fmt.Errorf("the ca expired at %s", c.cert.NotAfter.Format(time.RFC3339))
	}
	return nil
}

// caCluster returns the UUID of the cluster that a CA certificate belongs to.
func caCluster(cert *x509.Certificate) (string, error) {
	cluster, ok := strings.CutPrefix(cert.Subject.CommonName, caNamePrefix)
	if !ok || !validUUID(cluster) || !cert.BasicConstraintsValid || !cert.IsCA {
		return "", fmt.Errorf("%q is not the certificate of an usher ca", cert.Subject)
	}
	return cluster, nil
}

// caName returns the cluster's name at the time when the CA was created.
func caName(cert *x509.Certificate) string {
	if len(cert.Subject.Organization) == 0 {
		return ""
	}
	return cert.Subject.Organization[0]
}

// newSerial returns a random number of 128 bits. RFC 5280 requires a positive one.
func newSerial() (*big.Int, error) {
	var b [16]byte
	for bytes.Equal(b[:], make([]byte, len(b))) {
		if _, err := rand.Read(b[:]); err != nil {
			return nil, fmt.Errorf("generate serial: %w", err)
		}
	}
	return new(big.Int).SetBytes(b[:]), nil
}

// newCSR returns a certificate request for key: PKCS #10, DER. The ID in it is informative;
// Issue does not use it.
func newCSR(key crypto.Signer, id peer.ID) ([]byte, error) {
	template := &x509.CertificateRequest{Subject: pkix.Name{CommonName: string(id)}}
	der, err := x509.CreateCertificateRequest(rand.Reader, template, key)
	if err != nil {
		return nil, fmt.Errorf("create certificate request: %w", err)
	}
	return der, nil
}

// csrKey returns the public key of a request after verifying that the requester holds the private
// one. It checks the type of key first: verifying a huge RSA key would cost us more than the
// sender.
func csrKey(der []byte) (*ecdsa.PublicKey, error) {
	if len(der) > MaxCSRBytes {
		return nil, fmt.Errorf("the certificate request has %d bytes, but at most %d are allowed", len(der), MaxCSRBytes)
	}
	csr, err := x509.ParseCertificateRequest(der)
	if err != nil {
		return nil, fmt.Errorf("parse certificate request: %w", err)
	}
	pub, ok := csr.PublicKey.(*ecdsa.PublicKey)
	if !ok || pub.Curve != elliptic.P256() {
		return nil, errors.New("certificate request: the key is not ECDSA P-256")
	}
	if err := csr.CheckSignature(); err != nil {
		return nil, fmt.Errorf("check the certificate request's signature: %w", err)
	}
	return pub, nil
}

// keyHash returns the SHA-256 of a public key's SubjectPublicKeyInfo. It identifies a joining machine, so repeated requests with
// the same key count as one use of a token.
func keyHash(pub crypto.PublicKey) ([32]byte, error) {
	der, err := x509.MarshalPKIXPublicKey(pub)
	if err != nil {
		return [32]byte{}, fmt.Errorf("encode public key: %w", err)
	}
	return sha256.Sum256(der), nil
}

// parseKey reads a P-256 private key in PKCS #8.
func parseKey(der []byte) (*ecdsa.PrivateKey, error) {
	any, err := x509.ParsePKCS8PrivateKey(der)
	if err != nil {
		return nil, err
	}
	key, ok := any.(*ecdsa.PrivateKey)
	if !ok || key.Curve != elliptic.P256() {
		return nil, errors.New("not an ECDSA P-256 key")
	}
	return key, nil
}

// validUUID reports whether s is a UUID of any version, in lowercase and with hyphens.
func validUUID(s string) bool {
	u, err := uuid.Parse(s)
	return err == nil && u.String() == s
}
