package pki

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

const (
	minJoinBackoff = time.Second
	maxJoinBackoff = 15 * time.Second
)

// JoinConfig holds the parameters of Join. Dial, Lookup, Addrs, Token and Pending are required.
type JoinConfig struct {
	Dial    func(ctx context.Context, addr string) (net.Conn, error) // raw TCP to IP:port
	Lookup  func(ctx context.Context, host string) ([]string, error)
	Addrs   []string // host or host:port of cluster nodes; the default port is 14747
	Token   JoinToken
	Pending Pending // made by Dir.Prepare with the token's ID
	// Request needs Name, Class, Advertise, Door, Boot, Nonce, FeatureLevel and UsherVersion. Join
	// fills in the rest.
	Request  JoinRequest
	Now      func() time.Time // nil means time.Now
	Log      zerolog.Logger
	Progress func(line string) // receives progress messages for the user; may be nil
}

// Join tries the nodes at Addrs in turn until one admits this machine. It resolves names again in each round, and the delay between
// rounds doubles from 1 s to 15 s. It fails when ctx ends, the cluster rejects the request permanently (a JoinError), an address
// belongs to another cluster (ErrOtherCluster), or the response is invalid (ErrBadAnswer). The caller must save the Node; until
// then, joining again with the same Pending yields the same node.
func Join(ctx context.Context, cfg JoinConfig) (Node, JoinAnswer, error) {
	j, err := newJoiner(cfg)
	if err != nil {
		return Node{}, JoinAnswer{}, fmt.Errorf("join: %w", err)
	}
	for round := 0; ; round++ {
		node, answer, err := j.round(ctx)
		if err == nil {
			return node, answer, nil
		}
		if isPermanent(err) {
			return Node{}, JoinAnswer{}, fmt.Errorf("join: %w", err)
		}
		wait := joinBackoff(round, rand.Uint64())
		j.progress(fmt.Sprintf("not joined yet; trying again in %s", wait.Round(100*time.Millisecond)))
		if sleepErr := cadence.Sleep(ctx, wait); sleepErr != nil {
			return Node{}, JoinAnswer{}, fmt.Errorf("join: %w; the last try: %w", sleepErr, err)
		}
	}
}

// joiner holds the state of one call of Join.
type joiner struct {
	cfg      JoinConfig
	targets  []target
	request  JoinRequest // Time is set again for each attempt
	reported map[string]bool
}

