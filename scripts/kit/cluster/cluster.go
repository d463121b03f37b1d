//go:build unix

// Package cluster starts, stops, kills and queries real usher agents, for benchmarks and fault tests. Agents run on loopback or at
// addresses that the caller provides. The package also has writers that record acknowledged writes and detect lost ones.
//
// Closing a cluster stops all its processes. All files are under a directory that the caller provides and removes.
package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

const (
	startWithin = 2 * time.Minute // a guard against a cluster or node that never starts
	askWithin   = 2 * time.Second // timeout of one request to an agent
)

// Config configures a cluster's agents.
type Config struct {
	Binary string
	Dir    string // parent directory of all files
	Nodes  int
	// Engines has one entry per agent: a space-separated list of engine URLs or "builtin". Agents without an entry have no engine.
	Engines []string
	Flags   []string // additional flags for every agent
	Env     []string // NAME=VALUE
	// Libraries gives each agent its own library directory, Agent.Libraries. Otherwise the agents may share the machine's default.
	Libraries bool
}

// Place holds an agent's addresses, each as host:port.
type Place struct {
	Addr  string   // the cluster port
	Door  string   // the door, to which users connect
	API   string   // "off" to use only the Unix socket
	Enter []string // command prefix that enters the agent's network namespace
}

// Agent is one usher process, with its addresses and a client of its admin API.
type Agent struct {
	*Process
	Place
	Socket string
	Client *api.Client

	binary  string
	top     string // holds the data directory
	engines int
}

// NewAgent creates an agent without starting it.
func NewAgent(cfg Config, name, engine string, at Place) (*Agent, error) {
	a := &Agent{Place: at, binary: cfg.Binary, top: filepath.Join(cfg.Dir, name), Socket: filepath.Join(cfg.Dir, name+".sock")}
	if err := os.MkdirAll(a.top, 0o700); err != nil {
		return nil, fmt.Errorf("make the directory of %s: %w", name, err)
	}
	a.Process = &Process{Name: name, Log: filepath.Join(cfg.Dir, name+".log"), Env: cfg.Env}
	a.Args = slices.Concat(at.Enter, []string{cfg.Binary, "agent", "--log-level", "warn"}, a.Own(),
		[]string{"--api", at.API, "--door", at.Door, "--socket", a.Socket}, cfg.Flags)
	for one := range strings.FieldsSeq(engine) {
		a.Args = append(a.Args, "--engine", one)
		if one != "none" {
			a.engines++
		}
	}
	if cfg.Libraries {
		a.Args = append(a.Args, "--library-dir", a.Libraries())
	}
	var err error
	a.Client, err = api.NewClient(api.ClientConfig{Address: "unix:" + a.Socket})
	return a, err
}

// Top returns the directory that holds the agent's persistent files.
func (a *Agent) Top() string { return a.top }

// Data returns the data directory.
func (a *Agent) Data() string { return filepath.Join(a.top, "data") }

// Libraries returns the parent directory of the agent's library folders. See Config.Libraries.
func (a *Agent) Libraries() string { return filepath.Join(a.top, "libraries") }

// Own returns the flags that identify this node to offline commands such as usher init.
func (a *Agent) Own() []string {
	return []string{"--data-dir", a.Data(), "--name", a.Name, "--bind", a.Addr, "--advertise", a.Addr}
}

// Become switches the agent to another binary, effective at its next start.
func (a *Agent) Become(binary string) {
	a.binary, a.Args[len(a.Enter)] = binary, binary
}

// Rejoin makes the next start join a cluster with a token; the data directory has to be empty.
func (a *Agent) Rejoin(token string, through ...*Agent) {
	var at []string
	for _, o := range through {
		at = append(at, o.Addr)
	}
	a.Next([]string{"USHER_JOIN_TOKEN=" + token, "USHER_JOIN=" + strings.Join(at, ",")}, nil)
}

// Answer holds a command's output and exit code.
type Answer struct {
	Line     string // the command line
	Out, Err string
	Status   int // exit code
}

