package apps

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/ushercluster/usher/agent/base/sandbox"
	"github.com/ushercluster/usher/agent/engine"
)

// This file decides what an isolated app may do. See ADR 0083.

const homesDir = "app-homes" // in Options.StateDir

// access lists further paths that apps may use.
type access struct {
	Read  []string `json:"read"`
	Write []string `json:"write"`
}

// ports holds the first and last port of a range. It is no struct, because the file gives it as a single value.
type ports [2]int

func (p *ports) UnmarshalText(text []byte) error {
	first, last, _ := strings.Cut(string(text), "-")
	p[0], _ = strconv.Atoi(first) // An error gives a number that is out of range.
	p[1], _ = strconv.Atoi(cmp.Or(last, first))
	if p[0] < 1 || p[1] < p[0] || p[1] > 65535 {
		return fmt.Errorf("%.32q is not a port or a range of ports, such as 23000-23999", text)
	}
	return nil
}

func (c *Config) checkIsolation() error {
	if c.Ceilings.MaxProcesses < 1 || c.Ceilings.Keep < 0 {
		return errors.New("ceilings.max_processes must be at least 1, and ceilings.keep at least 0")
	}
	if c.Ceilings.Output > maxOutput {
		return fmt.Errorf("ceilings.output must be at most %dGiB", maxOutput>>30)
	}
	for _, pattern := range names(c.Access) {
		if _, err := path.Match(pattern, ""); err != nil {
			return fmt.Errorf("access: %.64q is not an app's name or a pattern such as sales-*", pattern)
		}
		for _, name := range slices.Concat(c.Access[pattern].Read, c.Access[pattern].Write) {
			if !filepath.IsAbs(name) {
				return fmt.Errorf("access.%s: %.64q must be an absolute path", pattern, name)
			}
		}
	}
	return nil
}

// systemPaths returns what every app may read.
func systemPaths() []string {
	return []string{"/usr", "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/etc", "/opt", "/proc", "/sys", "/nix/store",
		"/var/cache/fontconfig", "/var/lib/texmf", "/var/lib/ca-certificates", "/var/lib/sss/mc", "/var/lib/sss/pubconf",
		// These hold the targets of /etc/resolv.conf.
		"/run/systemd/resolve", "/run/resolvconf", "/run/NetworkManager", "/run/netconfig", "/mnt/wsl/resolv.conf"}
}

// describeIsolation returns the rules that apply with a version of Landlock's ABI. why explains version 0. ephemeral is the range from
// which the kernel assigns ports.
func (c *Config) describeIsolation(abi int, why error, ephemeral ports) *engine.Isolation {
	i := &engine.Isolation{On: true}
	if why != nil {
		i.Missing = []string{fmt.Sprintf("all (%v)", why)}
		return i
	}
	for _, r := range []struct {
		name  string
		abi   int
		linux string
	}{
		{engine.RuleFiles, sandbox.ABIFiles, "5.19"}, {engine.RuleTruncation, sandbox.ABITruncation, "6.2"},
		{engine.RulePorts, sandbox.ABIPorts, "6.7"}, {engine.RuleSignals, sandbox.ABISignals, "6.12"},
		{engine.RuleSockets, sandbox.ABISockets, "7.1"},
	} {
		switch {
		case abi < r.abi:
			i.Missing = append(i.Missing, fmt.Sprintf("%s (needs Linux %s)", r.name, r.linux))
		case r.name == engine.RulePorts && c.Ports[0] <= ephemeral[1] && ephemeral[0] <= c.Ports[1]:
			// An app could have the kernel assign it the port of an app that is starting, and would then get that app's requests.
			i.Missing = append(i.Missing, "ports (needs a range of ports outside of net.ipv4.ip_local_port_range)")
		default:
			i.Rules = append(i.Rules, r.name)
		}
	}
	return i
}

