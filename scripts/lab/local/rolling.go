//go:build linux

package local

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/report"
)

// A slow upload sends its body in pieces, with a pause between them.
const (
	pieces       = 4
	piece        = 2 << 10
	betweenPiece = 100 * time.Millisecond
)

// balancer is a typical HAProxy configuration: it probes the status page, and retries at another door only if it cannot connect.
const balancer = `global
  maxconn 8000
defaults
  mode http
  timeout connect 2s
  timeout client 60s
  timeout server 60s
  option redispatch
frontend users
  bind %s
  default_backend doors
backend doors
  balance roundrobin
  option httpchk GET /usher/status?drain
  http-check expect status 200
  default-server check inter 500ms fall 2 rise 2
`

// Rolling restarts the agents of a cluster one after the other, as an upgrade does, while two thousand users go
// on through HAProxy, which probes the doors' status pages:
//
//	users (2,000 sessions) --> HAProxy --> three doors --> three engines
//
// Every second request is a POST, four of ten of those with a body that takes some time. No request may fail;
// sessions may go on at another engine.
func Rolling(ctx context.Context, args []string, out, progress io.Writer) error {
	var haproxy, from string
	var users, nodes int
	r, err := report.Parse(ctx, "rolling", args, out, progress, func(f *flag.FlagSet) {
		f.StringVar(&haproxy, "haproxy", "", "path of HAProxy; none: everything is skipped")
		f.IntVar(&users, "users", 2000, "users with a session each")
		f.IntVar(&nodes, "nodes", 3, "agents")
		f.StringVar(&from, "from", "", "an older usher binary with which the agents begin")
	})
	if err != nil {
		return err
	}
	if nodes < 3 || users < 1 {
		return fmt.Errorf("%w: --nodes is at least 3, --users at least 1", report.ErrUsage)
	}
	if haproxy == "" {
		fmt.Fprintln(out, "SKIPPED: there is no HAProxy; --install downloads one")
		return nil
	}
	var engines []string
	for i := range nodes {
		e := &echo{name: fmt.Sprintf("n%d", i+1)}
		if err := e.open(ctx); err != nil {
			return err
		}
		defer e.srv.Close()
		engines = append(engines, "http://"+e.at)
	}
	return onCluster(ctx, cmp.Or(from, r.Binary), nodes, engines, func(c *cluster.Cluster) (err error) {
		if _, err := c.Agents[0].Client.SetSetting(ctx, "door.shutdown_delay", "3s"); err != nil {
			return fmt.Errorf("set door.shutdown_delay: %w", err)
		}
		first, err := c.Agents[0].Client.Cluster(ctx)
		if err != nil {
			return fmt.Errorf("read the feature level: %w", err)
		}
		front, p, err := balance(ctx, haproxy, c)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, p.Stop(context.WithoutCancel(ctx))) }()
		u := &crowd{url: "http://" + front + "/", client: &http.Client{
			Transport: &http.Transport{MaxIdleConnsPerHost: users, IdleConnTimeout: 30 * time.Second}, Timeout: 30 * time.Second,
		}}
		defer u.client.CloseIdleConnections()
		err = u.begin(ctx, users)
		if err == nil {
			err = restartEach(ctx, r, c, u)
		}
		if err == nil && from != "" {
			r.Say("waiting for the feature level to rise from %d", first.FeatureLevel)
			err = outlastUpgrade(ctx, r, c)
		}
		if err := errors.Join(err, u.end()); err != nil {
			return err
		}
		slices.Sort(u.took)
		p99, slowest := report.Percentile(u.took, 0.99), report.Percentile(u.took, 1)
		return r.Finish([]string{fmt.Sprintf("%d agents restarted under %d users: %d requests, none failed; "+
			"99 %% within %s, the slowest %s; %d times a session went on at another engine",
			nodes, users, u.answered.Load(), p99.Round(time.Millisecond), slowest.Round(time.Millisecond), u.moved.Load())}, nil)
	})
}

