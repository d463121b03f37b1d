package config

import (
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/ipc"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/fsm/peer"
)

// Origin says where a value came from: "--bind", "USHER_BIND",
// "/etc/usher/usher.yaml:12", or "" for a default.
type Origin string

// Value is one field's value in one source.
type Value struct {
	Texts  []string // one element, unless Field.Multiple is set
	Origin Origin
}

// Layer has the values of one source, by Field.Key.
type Layer map[string]Value

// Origins has the source of each value of a Config, by Field.Key.
type Origins map[string]Origin

// Off disables a listener or a socket.
const Off = "off"

// Merge combines layers, given in order of decreasing precedence, and parses the values. Lists are not merged: the first layer that
// has one supplies all of it. Values of the wrong type are reported as Problems; Validate checks everything else.
func Merge(layers ...Layer) (Config, Origins, error) {
	var c Config
	var problems Problems
	origins := Origins{}
	for _, f := range Fields() {
		for _, l := range layers {
			v, ok := l[f.Key]
			if !ok {
				continue
			}
			origins[f.Key] = v.Origin
			if err := f.set(&c, v.Texts); err != nil {
				next := "write it like 500ms, 30s or 1h30m"
				if f.IsBool() {
					next = "write true or false"
				}
				problems = append(problems, Problem{Key: f.Key, Where: v.Origin, What: err.Error(), Next: next})
			}
			break
		}
	}
	c.resolveSpecialValues(origins)
	c.Cluster.FixedElection = origins["cluster.election_timeout"] != ""
	return c, origins, problems.errOrNil()
}

// resolveSpecialValues replaces "off" and "none", and sets the socket's default. With its own data
// directory an agent also has its own socket, so that two agents on a machine do not conflict.
func (c *Config) resolveSpecialValues(origins Origins) {
	private := origins["api.socket"] == "" && origins["data_dir"] != ""
	if c.API.Socket == "" || private {
		c.API.Socket = ipc.Path(c.DataDir, datadir.Socket)
	}
	if c.API.Socket == Off {
		c.API.Socket = ""
	}
	if c.API.Listen == Off {
		c.API.Listen = ""
	}
	if !c.HasEngines() && origins["engines"] == "" { // Only an explicit "none" also declines the engines that applications define.
		c.Engines = nil
	}
}

// Environment reads the USHER_* variables through lookup (os.LookupEnv). An empty
// variable counts as absent.
func Environment(lookup func(string) (string, bool)) Layer {
	l := Layer{}
	for _, f := range Fields() {
		text, ok := lookup(f.Env)
		if !ok || text == "" {
			continue
		}
		v := Value{Texts: []string{text}, Origin: Origin(f.Env)}
		if f.Multiple {
			v.Texts = splitList(text)
		}
		l[f.Key] = v
	}
	return l
}

// Flags makes a layer from the flags that were given, by Field.Flag.
func Flags(given map[string][]string) Layer {
	l := Layer{}
	for _, f := range Fields() {
		if texts, ok := given[f.Flag]; ok {
			l[f.Key] = Value{Texts: texts, Origin: Origin("--" + f.Flag)}
		}
	}
	return l
}

const (
	defaultElectionTimeout = 400 * time.Millisecond
	defaultStopTimeout     = 30 * time.Second
)

// Directories of a system service on Unix.
const (
	SystemDataDir    = "/var/lib/usher"
	SystemRuntimeDir = "/run/usher"
)

// Facts describes the properties of the machine that the defaults depend on.
type Facts struct {
	Windows    bool
	Root       bool   // runs as the superuser of a Unix system, or as an elevated administrator or the service on Windows
	UserDir    string // where this user's programs keep data, such as ~/.local/share
	Hostname   string
	StateDir   string // given by the service manager ($STATE_DIRECTORY), or ""
	RuntimeDir string // given by the service manager ($RUNTIME_DIRECTORY), or ""

	// The remaining fields apply only to Windows.
	Home     string // %ProgramData%\usher
	UserNode bool   // there is a node under UserDir but none under Home, so UserDir remains the default
	Service  bool
}

// OfService returns the facts as the Windows service sees them.
func (f Facts) OfService() Facts {
	return Facts{Windows: true, Root: true, Service: true, Hostname: f.Hostname, Home: f.Home}
}

// ServiceLog returns the default log file of the Windows service.
func (f Facts) ServiceLog() string { return filepath.Join(f.Home, "logs", "usher.log") }

// ServiceData returns the default data directory of the Windows service.
func (f Facts) ServiceData() string { return filepath.Join(f.Home, "data") }

func (f Facts) usesHome() bool { return f.Root && f.Home != "" && !f.UserNode }

// HasNode reports whether a data directory holds a node's certificate.
func HasNode(dataDir string) bool {
	_, err := os.Stat(filepath.Join(dataDir, datadir.Certificate))
	return err == nil
}

// Defaults returns the layer with the lowest precedence. An empty api.socket means a socket in the data directory.
func Defaults(f Facts) Layer {
	texts := map[string]string{
		"node.name":                NodeName(f.Hostname),
		"cluster.bind":             ":" + DefaultClusterPort,
		"cluster.election_timeout": defaultElectionTimeout.String(),
		"door.listen":              ":" + DefaultDoorPort,
		"api.listen":               "127.0.0.1:" + DefaultAPIPort,
		"engine.health":            "/",
		"log.level":                "info",
		"log.format":               string(logs.JSON),
		"stop.timeout":             defaultStopTimeout.String(),
	}
	if f.Service {
		texts["log.file"] = f.ServiceLog()
	}
	l := Layer{}
	for key, text := range texts {
		l[key] = Value{Texts: []string{text}}
	}
	l["engines"] = Value{Texts: []string{NoEngine}}
	l["data_dir"], l["api.socket"] = f.dataDir(), f.socket()
	return l
}

func (f Facts) dataDir() Value {
	switch {
	case f.StateDir != "":
		return Value{Texts: []string{f.StateDir}, Origin: "$STATE_DIRECTORY"}
	case f.Root && !f.Windows:
		return Value{Texts: []string{SystemDataDir}}
	case f.usesHome():
		return Value{Texts: []string{f.ServiceData()}}
	case f.UserDir != "":
		return Value{Texts: []string{filepath.Join(f.UserDir, "usher")}}
	}
	return Value{}
}

func (f Facts) socket() Value {
	switch {
	case f.RuntimeDir != "":
		return Value{Texts: []string{filepath.Join(f.RuntimeDir, datadir.Socket)}, Origin: "$RUNTIME_DIRECTORY"}
	case f.Root && !f.Windows:
		return Value{Texts: []string{filepath.Join(SystemRuntimeDir, datadir.Socket)}}
	case f.usesHome():
		return Value{Texts: []string{ipc.ServicePipe}}
	}
	return Value{}
}

// NodeName makes a valid node name from a host name: the first label, in lower case, with '-' for
// other characters; "" if nothing is left.
func NodeName(host string) string {
	host, _, _ = strings.Cut(strings.ToLower(host), ".")
	name := strings.Map(func(r rune) rune {
		if 'a' <= r && r <= 'z' || '0' <= r && r <= '9' {
			return r
		}
		return '-'
	}, host)
	name = strings.Trim(name[:min(len(name), 63)], "-")
	if !peer.ValidName(name) {
		return ""
	}
	return name
}
