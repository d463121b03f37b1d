package pki

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strconv"
	"sync"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// JoinVersion is the version of the join exchange that this package implements. Receivers ignore
// unknown JSON fields, so new fields do not need a new version.
const JoinVersion = 1

// JoinRequest is a machine's request to join. ServeJoins has validated its format, but not its
// secret, before it calls JoinHandler.Admit.
type JoinRequest struct {
	Version      int        `json:"version"`
	TokenID      string     `json:"token_id"`
	Secret       []byte     `json:"secret"`
	NodeID       peer.ID    `json:"node_id"`
	Name         string     `json:"name"`
	Class        peer.Class `json:"class"`
	CSR          []byte     `json:"csr"`      // PKCS #10, DER; ServeJoins has verified its signature
	SealKey      []byte     `json:"seal_key"` // public half
	Advertise    string     `json:"advertise"`
	Door         string     `json:"door"` // "" when the node has none
	Boot         uint64     `json:"boot"`
	Nonce        []byte     `json:"nonce"`
	Time         time.Time  `json:"time"` // the joiner's clock
	FeatureLevel uint32     `json:"feature_level"`
	UsherVersion string     `json:"usher_version"`
}

// MatchHash reports in constant time whether hash is the hash (see JoinToken.Hash) of the token
// whose secret the request contains.
func (r JoinRequest) MatchHash(hash []byte) bool { return matchSecret(joinPrefix, r.Secret, hash) }

// KeyHash returns the SHA-256 of the public key in the CSR (SubjectPublicKeyInfo). Requests with the same key count as one use of a
// token.
func (r JoinRequest) KeyHash() ([32]byte, error) {
	pub, err := csrKey(r.CSR)
	if err != nil {
		return [32]byte{}, err
	}
	return keyHash(pub)
}

// Format implements fmt.Formatter and omits the secret. The JSON encoding does include it, because that is the wire format.
func (r JoinRequest) Format(f fmt.State, _ rune) {
	redact(f, fmt.Sprintf("JoinRequest of node %q (%q) on token %q", r.NodeID, r.Name, r.TokenID))
}

// JoinAnswer is the response to a successful join request.
type JoinAnswer struct {
	ClusterID   string   `json:"cluster_id"`
	ClusterName string   `json:"cluster_name"` // the cluster's current name
	Chain       [][]byte `json:"chain"`        // DER: leaf, CA
	Roots       [][]byte `json:"roots"`        // DER: CAs to trust
	NodeName    string   `json:"node_name"`
	Contacts    []string `json:"contacts"`           // host:port of other nodes; at most maxContacts are sent
	Warnings    []string `json:"warnings,omitempty"` // messages for the operator
}

// JoinCode is the reason why a join was refused.
type JoinCode string

// The codes of a JoinError.
const (
	JoinWrongCluster JoinCode = "wrong_cluster"
	JoinBadToken     JoinCode = "bad_token"
	JoinExpired      JoinCode = "expired"
	JoinUsedUp       JoinCode = "used_up"
	JoinRevoked      JoinCode = "revoked"
	JoinNameTaken    JoinCode = "name_taken"
	JoinClockSkew    JoinCode = "clock_skew"
	JoinNoQuorum     JoinCode = "no_quorum"
	JoinUpgrade      JoinCode = "upgrade"
	JoinBadRequest   JoinCode = "bad_request"
	JoinRemoved      JoinCode = "removed"
	JoinInternal     JoinCode = "internal"
)

// JoinError is the cluster's rejection of a join request.
type JoinError struct {
	Code    JoinCode `json:"code"`
	Message string   `json:"message"`        // what is wrong
	Next    string   `json:"next,omitempty"` // what the operator can do
}

// Error returns the message and what to do.
func (e *JoinError) Error() string {
	if e.Next == "" {
		return e.Message
	}
	return e.Message + ": " + e.Next
}

// Temporary reports whether the same request may succeed later. It is false for unknown codes, so
// that an operator sees them.
func (e *JoinError) Temporary() bool { return e.Code == JoinNoQuorum || e.Code == JoinInternal }

// joinReply is the response frame. Exactly one of its fields is set.
type joinReply struct {
	Answer *JoinAnswer `json:"answer,omitempty"`
	Error  *JoinError  `json:"error,omitempty"`
}

// A frame is a 4-byte big-endian length and that many bytes of JSON.
const (
	frameHeader   = 4
	maxFrameBytes = 32 << 10
)

// errFrame means that the received bytes are not a join frame.
var errFrame = errors.New("not a join frame")

