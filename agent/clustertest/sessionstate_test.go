package clustertest

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// webSocketUser is a user of the built-in engine who keeps a WebSocket open and reconnects it, as the page does.
type webSocketUser struct {
	t       *testing.T
	name    string
	browser browser
	doors   []*Node // tried in turn
	ws      *websocket.Conn
	made    []time.Time // when each selection was acknowledged
}

func newWebSocketUser(c *Cluster, name string, doors ...*Node) *webSocketUser {
	a := &webSocketUser{t: c.T, name: name, browser: c.NewBrowser(nil).OnHost("bi.example.test"), doors: doors}
	c.T.Cleanup(a.hangUp)
	return a
}

func (a *webSocketUser) hangUp() {
	if a.ws != nil {
		_ = a.ws.CloseNow()
		a.ws = nil
	}
}

// tryChoose selects a value, or nothing if it is "", and returns the engine's selection.
func (a *webSocketUser) tryChoose(value string) (selected string, err error) {
	if a.ws == nil {
		a.doors = slices.Concat(a.doors[1:], a.doors[:1])
		a.ws, _, err = a.browser.At(a.doors[0]).With("X-Forwarded-User", a.name).Dial("/doc/sales/ws")
		if err != nil {
			return "", err
		}
		a.ws.SetReadLimit(1 << 20)
	}
	message := []byte("{}")
	if value != "" {
		message = fmt.Appendf(nil, `{"select": {"region": [%q]}}`, value)
	}
	if err = a.ws.Write(a.t.Context(), websocket.MessageText, message); err == nil {
		_, message, err = a.ws.Read(a.t.Context())
	}
	if err != nil {
		a.hangUp()
		return "", err
	}
	var m engineMemory
	err = json.Unmarshal(message, &m)
	return strings.Join(m.Selections["region"], ","), err
}

// choose is like tryChoose, but reconnects for up to ten seconds.
func (a *webSocketUser) choose(value string) string {
	for began := time.Now(); ; time.Sleep(100 * time.Millisecond) {
		got, err := a.tryChoose(value)
		if err != nil && time.Since(began) < 10*time.Second {
			continue
		}
		if err != nil {
			a.t.Errorf("%s is not served within 10s: %v", a.name, err)
		}
		return got
	}
}

// work makes a numbered selection every second. After each interruption, it checks that no selection older than mayLose is lost.
func (a *webSocketUser) work(ctx context.Context, mayLose time.Duration) {
	for ; ctx.Err() == nil; time.Sleep(time.Second) {
		if _, err := a.tryChoose(fmt.Sprint(a.name, " ", len(a.made))); err == nil {
			a.made = append(a.made, time.Now())
			continue
		}
		name, n, broke, got := "", 0, time.Now(), a.choose("")
		if _, err := fmt.Sscan(got, &name, &n); err != nil || name != a.name || n+1 < len(a.made) && broke.Sub(a.made[n+1]) >= mayLose {
			a.t.Errorf("%s finds %q after %d selections, want their own, with none lost that is older than %v",
				a.name, got, len(a.made), mayLose)
		}
	}
}

const saveEvery = 2 * time.Second

func savingCluster(t *testing.T, n int, prepare ...func(*Node)) *Cluster {
	c := New(t, n, prepare...)
	set(t, c.Node(1), "user.source", "header")
	set(t, c.Node(1), "door.trusted_networks", "10.9.9.9/32")
	set(t, c.Node(1), "session.save_every", saveEvery.String())
	c.Settle()
	return c
}

func sessionsMatching(c *Cluster, f api.SessionFilter) []api.Session {
	c.T.Helper()
	l, err := api.All(c.T.Context(), func(ctx context.Context, opts ...api.Option) (api.List[api.Session], error) {
		return c.Up()[0].API().Sessions(ctx, f, append(opts, api.Stale())...)
	})
	testkit.OK(c.T, err)
	return l.Items
}

