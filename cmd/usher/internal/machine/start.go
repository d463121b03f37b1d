package machine

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os/exec"
	"runtime"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/admin/doctor/examiner"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/base/ipc"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/cmd/usher/internal/platform"
	"github.com/ushercluster/usher/cmd/usher/internal/service"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	appsUnit       = "usher-apps"
	managerTimeout = 3 * time.Minute // longer than a unit may take to stop and start
	healthTimeout  = time.Minute
	gossipPolls    = 5
)

func startFlag() cli.Flag {
	return command.BoolFlag("start", "enable and start the service, and wait until the node is healthy; the node's name and addresses "+
		"are saved in its configuration")
}

func appsFlag() cli.Flag {
	return command.BoolFlag("apps", "start the service with the engine for apps, which lets the cluster's authors run code on this machine")
}

func (h *Host) serviceCommand() *cli.Command {
	c := service.Command(h.Program)
	c.Usage = "start the service, or install it on Windows"
	c.Subcommands = append([]*cli.Command{{
		Name: "start", Usage: "enable and start the service of a machine that is already a node",
		Description: "Does what --start does for usher init and usher join, but does not wait for a quorum, because other nodes may " +
			"start later. A running agent is not restarted. Libraries that the node has kept in its data directory move to " +
			agent.SharedLibraryDir + ".",
		Flags: []cli.Flag{appsFlag()}, Action: h.serviceStart,
	}}, c.Subcommands...)
	return c
}

func (h *Host) serviceStart(c *cli.Context) error {
	if err := command.Exactly(0).Check(c); err != nil {
		return err
	}
	cfg, err := NodeConfig(h.Program, c)
	if err != nil {
		return err
	}
	if has, err := h.Node.HasIdentity(cfg.DataDir); err != nil {
		return err
	} else if !has {
		return command.Permanent("create a cluster with usher init --start, or join one with usher join --start HOST; "+
			"to keep a node that you started by hand, see docs/reference/install.md#from-a-shell-to-the-service",
			"there is no node in %s", cfg.DataDir)
	}
	if !h.isService(c) {
		return command.Failed("run the agent with "+h.startCommand(c), "this node is not installed as a service")
	}
	s, err := h.planStart(c, cfg, false)
	if err == nil {
		err = s.run(c.Context)
	}
	if err != nil {
		return err
	}
	return h.Emit(c, s.status, s.print)
}

// starter enables and starts the services of the node on this machine.
type starter struct {
	*Host
	cfg                config.Config
	isNew, withApps    bool
	nodeFile, appsFile fileEdit
	domain             *domain    // nil without init --domain
	hasAppsHost        bool       // the cluster has the application for apps
	status             api.Status // set by run, unless the agent has no socket
}

// planIfAsked is planStart for init and join. It returns nil if the command does not ask for a start, or if there is no service.
func (h *Host) planIfAsked(c *cli.Context, cfg config.Config, isNew bool) (*starter, error) {
	if c.Bool("apps") || c.IsSet("domain") || c.Bool("start") && h.isService(c) {
		return h.planStart(c, cfg, isNew)
	}
	return nil, nil
}

// planStart checks what it can without changing anything, so that init and join can fail before the machine becomes a node.
func (h *Host) planStart(c *cli.Context, cfg config.Config, isNew bool) (s *starter, err error) {
	s = &starter{Host: h, cfg: cfg, isNew: isNew, withApps: c.Bool("apps")}
	if s.withApps && (h.Facts.Windows || !h.isService(c)) {
		return nil, command.Usage("omit it, and run usher engine --apps DIR yourself; see docs/serve/apps.md",
			"--apps works only for a node that is installed as a service of systemd")
	}
	if s.domain, err = h.planDomain(c, cfg); err != nil {
		return nil, err
	}
	given := config.Environment(h.Env)
	maps.Copy(given, config.Flags(command.GivenFlags(c)))
	s.nodeFile, err = planEdit(h.DefaultConfig, func(file []byte) ([]byte, error) { return editNodeFile(file, given, s.withApps) })
	if err == nil && s.withApps {
		s.appsFile, err = planEdit(h.AppsConfig, editAppsFile)
	}
	if err != nil {
		return nil, err
	}
	return s, s.checkPorts(c.Context)
}

