package pki

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// Node is a node's identity with its keys and certificates. It is immutable: the contents of its
// slices never change.
type Node struct {
	Identity    transport.Identity
	ClusterName string // the name recorded in the CA's certificate
	Key         crypto.Signer
	Chain       [][]byte            // DER: the leaf first, the CA last
	Roots       []*x509.Certificate // trusted CAs, including the last of Chain
	SealKey     SealKey
}

// TLSCertificate returns the certificate chain for the cluster port. It includes the CA, so that a joining machine can compare it
// with its token.
func (n Node) TLSCertificate() tls.Certificate {
	leaf, err := n.Leaf()
	if err != nil {
		leaf = nil // crypto/tls parses it itself and reports the error
	}
	return tls.Certificate{Certificate: n.Chain, PrivateKey: n.Key, Leaf: leaf}
}

// Leaf returns the node's own certificate.
func (n Node) Leaf() (*x509.Certificate, error) {
	if len(n.Chain) == 0 {
		return nil, errors.New("the certificate chain is empty")
	}
	leaf, err := x509.ParseCertificate(n.Chain[0])
	if err != nil {
		return nil, fmt.Errorf("parse node certificate: %w", err)
	}
	return leaf, nil
}

// KeyHash is the SHA-256 of the node's public key (SubjectPublicKeyInfo), like
// JoinRequest.KeyHash.
func (n Node) KeyHash() ([32]byte, error) { return keyHash(n.Key.Public()) }

// Pending returns the node's ID and keys, for a renewal of its certificate.
func (n Node) Pending() Pending {
	return Pending{ID: n.Identity.ID, Key: n.Key, SealKey: n.SealKey}
}

// Format implements fmt.Formatter. It never prints the keys.
func (n Node) Format(f fmt.State, _ rune) { redact(f, "Node "+n.Identity.URI().String()) }

// Pending is a node without a certificate. If it joins, it is on disk before the first request, so that every
// attempt sends the same request.
type Pending struct {
	ID      peer.ID
	Key     crypto.Signer
	SealKey SealKey
	TokenID string    // the join token to use; "" for the first node of a cluster
	Since   time.Time // time of the first attempt with that token
}

// NewPending generates the ID and keys of a cluster's first node. Unlike Dir.Prepare, it writes nothing, because no request is repeated.
func NewPending() (Pending, error) {
	id, err := peer.NewID(rand.Reader)
	if err != nil {
		return Pending{}, err
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return Pending{}, fmt.Errorf("generate node key: %w", err)
	}
	sealKey, err := NewSealKey(rand.Reader)
	return Pending{ID: id, Key: key, SealKey: sealKey}, err
}

// CSR is a certificate request for the key (PKCS #10, DER).
func (p Pending) CSR() ([]byte, error) { return newCSR(p.Key, p.ID) }

// KeyHash is the SHA-256 of the public key (SubjectPublicKeyInfo).
func (p Pending) KeyHash() ([32]byte, error) { return keyHash(p.Key.Public()) }

// Format implements fmt.Formatter. It never prints the keys.
func (p Pending) Format(f fmt.State, _ rune) { redact(f, "Pending "+string(p.ID)) }

// Node combines p with the certificates that the cluster issued. chain is the leaf followed by the CA, and roots are the CAs to
// trust, all in DER. It rejects a certificate for another key or ID, and one that no CA in roots signed. It does not check validity
// periods.
func (p Pending) Node(chain, roots [][]byte) (Node, error) {
	n := Node{Key: p.Key, SealKey: p.SealKey, Chain: slices.Clone(chain)}
	for _, der := range roots {
		root, err := x509.ParseCertificate(der)
		if err != nil {
			return Node{}, fmt.Errorf("parse ca certificate: %w", err)
		}
		n.Roots = append(n.Roots, root)
	}
	leaf, err := n.Leaf()
	if err != nil {
		return Node{}, err
	}
	if n.Identity, err = transport.IdentityOf(leaf); err != nil {
		return Node{}, err
	}
	if n.Identity.ID != p.ID {
		return Node{}, fmt.Errorf("the certificate is for node %s, but this node is %s", n.Identity.ID, p.ID)
	}
	ca, err := n.check()
	if err != nil {
		return Node{}, err
	}
	n.ClusterName = caName(ca)
	return n, nil
}

