package demo

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// DevAgent is this process's place in the user's development cluster, which usher agent --dev runs. Unlike the demo, that cluster has no
// supervisor. Its agents agree through locks, which the operating system releases however a process ends:
//
//	DIR/LOCK               held while an agent takes or gives up a place, and by the first until it has added the documents
//	DIR/dev-1/LOCK         held while the agent runs; a place whose lock is free belongs to a killed agent
//	DIR/dev-1/usher.yaml   records its ports
//	DIR/dev-1/data         its data directory, with the admin socket through which the next agent gets a join token
type DevAgent struct {
	Config config.Config

	p         *command.Program
	dir       command.DevDir
	name      string
	dirLock   *pki.Lock // nil while it is not held
	placeLock *pki.Lock
	isFirst   bool
	isMember  bool
	isFound   bool // commands find it without USHER_ADDRESS
}

// DevLeaveTimeout limits how long a development agent tries to leave its cluster.
const DevLeaveTimeout = 10 * time.Second

// OpenDevAgent takes a place in the development cluster, which it creates or joins if necessary. The caller must call Close.
func OpenDevAgent(ctx context.Context, p *command.Program, c *cli.Context) (*DevAgent, error) {
	if err := checkDevFlags(c); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, demoStartTimeout, command.Failed("resume or stop the other development agents",
		"the development cluster did not admit this agent within %s", demoStartTimeout))
	defer cancel()
	d := &DevAgent{p: p, dir: p.DevDir, isFound: p.MayUseDevAgent(c)}
	err := d.takePlace(ctx, c)
	if err == nil {
		err = d.becomeMember(ctx)
	}
	if ctx.Err() != nil { // even after a success, because the signal has been consumed
		err = context.Cause(ctx)
	}
	if err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}

// checkDevFlags refuses the flags that could point a development agent at a real node's files, ports or cluster.
func checkDevFlags(c *cli.Context) error {
	for _, flag := range c.LocalFlagNames() {
		if !slices.Contains([]string{"dev", "join", "log-level", "log-format", "program"}, flag) {
			return command.Usage("omit one of them; --dev accepts only --join, --log-level, --log-format and --program",
				"--%s cannot be combined with --dev, which chooses the name, ports, directory and engine itself", flag)
		}
	}
	for _, address := range c.StringSlice("join") {
		host, _ := splitJoin(address)
		if ip, _ := netip.ParseAddr(host); host != "localhost" && !ip.IsLoopback() {
			return command.Usage("use --join 127.0.0.1, or omit --dev to join a real cluster",
				"--join %q: a development agent joins only others on this machine", address)
		}
	}
	return nil
}

// splitJoin splits a join address. The port is "" if it has none.
func splitJoin(address string) (host, port string) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return strings.Trim(address, "[]"), ""
	}
	return host, port
}

// checkJoin fails unless the join addresses mean the development cluster. Without a port, an address means any of its agents, because
// the first may have been killed, or have had to avoid the usual port.
func checkJoin(addresses []string, places []devPlace) error {
	for _, address := range addresses {
		if !anyRunning(places) {
			return command.Failed("start the first one with usher agent --dev", "this user has no development agent to join")
		}
		_, port := splitJoin(address)
		hasPort := func(p devPlace) bool { return strconv.Itoa(p.ports.cluster) == port }
		if port != "" && !slices.ContainsFunc(places, hasPort) {
			return command.Failed("use --join 127.0.0.1, or omit --dev to join a real cluster",
				"%s is not the cluster port of one of this user's development agents", address)
		}
	}
	return nil
}

// becomeMember creates or joins the cluster, unless the data directory has a node that is still a member. Such a node simply starts
// again, which needs no quorum.
func (d *DevAgent) becomeMember(ctx context.Context) error {
	if d.isFirst {
		_, err := setup.Init(ctx, d.Config, "dev", d.p.Now)
		return err
	}
	d.unlockDir() // The agents that would restore the quorum must be able to start meanwhile.
	progress := d.p.NewProgress()
	defer progress.Done()
	for {
		err := d.join(ctx)
		if err == nil || errors.Is(err, config.ErrPermanent) {
			return err
		}
		progress.Show("waiting for the other agents: %v", err)
		if err := pause(ctx); err != nil {
			return err
		}
	}
}

