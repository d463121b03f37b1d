package command

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/ipc"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/cmd/usher/internal/platform"
)

// DevDir is the directory in which one user's development agents (usher agent --dev) keep their files, and through which they and the
// other commands find each other.
type DevDir string

// devProbeTimeout limits how long a suspended development agent delays the search for another.
const devProbeTimeout = time.Second

func systemDevDir() DevDir {
	temp, _ := filepath.Abs(os.TempDir()) // fails only without a working directory, in which case Check fails too
	// Windows has no user IDs, but gives each user a temporary directory.
	return DevDir(filepath.Join(temp, fmt.Sprint("usher-dev-", max(os.Geteuid(), 0))))
}

// DevNames returns the names that development agents can take.
func DevNames() (names []string) {
	for n := range 9 {
		names = append(names, fmt.Sprint("dev-", n+1))
	}
	return names
}

// Check fails unless only this user can use the directory. Anyone can create its name in a shared temporary directory.
func (d DevDir) Check() error {
	info, err := os.Lstat(string(d))
	if err != nil {
		return err
	}
	if !info.IsDir() || !platform.OwnedByUs(info) || platform.AccessibleByOthers(info) {
		return Permanent("remove it, or set TMPDIR (TMP on Windows) to another directory in each terminal",
			"%s is not a private directory of this user", d)
	}
	return nil
}

// Home returns the directory with all files of the named agent.
func (d DevDir) Home(name string) string { return filepath.Join(string(d), name) }

// Data returns the named agent's data directory.
func (d DevDir) Data(name string) string { return filepath.Join(d.Home(name), "data") }

// Address returns the address of the named agent's admin socket.
func (d DevDir) Address(name string) string {
	return ipc.Address(ipc.Path(d.Data(name), datadir.Socket))
}

// Client returns a client for that socket.
func (d DevDir) Client(name string) (*api.Client, error) {
	return api.NewClient(api.ClientConfig{Address: d.Address(name)})
}

// Find returns the name of a running agent, preferably of one that has a quorum, or "" if none is running.
func (d DevDir) Find(ctx context.Context) (found string) {
	if d.Check() != nil {
		return ""
	}
	for _, name := range DevNames() {
		c, err := d.Client(name)
		if err != nil {
			continue
		}
		probe, cancel := context.WithTimeout(ctx, devProbeTimeout)
		health, err := c.Health(probe)
		slow := probe.Err() != nil
		cancel()
		c.Close()
		if err == nil && health.Status == "ok" {
			return name
		}
		if err == nil || slow && found == "" {
			found = name
		}
	}
	return found
}

// HasRealNode reports whether a node is installed on this machine, or this user has one in the default data directory. Its agent need
// not be running.
func (p *Program) HasRealNode() bool {
	if p.InstalledConfig() != "" || p.HomeErr != nil || mayExist(ipc.Find(p.systemSocket)) {
		return true
	}
	// A start that has failed leaves an empty data directory, which is no node.
	defaults, _, _ := config.Merge(config.Defaults(p.Facts))
	_, err := os.Stat(filepath.Join(defaults.DataDir, datadir.Certificate))
	return err == nil
}

func mayExist(statErr error) bool { return statErr == nil || errors.Is(statErr, fs.ErrPermission) }

// MayUseDevAgent reports whether nothing suggests that the command is meant for a real cluster.
func (p *Program) MayUseDevAgent(c *cli.Context) bool {
	if p.Address(c) != "" || p.HasToken(c) || p.HasRealNode() {
		return false
	}
	if login, err := p.SavedLogin(); login != nil || err != nil {
		return false
	}
	file, _ := p.ConfigFile(c)
	_, origins, _ := config.Merge(config.Flags(GivenFlags(c)), config.Environment(p.Env), config.Defaults(p.Facts))
	isGiven := func(key string) bool { return origins[key] != "" }
	return file == "" && !slices.ContainsFunc([]string{"data_dir", "api.socket", "api.listen"}, isGiven)
}

// devAddress returns the address of the development agent that the command should use, and says so. It returns "" if there is none.
func (p *Program) devAddress(ctx context.Context, c *cli.Context) string {
	if !p.MayUseDevAgent(c) {
		return ""
	}
	name := p.DevDir.Find(ctx)
	if name == "" {
		return ""
	}
	fmt.Fprintf(p.Stderr, "using the development agent %s\n", name)
	return p.DevDir.Address(name)
}
