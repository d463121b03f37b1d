package setup

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"
	"uuid"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/node/vault"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

const (
	firstJoinUses = 10
	firstJoinTTL  = 24 * time.Hour
)

// InitResult holds what the operator who created a cluster needs to know. It has the only plaintext copy of the tokens and the
// recovery key.
type InitResult struct {
	ClusterID   string
	ClusterName string
	NodeID      peer.ID
	NodeName    string
	Advertise   string
	DataDir     string
	AdminToken  string
	JoinToken   string
	JoinUses    int
	JoinExpires time.Time
	RecoveryKey string
	ConsoleLink string    // single-use sign-in link, valid for LinkLifetime; empty if there is no console
	Libraries   []Library // restored libraries that had files; a snapshot holds their names but not their contents

	Held  []scheduler.Repeat // tasks that a restore has paused
	Drill bool               // the restored cluster is on hold
}

// Library summarizes the files that a snapshot lists for a library.
type Library struct {
	Name  string `json:"name"`
	Files int    `json:"files"`
	Bytes int64  `json:"bytes"`
}

// Init creates a cluster with this machine as its first node. It writes the CA, the node's certificate, the encrypted secrets and
// the first tokens, so the agent can start without further steps. It fails if the data directory already belongs to a node. An
// interrupted attempt leaves no identity, and the next one starts from scratch.
func Init(_ context.Context, cfg config.Config, clusterName string, now func() time.Time) (InitResult, error) {
	return create(cfg, clusterName, now, func(string) error { return nil })
}

// Bootstrap is like Init, for an agent that runs unattended. It calls showKey with the recovery key before the cluster exists, so a
// process that is killed in between leaves no cluster whose key was never shown. If showKey fails, nothing is created.
func Bootstrap(cfg config.Config, now func() time.Time, showKey func(string) error) (InitResult, error) {
	return create(cfg, "usher", now, showKey)
}

func create(cfg config.Config, clusterName string, now func() time.Time, showKey func(string) error) (InitResult, error) {
	if !peer.ValidName(clusterName) {
		return InitResult{}, config.Permanent(fmt.Errorf("cluster name %q: use 1 to 63 characters of a-z, 0-9, '-' and '.'", clusterName))
	}
	advertise, err := cfg.AdvertisedAddr(cfg.Cluster.Bind)
	if err != nil {
		return InitResult{}, config.Permanent(err)
	}
	dir, lock, err := openEmptyDir(cfg)
	if err != nil {
		return InitResult{}, err
	}
	defer lock.Close()
	pending, err := dir.Prepare("", now())
	if err != nil {
		return InitResult{}, fmt.Errorf("init: %w", err)
	}
	f, err := generateCluster(pending, clusterName, now())
	if err != nil {
		return InitResult{}, fmt.Errorf("init: %w", err)
	}
	f.node.Name, f.node.Addr = cfg.Node.Name, advertise
	cmd, err := f.command(now())
	if err != nil {
		return InitResult{}, fmt.Errorf("init: %w", err)
	}
	state, err := firstState(cmd, now())
	if err != nil {
		return InitResult{}, fmt.Errorf("init: %w", err)
	}
	if err := showKey(f.recovery.Reveal()); err != nil {
		return InitResult{}, err
	}
	link, err := generateLink(cfg, now())
	if err != nil {
		return InitResult{}, fmt.Errorf("init: %w", err)
	}
	if err := f.write(cfg.DataDir, dir, state); err != nil {
		return InitResult{}, fmt.Errorf("init: %w", err)
	}
	r := f.result(cfg.DataDir, now())
	r.ConsoleLink = link
	return r, nil
}

func (f *newCluster) result(dataDir string, now time.Time) InitResult {
	return InitResult{
		ClusterID: f.uuid, ClusterName: f.name, NodeID: f.node.ID, NodeName: f.node.Name,
		Advertise: f.node.Addr, DataDir: dataDir, AdminToken: f.admin.Reveal(), JoinToken: f.join.Reveal(),
		JoinUses: firstJoinUses, JoinExpires: now.Add(firstJoinTTL).UTC(), RecoveryKey: f.recovery.Reveal(),
	}
}

