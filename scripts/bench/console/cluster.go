//go:build linux

package console

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/admin"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// large is a fake admin backend with the state and gossip of a large cluster. Its first node serves the console.
type large struct {
	admin.Backend // nil; only the methods that the console calls are implemented
	fsm           *fsm.FSM
	mu            sync.Mutex // serializes changes to the state
	now           fsm.Stamp  // timestamp of the last command
	ids           []peer.ID
	peers         atomic.Pointer[[]peer.Peer]
	token         string // an admin token
}

func nodeName(i int) string { return fmt.Sprintf("node-%04d", i) }

func nodeID(i int) peer.ID {
	const letters = "abcdefghijklmnopqrstuvwxyz234567"
	sum := sha256.Sum256([]byte(nodeName(i)))
	id := make([]byte, 16)
	for k := range id {
		id[k] = letters[sum[k]%32]
	}
	return peer.ID(id)
}

func newLarge(nodes, tasks int) (*large, error) {
	c := &large{fsm: fsm.New(fsm.Options{}), now: fsm.StampOf(time.Now().Add(-time.Hour))}
	for i := range nodes {
		c.ids = append(c.ids, nodeID(i))
	}
	admin, err := pki.NewAPIToken(rand.Reader)
	if err != nil {
		return nil, err
	}
	join, err := pki.NewJoinToken(rand.Reader, sha256.Sum256([]byte("ca")))
	if err != nil {
		return nil, err
	}
	c.token = admin.Reveal()
	hash, joinHash := admin.Hash(), join.Hash()
	begin := []fsm.Command{&fsm.InitCluster{
		UUID: "7e8d4b9c-5a53-4b1f-9a55-1f2b6a0f3c11", Name: "large", Root: []byte("ca"), Node: c.node(0),
		Token:     fsm.Token{ID: admin.ID(), Name: "bench", Hash: hash[:], Role: fsm.RoleAdmin},
		JoinToken: fsm.JoinToken{ID: join.ID(), Hash: joinHash[:], Uses: fsm.MaxNodes, Expires: c.now.Add(24 * time.Hour)},
	}}
	for i := 1; i < nodes; i++ {
		begin = append(begin, &fsm.AdmitNode{TokenID: join.ID(), Node: c.node(i)})
	}
	due := c.now.Add(time.Minute)
	var claim, start, finish []fsm.Command
	for i := range tasks {
		name := fmt.Sprintf("task-%05d", i)
		begin = append(begin, &fsm.PutTask{Task: fsm.Task{
			Name: name, Document: fmt.Sprintf("document-%04d", i%2000), Cron: fmt.Sprintf("%d %d * * *", i%60, i/60%24),
			Zone: "Europe/Berlin", Attempts: 1, Timeout: time.Hour, CatchUp: time.Hour,
		}})
		claim = append(claim, &fsm.ClaimOccurrence{
			OccurrenceID: fsm.OccurrenceID{Task: name, Due: due}, Attempt: 1, Node: c.ids[i%nodes], Engine: "builtin",
		})
	}
	if err := c.apply(begin...); err != nil {
		return nil, err
	}
	c.now = due
	if err := c.apply(claim...); err != nil {
		return nil, err
	}
	for i, cmd := range claim {
		id := cmd.(*fsm.ClaimOccurrence)
		fence := c.View().Occurrences(id.Task)[0].Fence
		start = append(start, &fsm.StartOccurrence{OccurrenceID: id.OccurrenceID, Fence: fence, Node: id.Node})
		finish = append(finish, &fsm.FinishOccurrence{
			OccurrenceID: id.OccurrenceID, Fence: fence, Node: id.Node, Succeeded: i%500 != 0, Took: time.Minute, Error: "out of memory",
		})
	}
	if err := c.apply(start...); err != nil {
		return nil, err
	}
	c.now = c.now.Add(time.Minute)
	if err := c.apply(finish...); err != nil {
		return nil, err
	}
	return c, c.addLibrary(tasks)
}

const libraryName = "documents"

// addLibrary creates a library with the given number of files, spread over a hundred folders.
func (c *large) addLibrary(files int) error {
	if err := c.apply(&fsm.PutLibrary{Name: libraryName, Copies: 1, Least: 1}); err != nil {
		return err
	}
	id := c.View().Library(libraryName).ID()
	replica := &fsm.ReportCarrier{Node: c.ids[0], Library: id, Disk: []byte("a disk of its own"[:16]), Folder: "/srv/usher/" + libraryName}
	if err := c.apply(replica); err != nil {
		return err
	}
	for i := 0; i < files; i += 100 {
		stage := &fsm.StageFiles{Node: c.ids[0], Library: id}
		binary.BigEndian.PutUint32(stage.Publication[:], uint32(i+1)) //nolint:gosec // i is in the thousands
		for k := i; k < i+100; k++ {
			path := fmt.Sprintf("folder-%03d/document-%05d.qvw", i/100, k)
			stage.Changes = append(stage.Changes, fsm.FileChange{
				Path: path, Content: sha256.Sum256([]byte(path)), Size: 1 << 20, Changed: c.now,
			})
		}
		p := fsm.Publication{ID: stage.Publication, Files: len(stage.Changes), Disks: []uint64{c.View().Carrier(id, c.ids[0]).Number}}
		if err := c.apply(stage, &fsm.PublishFiles{Library: libraryName, Publication: p}); err != nil {
			return err
		}
	}
	return nil
}