// check verifies that the parts of a node match, and returns its CA.
func (n Node) check() (*x509.Certificate, error) {
	leaf, err := n.Leaf()
	if err != nil {
		return nil, err
	}
	if n.Key == nil || n.SealKey.key() == nil {
		return nil, errors.New("the node has no key")
	}
	pub, ok := leaf.PublicKey.(*ecdsa.PublicKey)
	if !ok || !pub.Equal(n.Key.Public()) {
		return nil, errors.New("the certificate is for another key")
	}
	id, err := transport.IdentityOf(leaf)
	if err != nil {
		return nil, err
	}
	if id != n.Identity {
		return nil, fmt.Errorf("the certificate identifies %s, but this node is %s", id.URI(), n.Identity.URI())
	}
	last := n.Chain[len(n.Chain)-1]
	i := slices.IndexFunc(n.Roots, func(c *x509.Certificate) bool { return bytes.Equal(c.Raw, last) })
	if i < 0 {
		return nil, fmt.Errorf("the chain ends in a CA (SHA-256 %x) that is not trusted", sha256.Sum256(last))
	}
	for _, root := range n.Roots {
		if cluster, err := caCluster(root); err != nil {
			return nil, err
		} else if cluster != id.Cluster {
			return nil, fmt.Errorf("a trusted CA belongs to cluster %s, but the node to cluster %s", cluster, id.Cluster)
		}
	}
	// Any time within the leaf's validity will do: an expired node must still be able to identify
	// itself and request a new certificate.
	if err := verifyLeaf(leaf, n.Roots[i], leaf.NotAfter); err != nil {
		return nil, err
	}
	return n.Roots[i], nil
}

// verifyLeaf checks a node certificate against exactly one CA: signature, validity, key usage, name
// constraints, and that both belong to the same cluster.
func verifyLeaf(leaf, ca *x509.Certificate, now time.Time) error {
	cluster, err := caCluster(ca)
	if err != nil {
		return err
	}
	roots := x509.NewCertPool()
	roots.AddCert(ca)
	_, err = leaf.Verify(x509.VerifyOptions{
		DNSName:     cluster + ".usher",
		Roots:       roots,
		CurrentTime: now,
		KeyUsages:   []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	})
	if err != nil {
		return fmt.Errorf("verify node certificate: %w", err)
	}
	id, err := transport.IdentityOf(leaf)
	if err != nil {
		return err
	}
	if id.Cluster != cluster {
		return fmt.Errorf("verify node certificate: it belongs to cluster %s, but its CA to cluster %s", id.Cluster, cluster)
	}
	return nil
}

// CertificateLife is how long a node's certificate is valid.
const CertificateLife = 30 * 24 * time.Hour

// RenewalDue reports whether a certificate should be renewed. That is the case when its remaining lifetime falls below a threshold
// between a half and a fifth of the total. share, from 0 to 1, selects the threshold, and should differ between nodes so that they
// do not all renew at once. A certificate that expires later than a new one would is also due, because it was issued with a wrong
// clock or by an older version.
func RenewalDue(leaf *x509.Certificate, share float64, now time.Time) bool {
	life := min(leaf.NotAfter.Sub(leaf.NotBefore)-backdate, CertificateLife)
	left := leaf.NotAfter.Sub(now)
	return left <= life/2-time.Duration(share*0.3*float64(life)) || left > CertificateLife+backdate
}

// Renew returns the node with a new certificate by the CA for the same ID and keys, and with the
// given trusted CAs (DER), which must include that CA. The certificate is valid from an hour before
// the earlier of this machine's clock and the cluster's: a fast clock must not issue a certificate
// that the other nodes do not accept yet.
func (n Node) Renew(ca *CA, roots [][]byte, now, clusterTime time.Time) (Node, error) {
	csr, err := n.Pending().CSR()
	if err != nil {
		return Node{}, fmt.Errorf("renew certificate: %w", err)
	}
	since := now
	if clusterTime.Before(now) {
		since = clusterTime
	}
	leaf, err := ca.issue(csr, n.Identity, since, now, CertificateLife)
	if err != nil {
		return Node{}, fmt.Errorf("renew certificate: %w", err)
	}
	next, err := n.Pending().Node([][]byte{leaf, ca.CertDER()}, roots)
	if err != nil {
		return Node{}, fmt.Errorf("renew certificate: %w", err)
	}
	return next, nil
}

// IssuedBy reports whether the CA with that certificate (DER) issued the node's certificate.
func (n Node) IssuedBy(root []byte) bool {
	return len(n.Chain) > 0 && bytes.Equal(n.Chain[len(n.Chain)-1], root)
}

// TrustsExactly reports whether the node trusts these CAs (DER), in any order, and no others.
func (n Node) TrustsExactly(roots [][]byte) bool {
	if len(roots) != len(n.Roots) {
		return false
	}
	for _, want := range roots {
		found := false
		for _, has := range n.Roots {
			found = found || bytes.Equal(has.Raw, want)
		}
		if !found {
			return false
		}
	}
	return true
}