func (d *DevAgent) join(ctx context.Context) error {
	other := d.dir.Find(ctx)
	if other == "" && d.isMember {
		return nil
	} else if other == "" {
		return errors.New("none responds")
	}
	c, err := d.dir.Client(other)
	if err != nil {
		return err
	}
	defer c.Close()
	members, err := c.Nodes(ctx, api.Stale())
	if err != nil {
		return err
	}
	spec := api.JoinTokenSpec{Uses: 1, TTL: api.Duration(demoStartTimeout)}
	if slices.ContainsFunc(members.Items, func(n api.Node) bool { return n.Name == d.name }) {
		if d.isMember {
			return nil
		}
		spec.Replace = d.name // Its predecessor was killed while it joined.
	}
	token, err := c.CreateJoinToken(ctx, spec)
	if err != nil {
		return err
	}
	if err := os.RemoveAll(d.Config.DataDir); err != nil {
		return err
	}
	d.Config.Cluster.Join = token.Contacts
	_, err = setup.Join(ctx, d.Config, setup.JoinOptions{Token: token.Token, Now: d.p.Now, Version: d.p.Build.Version})
	d.isMember = err == nil
	return err
}

// Announce must be called once the agent is ready. It gives a new cluster the demo's documents, and prints the agent's addresses.
func (d *DevAgent) Announce(ctx context.Context) error {
	c, err := d.dir.Client(d.name)
	if err != nil {
		return err
	}
	defer c.Close()
	awaitVoters(ctx, c)
	if d.isFirst {
		defer d.unlockDir()
		quiet := *d.p
		quiet.Stderr = io.Discard // A status line would garble the log.
		if err := fillCluster(ctx, &quiet, c, d.dir.Home(d.name)); err != nil {
			return err
		}
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	var o output.Printer
	o.Line("\nThe development agent %s is ready, as process %d. Ctrl-C removes it and its data.\n", d.name, os.Getpid())
	o.Facts(
		"door", "http://"+d.Config.Door.Listen+"/doc/sales",
		"cluster port", d.Config.Cluster.Bind,
		"add an agent", devJoinCommand,
		"before commands, run", d.envCommand(),
		"list the agents", "usher members",
		"the whole log", "usher node log "+d.name,
	)
	_, err = fmt.Fprintln(d.p.Stdout, o.String())
	return err
}

// envCommand returns the command that points a terminal at this agent, or "" if commands find it anyway.
func (d *DevAgent) envCommand() string {
	if d.isFound {
		return ""
	}
	return exportCommand(d.p, "USHER_ADDRESS", d.dir.Address(d.name))
}

// awaitVoters waits a while until the cluster has all the voters that it can have. Only then can it do without its first agent.
func awaitVoters(ctx context.Context, c *api.Client) {
	ctx, cancel := context.WithTimeout(ctx, votersTimeout)
	defer cancel()
	for {
		s, err := c.Status(ctx, api.Stale())
		complete := err == nil && s.Servers.Voters >= votersOf(s.Counts.Nodes)
		if complete || pause(ctx) != nil {
			return
		}
	}
}

const devJoinCommand = "usher agent --dev --join 127.0.0.1"

// Leave removes the running agent from its cluster, unless it is the last one. If that fails, Close keeps its files for a successor.
func (d *DevAgent) Leave(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, DevLeaveTimeout)
	defer cancel()
	fmt.Fprintf(d.p.Stdout, "%s leaves the cluster\n", d.name)
	others, err := d.lockDir(ctx)
	if err != nil || !anyRunning(others) {
		return err
	}
	c, err := d.dir.Client(d.name)
	if err != nil {
		return err
	}
	defer c.Close()
	abandon := api.OnlyCopies(api.FilesAbandon) // A development agent's data ends with it, and a killed one cannot be asked about it.
	// Killed agents go first, because they would otherwise cost the remaining ones their quorum.
	for _, other := range others {
		if other.running {
			continue
		}
		if err := c.RemoveNode(ctx, other.name, false, abandon); err != nil && !command.IsCode(err, api.CodeNotFound) {
			return err
		}
		if err := os.RemoveAll(d.dir.Home(other.name)); err != nil {
			return err
		}
	}
	awaitVoters(ctx, c)
	if err := c.RemoveNode(ctx, d.name, false, abandon); err != nil && !command.IsCode(err, api.CodeRemoved) {
		return err
	}
	d.Removed()
	return nil
}

// Removed records that the agent is no longer a member, so that Close deletes its files.
func (d *DevAgent) Removed() { d.isMember = false }