func (c *large) node(i int) fsm.Node {
	hash := sha256.Sum256([]byte(nodeName(i)))
	return fsm.Node{
		ID: c.ids[i], Name: nodeName(i), Class: peer.ClassServer, Weight: 100, FeatureLevel: fsm.FeatureLevel,
		KeyHash: hash[:], Engines: []string{"builtin"}, Version: "1.0.0",
		Addr: nodeName(i) + ":14747", Door: nodeName(i) + ":8080",
	}
}

// changeTask raises one task's timeout, so that the state has a new revision.
func (c *large) changeTask() error {
	t := *c.View().Task("task-00000")
	t.Timeout += time.Second
	return c.apply(&fsm.PutTask{Task: t})
}

// apply changes the state as the leader would.
func (c *large) apply(all ...fsm.Command) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for part := range slices.Chunk(all, 200) {
		e := fsm.Entry{Now: c.now}
		for i, cmd := range part {
			text, err := fsm.Encode(cmd)
			if err != nil {
				return err
			}
			item := fsm.Item{Actor: fsm.Actor{Kind: fsm.ActorNode, ID: string(c.ids[0])}, Known: c.fsm.View().Revision(), Command: text}
			binary.BigEndian.PutUint64(item.ID[:], c.fsm.View().Revision()+1)
			binary.BigEndian.PutUint32(item.ID[8:], uint32(i+1)) //nolint:gosec // a few hundred
			e.Items = append(e.Items, item)
		}
		b, err := fsm.EncodeEntry(e)
		if err != nil {
			return err
		}
		results, err := c.fsm.Apply(b)
		if err != nil {
			return err
		}
		for i, r := range results {
			if err := r.Err(); err != nil {
				return fmt.Errorf("apply %T: %w", part[i], err)
			}
		}
	}
	return nil
}

// Apply applies a command to the fake cluster's state. The benchmark needs it because reading a node's log writes an audit entry.
func (c *large) Apply(_ context.Context, p fsm.Proposal) (fsm.Result, error) {
	err := c.apply(p.Command)
	return fsm.Result{Revision: c.View().Revision()}, err
}

func (c *large) View() fsm.View                           { return c.fsm.View() }
func (c *large) Read(context.Context) (fsm.View, error)   { return c.fsm.View(), nil }
func (c *large) ID() peer.ID                              { return c.ids[0] }
func (c *large) LogEnd() (index, term uint64)             { return 40, 3 }
func (c *large) Count() api.Count                         { return api.Count{Sessions: rowsOfNode} }
func (c *large) Sessions(rpc.SessionFilter) []api.Session { return sessionsOf(c.ids[0]) }

func (c *large) Explain(string, api.RouteQuery) (api.RouteView, bool) {
	out := api.RouteView{Strategy: "least-loaded", Engines: make([]api.RouteEngine, len(c.ids))}
	for i, id := range c.ids {
		out.Engines[i] = api.RouteEngine{
			Engine: peer.MakeEngineID(id, "builtin"), Eligible: true, Sessions: rowsOfNode, Weight: 100, Spare: 500, Score: int64(i),
		}
	}
	return out, true
}

func (c *large) Raft() admin.RaftStatus {
	return admin.RaftStatus{State: "leader", Leader: c.ids[0], Term: 3, Voters: c.ids[:min(5, len(c.ids))], Quorum: true}
}

func (c *large) Local() rpc.Local {
	engines := []rpc.LocalEngine{{Name: "builtin", Health: peer.Healthy, Sessions: rowsOfNode}}
	return rpc.Local{Version: "1.0.0", Warnings: []string{}, Engines: engines}
}

// Peers returns the nodes, whose load changes every second. As with real gossip, callers share a precomputed list.
func (c *large) Peers() []peer.Peer {
	now := time.Now()
	if last := c.peers.Load(); last != nil && now.Sub((*last)[0].Load.Received) < time.Second {
		return *last
	}
	out := make([]peer.Peer, 0, len(c.ids))
	for i, id := range c.ids {
		busy := 200 + (i*7+int(now.Unix())*13)%500
		engine := peer.EngineLoad{
			Name: "builtin", Health: peer.Healthy, Sessions: rowsOfNode, InFlight: busy % 7, Permille: busy,
			Documents: []string{fmt.Sprintf("document-%04d", i)},
		}
		load := peer.Load{
			Seq: 1, Received: now, CPUPermille: busy, MemFreeBytes: 1 << 30, MemTotalBytes: 4 << 30, Engines: []peer.EngineLoad{engine},
		}
		out = append(out, peer.Peer{
			ID: id, Name: nodeName(i), Status: peer.StatusAlive, Version: "1.0.0", Since: now.Add(-time.Hour), Load: load,
		})
	}
	c.peers.Store(&out)
	return out
}