// writeFrame sends v in one write.
func writeFrame(w io.Writer, v any) error {
	body, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("encode join frame: %w", err)
	}
	if len(body) > maxFrameBytes {
		return fmt.Errorf("encode join frame: %d bytes, at most %d", len(body), maxFrameBytes)
	}
	frame := binary.BigEndian.AppendUint32(make([]byte, 0, frameHeader+len(body)), uint32(len(body)))
	if _, err := w.Write(append(frame, body...)); err != nil {
		return fmt.Errorf("send join frame: %w", err)
	}
	return nil
}

// readFrame decodes a frame into v. It never reads more than maxFrameBytes.
func readFrame(r io.Reader, v any) error {
	var head [frameHeader]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return fmt.Errorf("read join frame: %w", err)
	}
	n := binary.BigEndian.Uint32(head[:])
	if n == 0 || n > maxFrameBytes {
		return fmt.Errorf("read join frame: %w: length %d", errFrame, n)
	}
	body := make([]byte, n)
	if _, err := io.ReadFull(r, body); err != nil {
		return fmt.Errorf("read join frame: %w", err)
	}
	if body[0] != '{' {
		return fmt.Errorf("read join frame: %w: no JSON object", errFrame)
	}
	if err := json.Unmarshal(body, v); err != nil {
		return fmt.Errorf("read join frame: %w: %w", errFrame, err)
	}
	return nil
}

const (
	maxNonceBytes   = 64
	maxVersionBytes = 64
	maxAddrBytes    = 255
	sealKeyLen      = 32
)

// check validates the format of a request.
func (r JoinRequest) check() *JoinError {
	if r.Version != JoinVersion {
		return &JoinError{
			Code: JoinUpgrade,
			Message: fmt.Sprintf("the joining machine uses version %d of the join protocol, but this node uses version %d", r.Version,
				JoinVersion),
			Next: "run the same version of usher on both",
		}
	}
	if !validTokenID(r.TokenID) || len(r.Secret) != joinSecretLen {
		return &JoinError{
			Code:    JoinBadToken,
			Message: "the request carries no well-formed join token",
			Next:    "create a new one with: usher join-token create",
		}
	}
	if err := r.checkNode(); err != nil {
		return badRequest(err)
	}
	if err := r.checkFacts(); err != nil {
		return badRequest(err)
	}
	if _, err := csrKey(r.CSR); err != nil {
		return badRequest(err)
	}
	return nil
}

func badRequest(err error) *JoinError {
	return &JoinError{Code: JoinBadRequest, Message: "the join request is malformed: " + err.Error()}
}

// checkNode validates ID, name, class and addresses.
func (r JoinRequest) checkNode() error {
	switch {
	case !r.NodeID.Valid():
		return fmt.Errorf("node id %.40q is malformed", r.NodeID)
	case !peer.ValidName(r.Name):
		return fmt.Errorf("node name %.80q: use 1 to 63 characters of a-z, 0-9, '-' and '.', beginning and ending with a letter or digit",
			r.Name)
	case r.Class != peer.ClassServer && r.Class != peer.ClassEdge:
		return fmt.Errorf("node class %.40q is unknown", r.Class)
	}
	if err := checkAddr(r.Advertise); err != nil {
		return fmt.Errorf("advertised address %.80q: %w", r.Advertise, err)
	}
	if r.Door == "" {
		return nil
	}
	if err := checkAddr(r.Door); err != nil {
		return fmt.Errorf("door address %.80q: %w", r.Door, err)
	}
	return nil
}

// checkFacts validates the other fields.
func (r JoinRequest) checkFacts() error {
	switch {
	case len(r.SealKey) != sealKeyLen:
		return fmt.Errorf("the seal key has %d bytes instead of %d", len(r.SealKey), sealKeyLen)
	case len(r.Nonce) > maxNonceBytes:
		return fmt.Errorf("the nonce has %d bytes, but at most %d are allowed", len(r.Nonce), maxNonceBytes)
	case r.Time.IsZero():
		return fmt.Errorf("the time of the joining machine's clock is missing")
	case !printable(r.UsherVersion, maxVersionBytes):
		return fmt.Errorf("usher version %.80q: at most %d printable characters", r.UsherVersion, maxVersionBytes)
	}
	return nil
}

// checkAddr accepts a host:port that others can dial: a name or an address, but not an unspecified
// one such as 0.0.0.0.
func checkAddr(addr string) error {
	if len(addr) > maxAddrBytes || !printable(addr, maxAddrBytes) {
		return fmt.Errorf("at most %d printable characters", maxAddrBytes)
	}
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return fmt.Errorf("use host:port")
	}
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return fmt.Errorf("port %q: use 1 to 65535", port)
	}
	if host == "" {
		return fmt.Errorf("the host is missing: use host:port")
	}
	ip, err := netip.ParseAddr(host)
	if err != nil {
		return checkHost(host)
	}
	if ip.IsUnspecified() || ip.IsMulticast() {
		return fmt.Errorf("other nodes cannot dial %s: advertise the address at which they reach this one", ip)
	}
	return nil
}