// restartEach restarts one agent after the other with the binary under test.
func restartEach(ctx context.Context, r *report.Run, c *cluster.Cluster, u *crowd) error {
	for _, a := range c.Agents {
		if err := errors.Join(cadence.Sleep(ctx, 2*time.Second), a.Stop(ctx)); err != nil {
			return err
		}
		a.Become(r.Binary)
		if err := a.Start(); err != nil {
			return err
		}
		if err := c.Whole(ctx, time.Minute); err != nil {
			return err
		}
		r.Say("%s restarted; %d requests so far, %d failed, %d sessions moved", a.Name, u.answered.Load(), u.failed.Load(), u.moved.Load())
	}
	return nil
}

// outlastUpgrade waits until all agents are at the newest feature level, and then for longer than a non-voter needs to miss its
// leader, because a level may change how nodes communicate.
func outlastUpgrade(ctx context.Context, r *report.Run, c *cluster.Cluster) error {
	for _, a := range c.Agents {
		if err := cluster.Until(ctx, 2*time.Minute, a.Name+" is at the newest feature level", func(ctx context.Context) error {
			now, err := a.Client.Cluster(ctx, api.Stale())
			if err == nil && now.FeatureLevel != fsm.FeatureLevel {
				err = fmt.Errorf("it is at %d", now.FeatureLevel)
			}
			return err
		}); err != nil {
			return err
		}
	}
	r.Say("all agents are at feature level %d", fsm.FeatureLevel)
	return errors.Join(cadence.Sleep(ctx, 20*time.Second), c.Whole(ctx, time.Minute))
}

// balance starts HAProxy in front of the doors, and returns when it serves.
func balance(ctx context.Context, haproxy string, c *cluster.Cluster) (front string, p *cluster.Process, err error) {
	free, err := cluster.FreePorts(ctx, 1)
	if err != nil {
		return "", nil, err
	}
	text := fmt.Sprintf(balancer, free[0])
	for _, a := range c.Agents {
		text += fmt.Sprintf("  server %s %s\n", a.Name, a.Door)
	}
	dir := filepath.Dir(c.Agents[0].Top())
	file := filepath.Join(dir, "haproxy.cfg")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		return "", nil, fmt.Errorf("write HAProxy's configuration: %w", err)
	}
	p = &cluster.Process{Name: "haproxy", Args: []string{haproxy, "-db", "-f", file}, Log: filepath.Join(dir, "haproxy.log")}
	if err := p.Start(); err != nil {
		return "", nil, err
	}
	client := &http.Client{Timeout: time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	answers := func(ctx context.Context) error { return get(ctx, client, "http://"+free[0]+"/") }
	if err := cluster.Until(ctx, 10*time.Second, "HAProxy answers", answers); err != nil {
		return "", nil, errors.Join(fmt.Errorf("%w; end of its log:\n%s", err, p.Words()), p.Stop(ctx))
	}
	return free[0], p, nil
}

// echo is an engine that responds with its name, the request method and the body size.
type echo struct {
	name, at string
	srv      *http.Server
}

func (e *echo) open(ctx context.Context) error {
	ln, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return fmt.Errorf("listen: %w", err)
	}
	e.at, e.srv = ln.Addr().String(), &http.Server{Handler: e, ReadHeaderTimeout: 10 * time.Second}
	go func() { _ = e.srv.Serve(ln) }() // it ends with Close
	return nil
}

func (e *echo) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	n, err := io.Copy(io.Discard, r.Body)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	fmt.Fprintf(w, "%s %s %d\n", e.name, r.Method, n)
}

// crowd is many users with a session each.
type crowd struct {
	url    string
	client *http.Client

	cancel                  context.CancelFunc
	users                   sync.WaitGroup
	answered, failed, moved atomic.Int64

	mu    sync.Mutex
	took  []time.Duration
	first error
}

