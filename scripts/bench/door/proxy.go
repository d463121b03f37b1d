//go:build linux

package door

import (
	"bytes"
	"context"
	"crypto/tls"
	"embed"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"text/template"
	"time"

	"github.com/ushercluster/usher/scripts/kit/cluster"
)

//go:embed peers
var configurations embed.FS

// These names identify the proxies in flags and reports.
const (
	usherName   = "usher"
	oldName     = "old"       // another build of usher
	signedName  = "signed-in" // usher whose users are signed in, and have been granted what they open
	plainName   = "plain"     // usher with the plain workload, as the baseline for another one
	haproxyName = "haproxy"
	nginxName   = "nginx"
	caddyName   = "caddy"
)

var peerNames = [...]string{haproxyName, nginxName, caddyName}

// proxy identifies a proxy under test.
type proxy struct{ name, binary string }

func (p proxy) ours() bool { return !slices.Contains(peerNames[:], p.name) }

// runs returns the workload that p runs while w is measured.
func (p proxy) runs(w work) work {
	if p.name == plainName {
		w.path, w.size, w.users, w.setup = "/bytes/1024", kib, "", plain
	}
	return w
}

func namesOf(all []proxy) string {
	var out []string
	for _, p := range all {
		out = append(out, p.name)
	}
	return strings.Join(out, ", ")
}

// target is a running proxy.
type target struct {
	address string
	pids    []int
	words   func() string
	close   func() error
	cluster *cluster.Cluster // nil unless the proxy is usher
	cookie  string           // sent by every user
}

// fastShare returns the share of a door's requests that have taken the fast path, apart from those that prepare a day.
func (t target) fastShare(ctx context.Context) (float64, error) {
	text, err := t.cluster.Agents[0].Client.Metrics(ctx)
	if err != nil {
		return 0, fmt.Errorf("read the metrics: %w", err)
	}
	return cluster.Metric(text, "usher_door_express_total") / (cluster.Metric(text, "usher_door_requests_total") - 2*endedSessions), nil
}

func (d *driver) version(ctx context.Context, p proxy) string {
	args := []string{"-v"}
	switch {
	case p.ours():
		args = []string{"--version"}
	case p.name == caddyName:
		args = []string{"version"}
	}
	cmd := exec.CommandContext(ctx, p.binary, args...)
	cmd.Env = append(os.Environ(), "LD_LIBRARY_PATH="+d.libraries)
	out, _ := cmd.CombinedOutput() // nginx prints its version on standard error
	line, _, _ := strings.Cut(string(out), "\n")
	line, _, _ = strings.Cut(line, " - ") // drops the URL that HAProxy appends
	return p.name + ": " + line
}

// open starts a proxy on its core and returns when it serves.
func (d *driver) open(ctx context.Context, p proxy, s proxySetup, dir string) (t target, err error) {
	err = pinned(proxyCore, func() error {
		switch {
		case p.ours():
			t, err = d.openUsher(ctx, p, s, dir)
		case s.Agents > 1:
			t, err = d.openTwoPeers(ctx, p, dir)
		default:
			t, err = d.openPeer(ctx, p, s, dir, d.engine)
		}
		return err
	})
	if err != nil {
		return t, err
	}

	err = d.answers(ctx, t.address, s.TLS)
	signsIn := p.name == signedName || p.ours() && s.SignIn
	if err == nil && signsIn {
		t.cookie, err = d.signIn(ctx, t, s)
	}
	if err != nil {
		return t, errors.Join(fmt.Errorf("%w; end of its log:\n%s", err, t.words()), t.close())
	}
	return t, nil
}

// openUsher starts one agent with the engine. If the setup has two agents, users connect to the second, which forwards to the
// first. No feature of the door is disabled, not even connection limits.
func (d *driver) openUsher(ctx context.Context, p proxy, s proxySetup, dir string) (t target, err error) {
	cfg := cluster.Config{Binary: p.binary, Dir: dir, Nodes: s.Agents, Engines: []string{"bench=http://" + d.engine}}
	// A search by port would read the tens of thousands of closed sockets that an earlier workload has left. That takes half a second, and
	// its garbage is freed while memory is being measured.
	cfg.Flags = []string{"--engine-process", backendName}
	if s.Own == memorySetup {
		// By default the heap swings between one and two times what is in use, which drowns what the sockets add.
		cfg.Env = []string{"GOGC=5"}
	}
	if s.TLS {
		cfg.Flags = append(cfg.Flags, "--door-cert", d.certificate.Cert, "--door-key", d.certificate.Key)
	}
	c, err := cluster.Open(ctx, cfg)
	if err != nil {
		return t, err
	}

	settings := map[string]string{"door.max_connections_per_address": strconv.Itoa(d.users())}
	if s.Log {
		settings["door.access_log"] = "all"
	}
	if s.Compress {
		settings["door.compress"] = "true"
	}
	for key, value := range settings {
		if _, err := c.Agents[0].Client.SetSetting(ctx, key, value); err != nil {
			return t, errors.Join(fmt.Errorf("set %s: %w", key, err), c.Close())
		}
	}

	if s.Files {
		if err := serveLibrary(ctx, c); err != nil {
			return t, errors.Join(err, c.Close())
		}
	}
	last := c.Agents[len(c.Agents)-1]
	return target{address: last.Door, pids: c.PIDs(), close: c.Close, words: last.Words, cluster: c}, nil
}