func runningNode(c *Cluster, name string) *Node {
	return c.Up()[slices.IndexFunc(c.Up(), func(n *Node) bool { return n.Name == name })]
}

// whileUsersWork calls remove with a node and its sessions, all of which must then be restored elsewhere.
func whileUsersWork(t *testing.T, mayLose time.Duration, remove func(*Cluster, *Node, []api.Session)) {
	synctest.Test(t, func(t *testing.T) {
		c := savingCluster(t, 3)
		ctx, stop := context.WithCancel(t.Context())
		var users sync.WaitGroup
		defer users.Wait()
		defer stop()
		for i := range testtier.Size(45, 200) {
			a := newWebSocketUser(c, fmt.Sprint("user", i), c.Node(i%3+1), c.Node((i+1)%3+1), c.Node((i+2)%3+1))
			users.Go(func() { a.work(ctx, mayLose) })
			time.Sleep(5 * time.Millisecond)
		}
		time.Sleep(2 * saveEvery)
		before := sessionsMatching(c, api.SessionFilter{Node: c.Node(3).Name})
		if len(before) < testtier.Size(4, 20) {
			t.Fatalf("the node has only %d sessions, want enough to test with", len(before))
		}
		remove(c, c.Node(3), before)
		time.Sleep(6 * time.Second)
		after := map[string]api.Session{}
		for _, s := range sessionsMatching(c, api.SessionFilter{}) {
			after[s.ID] = s
		}
		for _, s := range before {
			if now := after[s.ID]; now.Engine == s.Engine || !now.State.Saved() || now.State.Restore != api.StateRestored {
				t.Errorf("the session of %s is on %q with %+v, want it restored on another engine", s.User, now.Node.Name, now.State)
			}
		}
	})
}

// Half of the sessions are moved by an operator, as with --move. The others move when the drain reaches its deadline.
func TestDrainPreservesUsersSelections(t *testing.T) {
	t.Parallel()
	whileUsersWork(t, 0, func(c *Cluster, n *Node, sessions []api.Session) {
		client := c.Node(1).API()
		drain := func(deadline time.Duration) {
			_, err := client.Drain(c.T.Context(), n.Name, api.StateChange{Deadline: api.Duration(deadline)})
			testkit.OK(c.T, err)
		}
		drain(0)
		var moves sync.WaitGroup
		for _, s := range sessions[:len(sessions)/2] {
			time.Sleep(50 * time.Millisecond)
			moves.Go(func() {
				if _, err := client.MoveSession(c.T.Context(), s.ID, api.SessionMove{From: s.Engine}); err != nil {
					c.T.Error(err)
				}
			})
		}
		moves.Wait()
		drain(time.Second)
		c.Eventually(30*time.Second, "the node is empty", func() bool {
			return len(sessionsMatching(c, api.SessionFilter{Node: n.Name})) == 0
		})
		n.Stop()
	})
}

// Session recovery is on only for the application, not for the cluster. An unfinished upload delays the operator's move until after the
// deadline.
func TestDrainDeadlineWaitsForSessionMoveInProgress(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 2)
		ctx, client := t.Context(), c.Node(1).API()
		testkit.OK(t, editApplication("bi", "bi.example.test", "*", "session.save_every", "1h", "session.scope", "document")(ctx, client))
		c.Settle()
		a := newWebSocketUser(c, "ada", c.Up()...)
		a.choose("north")
		s := sessionsMatching(c, api.SessionFilter{Application: "bi"})[0]
		_, err := client.Drain(ctx, s.Node.Name, api.StateChange{Deadline: api.Duration(time.Second)})
		testkit.OK(t, err)
		body, upload := io.Pipe()
		defer upload.Close()
		r, _ := http.NewRequestWithContext(ctx, http.MethodPost, c.Node(1).Door()+"/doc/sales", body) // the URL is valid
		r.Host, r.Header = "bi.example.test", http.Header{"Content-Type": {"application/x-www-form-urlencoded"}}
		go func() {
			if resp, err := a.browser.httpClient().Do(r); err == nil {
				resp.Body.Close()
			}
		}()
		_, _ = upload.Write([]byte("a="))
		time.Sleep(500 * time.Millisecond)
		began := time.Now()
		_, err = client.MoveSession(ctx, s.ID, api.SessionMove{From: s.Engine})
		if took := time.Since(began); err != nil || took < 2*time.Second {
			t.Errorf("MoveSession took %s and returned %v, want a success after at least 2s", took, err)
		}
		if got := a.choose(""); got != "north" {
			t.Errorf("after the move, the selection is %q, want north", got)
		}
	})
}

