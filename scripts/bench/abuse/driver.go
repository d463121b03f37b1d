//go:build linux

package abuse

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/shirou/gopsutil/v4/process"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/report"
)

// driver runs one experiment for each kind of abuse.
type driver struct {
	*report.Run
	options
	kinds []kind
	dir   string
	door  cluster.Certificate
}

// all measures each kind on a new agent.
func (d *driver) all(ctx context.Context) ([]result, error) {
	var err error
	if d.door, err = cluster.NewCertificate(d.dir); err != nil {
		return nil, err
	}
	if err := makeDocument(filepath.Join(d.dir, "documents")); err != nil {
		return nil, err
	}
	var out []result
	for i, k := range d.kinds {
		d.Say("%d of %d: %s, %s", i+1, len(d.kinds), k.Name, k.What)
		r, err := d.one(ctx, k)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", k.Name, err)
		}
		d.Say("  %s", r.line())
		out = append(out, r)
	}
	return out, nil
}

// makeDocument writes a document in which 400 rows take about 100 KiB.
func makeDocument(dir string) error {
	if err := os.Mkdir(dir, 0o755); err != nil {
		return fmt.Errorf("make a directory: %w", err)
	}
	var b strings.Builder
	b.WriteString("region,amount,note\n")
	for i := range 1000 {
		fmt.Fprintf(&b, "region %d,%d,%s\n", i%7, i, strings.Repeat("note ", 50))
	}
	if err := os.WriteFile(filepath.Join(dir, "sales.csv"), []byte(b.String()), 0o644); err != nil {
		return fmt.Errorf("write the document: %w", err)
	}
	return nil
}

// engine starts the built-in engine, or runEngine for a crowd. It is a separate process, so that its memory is not attributed to the
// agent.
func (d *driver) engine(ctx context.Context, k kind, dir string) (*cluster.Process, string, error) {
	free, err := cluster.FreePorts(ctx, 1)
	if err != nil {
		return nil, "", err
	}
	args := []string{d.usher, "engine", "--documents", filepath.Join(d.dir, "documents"), "--listen", free[0]}
	if k.Crowd {
		self, err := os.Executable()
		if err != nil {
			return nil, "", fmt.Errorf("find this program: %w", err)
		}
		args = []string{self, "abuse", "engine", free[0]}
	}
	p := &cluster.Process{Name: "engine", Args: args, Log: filepath.Join(dir, "engine.log")}
	return p, free[0], p.StartAt(ctx, free[0])
}

// one measures one kind of abuse.
func (d *driver) one(ctx context.Context, k kind) (r result, err error) {
	dir, err := os.MkdirTemp(d.dir, k.Name+"-")
	if err != nil {
		return r, fmt.Errorf("make a directory: %w", err)
	}
	engine, at, err := d.engine(ctx, k, dir)
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, engine.Stop(context.WithoutCancel(ctx))) }()
	cfg := cluster.Config{Binary: d.usher, Dir: dir, Nodes: 1, Engines: []string{"http://" + at}}
	cert := ""
	if k.TLS {
		cert = d.door.Cert
		cfg.Flags = append(cfg.Flags, "--door-cert", cert, "--door-key", d.door.Key)
	}
	u, err := cluster.Open(ctx, cfg)
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, u.Close()) }()
	door := u.Agents[0].Door
	honest, err := start(ctx, "honest", honestTask{Address: door, Cert: cert, Users: d.users, Rate: d.rate})
	if err != nil {
		return r, err
	}
	x := &experiment{
		options: d.options, kind: k, agent: u.Agents[0], honest: honest,
		abuse: abuseTask{Kind: k, Address: door, Cert: cert, Count: d.count, CPU: d.cpu, Strength: d.strength},
	}
	r, err = x.run(ctx)
	if err = errors.Join(err, honest.end(nil)); err != nil {
		return r, fmt.Errorf("%w; end of the agent's log:\n%s", err, u.Agents[0].Words())
	}
	return r, nil
}

// experiment runs the phases of one kind of abuse against one agent.
type experiment struct {
	options
	kind   kind
	agent  *cluster.Agent
	honest *child
	abuse  abuseTask
}

func (x *experiment) run(ctx context.Context) (result, error) {
	r := result{Kind: x.kind, Needed: x.kind.needed(x.count)}
	if err := x.honest.ask(&latencies{}); err != nil { // waits until the sessions are open
		return r, err
	}
	rest := func() error { return cadence.Sleep(ctx, x.time) }
	steps := []struct {
		into *phase
		do   func() error
	}{
		{new(phase), func() error { return cadence.Sleep(ctx, x.warmUp) }},
		{&r.Alone, rest},
		{&r.During, func() error { return x.abused(ctx, &r) }},
		{&r.After, rest},
		{&r.Control, func() error { return x.runControl(ctx, r.AbuserCPU) }},
	}
	for _, s := range steps {
		if err := x.phase(ctx, s.into, s.do); err != nil {
			return r, err
		}
	}
	return r, nil
}

// phase calls do and records in p the honest users' latencies, the CPU use and the agent's memory during the call.
func (x *experiment) phase(ctx context.Context, p *phase, do func() error) error {
	watched, stop := context.WithCancel(ctx)
	var watching sync.WaitGroup
	watching.Go(func() { p.RSS = x.watch(watched) })
	began := time.Now()
	agent, err := cluster.CPUTime(ctx, x.agent.PID())
	users, err2 := cluster.CPUTime(ctx, x.honest.pid())
	if err = errors.Join(err, err2); err == nil {
		err = do()
	}
	elapsed := time.Since(began)
	agentAfter, err2 := cluster.CPUTime(ctx, x.agent.PID())
	usersAfter, err3 := cluster.CPUTime(ctx, x.honest.pid())
	p.AgentCPU, p.HonestCPU = (agentAfter-agent).Seconds()/elapsed.Seconds(), (usersAfter-users).Seconds()/elapsed.Seconds()
	stop()
	watching.Wait()
	if err := errors.Join(err, err2, err3); err != nil {
		return err
	}
	return x.honest.ask(&p.Latencies)
}