func newJoiner(cfg JoinConfig) (*joiner, error) {
	if cfg.Token.secret == nil || cfg.Pending.Key == nil {
		return nil, errors.New("a join token and prepared keys are needed")
	}
	if id := cfg.Pending.TokenID; id != cfg.Token.id {
		return nil, fmt.Errorf("the keys were prepared for join token %q, but token %q was given", id, cfg.Token.id)
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	j := &joiner{cfg: cfg, reported: make(map[string]bool)}
	for _, addr := range cfg.Addrs {
		t, err := parseTarget(addr)
		if err != nil {
			return nil, err
		}
		j.targets = append(j.targets, t)
	}
	if len(j.targets) == 0 {
		return nil, errors.New("there is no address to join: name at least one node of the cluster")
	}
	csr, err := cfg.Pending.CSR()
	if err != nil {
		return nil, err
	}
	r := cfg.Request
	r.Version, r.TokenID, r.Secret = JoinVersion, cfg.Token.id, cfg.Token.secret.bytes()
	r.NodeID, r.CSR, r.SealKey = cfg.Pending.ID, csr, cfg.Pending.SealKey.Public()
	r.Time = cfg.Now().UTC()
	if bad := r.check(); bad != nil {
		return nil, bad
	}
	j.request = r
	return j, nil
}

// round tries every address once.
func (j *joiner) round(ctx context.Context) (Node, JoinAnswer, error) {
	var failed error
	for _, t := range j.targets {
		addrs, err := j.resolve(ctx, t)
		if err != nil {
			failed = errors.Join(failed, j.reportFailure(t.String(), err))
			continue
		}
		for _, addr := range addrs {
			node, answer, err := j.joinServer(ctx, addr)
			if err == nil {
				return node, answer, nil
			}
			err = j.reportFailure(addr, err)
			if isPermanent(err) {
				return Node{}, JoinAnswer{}, err
			}
			failed = errors.Join(failed, err)
			if ctx.Err() != nil {
				return Node{}, JoinAnswer{}, failed
			}
		}
	}
	return Node{}, JoinAnswer{}, failed
}

// reportFailure adds the address to the error, and reports each error to the user once.
func (j *joiner) reportFailure(addr string, err error) error {
	j.cfg.Log.Debug().Err(err).Str(logs.Addr, addr).Msg("join attempt failed")
	err = fmt.Errorf("%s: %w", addr, err)
	if line := err.Error(); !isPermanent(err) && !j.reported[line] {
		j.reported[line] = true
		j.progress(line)
	}
	return err
}

func (j *joiner) progress(line string) {
	if j.cfg.Progress != nil {
		j.cfg.Progress(line)
	}
}

// isPermanent reports whether a retry would be useless.
func isPermanent(err error) bool {
	if refused, ok := errors.AsType[*JoinError](err); ok {
		return !refused.Temporary()
	}
	return errors.Is(err, ErrOtherCluster) || errors.Is(err, ErrBadAnswer)
}

// joinBackoff returns the delay after a round, counted from 0. It doubles with each round and is reduced by a jitter of up to half,
// so that machines that started together spread out. random must be uniformly distributed.
func joinBackoff(round int, random uint64) time.Duration {
	d := maxJoinBackoff
	if round < 4 {
		d = minJoinBackoff << round
	}
	half := d / 2
	return half + time.Duration(random%uint64(half+1))
}

// Errors of a join.
var (
	// ErrOtherCluster means that the contacted node's CA does not match the token.
	ErrOtherCluster = errors.New("this address belongs to another cluster")
	// ErrNotClusterPort means that the address is not an usher cluster port.
	ErrNotClusterPort = errors.New("this address is not an usher cluster port")
	// ErrBadAnswer means that a node of the right cluster sent an invalid response.
	ErrBadAnswer = errors.New("the cluster's response is not valid")
)

const (
	joinDialTimeout = 5 * time.Second // including the TLS handshake
	// joinReplyTimeout covers all of the responding node's own deadlines.
	joinReplyTimeout = joinReadTimeout + joinAnswerTimeout + joinWriteTimeout
	promptReply      = 5 * time.Second // a small part of the skew that the cluster allows
	maxChain         = 4
	maxRoots         = 8
)

// joinServer sends the request to one node.
func (j *joiner) joinServer(ctx context.Context, addr string) (Node, JoinAnswer, error) {
	conn, ca, err := j.dial(ctx, addr)
	if err != nil {
		return Node{}, JoinAnswer{}, err
	}
	defer conn.Close()
	defer closeOnDone(ctx, conn)()

	r := j.request
	r.Time = j.cfg.Now().UTC()
	sent := time.Now()
	_ = conn.SetDeadline(sent.Add(joinReplyTimeout))
	if err := writeFrame(conn, r); err != nil {
		return Node{}, JoinAnswer{}, err
	}

	var reply joinReply
	if err := readFrame(conn, &reply); err != nil {
		if errors.Is(err, io.EOF) {
			err = errors.New("the node closed the connection without a response")
		}
		return Node{}, JoinAnswer{}, err
	}
	if reply.Error != nil {
		return Node{}, JoinAnswer{}, explainRefusal(reply.Error, time.Since(sent))
	}

	if reply.Answer == nil {
		return Node{}, JoinAnswer{}, fmt.Errorf("%w: it is empty", ErrBadAnswer)
	}
	node, err := verifyAnswer(j.cfg.Pending, r, ca, *reply.Answer)
	if err != nil {
		return Node{}, JoinAnswer{}, fmt.Errorf("%w: %w", ErrBadAnswer, err)
	}
	return node, *reply.Answer, nil
}

// explainRefusal returns the error for a refusal that arrived after the given wait. The cluster compares the clocks when it reaches the
// request, so the wait counts as skew. Only a prompt refusal proves that a clock is wrong.
func explainRefusal(refused *JoinError, waited time.Duration) error {
	if refused.Code == JoinClockSkew && waited > promptReply {
		return errors.New("the cluster responded too slowly to check this machine's clock")
	}
	return refused
}

// dial connects to a node and verifies that it belongs to the token's cluster. It also returns that cluster's CA.
func (j *joiner) dial(ctx context.Context, addr string) (net.Conn, *x509.Certificate, error) {
	var ca *x509.Certificate
	conn, err := dialServer(ctx, j.cfg.Dial, addr, func(cs tls.ConnectionState) (err error) {
		ca, err = verifyServer(cs, j.cfg.Token.ca, j.cfg.Now())
		return err
	})
	if err != nil {
		return nil, nil, err
	}
	return conn, ca, nil
}

// dialServer opens a TLS connection for the join protocol, and checks the other side with verify.
func dialServer(
	ctx context.Context, dial func(ctx context.Context, addr string) (net.Conn, error), addr string, verify func(tls.ConnectionState) error,
) (*tls.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, joinDialTimeout)
	defer cancel()
	raw, err := dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	conn := tls.Client(raw, &tls.Config{
		MinVersion: tls.VersionTLS13,
		NextProtos: []string{string(transport.ProtoJoin)},
		// Before joining we know neither the names in the certificate nor any root but the one
		// in a token: the caller's own check replaces the standard one.
		InsecureSkipVerify: true,
		VerifyConnection:   verify,
	})
	if err := conn.HandshakeContext(ctx); err != nil {
		_ = raw.Close()
		return nil, explainHandshake(err)
	}
	return conn, nil
}