// begin opens n sessions and starts their users.
func (c *crowd) begin(ctx context.Context, n int) error {
	ctx, c.cancel = context.WithCancel(ctx)
	opened, room := make(chan error, n), make(chan struct{}, 50)
	for range n {
		c.users.Go(func() {
			u := &visitor{crowd: c}
			room <- struct{}{}
			err := u.visit(ctx, 0)
			<-room
			if opened <- err; err == nil {
				u.work(ctx)
			}
		})
	}
	for range n {
		if err := <-opened; err != nil {
			return fmt.Errorf("open a session: %w", err)
		}
	}
	return nil
}

// end stops the users, and returns an error if any request failed.
func (c *crowd) end() error {
	c.cancel()
	c.users.Wait()
	if n := c.failed.Load(); n > 0 {
		return fmt.Errorf("%d of %d requests failed, the first one: %w", n, c.answered.Load(), c.first)
	}
	return nil
}

// visitor is one user of a crowd.
type visitor struct {
	crowd  *crowd
	cookie string
	engine string
}

// work sends about one request per second until ctx ends.
func (u *visitor) work(ctx context.Context) {
	for n := 1; cadence.Sleep(ctx, time.Second/2+rand.N(time.Second)) == nil; n++ {
		began := time.Now()
		err := u.visit(context.WithoutCancel(ctx), n)
		took := time.Since(began)
		u.crowd.answered.Add(1)
		u.crowd.mu.Lock()
		u.crowd.took = append(u.crowd.took, took)
		if err != nil {
			u.crowd.failed.Add(1)
			if u.crowd.first == nil {
				u.crowd.first = fmt.Errorf("after %s: %w", took.Round(time.Millisecond), err)
			}
		}
		u.crowd.mu.Unlock()
	}
}

// visit sends one request, and checks that it gets a 200 and that the engine received the whole body.
func (u *visitor) visit(ctx context.Context, n int) error {
	method, size := http.MethodGet, 0
	var body io.Reader = http.NoBody
	switch {
	case n%2 == 0:
	case n%10 < 4:
		method, size, body = http.MethodPost, pieces*piece, &slowBody{}
	default:
		method, size, body = http.MethodPost, 1<<10, strings.NewReader(strings.Repeat("x", 1<<10))
	}
	r, err := http.NewRequestWithContext(ctx, method, u.crowd.url, body)
	if err != nil {
		return fmt.Errorf("make a request: %w", err)
	}
	r.ContentLength = int64(size)
	if u.cookie != "" {
		r.Header.Set("Cookie", u.cookie)
	}
	resp, err := u.crowd.client.Do(r)
	if err != nil {
		return fmt.Errorf("%s: %w", method, err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(io.LimitReader(resp.Body, 64<<10))
	if err != nil || resp.StatusCode != http.StatusOK {
		return errors.Join(fmt.Errorf("%s: %s: %.200s", method, resp.Status, text), err)
	}
	for _, c := range resp.Cookies() {
		if c.Name == "usher" {
			u.cookie = c.Name + "=" + c.Value
		}
	}
	f := strings.Fields(string(text))
	if len(f) != 3 || f[1] != method || f[2] != fmt.Sprint(size) {
		return fmt.Errorf("%s of %d bytes: the engine says %q", method, size, text)
	}
	if u.engine != "" && u.engine != f[0] {
		u.crowd.moved.Add(1)
	}
	u.engine = f[0]
	return nil
}

// slowBody is a request body that pauses between pieces.
type slowBody struct{ given int }

func (b *slowBody) Read(p []byte) (int, error) {
	if b.given == pieces*piece {
		return 0, io.EOF
	}
	if b.given > 0 && b.given%piece == 0 {
		time.Sleep(betweenPiece)
	}
	n := min(len(p), piece-b.given%piece)
	clear(p[:n])
	b.given += n
	return n, nil
}
