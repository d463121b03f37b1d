//go:build linux

package main

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ushercluster/usher/scripts/kit/cluster"
)

// consulServers is the highest number of servers in a Consul cluster, like that of usher's voters. Further agents are clients.
const consulServers = 5

// describeConsul returns a line for a report: Consul's version, or why it is skipped.
func describeConsul(ctx context.Context, binary string) (fact string, found bool) {
	version, err := exec.CommandContext(ctx, binary, "version").Output()
	if err != nil {
		return "SKIPPED: the comparison with Consul: " + err.Error(), false
	}
	fact, _, _ = strings.Cut(string(version), "\n")
	return fact, true
}

// consulCluster is a set of Consul agents on loopback.
type consulCluster struct {
	processes []*cluster.Process
	apis      []string
	token     string
}

// newConsul creates n agents without starting them.
func newConsul(ctx context.Context, binary, dir string, n int) (*consulCluster, error) {
	const portsEach = 3 // HTTP, gossip and Raft
	const offline = `disable_update_check = true
		reporting { license { enabled = false } }
		ports { dns = -1, serf_wan = -1, grpc = -1, grpc_tls = -1 }`

	addrs, err := cluster.FreePorts(ctx, portsEach*n)
	if err != nil {
		return nil, err
	}
	port := func(node, kind int) string { _, p, _ := net.SplitHostPort(addrs[portsEach*node+kind]); return p }
	c := &consulCluster{}
	for i := range n {
		name := fmt.Sprintf("c%d", i+1)
		p := &cluster.Process{Name: name, Log: filepath.Join(dir, name+".log"), Args: []string{
			binary, "agent", "-node", name, "-data-dir", filepath.Join(dir, name), "-log-level", "warn",
			"-bind", "127.0.0.1", "-client", "127.0.0.1", "-hcl", offline,
			"-http-port", port(i, 0), "-serf-lan-port", port(i, 1), "-server-port", port(i, 2),
			"-retry-join", addrs[1], "-retry-interval", "100ms", // short, because the first agent may not be listening yet
		}}
		if i < consulServers {
			p.Args = append(p.Args, "-server", "-bootstrap-expect", fmt.Sprint(min(n, consulServers)))
		}
		c.processes, c.apis = append(c.processes, p), append(c.apis, addrs[portsEach*i])
	}
	return c, nil
}

// configureForProduction turns on what usher always has: mutual TLS, encrypted gossip and access control. It also selects the fastest
// Raft timing, because with the default one the first election alone takes five to ten seconds.
func (c *consulCluster) configureForProduction(ctx context.Context, binary, dir string) error {
	for _, args := range []string{"tls ca create", "tls cert create -server"} {
		cmd := exec.CommandContext(ctx, binary, strings.Fields(args)...)
		cmd.Dir = dir
		out, err := cmd.CombinedOutput()
		if err != nil {
			return fmt.Errorf("consul %s: %w: %s", args, err, out)
		}
	}

	c.token = rand.Text()
	config := fmt.Sprintf(`tls {
			internal_rpc {
				ca_file = "%[1]s/consul-agent-ca.pem"
				cert_file = "%[1]s/dc1-server-consul-0.pem"
				key_file = "%[1]s/dc1-server-consul-0-key.pem"
				verify_incoming = true
				verify_outgoing = true
				verify_server_hostname = true
			}
		}
		encrypt = %[2]q
		performance { raft_multiplier = 1 }
		limits { rpc_max_conns_per_client = 0 } # all agents have the same address
		acl { enabled = true, default_policy = "deny", tokens { initial_management = %[3]q, agent = %[3]q } }`,
		dir, base64.StdEncoding.EncodeToString([]byte(rand.Text()[:16])), c.token)

	for _, p := range c.processes {
		p.Args = append(p.Args, "-hcl", config)
	}
	return nil
}

func (c *consulCluster) ask(node int, method, path, body string) ([]byte, error) {
	req, err := http.NewRequest(method, "http://"+c.apis[node]+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("X-Consul-Token", c.token)
	req.Close = true
	resp, err := (&http.Client{Timeout: stallWriteLimit}).Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(io.LimitReader(resp.Body, 1<<20))
	if err == nil && resp.StatusCode != http.StatusOK {
		return nil, &cluster.StatusError{Status: resp.StatusCode, Body: string(text)}
	}
	return text, err
}

func (c *consulCluster) write(node, seq int) error {
	_, err := c.ask(node, http.MethodPut, "/v1/kv/bench", fmt.Sprint(seq))
	return err
}

// alive returns the number of agents that a node lists as alive. Consul's list includes suspect agents among them.
func (c *consulCluster) alive(node int) (int, error) {
	const statusAlive = 1
	type member struct{ Status int }
	body, err := c.ask(node, http.MethodGet, "/v1/agent/members", "")
	if err != nil {
		return 0, err
	}
	var members []member
	err = json.Unmarshal(body, &members)
	return len(slices.DeleteFunc(members, func(m member) bool { return m.Status != statusAlive })), err
}

// voters returns the number of voters in a server's own Raft configuration.
func (c *consulCluster) voters(node int) (int, error) {
	type server struct{ Voter bool }
	body, err := c.ask(node, http.MethodGet, "/v1/operator/raft/configuration?stale", "")
	if err != nil {
		return 0, err
	}

	var raft struct{ Servers []server }
	err = json.Unmarshal(body, &raft)
	return len(slices.DeleteFunc(raft.Servers, func(s server) bool { return !s.Voter })), err
}

// onConsul starts three Consul servers with their default timing, calls do, and stops them. It fails if one of them has crashed.
func onConsul(ctx context.Context, binary, dir string, do func(trialTarget) error) (err error) {
	c, err := newConsul(ctx, binary, dir, stallNodes)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, killAll(ctx, c.processes)) }()
	if err := startAll(c.processes); err != nil {
		return err
	}
	for i, p := range c.processes {
		if err := cluster.Until(ctx, whole, "Consul accepts a write", func(context.Context) error { return c.write(i, 0) }); err != nil {
			return fmt.Errorf("%w; end of its log:\n%s", err, p.Words())
		}
	}

	t := trialTarget{processes: c.processes, write: c.write}
	return errors.Join(do(t), t.checkRunning())
}