// checkHost accepts the same characters in DNS names as resolvers do.
func checkHost(host string) error {
	for _, c := range []byte(host) {
		ok := 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9' || c == '-' || c == '.' || c == '_'
		if !ok {
			return fmt.Errorf("host %q is neither a name nor an address", host)
		}
	}
	return nil
}

func printable(s string, limit int) bool {
	for _, c := range []byte(s) {
		if c < ' ' || c > '~' {
			return false
		}
	}
	return len(s) <= limit
}

// DialBack listens on the cluster port while this machine is joining. The admitting node dials the advertised address and checks
// the response, which immediately reveals an address that is unreachable or belongs to another machine.
type DialBack struct {
	ln    net.Listener
	Nonce []byte
	wg    sync.WaitGroup
}

const dialBackTimeout = 2 * time.Second

// AnswerDialBack listens on bind and responds to dial-back checks until Close is called.
func AnswerDialBack(ctx context.Context, nw transport.Network, bind string) (*DialBack, error) {
	nonce := make([]byte, 16)
	if _, err := rand.Read(nonce); err != nil {
		return nil, err
	}
	return answerWith(ctx, nw, bind, nonce)
}

func answerWith(ctx context.Context, nw transport.Network, bind string, nonce []byte) (*DialBack, error) {
	d := &DialBack{Nonce: nonce}
	var err error
	if d.ln, err = nw.Listen(ctx, "tcp", bind); err != nil {
		return nil, err
	}
	d.wg.Go(func() {
		for {
			c, err := d.ln.Accept()
			if err != nil {
				return
			}
			_ = c.SetDeadline(time.Now().Add(dialBackTimeout))
			_, _ = io.WriteString(c, dialBackProof(d.Nonce)) // The error is ignored, because the dialing node reports a missing proof.
			c.Close()
		}
	})
	return d, nil
}

// Addr returns the listener's address.
func (d *DialBack) Addr() string { return d.ln.Addr().String() }

// Close releases the port, so that the agent can bind it.
func (d *DialBack) Close() error {
	err := d.ln.Close()
	d.wg.Wait()
	return err
}

func dialBackProof(nonce []byte) string {
	sum := sha256.Sum256(append([]byte("usher dial-back\n"), nonce...))
	return hex.EncodeToString(sum[:]) + "\n"
}

// CheckDialBack dials a joining machine's advertised address and checks that the listener there knows nonce.
func CheckDialBack(ctx context.Context, nw transport.Network, addr string, nonce []byte) error {
	ctx, cancel := context.WithTimeout(ctx, dialBackTimeout)
	defer cancel()
	c, err := nw.DialContext(ctx, "tcp", addr)
	if err != nil {
		return fmt.Errorf("dialing back %s failed: %w", addr, err)
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(dialBackTimeout))
	want := dialBackProof(nonce)
	got := make([]byte, len(want))
	if _, err := io.ReadFull(c, got); err != nil || string(got) != want {
		return fmt.Errorf("dialing back %s reached another machine or service", addr)
	}
	return nil
}

// A node that was removed while it was down fails every handshake, and the TLS alert does not say why. The join protocol needs no
// client certificate, so the node can ask there. The response is as trustworthy as the caller's check of the responder's
// certificate. It reveals nothing to a caller that does not know a node's ID.

// removedRequest is the first frame of a connection that asks whether a node was removed.
type removedRequest struct {
	CheckRemoved peer.ID `json:"standing"`
}

// removedReply is the response to a removedRequest.
type removedReply struct {
	Removed bool `json:"removed"`
}

// AskRemoved asks another node whether its state lists id as removed. conn must be a join connection on which the caller has
// verified that node's certificate. The call is aborted when ctx ends. The caller must close conn.
func AskRemoved(ctx context.Context, conn net.Conn, id peer.ID) (removed bool, err error) {
	defer closeOnDone(ctx, conn)()
	_ = conn.SetDeadline(time.Now().Add(joinReadTimeout))
	if err := writeFrame(conn, removedRequest{id}); err != nil {
		return false, err
	}
	var reply struct {
		removedReply
		Error *JoinError `json:"error"` // sent by a node that mistakes the request for a join
	}
	if err := readFrame(conn, &reply); err != nil {
		return false, fmt.Errorf("ask whether this node was removed: %w", err)
	}
	if reply.Error != nil {
		return false, errors.New("the other node does not support queries about removed nodes")
	}
	return reply.Removed, nil
}
