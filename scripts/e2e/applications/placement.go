//go:build unix

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/kit/cluster"
)

const (
	newUsers     = 40
	servedWithin = 10 * time.Second // A user who waits longer is assumed to have reached a blocked process.
	waiting      = "still waiting"
)

// placement is a trial of where new users go if one Shiny process computes and another one's machine is short of memory.
type placement struct {
	*trial
	short, healthy string // names of engines

	readers sync.WaitGroup
	mu      sync.Mutex
	sockets map[string]*websocket.Conn // each engine's most recent WebSocket
}

// runPlacement runs the placement trial. It continues after a failed step, because the steps test different things.
func (t *trial) runPlacement(ctx context.Context, binary string) (err error) {
	if !installed("shiny") {
		return nil
	}
	p := &placement{trial: t, sockets: map[string]*websocket.Conn{}}
	ctx, cancel := context.WithCancel(ctx)
	defer func() {
		cancel()
		p.readers.Wait()
		if err = errors.Join(err, t.stopServers()); t.cluster != nil {
			err = errors.Join(err, t.cluster.Close())
		}
	}()
	if err := p.start(ctx, binary); err != nil {
		return err
	}
	if err := p.blockOne(ctx); err != nil {
		return err
	}
	for _, s := range []step{
		{"at least 90 % of new users go to the healthy process", p.preferHealthy},
		{"a warning names the engine that is short of memory", p.warned},
		{"new users go elsewhere when the healthy process computes too", p.overflow},
	} {
		if said, failure := s.do(ctx); failure != nil {
			fmt.Printf("FAILED   %s%s: %v\n", s.name, said, failure)
			err = errors.New("a step failed")
		} else {
			fmt.Printf("ok       %s%s\n", s.name, said)
		}
	}
	return err
}

// start runs three agents, each with one Shiny process. The last agent sees only 2 % of the memory as available.
func (p *placement) start(ctx context.Context, binary string) (err error) {
	if err := os.CopyFS(p.dir, files); err != nil {
		return err
	}
	cfg := cluster.Config{Binary: binary, Dir: p.dir, Nodes: nodes}
	for i := range nodes {
		s, err := p.startServer(ctx, fmt.Sprintf("shiny%d", i+1), "/", func(port string) []string {
			return []string{"shiny", "run", "--port", port, filepath.Join(p.dir, "files", "compute.py")}
		})
		if err != nil {
			return err
		}
		p.shiny, p.short, cfg.Engines = append(p.shiny, s), s.Name, append(cfg.Engines, s.Name+"="+s.url)
	}
	for _, s := range p.shiny {
		if err := cluster.Until(ctx, stepWithin, s.Name+" serves", s.serves); err != nil {
			return err
		}
	}
	proc := filepath.Join(p.dir, "proc")
	if err := writeLowMemoryProc(proc); err != nil {
		return err
	}
	if p.cluster, err = cluster.New(ctx, cfg); err != nil {
		return err
	}
	p.cluster.Agents[nodes-1].Env = []string{"HOST_PROC=" + proc}
	if err := p.cluster.Gather(ctx); err != nil {
		return err
	}
	said, err := p.cluster.Agents[0].Usher(ctx, "application", "add", "shiny", "--host", shiny, "--engines", "shiny*", "--preset", "shiny")
	if err != nil || said.Status != 0 {
		return errors.Join(err, fmt.Errorf("%s: %s%s", said.Line, said.Out, said.Err))
	}
	return p.cluster.Whole(ctx, stepWithin)
}

// writeLowMemoryProc makes dir a view of /proc with its own meminfo. The view has only the processes that exist now.
func writeLowMemoryProc(dir string) error {
	entries, err := os.ReadDir("/proc")
	if err = errors.Join(err, os.Mkdir(dir, 0o700)); err != nil {
		return err
	}
	for _, e := range entries {
		if e.Name() != "meminfo" {
			err = errors.Join(err, os.Symlink("/proc/"+e.Name(), filepath.Join(dir, e.Name())))
		}
	}
	const meminfo = "MemTotal: 16000000 kB\nMemFree: 320000 kB\nMemAvailable: 320000 kB\n"
	return errors.Join(err, os.WriteFile(filepath.Join(dir, "meminfo"), []byte(meminfo), 0o600))
}

// blockOne has a user start the calculation on a machine with enough memory, and gives the agents time to notice.
func (p *placement) blockOne(ctx context.Context) error {
	for i := range newUsers {
		engine, err := p.visit(ctx, i%nodes)
		if err != nil {
			return err
		}
		if at := slices.IndexFunc(p.shiny[:2], func(s *server) bool { return s.Name == engine }); at >= 0 {
			p.healthy = p.shiny[1-at].Name
			fmt.Printf("%s computes, %s is short of memory, and %s is healthy; waiting 30 s\n", engine, p.short, p.healthy)
			return p.compute(ctx, engine, 30*time.Second)
		}
	}
	return errors.New("no user reached a machine with enough memory")
}

