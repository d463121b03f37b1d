//go:build linux

package console

import (
	"context"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/scripts/kit/cluster"
)

// rowsOfNode is how many sessions each node has.
const rowsOfNode = 200

// sessionsOf generates a node's sessions, most recently seen first.
func sessionsOf(node peer.ID) []api.Session {
	r := rand.New(rand.NewPCG(1, uint64(node[0])<<16|uint64(node[1])<<8|uint64(node[2]))) //nolint:gosec // it must be repeatable
	now, out := time.Now(), make([]api.Session, 0, rowsOfNode)
	for i := range rowsOfNode {
		out = append(out, api.Session{
			ID: fmt.Sprintf("%016x-%s", r.Uint64(), node[:6]), Engine: peer.MakeEngineID(node, "builtin"),
			User: fmt.Sprintf("user-%d-%s", i, node[:4]), Client: "10.1.2.3",
			Documents: []string{fmt.Sprintf("document-%04d", r.IntN(2000))}, Created: now.Add(-time.Hour),
			LastSeen: now.Add(-time.Duration(r.Int64N(int64(time.Hour)))), Requests: r.Uint64N(5000),
		})
	}
	slices.SortFunc(out, func(a, b api.Session) int { return b.LastSeen.Compare(a.LastSeen) })
	return out
}

// others is a loopback server that responds on behalf of all other nodes. The first few nodes are late: they never respond before
// the caller's timeout.
type others struct {
	late map[string]bool
	rows map[string][]json.RawMessage
	seen map[string][]time.Time // the last-seen time of each row
}

// startOthers serves the other nodes from a low-priority child process. They represent other machines, so their CPU time must not
// be attributed to this node.
func startOthers(ctx context.Context, dir string, nodes, late int) (p *cluster.Process, address string, err error) {
	ports, err := cluster.FreePorts(ctx, 1)
	if err != nil {
		return nil, "", err
	}
	self, err := os.Executable()
	if err != nil {
		return nil, "", fmt.Errorf("find this program: %w", err)
	}
	p = &cluster.Process{
		Name: "others", Args: []string{"nice", "-n19", self, "console", "others", fmt.Sprintln(ports[0], nodes, late)},
		Log: filepath.Join(dir, "others.log"),
	}
	return p, ports[0], p.StartAt(ctx, ports[0])
}

// serveOthers is the child process of startOthers. task holds the listen address, the number of nodes, and the number of late
// nodes.
func serveOthers(ctx context.Context, task string) error {
	var address string
	var nodes, late int
	if _, err := fmt.Sscan(task, &address, &nodes, &late); err != nil {
		return fmt.Errorf("read the task: %w", err)
	}
	o := &others{late: map[string]bool{}, rows: map[string][]json.RawMessage{}, seen: map[string][]time.Time{}}
	for i := range nodes {
		id := nodeID(i)
		o.late[string(id)] = i > 0 && i <= late
		for _, s := range sessionsOf(id)[:50] {
			row, err := json.Marshal(s)
			if err != nil {
				return err
			}
			o.rows[string(id)], o.seen[string(id)] = append(o.rows[string(id)], row), append(o.seen[string(id)], s.LastSeen)
		}
	}
	s := &http.Server{Addr: address, Handler: http.HandlerFunc(o.serve), ReadHeaderTimeout: time.Minute}
	defer context.AfterFunc(ctx, func() { _ = s.Close() })()
	if err := s.ListenAndServe(); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// serve responds as the node that the request's Host header names.
func (o *others) serve(w http.ResponseWriter, r *http.Request) {
	if o.late[r.Host] {
		<-r.Context().Done()
		return
	}
	limit, _ := strconv.Atoi(r.URL.Query().Get("limit"))
	var out any
	switch now := time.Now(); r.URL.Path {
	case "/v1/internal/sessions":
		rows, next := o.rows[r.Host], "more"
		if since, ok := lastSeenIn(r.URL.Query()); ok {
			if n := slices.IndexFunc(o.seen[r.Host], since.After); n >= 0 && n <= limit {
				rows, next = rows[:n], ""
			}
		}
		totals := api.Totals{Rows: rowsOfNode, All: rowsOfNode, States: map[string]int{}}
		out = map[string]any{"items": rows[:min(limit, len(rows))], "next": next, "totals": totals}
	case "/v1/internal/access":
		found := api.FoundAccesses{}
		since, _ := time.Parse(time.RFC3339Nano, r.URL.Query().Get("since")) // without it, the zero time
		for at := now; len(found.Items) < limit && !at.Before(since); at = at.Add(-time.Minute) {
			found.Items = append(found.Items, api.Access{
				At: at, Kind: api.AccessOpened, User: "user-" + r.Host, Document: "document-0777", Client: "10.1.2.3",
			})
		}
		out = found
	case "/v1/internal/turned-away":
		out = api.List[api.TurnedAway]{Items: []api.TurnedAway{
			{User: "user-" + r.Host, Document: "document-0777", Reason: "no seat is free", Count: 3, Last: now},
		}}
	case "/v1/internal/snapshots":
		out = api.List[api.SavedSnapshot]{Items: []api.SavedSnapshot{{Name: "daily.snapshot", At: now, Size: 1 << 20}}}
	default:
		http.NotFound(w, r)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(out) // the caller may have disconnected
}

// lastSeenIn extracts the earliest wanted last-seen time from a query that is sorted by "-seen". Its cursor begins with that time
// in nanoseconds, with all bits except the first inverted.
func lastSeenIn(q url.Values) (time.Time, bool) {
	key, err := base64.RawURLEncoding.DecodeString(q.Get("before"))
	if err != nil || len(key) < 8 || q.Get("sort") != "-seen" {
		return time.Time{}, false
	}
	return time.Unix(0, int64(binary.BigEndian.Uint64(key)^math.MaxInt64)), true //nolint:gosec // the bits of an int64
}

// clientOf returns an RPC client that reaches every node at address.
func clientOf(address string, view func() fsm.View) *rpc.Client {
	return rpc.NewClient(func(ctx context.Context, _ peer.ID) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", address)
	}, view)
}