// openTwoPeers chains two instances of a third-party proxy, like two agents: users connect to the first, which speaks TLS to the
// second.
func (d *driver) openTwoPeers(ctx context.Context, p proxy, dir string) (target, error) {
	second := filepath.Join(dir, "second")
	if err := os.Mkdir(second, 0o755); err != nil {
		return target{}, fmt.Errorf("make a directory: %w", err)
	}
	back, err := d.openPeer(ctx, p, secret, second, d.engine)
	if err != nil {
		return target{}, err
	}
	front, err := d.openPeer(ctx, p, plain, dir, back.address)
	if err != nil {
		return target{}, errors.Join(err, back.close())
	}
	return target{
		address: front.address, pids: slices.Concat(front.pids, back.pids),
		words: func() string { return front.words() + back.words() },
		close: func() error { return errors.Join(front.close(), back.close()) },
	}, nil
}

// openPeer starts a third-party proxy that forwards to next, which is the engine or another proxy.
func (d *driver) openPeer(ctx context.Context, p proxy, s proxySetup, dir, next string) (t target, err error) {
	ports, err := cluster.FreePorts(ctx, 1)
	if err != nil {
		return t, err
	}
	name := map[string]string{haproxyName: "haproxy.cfg", nginxName: "nginx.conf", caddyName: "Caddyfile"}[p.name]
	text, err := template.ParseFS(configurations, "peers/"+name)
	if err != nil {
		return t, fmt.Errorf("read the template of %s: %w", name, err)
	}
	host, port, err := net.SplitHostPort(ports[0])
	if err != nil {
		return t, err
	}
	if s.Files {
		if err := writeFiles(filepath.Join(dir, "files")); err != nil {
			return t, err
		}
	}
	var out bytes.Buffer
	if err := text.Execute(&out, map[string]any{
		"Log": s.Log, "Compress": s.Compress,
		"TLS": s.TLS, "Files": s.Files, "Listen": ports[0], "Engine": next, "EngineTLS": next != d.engine, "Dir": dir,
		"Cert": d.certificate.Cert, "Key": d.certificate.Key, "Both": d.certificate.Both,
		"Host": host, "Port": port, "Users": d.users(), "Descriptors": d.descriptors, "Root": os.Getuid() == 0,
	}); err != nil {
		return t, fmt.Errorf("fill in %s: %w", name, err)
	}
	file := filepath.Join(dir, name)
	if err := os.WriteFile(file, out.Bytes(), 0o644); err != nil {
		return t, fmt.Errorf("write %s: %w", name, err)
	}
	args := []string{p.binary, "-db", "-f", file}
	env := []string{"LD_LIBRARY_PATH=" + d.libraries}
	switch p.name {
	case nginxName:
		args = []string{p.binary, "-e", filepath.Join(dir, "error.log"), "-p", dir, "-c", file}
	case caddyName:
		args, env = []string{p.binary, "run", "--config", file}, append(env, "XDG_CONFIG_HOME="+dir, "XDG_DATA_HOME="+dir)
	}
	one := &cluster.Process{Name: p.name, Args: args, Env: env, Log: filepath.Join(dir, "log")}
	if err := one.Start(); err != nil {
		return t, err
	}
	stop := func() error { return one.Stop(context.Background()) }
	return target{address: ports[0], pids: []int{one.PID()}, words: one.Words, close: stop}, nil
}

// answers waits until the server at address responds.
func (d *driver) answers(ctx context.Context, address string, secret bool) error {
	config, err := cluster.Trusting(d.certificate.Cert)
	if err != nil {
		return err
	}
	url := "http://" + address + "/"
	if secret {
		url = "https://" + address + "/"
	}
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: config}, Timeout: 5 * time.Second}
	return cluster.Until(ctx, 30*time.Second, url+" is answered", func(ctx context.Context) error {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
		if err != nil {
			return err
		}
		req.Host = cluster.ServerName
		resp, err := client.Do(req)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		if body, err := io.ReadAll(resp.Body); err != nil || resp.StatusCode != http.StatusOK {
			return fmt.Errorf("answered %s: %.200s", resp.Status, body)
		}
		return nil
	})
}

// tlsConfig returns a client configuration without a session cache, so that every handshake is a full one. It fixes the key
// exchange, because the proxies' defaults differ.
func (t *task) tlsConfig(protocol string) (*tls.Config, error) {
	config, err := cluster.Trusting(t.Roots, protocol)
	if err == nil {
		config.CurvePreferences = []tls.CurveID{tls.X25519}
	}
	return config, err
}