// Usher runs an usher command against the agent and waits for it. A non-zero exit code is not an error.
func (a *Agent) Usher(ctx context.Context, args ...string) (Answer, error) {
	line := slices.Concat(a.Enter, []string{a.binary}, args)
	cmd := exec.CommandContext(ctx, line[0], line[1:]...)
	cmd.Env = append(append(plainEnv(), a.Env...), "USHER_ADDRESS=unix:"+a.Socket)
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errs
	err := cmd.Run()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		return Answer{}, fmt.Errorf("usher %s on %s: %w", strings.Join(args, " "), a.Name, err)
	}
	return Answer{"usher " + strings.Join(args, " "), out.String(), errs.String(), cmd.ProcessState.ExitCode()}, ctx.Err()
}

// Cluster is a set of agents, with the secrets that usher init printed.
type Cluster struct {
	Agents                        []*Agent
	Pace                          func(started int) error // if set, Join calls it after it has started each agent
	Token, JoinToken, RecoveryKey string
}

// Open starts a cluster on loopback and waits until it is healthy.
func Open(ctx context.Context, cfg Config) (*Cluster, error) {
	c, err := New(ctx, cfg)
	if err != nil {
		return nil, err
	}
	if err := c.Gather(ctx); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// New creates agents on loopback without starting or joining them.
func New(ctx context.Context, cfg Config) (*Cluster, error) {
	ports, err := FreePorts(ctx, 3*cfg.Nodes)
	if err != nil {
		return nil, err
	}
	c := &Cluster{}
	for i := range cfg.Nodes {
		engine := "none"
		if i < len(cfg.Engines) {
			engine = cfg.Engines[i]
		}
		a, err := NewAgent(cfg, fmt.Sprintf("n%d", i+1), engine, Place{Addr: ports[3*i], API: ports[3*i+1], Door: ports[3*i+2]})
		if err != nil {
			return nil, err
		}
		c.Agents = append(c.Agents, a)
	}
	return c, nil
}

// Gather joins the agents into a cluster and waits until it is healthy.
func (c *Cluster) Gather(ctx context.Context) error {
	if err := c.Join(ctx); err != nil {
		return err
	}
	return c.Whole(ctx, startWithin)
}

// tokenUses is how many nodes can join with the token that usher init prints.
const tokenUses = 10

// Join forms the cluster as an operator would: it runs usher init on the first agent, and starts the others together with the join
// token. If they exceed that token's uses, it creates another. It does not wait for them to join.
func (c *Cluster) Join(ctx context.Context) error {
	first := c.Agents[0]
	made, err := first.Usher(ctx, append([]string{"init", "--output", "json"}, first.Own()...)...)
	if err != nil {
		return err
	}
	var said struct {
		AdminToken  string `json:"admin_token"`
		JoinToken   string `json:"join_token"`
		RecoveryKey string `json:"recovery_key"`
	}
	if err := json.Unmarshal([]byte(made.Out), &said); err != nil {
		return fmt.Errorf("read what usher init printed: %w: %s", err, made.Err)
	}
	c.Token, c.JoinToken, c.RecoveryKey = said.AdminToken, said.JoinToken, said.RecoveryKey
	for i, a := range c.Agents {
		if i > 0 {
			a.Rejoin(c.JoinToken, first)
		}
		if err := a.Start(); err != nil {
			return err
		}
		// The other agents can join only after the first one has become the leader.
		if i == 0 && len(c.Agents) > 1 {
			if err := (&Cluster{Agents: c.Agents[:1]}).Whole(ctx, startWithin); err != nil {
				return err
			}
		}
		// The join token from usher init allows too few uses for this many agents, so create another.
		if i == 0 && len(c.Agents) > tokenUses {
			token, err := first.Client.CreateJoinToken(ctx, api.JoinTokenSpec{Uses: len(c.Agents)})
			if err != nil {
				return fmt.Errorf("make a join token: %w", err)
			}
			c.JoinToken = token.Token
		}
		if c.Pace != nil {
			if err := c.Pace(i + 1); err != nil {
				return err
			}
		}
	}
	return nil
}

// Alive waits until each agent sees all of them alive, and no others, and they agree on the central node.
func (c *Cluster) Alive(ctx context.Context, limit time.Duration) error {
	return Until(ctx, limit, "all agents see each other", func(ctx context.Context) error {
		for _, a := range c.Agents {
			ask, cancel := context.WithTimeout(ctx, askWithin)
			s, err := a.Client.Status(ask, api.Stale())
			cancel()
			switch {
			case err != nil:
				return fmt.Errorf("%s: %w; end of its log: %s", a.Name, err, a.Words())
			case !s.Quorum:
				return fmt.Errorf("%s has no quorum", a.Name)
			case s.Counts.NodesAlive != len(c.Agents):
				return fmt.Errorf("%s sees %d nodes alive, not %d", a.Name, s.Counts.NodesAlive, len(c.Agents))
			}
		}
		_, err := c.agreed(ctx)
		return err
	})
}

// votersOf returns the number of voters for a cluster size: the largest odd number up to five, except that two nodes both vote.
func votersOf(nodes int) int {
	if nodes <= 2 {
		return nodes
	}
	return min(5, nodes-(nodes+1)%2)
}

// Whole waits until the cluster is healthy: every agent sees all voters and engines, all agree on the central node, and all have
// reached the highest revision that the first successful poll found.
func (c *Cluster) Whole(ctx context.Context, limit time.Duration) error {
	engines, want := 0, uint64(0)
	for _, a := range c.Agents {
		engines += a.engines
	}
	return Until(ctx, limit, "the cluster is healthy", func(ctx context.Context) error {
		var behind error
		most := want
		for _, a := range c.Agents {
			index, err := c.well(ctx, a, engines)
			if err != nil {
				return err
			}
			if most = max(most, index); index < want {
				behind = fmt.Errorf("%s is at revision %d, want %d", a.Name, index, want)
			}
		}
		// The first healthy poll only fixes the revision to reach. A target that kept moving might never be met under load.
		if want == 0 {
			want = most
			return errors.New("the agents have only just become healthy")
		}
		_, err := c.agreed(ctx)
		return errors.Join(behind, err)
	})
}

// well returns the agent's revision, or an error unless it sees a quorum, all voters and all engines.
func (c *Cluster) well(ctx context.Context, a *Agent, engines int) (index uint64, err error) {
	voters := votersOf(len(c.Agents))
	if !a.Running() {
		return 0, fmt.Errorf("%s is not running; end of its log: %s", a.Name, a.Words())
	}
	ctx, cancel := context.WithTimeout(ctx, askWithin)
	defer cancel()
	s, err := a.Client.Status(ctx, api.Stale())
	switch {
	case err != nil:
		return 0, fmt.Errorf("%s: %w; end of its log: %s", a.Name, err, a.Words())
	case !s.Quorum:
		return 0, fmt.Errorf("%s has no quorum", a.Name)
	case s.Servers.Voters != voters, s.Servers.Reachable != s.Servers.Voters:
		return 0, fmt.Errorf("%s reaches %d of %d voters, want %d", a.Name, s.Servers.Reachable, s.Servers.Voters, voters)
	case s.Counts.EnginesHealthy != engines:
		return 0, fmt.Errorf("%s knows of %d healthy engines, not %d", a.Name, s.Counts.EnginesHealthy, engines)
	}
	for _, r := range append(s.Raft.Voters, s.Raft.Nonvoters...) {
		if c.find(r.Name) < 0 {
			return 0, fmt.Errorf("%s does not know the name of %s yet", a.Name, r.ID)
		}
	}
	return s.Index, nil
}

func (c *Cluster) find(name string) int {
	return slices.IndexFunc(c.Agents, func(a *Agent) bool { return a.Name == name })
}

// Leader waits until the running agents, other than those in except, agree on a central node among them, and returns its index.
func (c *Cluster) Leader(ctx context.Context, except ...int) (at int, err error) {
	err = Until(ctx, startWithin, "the agents agree on a central node", func(ctx context.Context) (err error) {
		at, err = c.agreed(ctx, except...)
		return err
	})
	return at, err
}

var errNobodyLeads = errors.New("no central node is known")

// agreed returns the index of the central node, or an error unless all running agents other than those in except name the same one.
func (c *Cluster) agreed(ctx context.Context, except ...int) (int, error) {
	found := -1
	for i, a := range c.Agents {
		if slices.Contains(except, i) || !a.Running() {
			continue
		}
		ask, cancel := context.WithTimeout(ctx, askWithin)
		now, err := a.Client.Central(ask, api.Stale())
		cancel()
		if err != nil {
			return -1, err
		}
		if now.Node == nil || !now.Quorum {
			return -1, errNobodyLeads
		}
		at := c.find(now.Node.Name)
		if at < 0 || found >= 0 && at != found {
			return -1, fmt.Errorf("%s says that %s leads, others do not", a.Name, now.Node.Name)
		}
		found = at
	}
	if found < 0 || !c.Agents[found].Running() {
		return -1, errNobodyLeads
	}
	if slices.Contains(except, found) {
		return -1, fmt.Errorf("%s is still reported as the central node", c.Agents[found].Name)
	}
	return found, nil
}

// PIDs returns the process IDs of the running agents.
func (c *Cluster) PIDs() []int {
	var out []int
	for _, a := range c.Agents {
		if pid := a.PID(); pid != 0 {
			out = append(out, pid)
		}
	}
	return out
}

// Close stops all agents and keeps their directories.
func (c *Cluster) Close() error {
	errs := make(chan error, len(c.Agents))
	for _, a := range c.Agents {
		a.Client.Close()
		go func() { errs <- a.Stop(context.Background()) }()
	}
	var err error
	for range c.Agents {
		err = errors.Join(err, <-errs)
	}
	return err
}

// Finals waits until all agents show the same settings, and returns the values of the written keys and the revision. All writers
// must be stopped.
func (c *Cluster) Finals(ctx context.Context) (final []Final, revision uint64, err error) {
	var all api.List[api.Setting]
	err = Until(ctx, startWithin, "all agents show the same settings", func(ctx context.Context) error {
		// This read is linearizable, so it includes every acknowledged write.
		if all, err = api.All(ctx, c.Agents[0].Client.Settings); err != nil {
			return err
		}
		for _, a := range c.Agents[1:] {
			got, err := api.All(ctx, a.Client.Settings, api.Stale())
			if err != nil {
				return err
			}
			if got.Revision != all.Revision || !slices.EqualFunc(got.Items, all.Items, func(a, b api.Setting) bool {
				return a.Key == b.Key && a.Value == b.Value && a.Modified == b.Modified
			}) {
				return fmt.Errorf("%s shows revision %d, %s %d, or they differ", a.Name, got.Revision, c.Agents[0].Name, all.Revision)
			}
		}
		return nil
	})
	if err != nil {
		return nil, 0, err
	}
	final = make([]Final, Keys)
	for k := range final {
		i := slices.IndexFunc(all.Items, func(s api.Setting) bool { return s.Key == Setting(k) })
		if i < 0 {
			return nil, 0, fmt.Errorf("%s is missing", Setting(k))
		}
		if final[k].Seq, err = SeqOf(k, all.Items[i].Value); err != nil {
			return nil, 0, err
		}
		final[k].Version = all.Items[i].Modified
	}
	return final, all.Revision, nil
}

// KnowUsers makes the doors trust X-Forwarded-User from loopback, and applies license unless it is empty. Anonymous users are still
// admitted. It waits until every agent has the changes.
func (c *Cluster) KnowUsers(ctx context.Context, license string) error {
	client := c.Agents[0].Client
	settings := [][2]string{{"sign_in.access", "open"}, {"user.source", "header"}, {"door.trusted_networks", "127.0.0.0/8"}}
	if _, err := client.Setting(ctx, "sign_in.access"); err != nil && strings.Contains(err.Error(), "there is no setting") {
		settings = settings[1:] // The first release lacks it.
	}

	for _, s := range settings {
		if _, err := client.SetSetting(ctx, s[0], s[1]); err != nil {
			return fmt.Errorf("set %s: %w", s[0], err)
		}
	}
	if license != "" {
		if _, err := client.ApplyLicense(ctx, api.LicenseSpec{Text: license}, api.IfAbsent()); err != nil {
			return fmt.Errorf("apply the license: %w", err)
		}
	}
	return c.Whole(ctx, startWithin)
}

// Conn returns a lightweight connection to the agent's admin API. It uses TCP and the token, or the Unix socket if the TCP listener
// is off.
func (a *Agent) Conn(token string, timeout time.Duration) *Conn {
	if a.API == "off" {
		return NewConn(a.Socket, "", timeout)
	}
	return NewConn(a.API, token, timeout)
}