// checkPorts fails if another program has a port that a service is about to need.
func (s *starter) checkPorts(ctx context.Context) error {
	type port struct{ what, addr, otherwise string }
	var ports []port
	if s.isNew {
		ports = []port{
			{"the door", s.cfg.Door.Listen, ", or choose another with --door :PORT"},
			{"the cluster port", s.cfg.Cluster.Bind, ", or choose another with --bind :PORT"},
			{"the admin API", s.cfg.API.Listen, ", or set api.listen in " + s.DefaultConfig},
		}
	}
	for _, addr := range []string{":443", ":80"} {
		if s.domain != nil {
			ports = append(ports, port{"HTTPS", addr, ", or omit --domain and set door.https_port and door.http_port"})
		} else if s.isNew && s.withApps && s.isBusy(addr) { // Only the cluster knows whether it needs the port.
			fmt.Fprintf(s.Stderr, "warning: another program listens on %s, which the door needs by default if the apps have HTTPS\n", addr)
		}
	}
	if s.withApps && s.Manage(ctx, "is-active", appsUnit) != nil {
		ports = append(ports, port{"the engine for apps", appsListen, ""})
	}
	for _, p := range ports {
		if s.isBusy(p.addr) {
			return command.Failed("stop the program that is using the port ("+hint.For(s.Facts.Windows).Ports+" shows it)"+p.otherwise,
				"%s needs %s, which is in use; nothing was changed", p.what, p.addr)
		}
	}
	return nil
}

func (s *starter) isBusy(addr string) bool {
	ln, err := s.Listen("tcp", addr)
	if err == nil { // the agent reports other errors itself
		_ = ln.Close()
	}
	return platform.PortBusy(err)
}

// run writes the files, starts the services and waits for them.
func (s *starter) run(ctx context.Context) error {
	ctx, cancel := s.UntilSignal(ctx)
	defer cancel()
	g := s.NewProgress()
	defer g.Done()
	err := s.startUnits(ctx, g)
	if err == nil && s.cfg.API.Socket != "" {
		err = s.await(ctx, g)
	}
	if err == nil {
		return nil
	}
	if s.wasRemoved(ctx) { // The agent has said so only in its log, and another start would fail too.
		return agent.ErrRemoved
	}

	shell, flag := hint.For(s.Facts.Windows), ""
	log := shell.LogTail
	if s.withApps {
		flag, log = " --apps", log+" -u "+appsUnit
	}
	next := fmt.Sprintf("look for the cause with %s%s, then run %[1]susher service start%[3]s", shell.Sudo, log, flag)
	if s.domain != nil {
		next += "; to set up the domain, then " + s.domain.commands()
	}
	return command.Failed(next, "this machine is a node, but its start failed: %w", err)
}

// wasRemoved asks the nodes that this one remembers whether they have removed it.
func (s *starter) wasRemoved(ctx context.Context) bool {
	cfg := s.cfg
	cached, _ := examiner.Remembered(cfg) // Without the cache, only the join addresses are asked.
	for _, n := range cached.Nodes {
		cfg.Cluster.Join = append(cfg.Cluster.Join, n.Addr)
	}
	return s.Node.Compare(ctx, cfg, "", true).Removed
}

func (s *starter) startUnits(ctx context.Context, g *command.Progress) error {
	if err := s.writeEdits(s.nodeFile, s.appsFile); err != nil {
		return err
	}
	if err := s.moveLibraries(ctx, g); err != nil {
		return err
	}
	g.Show("starting the service")
	if err := s.setOldAppsAside(ctx, g); err != nil {
		return err
	}
	var steps [][2]string
	if s.appsFile.changes() { // the engine reads its file only when it starts
		steps = append(steps, [2]string{"stop", appsUnit})
	}
	if s.withApps {
		steps = append(steps, [2]string{"enable", appsUnit}, [2]string{"start", appsUnit})
	}
	for _, step := range append(steps, [2]string{"enable", service.Name}, [2]string{"start", service.Name}) {
		if err := s.Manage(ctx, step[0], step[1]); err != nil {
			return err
		}
	}
	return nil
}

// connect returns a client for this node's agent, whatever cluster the user has logged in to.
func (s *starter) connect() (*api.Client, error) {
	return api.NewClient(api.ClientConfig{Address: ipc.Address(s.cfg.API.Socket), UserAgent: "usher/" + s.Build.Version})
}

// await waits until the agent has the state and the apps engine is healthy. A new node must also have a quorum.
func (s *starter) await(ctx context.Context, g *command.Progress) error {
	client, err := s.connect()
	if err != nil {
		return err
	}
	defer client.Close()
	// The agent may have been running already. An earlier attempt may have changed the file without reloading it.
	reload := !s.isNew && (s.withApps || s.nodeFile.changes())
	ctx, cancel := context.WithTimeout(ctx, healthTimeout)
	defer cancel()
	for polls := 0; ; polls++ {
		if reload {
			var done api.ConfigReload
			if done, err = client.ReloadConfig(ctx); len(done.NeedsRestart) > 0 {
				fmt.Fprintf(s.Stderr, "warning: the agent was running; restart it to apply %s\n", strings.Join(done.NeedsRestart, ", "))
			}
			reload = errors.Is(err, api.ErrUnreachable)
			if err != nil && !reload {
				return fmt.Errorf("reload the configuration: %w", err)
			}
		}
		if !reload {
			// A new node sees the others a moment after it has a quorum. Some may really be down, so that wait is short.
			err = s.check(ctx, client)
			counts := s.status.Counts
			awaitsOthers := s.isNew && counts.NodesAlive != counts.Nodes && polls < gossipPolls
			if err == nil && !awaitsOthers {
				return nil
			}
		}
		g.Show("waiting for the node")
		select {
		case <-time.After(s.Poll):
		case <-ctx.Done():
			return fmt.Errorf("gave up waiting: %w", cmp.Or(err, ctx.Err()))
		}
	}
}