// newCluster holds the IDs, keys and tokens that are generated for a new cluster.
type newCluster struct {
	uuid     string
	name     string
	pending  pki.Pending
	identity pki.Node
	ca       *pki.CA
	dataKey  pki.DataKey
	recovery pki.RecoveryKey
	admin    pki.APIToken
	join     pki.JoinToken
	node     fsm.Node

	recoveryPublic []byte // public half of recovery, or of the old cluster's recovery key after a restore
	tokenName      string // name of the admin token
}

func generateCluster(first pki.Pending, name string, now time.Time) (*newCluster, error) {
	f := &newCluster{uuid: uuid.NewV4().String(), name: name, pending: first, tokenName: "first-admin"}
	var err error
	if f.ca, err = pki.NewCA(f.uuid, name, now); err != nil {
		return nil, err
	}
	if f.dataKey, err = pki.NewDataKey(rand.Reader); err != nil {
		return nil, err
	}
	if f.recovery, err = pki.NewRecoveryKey(rand.Reader); err != nil {
		return nil, err
	}
	f.recoveryPublic = f.recovery.Public()
	if f.admin, err = pki.NewAPIToken(rand.Reader); err != nil {
		return nil, err
	}
	if f.join, err = pki.NewJoinToken(rand.Reader, f.ca.Fingerprint()); err != nil {
		return nil, err
	}
	csr, err := f.pending.CSR()
	if err != nil {
		return nil, err
	}
	id := transport.Identity{Cluster: f.uuid, Class: peer.ClassServer, ID: f.pending.ID}
	leaf, err := f.ca.Issue(csr, id, now, pki.CertificateLife)
	if err != nil {
		return nil, err
	}
	if f.identity, err = f.pending.Node([][]byte{leaf, f.ca.CertDER()}, [][]byte{f.ca.CertDER()}); err != nil {
		return nil, err
	}
	hash, err := f.pending.KeyHash()
	if err != nil {
		return nil, err
	}
	f.node = fsm.Node{
		ID: f.pending.ID, Class: peer.ClassServer, Weight: peer.DefaultWeight, FeatureLevel: fsm.FeatureLevel,
		SealKey: f.pending.SealKey.Public(), KeyHash: hash[:],
	}
	return f, nil
}

// command returns the cluster's first command.
func (f *newCluster) command(now time.Time) (*fsm.InitCluster, error) {
	wrapped, err := pki.Wrap(f.pending.SealKey.Public(), f.dataKey, vault.WrapInfo(1))
	if err != nil {
		return nil, err
	}
	cookie := make([]byte, 32)
	if _, err := rand.Read(cookie); err != nil {
		return nil, err
	}
	caKey, err := vault.Seal(f.dataKey, 1, vault.CAKey, f.ca.KeyDER())
	if err != nil {
		return nil, err
	}
	cookieKey, err := vault.Seal(f.dataKey, 1, vault.CookieKeyPrefix+"0001", cookie)
	if err != nil {
		return nil, err
	}
	adminHash, joinHash := f.admin.Hash(), f.join.Hash()
	return &fsm.InitCluster{
		UUID: f.uuid, Name: f.name, Root: f.ca.CertDER(), RecoveryPublic: f.recoveryPublic, Node: f.node,
		JoinToken: fsm.JoinToken{
			ID: f.join.ID(), Hash: joinHash[:], Uses: firstJoinUses,
			Expires: fsm.StampOf(now.Add(firstJoinTTL)), By: "init",
		},
		Token:   fsm.Token{ID: f.admin.ID(), Name: f.tokenName, Hash: adminHash[:], Role: fsm.RoleAdmin, By: "init"},
		DataKey: fsm.DataKey{ID: 1, Wraps: []fsm.Wrap{{Node: f.node.ID, Sealed: wrapped}}},
		Secrets: []fsm.Secret{caKey, cookieKey},
	}, nil
}

// write saves the initial state and then the identity. The identity comes last, because the directory does not count as a node
// until it exists. If write fails, it removes the new node's files.
func (f *newCluster) write(dataDir string, dir *pki.Dir, state *fsm.Snapshot) (err error) {
	defer func() {
		if err != nil {
			err = errors.Join(err, removeNewNode(dataDir))
		}
	}()

	raftDir := filepath.Join(dataDir, datadir.Raft)
	// An interrupted attempt may have left this directory behind.
	if err := os.RemoveAll(raftDir); err != nil {
		return fmt.Errorf("clear %s: %w", raftDir, err)
	}
	stores, err := disk.Open(raftDir, zerolog.Nop())
	if err != nil {
		return err
	}
	if err := errors.Join(stores.Bootstrap(string(f.node.ID), state), stores.Close()); err != nil {
		return err
	}
	return dir.Save(f.identity)
}