// prepareIsolation finds out which rules apply. It fails if the rules would let apps read the engine's own files.
func (s *Server) prepareIsolation() error {
	if s.isolation = new(engine.Isolation); !s.o.Config.Isolate {
		return nil
	}
	abi, why := s.o.system.landlock()
	var ephemeral ports
	text, _ := readFile("/proc/sys/net/ipv4/ip_local_port_range") // Without this file, the range stays empty.
	_, _ = fmt.Sscan(string(text), &ephemeral[0], &ephemeral[1])
	s.abi, s.isolation = abi, s.o.Config.describeIsolation(abi, why, ephemeral)
	// systemd would start a program outside of the rules for root, or for a user who has a service manager of their own.
	if id := s.o.system.userID(); why == nil && (id == 0 || isDir(fmt.Sprintf("/run/user/%d/systemd", id))) {
		s.isolation.Missing = append(s.isolation.Missing, engine.MissingServices)
	}
	s.o.Log.Info().Stringer("rules", s.isolation).Msg("isolating the apps")
	for _, dir := range systemPaths() {
		if private := s.exposedBy(dir); private != "" && abi > 0 {
			return fmt.Errorf("isolate cannot hide %s, because apps can read all of %s; move it, for example to /var/lib", private, dir)
		}
	}
	for _, pattern := range names(s.o.Config.Access) {
		for _, dir := range slices.Concat(s.o.Config.Access[pattern].Read, s.o.Config.Access[pattern].Write) {
			// An administrator may want one app to read the code or data of all others, but never their processes or the engine's secret.
			if private := s.exposedBy(dir); private != "" && (private == s.o.StateDir || private == s.o.SecretFile) {
				return fmt.Errorf("access.%s: %s contains %s, which apps must not reach; list only the paths that the app needs",
					pattern, dir, private)
			}
		}
	}
	return nil
}

// exposedBy returns a path of the engine that is inside dir, or "".
func (s *Server) exposedBy(dir string) string {
	for _, private := range []string{s.o.StateDir, s.o.SecretFile, s.o.Dir, s.dataDir()} {
		if rel, err := filepath.Rel(realPath(dir), realPath(private)); private != "" && err == nil && filepath.IsLocal(rel) {
			return private
		}
	}
	return ""
}

// realPath returns an absolute path without symbolic links. The path need not exist.
func realPath(name string) string {
	name, _ = filepath.Abs(name) // It fails only without a working directory.
	if resolved, err := filepath.EvalSymlinks(name); err == nil {
		return resolved
	} else if parent := filepath.Dir(name); parent != name {
		return filepath.Join(realPath(parent), filepath.Base(name))
	}
	return name
}

func (s *Server) dataDir() string {
	return cmp.Or(s.o.Config.Data, filepath.Join(filepath.Dir(s.o.Dir), "app-data"))
}

// isolated reports whether apps cannot read each other's files and environments.
func (s *Server) isolated() bool { return s.isolation.Has(engine.RuleFiles) }

// takePort gives an isolated process a port of the apps' range.
func (s *Server) takePort(p *process) error {
	if !s.isolated() {
		return nil
	}
	r := s.o.Config.Ports
	for _, i := range rand.Perm(r[1] - r[0] + 1) {
		port := r[0] + i
		if _, taken := s.ports.LoadOrStore(port, true); taken {
			continue
		}
		if addr, err := s.o.system.freeAddress(port); err == nil {
			s.locked(func() { p.addr, p.port = addr, port })
			return nil
		}
		s.ports.Delete(port)
	}
	return fmt.Errorf("no port from %d to %d is free; widen ports in the engine's file", r[0], r[1])
}

// releasePort must not be called before the process has exited, because it keeps the right to use its port even after closing it.
func (s *Server) releasePort(p *process) { s.ports.Delete(p.port) }