// compute has a user of the engine start the endless calculation, and then waits for d.
func (p *placement) compute(ctx context.Context, engine string, d time.Duration) error {
	socket := p.sockets[engine]
	if socket == nil {
		return fmt.Errorf("%s has no user", engine)
	}
	if err := socket.Write(ctx, websocket.MessageText, []byte(`{"method": "update", "data": {"compute": true}}`)); err != nil {
		return err
	}
	return cadence.Sleep(ctx, d)
}

func (p *placement) preferHealthy(ctx context.Context) (string, error) {
	counts, err := p.crowd(ctx)
	if err == nil && counts[p.healthy]*10 < newUsers*9 {
		err = fmt.Errorf("only %d of %d went to %s", counts[p.healthy], newUsers, p.healthy)
	}
	return describe(counts), err
}

func (p *placement) warned(ctx context.Context) (string, error) {
	return "", cluster.Until(ctx, 10*time.Second, "engine_saturated names "+p.short, func(ctx context.Context) error {
		list, err := p.cluster.Agents[0].Client.Warnings(ctx)
		var others []string
		for _, w := range list.Items {
			if w.Code == "engine_saturated" && strings.Contains(w.ID+w.Text, p.short) {
				return nil
			}
			others = append(others, w.ID)
		}
		return errors.Join(err, fmt.Errorf("the warnings are %q", others))
	})
}

func (p *placement) overflow(ctx context.Context) (string, error) {
	// Fifteen seconds are enough for three consecutive health probes to time out.
	if err := p.compute(ctx, p.healthy, 15*time.Second); err != nil {
		return "", err
	}
	counts, err := p.crowd(ctx)
	if err == nil && counts[p.short] == 0 {
		err = fmt.Errorf("no user went to %s, the only process that still responds", p.short)
	}
	return describe(counts), err
}

// crowd sends ten new users a second through all doors, and counts them by engine. A refused user is an error.
func (p *placement) crowd(ctx context.Context) (map[string]int, error) {
	engines, errs := make([]string, newUsers), make([]error, newUsers)
	var wg sync.WaitGroup
	for i := range newUsers {
		wg.Go(func() {
			if errs[i] = cadence.Sleep(ctx, time.Duration(i)*100*time.Millisecond); errs[i] == nil {
				engines[i], errs[i] = p.visit(ctx, i%nodes)
			}
		})
	}
	wg.Wait()
	counts := map[string]int{}
	for i, engine := range engines {
		if errors.Is(errs[i], context.DeadlineExceeded) {
			engine = waiting
		} else if errs[i] != nil {
			return counts, errs[i]
		}
		counts[engine]++
	}
	return counts, nil
}

func describe(counts map[string]int) string {
	var parts []string
	for engine, n := range counts {
		parts = append(parts, fmt.Sprintf("%s: %d", engine, n))
	}
	slices.Sort(parts)
	return " (" + strings.Join(parts, ", ") + ")"
}

// visit opens the page and its WebSocket as a new user, and returns the engine's name. The socket stays open until ctx ends.
func (p *placement) visit(ctx context.Context, door int) (string, error) {
	bounded, cancel := context.WithTimeout(ctx, servedWithin)
	defer cancel()
	url := "http://" + p.cluster.Agents[door].Door + "/"
	r, err := http.NewRequestWithContext(bounded, http.MethodGet, url, http.NoBody)
	if err != nil {
		return "", err
	}
	r.Host = shiny
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		return "", err
	}
	resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return "", fmt.Errorf("a new user got %s", resp.Status)
	}
	for _, c := range resp.Cookies() {
		r.AddCookie(c)
	}
	socket, _, err := websocket.Dial(bounded, url+"websocket/", &websocket.DialOptions{Host: shiny, HTTPHeader: r.Header})
	if err != nil {
		return "", err
	}
	const hello = `{"method": "init", "data": {"compute": false, ".clientdata_output_process_hidden": false}}`
	for err = socket.Write(bounded, websocket.MessageText, []byte(hello)); err == nil; {
		var text []byte
		var message struct{ Values struct{ Process string } }
		if _, text, err = socket.Read(bounded); err != nil || json.Unmarshal(text, &message) != nil {
			continue
		}
		for _, s := range p.shiny {
			if strconv.Itoa(s.PID()) == message.Values.Process {
				p.keep(ctx, s.Name, socket)
				return s.Name, nil
			}
		}
	}
	socket.CloseNow()
	return "", err
}

// keep reads from the socket until ctx ends, so that pings are answered as in a browser.
func (p *placement) keep(ctx context.Context, engine string, socket *websocket.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.sockets[engine] = socket
	p.readers.Go(func() {
		defer socket.CloseNow()
		for err := error(nil); err == nil; {
			_, _, err = socket.Read(ctx)
		}
	})
}