// watch samples the agent's resident memory until ctx ends, and returns the peak.
func (x *experiment) watch(ctx context.Context) (most uint64) {
	for {
		if p, err := process.NewProcess(int32(x.agent.PID())); err == nil {
			if m, err := p.MemoryInfo(); err == nil {
				most = max(most, m.RSS)
			}
		}
		if cadence.Sleep(ctx, 100*time.Millisecond) != nil {
			return most
		}
	}
}

// abused starts the abusers, waits until all have begun, and lets them run for one phase.
func (x *experiment) abused(ctx context.Context, r *result) error {
	abusers, err := start(ctx, "abusers", x.abuse)
	if err != nil {
		return err
	}
	began := time.Now()
	_, err = abusers.line()
	r.Begun = time.Since(began)
	if err == nil && x.kind.Crowd {
		err = x.honest.ask(&r.Coming)
	}
	if err == nil {
		err = cadence.Sleep(ctx, x.time)
	}
	if err == nil && x.kind.Crowd {
		err = x.honest.ask(&r.Staying)
	}
	took, err2 := cluster.CPUTime(ctx, abusers.pid())
	r.Lasted = time.Since(began)
	r.AbuserCPU = took.Seconds() / r.Lasted.Seconds()
	return errors.Join(err, err2, abusers.end(&r.Outcome))
}

// runControl runs the control phase, in which a process burns the given share of a core.
func (x *experiment) runControl(ctx context.Context, share float64) error {
	burner, err := start(ctx, "burner", max(share, 0.001))
	if err != nil {
		return err
	}
	return errors.Join(cadence.Sleep(ctx, x.time), burner.end(nil))
}

// childWithin is the time limit for a child to respond or exit.
const childWithin = 90 * time.Second

// child is a process of this program in another role. It exits when its standard input closes, so it cannot outlive the driver.
type child struct {
	cmd   *exec.Cmd
	in    io.WriteCloser
	out   *bufio.Reader
	words strings.Builder
}

// start starts a child and passes it task as JSON. The child is killed when ctx ends.
func start(ctx context.Context, role string, task any) (*child, error) {
	text, err := json.Marshal(task)
	if err != nil {
		return nil, fmt.Errorf("write the task: %w", err)
	}
	self, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("find this program: %w", err)
	}
	c := &child{cmd: exec.CommandContext(ctx, self, "abuse", role, string(text))}
	c.cmd.Stderr = &c.words
	c.cmd.WaitDelay = time.Second
	// A separate process group keeps Ctrl-C from the child, so that only the driver receives it.
	c.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if c.in, err = c.cmd.StdinPipe(); err != nil {
		return nil, fmt.Errorf("make a pipe: %w", err)
	}
	out, err := c.cmd.StdoutPipe()
	if err != nil {
		return nil, fmt.Errorf("make a pipe: %w", err)
	}
	c.out = bufio.NewReader(out)
	if err := c.cmd.Start(); err != nil {
		return nil, fmt.Errorf("start %s: %w", role, err)
	}
	return c, nil
}

func (c *child) pid() int { return c.cmd.Process.Pid }

// line reads the child's next line of output.
func (c *child) line() (string, error) {
	late := time.AfterFunc(childWithin, func() { _ = c.cmd.Process.Kill() })
	defer late.Stop()
	s, err := c.out.ReadString('\n')
	if err != nil {
		return "", fmt.Errorf("a child ended or was too slow: %w", err)
	}
	return s, nil
}

// ask reads the child's results since the previous call into out.
func (c *child) ask(out any) error {
	if _, err := io.WriteString(c.in, "mark\n"); err != nil {
		return fmt.Errorf("ask a child: %w", err)
	}
	return c.read(out)
}

func (c *child) read(out any) error {
	s, err := c.line()
	if err != nil {
		return err
	}
	if err := json.Unmarshal([]byte(s), out); err != nil {
		return fmt.Errorf("decode a child's results: %w", err)
	}
	return nil
}

// end stops the child and waits for it. If out is not nil, it receives the child's final report.
func (c *child) end(out any) error {
	err := c.in.Close()
	if out != nil && err == nil {
		err = c.read(out)
	}
	late := time.AfterFunc(childWithin, func() { _ = c.cmd.Process.Kill() })
	defer late.Stop()
	_, _ = io.Copy(io.Discard, c.out)
	if err = errors.Join(err, c.cmd.Wait()); err != nil {
		return fmt.Errorf("%w: %s", err, strings.TrimSpace(c.words.String()))
	}
	return nil
}

// runEngine serves precomputed responses of the same sizes as the built-in engine's. Under a crowd, the built-in engine would use
// more CPU than the door, and the benchmark would measure the engine instead.
func runEngine(ctx context.Context, address string) error {
	large := bytes.Repeat([]byte("note "), 22<<10)
	s := &http.Server{Addr: address, ReadHeaderTimeout: time.Minute, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body := large[:1500]
		if r.RequestURI == largePath {
			body = large
		}
		w.Header().Set("Content-Type", "text/plain")
		w.Header().Set("Content-Length", strconv.Itoa(len(body)))
		_, _ = w.Write(body) // the door may have given up
	})}
	defer context.AfterFunc(ctx, func() { _ = s.Close() })()
	if err := s.ListenAndServe(); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}
