package setup

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// JoinOptions holds the parameters of Join. Only Token, the text of the join token, is required.
type JoinOptions struct {
	Token    string
	Network  transport.Network // nil means the system's network
	Now      func() time.Time
	Version  string
	Log      zerolog.Logger
	Progress func(line string)

	Interfaces func() ([]config.Interface, error) // nil means the machine's
}

// HasIdentity reports whether the data directory belongs to a node already.
func HasIdentity(dataDir string) (bool, error) {
	dir, err := pki.OpenDir(dataDir)
	if err != nil {
		return false, config.Permanent(err)
	}
	switch _, err := dir.Load(); {
	case err == nil:
		return true, nil
	case errors.Is(err, pki.ErrNoIdentity):
		return false, nil
	default:
		return false, config.Permanent(err)
	}
}

// Membership says how an existing node relates to the cluster that it is told to join. Whatever is unknown is false.
type Membership struct {
	ClusterID      string // the node's own cluster
	ForeignToken   bool   // the node does not trust the token's CA
	OwnAddress     bool   // a join address is in the node's cluster
	ForeignAddress bool   // a join address is in another cluster, and none is in the node's
	Removed        bool   // the node's cluster has removed it
}

// compareTimeout limits how long unreachable join addresses delay the start of a node.
const compareTimeout = 3 * time.Second

// Compare returns the Membership of the node in the data directory. It contacts the join addresses only if the token is foreign or
// askAlways is true.
func Compare(ctx context.Context, cfg config.Config, o JoinOptions, askAlways bool) (m Membership) {
	o = o.withDefaults()
	var node pki.Node
	dir, err := pki.OpenDir(cfg.DataDir)
	if err == nil {
		node, err = dir.Load()
	}
	if err != nil {
		return m
	}
	m.ClusterID = node.Identity.Cluster
	if token, err := pki.ParseJoinToken(o.Token); err == nil {
		m.ForeignToken = !slices.ContainsFunc(node.Roots, func(ca *x509.Certificate) bool {
			return sha256.Sum256(ca.Raw) == token.Fingerprint()
		})
	}
	if !m.ForeignToken && !askAlways {
		return m
	}
	ctx, cancel := context.WithTimeout(ctx, compareTimeout)
	defer cancel()
	for _, addr := range cfg.Cluster.Join {
		if at := pki.ClusterAt(ctx, o.dial, addr); at != "" && !m.OwnAddress {
			m.OwnAddress, m.ForeignAddress = at == m.ClusterID, at != m.ClusterID
			m.Removed = m.OwnAddress && pki.RemovedAt(ctx, o.dial, addr, node, o.Now())
		}
	}
	return m
}

// Join adds this machine to the cluster that the token identifies. It tries the configured addresses until one admits it, and saves
// the identity last. After an interruption, the next attempt sends the same request again.
func Join(ctx context.Context, cfg config.Config, o JoinOptions) (pki.JoinAnswer, error) {
	o = o.withDefaults()
	token, err := pki.ParseJoinToken(o.Token)
	if err != nil {
		return pki.JoinAnswer{}, config.Permanent(fmt.Errorf("join: %w", err))
	}
	dir, err := pki.OpenDir(cfg.DataDir)
	if err != nil {
		return pki.JoinAnswer{}, config.Permanent(err)
	}
	lock, err := dir.Lock()
	if err != nil {
		return pki.JoinAnswer{}, err
	}
	defer lock.Close()
	_, noEarlierAttempt := os.Stat(filepath.Join(cfg.DataDir, datadir.NodeID))
	pending, err := dir.Prepare(token.ID(), o.Now())
	if err != nil {
		return pki.JoinAnswer{}, config.Permanent(fmt.Errorf("join: %w", err))
	}
	answering, err := pki.AnswerDialBack(ctx, o.Network, cfg.Cluster.Bind)
	if err != nil {
		return pki.JoinAnswer{}, config.Permanent(config.ListenError("cluster port", cfg.Cluster.Bind, "--bind", err))
	}
	defer answering.Close()
	advertise, err := o.chooseAdvertised(ctx, cfg, answering.Addr())
	if err != nil {
		return pki.JoinAnswer{}, config.Permanent(err)
	}
	node, answer, err := pki.Join(ctx, pki.JoinConfig{
		Dial: o.dial, Lookup: o.Network.LookupHost, Addrs: cfg.Cluster.Join, Token: token, Pending: pending,
		Request: pki.JoinRequest{
			Name: cfg.Node.Name, Class: peer.ClassServer, Advertise: advertise, Door: config.DoorAddr(advertise, cfg.Door.Listen),
			Nonce: answering.Nonce, FeatureLevel: fsm.FeatureLevel, UsherVersion: o.Version,
		},
		Now: o.Now, Log: o.Log, Progress: o.Progress,
	})
	if err != nil {
		// The keys of an earlier attempt stay, because the right cluster may have admitted them.
		if errors.Is(err, pki.ErrOtherCluster) && errors.Is(noEarlierAttempt, fs.ErrNotExist) {
			err = errors.Join(err, dir.Purge())
		}
		if _, ok := errors.AsType[*pki.JoinError](err); ok || errors.Is(err, pki.ErrOtherCluster) {
			err = config.Permanent(err)
		}
		return pki.JoinAnswer{}, err
	}
	// The agent may start without --join. If its address changes before it has the state, it must find the others itself.
	if err := dir.SaveContacts(advertise, slices.Concat(cfg.Cluster.Join, answer.Contacts)); err != nil {
		return pki.JoinAnswer{}, err
	}
	return answer, dir.Save(node)
}

// chooseAdvertised returns the address that a joining machine advertises. Of several, it takes the one in a join address's subnet.
func (o JoinOptions) chooseAdvertised(ctx context.Context, cfg config.Config, bound string) (string, error) {
	addr, undecided := cfg.AdvertisedAddrAfter(config.Previous{}, bound, o.Interfaces)
	if undecided == nil || cfg.Cluster.Advertise != "" {
		return addr, undecided
	}

	ifaces, _ := o.Interfaces() // undecided has this error
	near, found := config.AddressNear(o.resolve(ctx, cfg.Cluster.Join), ifaces)
	if !found {
		return "", undecided
	}

	o.Progress(fmt.Sprintf("advertising %s, this machine's only address in the subnet of the join address; --advertise chooses another", near))
	return config.AdvertiseAddr(near.String(), bound, ifaces, config.Previous{})
}

// resolve returns the IP addresses of the contacts. It omits names that cannot be resolved now.
func (o JoinOptions) resolve(ctx context.Context, contacts []string) (out []netip.Addr) {
	for _, contact := range contacts {
		host, _, _ := net.SplitHostPort(transport.WithPort(contact))
		texts := []string{host}
		if net.ParseIP(host) == nil {
			texts, _ = o.Network.LookupHost(ctx, host)
		}

		for _, text := range texts {
			if ip, err := netip.ParseAddr(text); err == nil {
				out = append(out, ip.Unmap())
			}
		}
	}
	return out
}

func (o JoinOptions) dial(ctx context.Context, addr string) (net.Conn, error) {
	return o.Network.DialContext(ctx, "tcp", addr)
}

func (o JoinOptions) withDefaults() JoinOptions {
	if o.Network == nil {
		o.Network = transport.System{}
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.Interfaces == nil {
		o.Interfaces = config.Interfaces
	}
	if o.Progress == nil {
		o.Progress = func(string) {}
	}
	return o
}