// removeNewNode removes the files of a node that could not be written completely, beginning with the one that makes it a node.
func removeNewNode(dataDir string) error {
	for _, name := range []string{
		datadir.Certificate, datadir.Raft, datadir.ConsoleLink, datadir.Authorities, datadir.SealKey, datadir.NodeKey, datadir.NodeID,
	} {
		if err := os.RemoveAll(filepath.Join(dataDir, name)); err != nil {
			return err
		}
	}
	return nil
}

// firstSettings returns the settings that a new cluster gets instead of their defaults. Those defaults exist only for
// compatibility with clusters that predate the settings.
func firstSettings() *fsm.ImportSettings {
	return &fsm.ImportSettings{Pairs: []fsm.Pair{
		{Key: "door.identity_headers"}, {Key: "door.websocket_origins"}, {Key: string(fsm.SchedulerParallelCommands), Value: "64"},
	}}
}

// firstState applies the first commands to an empty state.
func firstState(cmd *fsm.InitCluster, now time.Time) (*fsm.Snapshot, error) {
	first := fsm.Entry{Now: fsm.StampOf(now)}
	for _, c := range []fsm.Command{cmd, firstSettings()} {
		b, err := fsm.Encode(c)
		if err != nil {
			return nil, err
		}
		item := fsm.Item{Command: b}
		if _, err := rand.Read(item.ID[:]); err != nil {
			return nil, err
		}
		first.Items = append(first.Items, item)
	}
	entry, err := fsm.EncodeEntry(first)
	if err != nil {
		return nil, err
	}
	state := fsm.New(fsm.Options{})
	results, err := state.Apply(entry)
	if err != nil {
		return nil, err
	}
	for i := range results {
		if err := results[i].Err(); err != nil {
			return nil, config.Permanent(err)
		}
	}
	return state.Snapshot()
}

// LinkLifetime is how long the first console sign-in link is valid.
const LinkLifetime = time.Hour

// Link is the single-use link that signs the cluster's creator in to the console.
type Link struct {
	Hash  [sha256.Size]byte // hash of the link's secret code
	Until time.Time
}

// generateLink generates the first console sign-in link and saves its hash in the data directory, because no agent is running yet to
// issue one. It returns "" if the console has no known address on this machine.
func generateLink(cfg config.Config, now time.Time) (string, error) {
	console := cfg.ConsoleURL(cfg.API.Listen)
	if console == "" || strings.HasSuffix(console, ":0") {
		return "", nil
	}
	b := make([]byte, 24)
	if _, err := rand.Read(b); err != nil {
		return "", err
	}
	code := base64.RawURLEncoding.EncodeToString(b)
	sum := sha256.Sum256([]byte(code))
	text := hex.EncodeToString(sum[:]) + " " + now.Add(LinkLifetime).UTC().Format(time.RFC3339) + "\n"
	if err := os.WriteFile(filepath.Join(cfg.DataDir, datadir.ConsoleLink), []byte(text), 0o600); err != nil {
		return "", fmt.Errorf("save the link to the console: %w", err)
	}
	return console + "/console/link/" + code, nil
}

// TakeLink reads the first console link from the data directory and deletes its file. It returns the zero Link if there is none.
func TakeLink(dataDir string) (Link, error) {
	path := filepath.Join(dataDir, datadir.ConsoleLink)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return Link{}, nil
	}
	if err = errors.Join(err, os.Remove(path)); err != nil {
		return Link{}, fmt.Errorf("load the link to the console: %w", err)
	}
	var l Link
	hash, until, _ := strings.Cut(strings.TrimSpace(string(text)), " ")
	sum, err := hex.DecodeString(hash)
	if copy(l.Hash[:], sum) == len(l.Hash) && err == nil {
		l.Until, err = time.Parse(time.RFC3339, until)
	}
	if err != nil || l.Until.IsZero() {
		return Link{}, fmt.Errorf("load the link to the console: %s was damaged", path)
	}
	return l, nil
}