// The node that keeps the copy of the sessions' state (their keeper) is killed first, and then the node that runs the sessions.
func TestNodeCrashLosesOnlyUsersMostRecentSelections(t *testing.T) {
	t.Parallel()
	whileUsersWork(t, 2*saveEvery, func(c *Cluster, n *Node, sessions []api.Session) {
		runningNode(c, sessions[0].State.Keeper).Crash()
		time.Sleep(3 * saveEvery)
		n.Crash()
	})
}

// This test runs before the parallel ones, whose allocations would make the heap profile too large for the client.
func TestSessionStateReachesOnlyItsUser(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := new(logLines)
		c := savingCluster(t, 3, func(n *Node) { n.Log = log })
		set(t, c.Node(1), "log.level", "debug")
		set(t, c.Node(1), "door.access_log", "all")
		secret := strings.Repeat("Qz7", 12) // its base64 contains the same text at any offset
		forms := []string{secret[:12]}
		for i := range 3 {
			forms = append(forms, base64.StdEncoding.EncodeToString([]byte(secret[i:i+12])))
		}

		// A state is restored only for its own user, and only if it is small enough.
		for _, tt := range []struct{ user, value, returns, want, outcome string }{
			{"ada", secret, "ada", secret, api.StateRestored},
			{"ben", secret, "eve", "", ""},
			{"cy", strings.Repeat(secret, 1000), "cy", "", api.StateTooLarge},
		} {
			a := newWebSocketUser(c, tt.user, c.Up()...)
			a.choose(tt.value)
			time.Sleep(2 * saveEvery)
			owner := runningNode(c, sessionsMatching(c, api.SessionFilter{User: tt.user})[0].Node.Name)
			owner.Crash()
			a.name = tt.returns
			got := a.choose("")
			if s := sessionsMatching(c, api.SessionFilter{User: tt.returns})[0].State; got != tt.want || s.Restore != tt.outcome {
				t.Errorf("%s with the cookies of %s gets %.50q, with %+v; want %.50q and the outcome %q",
					tt.returns, tt.user, got, s, tt.want, tt.outcome)
			}
			owner.Start()
			c.Settle()
		}

		// No state appears in the log, the API or the data directories.
		check := func(where string, text []byte, err error) {
			if err != nil && !os.IsNotExist(err) || slices.ContainsFunc(forms, func(f string) bool {
				return bytes.Contains(text, []byte(f))
			}) {
				t.Errorf("%s contains a state or is unreadable: %v", where, err)
			}
		}
		if !log.has(0, `"debug"`) || slices.ContainsFunc(forms, func(f string) bool { return log.has(0, f) }) {
			t.Error("the log contains a state or has no debug lines")
		}
		listed, err := json.Marshal(sessionsMatching(c, api.SessionFilter{}))
		check("the session list", listed, err)
		// Only the slow tier checks the heap profile, which takes seconds because all nodes share one process.
		for _, page := range []string{"config", "machine", "goroutines", "heap"}[:testtier.Size(3, 4)] {
			text, err := c.Node(1).API().Debug(t.Context(), page)
			check(page, text, err)
		}
		for _, n := range c.Up() {
			check(n.Name, nil, filepath.WalkDir(n.Config.DataDir, func(path string, d fs.DirEntry, err error) error {
				if err == nil && d.Type().IsRegular() {
					text, err := os.ReadFile(path)
					check(path, text, err)
				}
				return err
			}))
		}
	})
}
