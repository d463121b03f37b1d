package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/admin"
	"github.com/ushercluster/usher/agent/admin/doctor"
	"github.com/ushercluster/usher/agent/admin/doctor/examiner"
	"github.com/ushercluster/usher/agent/admin/doctor/probe"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/charset"
	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/base/group"
	"github.com/ushercluster/usher/agent/base/ipc"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/base/scrub"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// apiHosts returns the host names that the admin API accepts on its TCP listener.
func apiHosts(cfg config.Config, advertise string) []string {
	out := append([]string{}, cfg.API.Names...)
	for _, addr := range []string{cfg.API.Listen, advertise} {
		if host, _, err := net.SplitHostPort(addr); err == nil && host != "" {
			out = append(out, host)
		}
	}
	return out
}

// socketUser returns the function that determines the name and role of a caller on the admin socket.
func (a *Agent) socketUser() func(net.Conn) (string, fsm.Role, error) {
	if a.opts.SocketUser != nil {
		return a.opts.SocketUser
	}
	group := a.listeners.group
	return func(c net.Conn) (string, fsm.Role, error) { return admin.SystemUser(c, group) }
}

// serveAdmin serves the admin API to operators, and to other agents on the cluster port, until ctx ends.
func serveAdmin(ctx context.Context, s *admin.Server, l listeners, port *transport.Port) error {
	g := group.New(ctx)
	g.Go("calls from other nodes", func(ctx context.Context) error {
		return s.ServePeers(ctx, port.Listen(transport.ProtoAPI), func(c net.Conn) (peer.ID, peer.Class, bool) {
			id, ok := transport.PeerOf(c)
			return id.ID, id.Class, ok
		})
	})
	if l.socket != nil {
		g.Go("socket", func(ctx context.Context) error { return s.ServeLocal(ctx, l.socket) })
	}
	if l.apiCerts != nil {
		g.Go("certificate", l.apiCerts.Run)
	}
	if l.api != nil {
		g.Go("tcp", func(ctx context.Context) error { return s.ServeTCP(ctx, l.api) })
	}
	<-g.Context().Done()
	return g.Stop()
}

// debugPages returns the data sources of the debug endpoints.
func (a *Agent) debugPages(e *examiner.Examiner) admin.Debug {
	cfg, n, ring, nodes := a.cfg, a.node, a.opts.Ring, a.nodes
	out := admin.Debug{
		Diagnose:     e.Examine,
		Reload:       a.Reload,
		Installation: func(ctx context.Context) api.Installation { return a.running.Load().drain.restart.Installation(ctx) },
		Reach:        func(ctx context.Context, id peer.ID) error { _, err := nodes.CheckReachable(ctx, id); return err },
		Config:       func(w io.Writer) error { return a.Config().Print(w, nil) },
		Machine:      func(ctx context.Context) ([]byte, error) { return probe.Describe(ctx, cfg.DataDir) },
		Scrub:        func(text []byte) []byte { return newScrubber(a.Config(), n.View()).Bytes(text) },
	}
	if ring != nil {
		out.Logs = ring.Lines
	}
	return out
}

const (
	socketDirMode = 0o750
	socketMode    = 0o660 // the caller's user ID is also checked on every connection
)

