package pki

import (
	"bytes"
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// Two clusters compare their licenses on a join connection, which needs no client certificate. Neither
// knows the other's CA. Each proves that it has the license by a MAC under a key derived from it, over
// both nonces, both claims and the channel binding of RFC 9266 (tls-exporter), which is unique to each
// connection: a relay between two connections cannot reuse a proof. The caller proves first.
//
//	caller                                              answerer
//	  |-- nonce, claim --------------------------------->|
//	  |<- nonce, claim ----------------------------------|  public facts; nothing about the license
//	  |-- proof, certificates, signature --------------->|  the same key?
//	  |<- proof, or none --------------------------------|
//
// A cluster that has changed its license can no longer prove anything with the old key. The change is trusted if that cluster
// authenticates with the CA that it had when it proved the license: the caller by its signature, the answerer by TLS.

// License is what a cluster needs to compare its license with that of others. It is immutable.
type License struct {
	Number      uint64 // for OnCompared; it is not sent
	Key         []byte // license.ProofKey; nil if there is no license
	Cluster     string // UUID
	Name        string // the cluster's name
	Created     int64  // when the cluster was created, in Unix nanoseconds
	Certificate tls.Certificate
	Now         time.Time // the time at which certificates are verified
	// KnownAuthority returns the Authority of a cluster that has proved earlier that it has this license, or nil for any other
	// cluster.
	KnownAuthority func(cluster string) []byte
}

// ClusterClaim is how a cluster identifies itself in a license comparison. It is not secret, because the cluster's certificate reveals
// the same information.
type ClusterClaim struct {
	Cluster   string `json:"cluster"` // UUID
	Name      string `json:"name"`
	Created   int64  `json:"born"`      // Unix nanoseconds
	Authority []byte `json:"authority"` // SHA-256 of the CA's certificate
}

// Verdict is the outcome of a comparison.
type Verdict int

// The possible verdicts. With LicenseUnproved, the other cluster's claim must not be trusted.
const (
	LicenseUnproved Verdict = iota // the other cluster has not proved that it has our license
	LicenseProved                  // it has proved that it has our license
	LicenseGone                    // it had our license, but no longer does
)

// String returns the verdict's name for logs.
func (v Verdict) String() string {
	return [...]string{"unproved", "proved", "gone"}[v]
}

// licenseHello is the first message of both sides.
type licenseHello struct {
	Nonce []byte       `json:"nonce"`
	Claim ClusterClaim `json:"claim"`
}

// licenseFrame is the first frame of a license comparison.
type licenseFrame struct {
	License *licenseHello `json:"twin,omitempty"`
}

// licenseProof is the second message of both sides. The answerer sends only Proof, or nothing.
type licenseProof struct {
	Proof     []byte   `json:"proof,omitempty"`
	Chain     [][]byte `json:"chain,omitempty"`     // DER: leaf, CA
	Signature []byte   `json:"signature,omitempty"` // made with the leaf's key
}

const (
	licenseNonceLen = 32
	bindingLen      = 32
	licenseLabel    = "usher license twin 1"

	// Each MAC or signature includes its purpose, so that it cannot be sent back to its author as the other side's proof.
	callerProves   = "caller proves"
	callerSigns    = "caller signs"
	answererProves = "answerer proves"
)

// hello returns this cluster's first message with a new nonce.
func (l *License) hello() (*licenseHello, error) {
	if len(l.Certificate.Certificate) == 0 {
		return nil, errors.New("this node has no certificate for comparing licenses")
	}
	h := &licenseHello{Nonce: make([]byte, licenseNonceLen)}
	if _, err := rand.Read(h.Nonce); err != nil {
		return nil, fmt.Errorf("generate nonce: %w", err)
	}
	chain := l.Certificate.Certificate
	authority := sha256.Sum256(chain[len(chain)-1])
	h.Claim = ClusterClaim{Cluster: l.Cluster, Name: l.Name, Created: l.Created, Authority: authority[:]}
	if h.check() != nil {
		return h, fmt.Errorf("%w: this cluster's license claim is malformed", errFrame)
	}
	return h, nil
}

// check validates the format; afterwards the fields are safe to log.
func (h *licenseHello) check() error {
	c := &h.Claim
	if len(h.Nonce) != licenseNonceLen || len(c.Authority) != sha256.Size ||
		!validUUID(c.Cluster) || !peer.ValidName(c.Name) || c.Created <= 0 {
		return fmt.Errorf("%w: the other cluster's license claim is malformed", errFrame)
	}
	return nil
}

// transcript is what both sides know before the first proof.
type transcript struct {
	binding          []byte // unique to this TLS connection
	caller, answerer licenseHello
}

// message returns the input of a MAC or signature. Each part has a length prefix.
func (t *transcript) message(what string) []byte {
	var out []byte
	add := func(part []byte) {
		out = binary.BigEndian.AppendUint32(out, uint32(len(part))) //nolint:gosec // frames are small
		out = append(out, part...)
	}
	add([]byte(licenseLabel))
	add([]byte(what))
	add(t.binding)
	for _, h := range []*licenseHello{&t.caller, &t.answerer} {
		add(h.Nonce)
		add([]byte(h.Claim.Cluster))
		add([]byte(h.Claim.Name))
		add(binary.BigEndian.AppendUint64(nil, uint64(h.Claim.Created))) //nolint:gosec // the same 64 bits
		add(h.Claim.Authority)
	}
	return out
}

// mac returns the transcript's MAC under a license's key. Without a license, it uses a random key and takes the same time, so that
// the other side cannot tell whether there is one.
func (t *transcript) mac(key []byte, what string) []byte {
	if len(key) == 0 {
		key = make([]byte, sha256.Size)
		_, _ = rand.Read(key) // documented never to fail
	}
	m := hmac.New(sha256.New, key)
	m.Write(t.message(what))
	return m.Sum(nil)
}

// callerProof returns the caller's proof. It includes a signature that authenticates the caller even if its license has changed.
func (t *transcript) callerProof(l *License) (licenseProof, error) {
	p := licenseProof{Proof: t.mac(l.Key, callerProves), Chain: l.Certificate.Certificate}
	key, ok := l.Certificate.PrivateKey.(crypto.Signer)
	if !ok {
		return licenseProof{}, errors.New("the certificate has no signing key")
	}
	sum := sha256.Sum256(t.message(callerSigns))
	var err error
	p.Signature, err = key.Sign(rand.Reader, sum[:], crypto.SHA256)
	return p, err
}

// verifyCaller checks the caller's proof. For an unknown caller, it computes only a MAC and verifies no certificates.
func (t *transcript) verifyCaller(l *License, p licenseProof) Verdict {
	if hmac.Equal(p.Proof, t.mac(l.Key, callerProves)) {
		return LicenseProved
	}
	known := l.KnownAuthority(t.caller.Claim.Cluster)
	if known == nil || len(p.Chain) != 2 || !matchesAuthority(p.Chain[1], known) {
		return LicenseUnproved
	}
	chain := make([]*x509.Certificate, len(p.Chain))
	for i, der := range p.Chain {
		var err error
		if chain[i], err = x509.ParseCertificate(der); err != nil {
			return LicenseUnproved
		}
	}
	pub, ok := chain[0].PublicKey.(*ecdsa.PublicKey)
	sum := sha256.Sum256(t.message(callerSigns))
	if !ok || !ecdsa.VerifyASN1(pub, sum[:], p.Signature) || !isServerOf(chain, t.caller.Claim.Cluster, known, l.Now) {
		return LicenseUnproved
	}
	return LicenseGone
}

// verifyAnswerer checks the answerer's proof. chain is the answerer's TLS certificate chain.
func (t *transcript) verifyAnswerer(l *License, p licenseProof, chain []*x509.Certificate) Verdict {
	if hmac.Equal(p.Proof, t.mac(l.Key, answererProves)) {
		return LicenseProved
	}
	known := l.KnownAuthority(t.answerer.Claim.Cluster)
	// An answerer without our license sends no proof at all. A wrong proof therefore does not show that the license is gone.
	if len(p.Proof) > 0 || known == nil || !isServerOf(chain, t.answerer.Claim.Cluster, known, l.Now) {
		return LicenseUnproved
	}
	return LicenseGone
}

func matchesAuthority(der, known []byte) bool {
	sum := sha256.Sum256(der)
	return bytes.Equal(sum[:], known)
}

// isServerOf reports whether the chain, leaf first, belongs to a peer.ClassServer node of the cluster and ends in the cluster's
// known CA.
func isServerOf(chain []*x509.Certificate, cluster string, known []byte, now time.Time) bool {
	if len(chain) != 2 || !matchesAuthority(chain[1].Raw, known) || verifyLeaf(chain[0], chain[1], now) != nil {
		return false
	}
	id, err := transport.IdentityOf(chain[0])
	return err == nil && id.Cluster == cluster && id.Class == peer.ClassServer
}

var (
	// ErrOwnCluster means that the contacted node belongs to the caller's own cluster.
	ErrOwnCluster = errors.New("this address belongs to this cluster")
	// ErrNotCompared means that the contacted node runs an older version or cannot compare licenses now. It may or may not have the
	// license.
	ErrNotCompared = errors.New("the other node cannot compare licenses now")
)

// CompareLicenses compares this cluster's license with that of the node at addr (host:port). dial must open a plain TCP connection.
// The call ends with ctx, or after about 15 seconds. An error implies nothing about the other cluster's license.
func CompareLicenses(
	ctx context.Context, dial func(ctx context.Context, addr string) (net.Conn, error), addr string, l License,
) (ClusterClaim, Verdict, error) {
	conn, err := dialServer(ctx, dial, addr, func(cs tls.ConnectionState) error {
		if cs.NegotiatedProtocol != string(transport.ProtoJoin) || len(cs.PeerCertificates) == 0 {
			return ErrNotClusterPort
		}
		// The certificate is not verified here, because the license proof authenticates the other side later. Only stop if the
		// certificate names our own cluster.
		if id, err := transport.IdentityOf(cs.PeerCertificates[0]); err != nil || id.Cluster == l.Cluster {
			return errors.Join(err, ErrOwnCluster)
		}
		return nil
	})
	if err != nil {
		return ClusterClaim{}, LicenseUnproved, err
	}
	defer conn.Close()
	defer closeOnDone(ctx, conn)()
	_ = conn.SetDeadline(time.Now().Add(joinReadTimeout))
	return requestComparison(conn, &l)
}

func requestComparison(conn *tls.Conn, l *License) (ClusterClaim, Verdict, error) {
	ours, err := l.hello()
	if err != nil {
		return ClusterClaim{}, LicenseUnproved, fmt.Errorf("compare licenses: %w", err)
	}
	if err := writeFrame(conn, licenseFrame{ours}); err != nil {
		return ClusterClaim{}, LicenseUnproved, err
	}
	var theirs licenseFrame // an older version responds with a join error instead
	if err := readFrame(conn, &theirs); err != nil {
		return ClusterClaim{}, LicenseUnproved, fmt.Errorf("%w: %w", ErrNotCompared, err)
	}
	if theirs.License == nil || theirs.License.check() != nil || theirs.License.Claim.Cluster == l.Cluster {
		return ClusterClaim{}, LicenseUnproved, ErrNotCompared
	}
	talk := transcript{caller: *ours, answerer: *theirs.License}
	if talk.binding, err = channelBinding(conn); err != nil {
		return ClusterClaim{}, LicenseUnproved, err
	}
	proof, err := talk.callerProof(l)
	if err != nil {
		return ClusterClaim{}, LicenseUnproved, fmt.Errorf("compare licenses: %w", err)
	}
	if err := writeFrame(conn, proof); err != nil {
		return ClusterClaim{}, LicenseUnproved, err
	}
	var answer licenseProof
	if err := readFrame(conn, &answer); err != nil {
		return ClusterClaim{}, LicenseUnproved, fmt.Errorf("%w: %w", ErrNotCompared, err)
	}
	return theirs.License.Claim, talk.verifyAnswerer(l, answer, conn.ConnectionState().PeerCertificates), nil
}

// channelBinding returns a value that is unique to a TLS connection (tls-exporter, RFC 9266).
func channelBinding(conn net.Conn) ([]byte, error) {
	if c, ok := conn.(*transport.Conn); ok {
		conn = c.NetConn()
	}
	c, ok := conn.(*tls.Conn)
	if !ok {
		return nil, fmt.Errorf("channel binding: %T is not a TLS connection", conn)
	}
	cs := c.ConnectionState()
	binding, err := cs.ExportKeyingMaterial("EXPORTER-Channel-Binding", nil, bindingLen)
	if err != nil {
		return nil, fmt.Errorf("compare licenses: %w", err)
	}
	return binding, nil
}

// compareLicenses responds to a comparison request. A caller without a valid proof gets no proof back, and so cannot tell whether
// this cluster has a license.
func (s *joinServer) compareLicenses(ctx context.Context, conn net.Conn, hello licenseHello, log zerolog.Logger) {
	from := addrOf(conn).String()
	if s.handler.License == nil || s.failures.exceeded(from, time.Now()) {
		log.Debug().Msg("ignoring a request to compare licenses")
		return
	}
	l, err := s.handler.License()
	verdict := LicenseUnproved
	if err == nil {
		verdict, err = answerComparison(conn, &l, hello)
	}
	if verdict == LicenseUnproved {
		s.failures.record(from, time.Now())
	}
	if err != nil {
		log.Debug().Err(err).Msg("licenses were not compared")
		return
	}
	ctx, cancel := context.WithTimeout(ctx, joinAnswerTimeout)
	defer cancel()
	s.handler.OnCompared(ctx, l, hello.Claim, verdict)
}

func answerComparison(conn net.Conn, l *License, hello licenseHello) (Verdict, error) {
	if err := hello.check(); err != nil {
		return LicenseUnproved, err
	}
	if hello.Claim.Cluster == l.Cluster {
		return LicenseUnproved, ErrOwnCluster
	}
	ours, err := l.hello()
	if err != nil {
		return LicenseUnproved, err
	}
	if err := writeFrame(conn, licenseFrame{ours}); err != nil {
		return LicenseUnproved, err
	}
	var proof, answer licenseProof
	if err := readFrame(conn, &proof); err != nil {
		return LicenseUnproved, err
	}
	talk := transcript{caller: hello, answerer: *ours}
	if talk.binding, err = channelBinding(conn); err != nil {
		return LicenseUnproved, err
	}
	verdict := talk.verifyCaller(l, proof)
	if verdict == LicenseProved {
		answer.Proof = talk.mac(l.Key, answererProves)
	}
	// The verdict stands even if the response is lost. The other cluster then repeats the comparison.
	return verdict, writeFrame(conn, answer)
}

// Limits of a failureLimiter.
const (
	maxFailuresPerMinute = 10
	maxFailureNetworks   = 4096
)

// failureLimiter counts failed proofs per source network. The counts are reset every minute and when the table is full. The zero
// value is ready to use and safe for concurrent use.
type failureLimiter struct {
	mu    sync.Mutex
	since time.Time
	count map[netip.Prefix]int
}

// exceeded reports whether an address, host:port, has used up its failures for this minute.
func (t *failureLimiter) exceeded(from string, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return now.Sub(t.since) < time.Minute && t.count[networkOf(from)] >= maxFailuresPerMinute
}

func (t *failureLimiter) record(from string, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now.Sub(t.since) >= time.Minute || len(t.count) >= maxFailureNetworks {
		t.since, t.count = now, map[netip.Prefix]int{}
	}
	t.count[networkOf(from)]++
}

// networkOf returns the range of addresses that one machine can choose from: a single IPv4 address or an IPv6 /64.
func networkOf(from string) netip.Prefix {
	ap, err := netip.ParseAddrPort(from)
	if err != nil {
		return netip.Prefix{}
	}
	a := ap.Addr().Unmap().WithZone("")
	p, _ := a.Prefix(min(a.BitLen(), 64)) // cannot fail: the length is valid
	return p
}