// check fetches the status, and returns the reason why the node is not ready yet.
func (s *starter) check(ctx context.Context, client *api.Client) (err error) {
	if s.status, err = client.Status(ctx, api.Stale()); err != nil {
		return err
	}
	// The status has the address that the door listens on, such as [::]:8080, which no one can open.
	if self, err := client.Node(ctx, string(s.status.Node.ID), api.Stale()); err == nil {
		s.status.Door = cmp.Or(self.Door, s.status.Door)
	}
	if s.status.Counts.Nodes == 0 { // The state would list at least this node.
		return errors.New("the node has not received the cluster's state: the other nodes must be running and able to reach its cluster " +
			"port; if its address is wrong, correct cluster.advertise in " + s.DefaultConfig + " and restart the service")
	}
	if s.isNew && !s.status.Quorum {
		return errors.New("the node has no quorum")
	}
	if !s.withApps || !s.status.Quorum {
		return nil
	}
	_, err = client.Application(ctx, appsEngine)
	s.hasAppsHost = err == nil
	e, err := client.Engine(ctx, peer.MakeEngineID(s.status.Node.ID, appsEngine))
	if err == nil && e.Health != peer.Healthy {
		return fmt.Errorf("the engine for apps is not healthy: %s", e.Error)
	}
	if now, err := client.Status(ctx, api.Stale()); err == nil { // The engine may have become healthy just now.
		s.status.Counts = now.Counts
	}
	return err
}

// print says what works now, and what usually comes next.
func (s *starter) print(o *output.Printer) {
	s.printStatus(o)
	s.printNext(o)
}

func (s *starter) printStatus(o *output.Printer) {
	o.Line("The service is running, and starts with this machine.")
	if s.status.Node.ID == "" {
		return
	}
	n := s.status.Counts
	engines := "none yet"
	if n.Engines > 0 {
		engines = fmt.Sprintf("%d of %d healthy", n.EnginesHealthy-n.EnginesFailing, n.Engines)
	}
	o.Line("")
	o.Facts("nodes", fmt.Sprintf("%d of %d alive", n.NodesAlive, n.Nodes), "engines", engines, "door", s.status.Door)
	if !s.status.Quorum {
		o.Line("\nThe cluster has no quorum until most of its voters are running.")
	}
}

func (s *starter) printNext(o *output.Printer) {
	sudo := hint.For(s.Facts.Windows).Sudo
	switch {
	case s.domain != nil:
		s.domain.printNext(o)
	case s.hasAppsHost:
		o.Line("\nnext: this node now runs the cluster's apps; %susher app list shows them", sudo)
	case s.withApps:
		o.Line("\nnext: deploy a Shiny or Streamlit app. Only the first one needs --host, the name that users will open:\n\n"+
			"  %susher app deploy DIR --host HOST", sudo)
	case s.status.Counts.Engines == 0:
		o.Line("\nnext: serve an application that runs on each node:\n\n  "+
			"%susher application add NAME --host HOST --engine http://127.0.0.1:3000", sudo)
	default:
		o.Line("\nnext: %susher status shows the cluster, and %[1]susher console opens the console", sudo)
	}
}

// manageService applies a verb of systemctl to a service of this machine.
func manageService(ctx context.Context, verb, unit string) error {
	ctx, cancel := context.WithTimeout(ctx, managerTimeout)
	defer cancel()
	if runtime.GOOS == "windows" {
		if verb != "start" { // the installation has enabled the service, and it is the only one
			return nil
		}
		return service.Start(ctx)
	}
	args := []string{verb, unit}
	if verb == "daemon-reload" { // It rereads all units.
		args = args[:1]
	}
	if out, err := exec.CommandContext(ctx, "systemctl", args...).CombinedOutput(); err != nil {
		reason, _, _ := strings.Cut(string(bytes.TrimSpace(out)), "\n")
		return fmt.Errorf("systemctl %s %s: %w: %s", verb, unit, err, reason)
	}
	return nil
}
