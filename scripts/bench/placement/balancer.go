//go:build linux

package placement

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/scripts/kit/cluster"
)

// The balancers, in the order of the table's columns.
const (
	usher = iota
	leastconn
	leastconnSingle
	roundrobin
	balancerCount
)

var balancerNames = [balancerCount]string{"usher", "leastconn, 3 proxies", "leastconn, 1 proxy", "roundrobin, 3 proxies"}

// haproxyTemplate takes the address, the algorithm and the probe's path. Its health checks are usher's probes, and "option persist"
// keeps existing sessions on an engine that fails them, as usher does.
const haproxyTemplate = `global
    maxconn 2000
    nbthread 1
defaults
    mode http
    timeout connect 5s
    timeout client 5m
    timeout server 5m
    timeout check 2s
    http-reuse always
listen door
    bind %s
    balance %s
    cookie engine insert indirect nocache
    option persist
    option httpchk GET %s
    http-check expect status 100-499
    default-server check inter 2s fall 3 rise 2
`

// deployment is one balancer with its own engines, for one trial.
type deployment struct {
	trial
	balancer  int
	doors     []string
	engines   []*engine
	processes []*cluster.Process
}

// open starts the engines and the balancer, with their files in dir. The caller must close the deployment even after an error.
func (b *benchmark) open(ctx context.Context, s *deployment, dir string, late *durations) error {
	host := "127.0.0.1"
	if s.shared {
		host = b.sharedHost
	}
	for i := range engineCount {
		// The slow engine changes with the seed, so that no balancer gains from the order of its engines or doors.
		speed, slow := 1.0, i == s.seed%engineCount
		if slow {
			speed = s.speed
		}
		e, err := startEngine(ctx, host, speed, s.workers, slow && s.reports, late)
		if err != nil {
			return err
		}
		s.engines = append(s.engines, e)
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	switch s.balancer {
	case usher:
		return b.startUsher(ctx, s, dir)
	case leastconn:
		return b.startHAProxy(ctx, s, dir, "leastconn", doorCount)
	case leastconnSingle:
		return b.startHAProxy(ctx, s, dir, "leastconn", 1)
	}
	return b.startHAProxy(ctx, s, dir, "roundrobin", doorCount)
}

func (b *benchmark) startUsher(ctx context.Context, s *deployment, dir string) error {
	cfg := cluster.Config{Binary: b.Binary, Dir: dir, Nodes: engineCount}
	if s.shared { // The empty entries avoid --engine none, with which a node refuses shared engines too.
		cfg.Nodes, cfg.Engines = doorCount, make([]string, doorCount)
	} else {
		for _, e := range s.engines {
			cfg.Engines = append(cfg.Engines, "bench=http://"+e.address)
		}
	}
	c, err := cluster.Open(ctx, cfg)
	if err != nil {
		return err
	}
	for _, a := range c.Agents {
		defer a.Client.Close()
		s.processes, s.doors = append(s.processes, a.Process), append(s.doors, a.Door)
	}
	s.doors = s.doors[:doorCount]
	if s.shared {
		return shareEngines(ctx, c, s.engines)
	}

	// Select the driver "usher", which uses the load that an engine reports. All engines share this process, so its CPU use says nothing
	// about any of them. Older builds lack the setting.
	const driver = "engine.driver"
	client := c.Agents[0].Client
	settings, err := client.Settings(ctx)
	if err == nil && slices.ContainsFunc(settings.Items, func(s api.Setting) bool { return s.Key == driver }) {
		_, err = client.SetSetting(ctx, driver, "usher")
		b.driverSet.Store(true)
	}
	if err != nil {
		return fmt.Errorf("set %s: %w", driver, err)
	}
	return nil
}

// shareEngines adds an application with the engines' URLs, and waits until every door finds them healthy.
func shareEngines(ctx context.Context, c *cluster.Cluster, engines []*engine) error {
	spec := api.ApplicationSpec{Hosts: []string{"127.0.0.1"}}
	for _, e := range engines {
		spec.EngineURLs = append(spec.EngineURLs, "http://"+e.address)
	}
	if _, err := c.Agents[0].Client.PutApplication(ctx, "bench", spec); err != nil {
		return fmt.Errorf("add the shared engines: %w", err)
	}
	return awaitHealthy(ctx, c, len(engines))
}

// awaitHealthy waits until every door finds the given number of engines healthy.
func awaitHealthy(ctx context.Context, c *cluster.Cluster, engines int) error {
	return cluster.Until(ctx, responseTimeout, "the shared engines are healthy", func(ctx context.Context) error {
		for _, a := range c.Agents {
			status, err := a.Client.Status(ctx, api.Stale())
			if err != nil {
				return err
			}
			if status.Counts.EnginesHealthy != engines {
				return fmt.Errorf("%s knows of %d healthy engines, not %d", a.Name, status.Counts.EnginesHealthy, engines)
			}
		}
		return nil
	})
}

func (b *benchmark) startHAProxy(ctx context.Context, s *deployment, dir, algorithm string, proxies int) (err error) {
	if s.doors, err = cluster.FreePorts(ctx, proxies); err != nil {
		return err
	}

	var engines []string
	for _, e := range s.engines {
		engines = append(engines, e.address)
	}

	for i, door := range s.doors {
		file := filepath.Join(dir, fmt.Sprintf("haproxy%d.cfg", i))
		p, err := b.runHAProxy(ctx, file, haproxyConfig(door, algorithm, "/", engines, len(engines)), door)
		if err != nil {
			return err
		}
		s.processes = append(s.processes, p)
	}
	return nil
}

// haproxyConfig returns a configuration in which only the first inUse servers are enabled.
func haproxyConfig(door, algorithm, probe string, servers []string, inUse int) []byte {
	config := fmt.Appendf(nil, haproxyTemplate, door, algorithm, probe)
	for n, address := range servers {
		state := "enabled"
		if n >= inUse {
			state = "disabled"
		}
		config = fmt.Appendf(config, "    server e%d %s cookie e%[1]d %[3]s\n", n, address, state)
	}
	return config
}

// runHAProxy writes config to file, starts HAProxy with it, and waits until door accepts connections.
func (b *benchmark) runHAProxy(ctx context.Context, file string, config []byte, door string) (*cluster.Process, error) {
	if err := os.WriteFile(file, config, 0o600); err != nil {
		return nil, err
	}

	p := &cluster.Process{Name: "haproxy", Args: []string{b.haproxy, "-db", "-f", file}, Log: file + ".log",
		Env: []string{"LD_LIBRARY_PATH=" + b.libraries}}
	return p, p.StartAt(ctx, door)
}

func (s *deployment) close() (err error) {
	for _, p := range s.processes {
		err = errors.Join(err, p.Kill(context.Background()))
	}
	for _, e := range s.engines {
		err = errors.Join(err, e.server.Close())
	}
	return err
}

func (s *deployment) String() string {
	return fmt.Sprintf("%s, seed %d, %s", s.name, s.seed, balancerNames[s.balancer])
}