// ClusterAt returns the ID of the cluster that the node at addr claims to be in, or "". The claim is not verified, so use it only
// to detect mistakes.
func ClusterAt(ctx context.Context, dial func(ctx context.Context, addr string) (net.Conn, error), addr string) (cluster string) {
	t, err := parseTarget(addr)
	if err != nil {
		return ""
	}
	_, _ = dialServer(ctx, dial, t.String(), func(cs tls.ConnectionState) error {
		if len(cs.PeerCertificates) > 0 {
			id, _ := transport.IdentityOf(cs.PeerCertificates[0])
			cluster = id.Cluster
		}
		return io.EOF // ends the handshake
	})
	return cluster
}

// RemovedAt reports whether a member of n's cluster responds at addr, and says that n was removed.
func RemovedAt(ctx context.Context, dial func(ctx context.Context, addr string) (net.Conn, error), addr string, n Node, now time.Time) bool {
	conn, err := dialServer(ctx, dial, transport.WithPort(addr), func(cs tls.ConnectionState) (err error) {
		err = ErrOtherCluster
		for _, root := range n.Roots {
			if _, err = verifyServer(cs, sha256.Sum256(root.Raw), now); err == nil {
				break
			}
		}
		return err
	})
	if err != nil {
		return false
	}
	defer conn.Close()

	removed, _ := AskRemoved(ctx, conn, n.Identity.ID) // Without a response, the agent finds out when it starts.
	return removed
}

// explainHandshake distinguishes a port that is not a cluster port from a network error.
func explainHandshake(err error) error {
	_, notTLS := errors.AsType[tls.RecordHeaderError](err)
	if notTLS || transport.IsAlert(err) {
		return fmt.Errorf("%w: %w", ErrNotClusterPort, err)
	}

	// A port closes a connection from another network without a word. The cause is left out, because it varies and has the local
	// port, so the user would get a new line for each attempt.
	op, isNetwork := errors.AsType[*net.OpError](err)
	if errors.Is(err, io.EOF) || isNetwork && !op.Timeout() {
		return errors.New("the node closed or reset the connection: if it is running, check that the setting cluster.allow_networks " +
			"includes this machine's address")
	}
	return fmt.Errorf("TLS handshake: %w", err)
}

// verifyServer checks the TLS server's chain against the token and returns the CA. The chain must contain the CA whose SHA-256 is
// in the token, that CA must have signed the leaf, and the leaf must have the class peer.ClassServer.
func verifyServer(cs tls.ConnectionState, fingerprint [32]byte, now time.Time) (*x509.Certificate, error) {
	if cs.NegotiatedProtocol != string(transport.ProtoJoin) || len(cs.PeerCertificates) == 0 {
		return nil, ErrNotClusterPort
	}
	chain := cs.PeerCertificates[:min(len(cs.PeerCertificates), maxChain)]
	i := slices.IndexFunc(chain, func(c *x509.Certificate) bool { return sha256.Sum256(c.Raw) == fingerprint })
	if i < 0 {
		last := sha256.Sum256(chain[len(chain)-1].Raw)
		return nil, fmt.Errorf("%w: its CA is %x..., the token's is %x...: check the address, or use a token of that cluster",
			ErrOtherCluster, last[:6], fingerprint[:6])
	}
	if err := verifyLeaf(chain[0], chain[i], now); err != nil {
		return nil, explainVerify(err, chain[0], now)
	}
	id, err := transport.IdentityOf(chain[0])
	if err != nil {
		return nil, err
	}
	if id.Class != peer.ClassServer {
		return nil, fmt.Errorf("node %s has class %s, and only nodes of class \"server\" accept joins", id.ID.Short(), id.Class)
	}
	return chain[i], nil
}