// rules returns what both the processes and the builds of an app may do, or nil without isolation. programs are the node's programs
// that they run.
func (s *Server) rules(app string, v *version, programs ...string) *sandbox.Rules {
	if !s.isolated() {
		return nil
	}
	c := s.o.Config
	r := &sandbox.Rules{
		ABI: s.abi, Read: systemPaths(),
		Write:   []string{"/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom"},
		Shared:  []string{"/dev/shm"},                               // for the semaphores of Python's multiprocessing
		Sockets: []string{"/run", "/var/lib/sss", "/var/lib/mysql"}, // name services and databases, which check their callers
		Closed:  []sandbox.Ports{sandbox.Ports(c.Ports)},
		// While the agent restarts, an app could otherwise take the default ports of its door and its cluster.
		NoListen: []sandbox.Ports{{80, 80}, {443, 443}, {8080, 8080}, {8443, 8443}, {14747, 14747}},
	}
	// The agent's API and its hook for Qlik are closed even if the node's file lists other ports.
	for _, port := range []int{14748, 14750, s.o.Port} {
		if port != 0 { // Port 0 stands for any port that the kernel assigns.
			r.Closed = append(r.Closed, sandbox.Ports{port, port})
		}
	}
	for _, p := range c.ClosedPorts {
		r.Closed = append(r.Closed, sandbox.Ports(p))
	}
	r.Read = append(r.Read, s.installation(c.Environments[v.Environment].Path)...)
	for _, program := range programs {
		if name, err := exec.LookPath(program); err == nil { // A virtual environment's interpreter is a link to another installation.
			r.Read = slices.Concat(r.Read, s.installation(filepath.Dir(name)), s.installation(filepath.Dir(realPath(name))))
		}
	}
	for _, pattern := range names(c.Access) {
		if match, _ := path.Match(pattern, app); match {
			r.Read, r.Write = append(r.Read, c.Access[pattern].Read...), append(r.Write, c.Access[pattern].Write...)
		}
	}
	return r
}

// installation returns what the programs in dir need to read: its parent if it is named bin, unless that holds the engine's files.
func (s *Server) installation(dir string) []string {
	switch dir = filepath.Clean(dir); {
	case !filepath.IsAbs(dir) || s.exposedBy(dir) != "":
		return nil
	case filepath.Base(dir) == "bin" && s.exposedBy(filepath.Dir(dir)) == "":
		return []string{filepath.Dir(dir)}
	}
	return []string{dir}
}

// runProgram runs the command of a process with its packages, under the node's rules.
func (s *Server) runProgram(ctx context.Context, p *process, cmd *exec.Cmd, out *output) error {
	o, programs, read := s.supervision(p, out), []string{cmd.Args[0]}, []string{p.dir}
	// The rules derive from the node's programs, not from those in the packages, where a build can leave links to anything.
	if k := p.version.packages; k != nil {
		programs, read = append(programs, k.interpreter), append(read, k.dir)
		k.use(cmd)
	}
	if o.Sandbox = s.rules(p.app.name, p.version, programs...); o.Sandbox != nil {
		home, bookmarks := filepath.Join(s.o.StateDir, homesDir, p.app.name), filepath.Join(s.o.StateDir, bookmarksDir, p.app.name)
		if err := errors.Join(os.MkdirAll(home, 0o700), os.MkdirAll(bookmarks, 0o700)); err != nil {
			return err
		}
		cmd.Env = append(cmd.Env, "HOME="+home)
		// The process's directory itself is not writable, because the engine would follow a link that replaced the copy.
		r := o.Sandbox
		r.Own, r.Read = p.port, append(r.Read, read...)
		r.Write = append(r.Write, filepath.Join(p.dir, "tmp"), home, s.dataFolder(p.app))
		r.Read = append(append(r.Read, bookmarks), s.sharedFolders()...)
		if !s.isReadOnly(p.version) {
			r.Write = append(r.Write, cmd.Dir, bookmarks)
		}
	}
	if p.version.lowered != "" {
		out.note("this node's ceilings lower the app's settings to" + p.version.lowered)
	}
	signal, exited := s.untilSignal(ctx, p, out)
	defer exited()
	return s.o.system.run(signal, cmd, out, o)
}

// ceilings are the highest values that an app can set.
type ceilings struct {
	Memory       size `json:"memory"`
	MaxProcesses int  `json:"max_processes"`
	Keep         int  `json:"keep"`
	Output       size `json:"output"` // of one run of a script
}

// apply lowers an app's settings. It does not reject them, because a new ceiling would then stop apps that are in use.
func (c ceilings) apply(s *settings) {
	if s.Memory > c.Memory {
		s.Memory, s.lowered = c.Memory, fmt.Sprintf("%s memory=%dMiB", s.lowered, c.Memory>>20)
	}
	if s.MaxProcesses > c.MaxProcesses {
		s.MaxProcesses, s.lowered = c.MaxProcesses, fmt.Sprintf("%s max_processes=%d", s.lowered, c.MaxProcesses)
	}
	if keep := min(c.Keep, c.MaxProcesses); s.Keep > keep {
		s.Keep, s.lowered = keep, fmt.Sprintf("%s keep=%d", s.lowered, keep)
	}
}