// openSocket opens the admin socket and shares it with the configured group, if any. It removes a stale socket that a killed agent
// left behind. If the existing socket accepts connections, another agent owns it and openSocket fails.
func openSocket(ctx context.Context, nw transport.Network, cfg config.API, log zerolog.Logger) (ln net.Listener, group int, err error) {
	path := cfg.Socket
	if c, err := nw.DialContext(ctx, "unix", path); err == nil {
		c.Close()
		return nil, 0, config.Permanent(config.ListenError("admin socket", path, "--socket", syscall.EADDRINUSE))
	}
	if group, err = groupNumber(cfg.SocketGroup); err != nil {
		return nil, 0, config.Permanent(err)
	}
	if ipc.IsPipe(path) {
		if ln, err = ipc.Listen(path); err != nil {
			return nil, 0, config.ListenError("admin socket", path, "--socket", err)
		}
		return ln, group, nil
	}
	_, err = os.Stat(filepath.Dir(path))
	madeDir := errors.Is(err, fs.ErrNotExist)
	if err := os.MkdirAll(filepath.Dir(path), socketDirMode); err != nil {
		return nil, 0, config.Permanent(fmt.Errorf("open admin socket: %w", err))
	}
	if st, err := os.Lstat(path); err == nil {
		if st.Mode()&fs.ModeSocket == 0 {
			return nil, 0, config.Permanent(
				fmt.Errorf("open admin socket: %s is a file, not a socket: choose another path with --socket", path))
		}
		if err := os.Remove(path); err != nil {
			return nil, 0, config.Permanent(fmt.Errorf("open admin socket: remove the stale socket: %w", err))
		}
	}
	if ln, err = nw.Listen(ctx, "unix", path); err != nil {
		return nil, 0, config.Permanent(config.ListenError("admin socket", path, "--socket", err))
	}
	if err := shareAdminSocket(cfg, group, madeDir, log); err != nil {
		return nil, 0, errors.Join(err, ln.Close())
	}
	return ln, group, nil
}

func shareAdminSocket(cfg config.API, group int, madeDir bool, log zerolog.Logger) error {
	path := cfg.Socket
	if group != admin.NoGroup {
		reached, err := shareSocket(path, group, madeDir)
		if err != nil {
			return config.Permanent(err)
		}
		if !reached {
			log.Warn().Str(logs.Path, path).Str("group", cfg.SocketGroup).
				Msg("the group cannot reach the admin socket: give other users search permission on its directory (mode 0751)")
		}
	}
	if err := os.Chmod(path, socketMode); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("open admin socket: %w", err)
	}
	return nil
}

// licenseFacts returns the license status for usher doctor, or nil if the cluster has no license and needs none.
func licenseFacts(v fsm.View, now time.Time) *doctor.License {
	l, warnings := v.License(), node.Texts(slices.Concat(admin.LicenseWarnings(v, now), admin.DuplicateLicenseWarnings(v, now)))
	if l == nil && len(warnings) == 0 {
		return nil
	}
	at := fsm.StampOf(now)
	return &doctor.License{
		Standing: strings.ReplaceAll(string(l.Standing(at)), "_", " "), Closed: v.SeatsClosed(at) != nil, Warnings: warnings,
	}
}

// newScrubber returns a scrubber for the secrets in the node's files and, sealed or hashed, in its state.
func newScrubber(cfg config.Config, v fsm.View) *scrub.Scrubber {
	literals := SecretsOf(cfg)
	for _, row := range v.Secrets("") {
		literals = append(literals, row.Sealed)
	}
	for _, t := range v.Tokens() {
		literals = append(literals, t.Hash)
	}
	for _, t := range v.JoinTokens() {
		literals = append(literals, t.Hash)
	}
	return scrub.New(literals...)
}

// maxSecret limits how many bytes are read from a secret file.
const maxSecret = 64 << 10

// SecretsOf returns the contents of a node's secret files, skipping those that are missing or unreadable. The result must be used
// only to build a scrub.Scrubber.
func SecretsOf(cfg config.Config) [][]byte {
	paths := append([]string{cfg.Engine.SecretFile, cfg.API.TLSKey, cfg.Cluster.JoinTokenFile}, cfg.Door.TLSKeys...)
	paths = append(paths, cfg.Cluster.SecretFile)
	paths = append(paths, datadir.Secrets(cfg.DataDir)...)
	paths = append(paths, cfg.Engine.Qlik.PasswordFile, cfg.Engine.Qlik.EDXPasswordFile)
	var out [][]byte
	for _, path := range paths {
		if b, err := readSecret(path); err == nil {
			text, _ := charset.Decode(b) // The agent uses the decoded secret, unless the file is binary.
			out = append(out, b, []byte(text))
		}
	}
	return out
}

func readSecret(path string) ([]byte, error) {
	info, err := os.Stat(path)
	if err != nil || !info.Mode().IsRegular() { // "" and "-" are not files, and reading a pipe would block
		return nil, os.ErrNotExist
	}
	return durable.ReadStart(path, maxSecret)
}