// explainVerify distinguishes a wrong clock, which may still be corrected, from an impostor that
// presents the right CA but has no certificate by it.
func explainVerify(err error, leaf *x509.Certificate, now time.Time) error {
	if invalid, ok := errors.AsType[x509.CertificateInvalidError](err); ok && invalid.Reason == x509.Expired {
		return fmt.Errorf("the other node's certificate is valid from %s to %s, but this machine's clock shows %s: set the clock, or "+
			"renew that certificate: %w",
			leaf.NotBefore.Format(time.RFC3339), leaf.NotAfter.Format(time.RFC3339), now.UTC().Format(time.RFC3339), err)
	}
	return fmt.Errorf("%w: it presents the token's CA, but has no certificate issued by it: %w", ErrOtherCluster, err)
}

// verifyAnswer checks a response against the request and the token's CA, and returns the resulting node.
func verifyAnswer(p Pending, r JoinRequest, ca *x509.Certificate, a JoinAnswer) (Node, error) {
	if len(a.Chain) > maxChain || len(a.Roots) > maxRoots {
		return Node{}, fmt.Errorf("the join response has too many certificates (%d) or CAs (%d)", len(a.Chain), len(a.Roots))
	}
	if !peer.ValidName(a.NodeName) {
		return Node{}, fmt.Errorf("the assigned node name %.80q is invalid", a.NodeName)
	}
	n, err := p.Node(a.Chain, a.Roots)
	if err != nil {
		return Node{}, err
	}
	switch last := a.Chain[len(a.Chain)-1]; {
	case !bytes.Equal(last, ca.Raw):
		return Node{}, fmt.Errorf("the certificate was issued by a CA that is not the token's (SHA-256 %x)", sha256.Sum256(last))
	case n.Identity.Class != r.Class:
		return Node{}, fmt.Errorf("the certificate is for class %s, but %s was requested", n.Identity.Class, r.Class)
	case n.Identity.Cluster != a.ClusterID:
		return Node{}, fmt.Errorf("the certificate belongs to cluster %s, but the response names cluster %.80q", n.Identity.Cluster,
			a.ClusterID)
	}
	return n, nil
}

const (
	lookupTimeout  = 5 * time.Second
	maxLookupAddrs = 16 // addresses tried per host name
)

// target is the address of a node to join through. Its host is resolved again for each attempt.
type target struct{ host, port string }

func (t target) String() string { return net.JoinHostPort(t.host, t.port) }

// parseTarget reads host, host:port, an IP address, or [IPv6]:port.
func parseTarget(addr string) (target, error) {
	t := target{addr, transport.DefaultPort}
	bare := strings.TrimSuffix(strings.TrimPrefix(addr, "["), "]")
	if ip, err := netip.ParseAddr(bare); err == nil {
		t.host = ip.String()
	} else if strings.Contains(addr, ":") {
		host, port, err := net.SplitHostPort(addr)
		if err != nil {
			return target{}, fmt.Errorf("address %.80q: use host or host:port", addr)
		}
		t = target{host, port}
	}
	if err := checkAddr(t.String()); err != nil {
		return target{}, fmt.Errorf("address %.80q: %w", addr, err)
	}
	return t, nil
}

// resolve returns the IP:port pairs of a target.
func (j *joiner) resolve(ctx context.Context, t target) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	ips, err := j.cfg.Lookup(ctx, t.host)
	if err != nil {
		return nil, fmt.Errorf("look up %s: %w", t.host, err)
	}
	if len(ips) == 0 {
		return nil, fmt.Errorf("look up %s: it has no address", t.host)
	}
	var addrs []string
	for _, ip := range ips[:min(len(ips), maxLookupAddrs)] {
		addrs = append(addrs, net.JoinHostPort(ip, t.port))
	}
	return addrs, nil
}
