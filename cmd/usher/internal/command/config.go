package command

import (
	"cmp"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/base/acl"
	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/base/ipc"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/node/config"
)

// ConfigFlags returns --config and the flags for the named fields of the node configuration, or for all fields if none is named.
func ConfigFlags(only ...string) []cli.Flag {
	flags := []cli.Flag{StringFlag("config", "FILE", "configuration file (YAML); by default "+defaultConfigFile()+
		", if it exists and no --data-dir is given [$USHER_CONFIG]")}
	defaults := config.Defaults(config.Facts{}) // only the defaults that do not depend on the machine
	for _, f := range config.Fields() {
		if len(only) > 0 && !slices.Contains(only, f.Flag) {
			continue
		}
		if f.IsBool() {
			s := BoolFlag(f.Flag, f.Help+" [$"+f.Env+"]")
			s.Hidden = f.Hidden
			flags = append(flags, s)
			continue
		}
		usage := "`" + f.Value + "` " + f.Help
		if d := defaults[f.Key].Texts; len(d) == 1 && d[0] != "" {
			usage += " (default " + d[0] + ")"
		}
		usage += " [$" + f.Env + "]"
		if f.Multiple {
			flags = append(flags, &cli.StringSliceFlag{Name: f.Flag, Usage: usage, Hidden: f.Hidden})
			continue
		}
		flags = append(flags, &cli.StringFlag{Name: f.Flag, Usage: usage, Hidden: f.Hidden})
	}
	return flags
}

// defaultConfigFile returns where the installation puts the configuration.
func defaultConfigFile() string { return filepath.Join(cmp.Or(acl.Home(), "/etc/usher"), "usher.yaml") }

// useHome sets the program's default paths for Windows, where home is %ProgramData%\usher. If problem is not nil, it says why home cannot
// be trusted. useHome then sets HomeErr and leaves the program without a default configuration file.
func (p *Program) useHome(home string, problem error) {
	p.Facts.Home, p.systemSocket = home, ipc.ServicePipe
	p.Facts.UserNode = config.HasNode(filepath.Join(p.Facts.UserDir, "usher")) && !config.HasNode(p.Facts.ServiceData())
	switch {
	case problem == nil:
		return
	case errors.Is(problem, fs.ErrPermission) && !p.Facts.Root:
		p.HomeErr = NewFailure(ExitDenied, problem, "run the command with "+hint.For(true).Privileged+", or specify --data-dir")
	default:
		p.HomeErr = Permanent("delete it, or check its contents and take it over: takeown /a /r /f '"+home+"'", "%w", problem)
	}
	p.DefaultConfig = ""
}

// CheckHome returns HomeErr if the node would use the default data directory, which is under %ProgramData%\usher.
func (p *Program) CheckHome(origins config.Origins) error {
	if origins["data_dir"] != "" || p.Facts.UserNode {
		return nil
	}
	return p.HomeErr
}

// ConfigFile returns the configuration file that the user specified (named is true), or else the installed one, or "". If the user
// specified a data directory, the installed file is not used, because it belongs to a different node.
func (p *Program) ConfigFile(c *cli.Context) (path string, named bool) {
	if path = c.String("config"); path == "" {
		path, _ = p.Env("USHER_CONFIG")
	}
	if path != "" {
		return path, true
	}
	// The installed file describes the installed node, and not the one in another data directory.
	if dir, _ := p.Env("USHER_DATA_DIR"); dir != "" || c.IsSet("data-dir") || p.Facts.StateDir != "" {
		return "", false
	}
	return p.InstalledConfig(), false
}

// InstalledConfig returns the path of the configuration file that install.sh wrote, or "" if there is none. If this user may not
// look into its directory, the file is assumed to exist.
func (p *Program) InstalledConfig() string {
	if p.DefaultConfig == "" {
		return ""
	}
	if _, err := os.Stat(p.DefaultConfig); err != nil && !errors.Is(err, fs.ErrPermission) {
		return ""
	}
	return p.DefaultConfig
}

// LocalConfig loads enough of the configuration to find the local agent. It ignores an unreadable file and invalid values, which the
// agent reports itself.
func (p *Program) LocalConfig(c *cli.Context) config.Config {
	file := config.Layer{}
	if path, _ := p.ConfigFile(c); path != "" {
		if read, err := config.ReadFile(path); err == nil {
			file = read
		}
	}
	cfg, _, _ := config.Merge(config.Flags(GivenFlags(c)), config.Environment(p.Env), file, config.Defaults(p.Facts))
	return cfg
}

// GivenFlags returns the configuration flags that are set on the command line.
func GivenFlags(c *cli.Context) map[string][]string {
	out := map[string][]string{}
	for _, f := range config.Fields() {
		switch {
		case !c.IsSet(f.Flag):
		case f.IsBool():
			out[f.Flag] = []string{strconv.FormatBool(c.Bool(f.Flag))}
		case f.Multiple:
			out[f.Flag] = c.StringSlice(f.Flag)
		default:
			out[f.Flag] = []string{c.String(f.Flag)}
		}
	}
	return out
}

// MergeConfig merges the layers and validates the result. The error lists all problems.
func MergeConfig(layers ...config.Layer) (config.Config, config.Origins, error) {
	cfg, origins, err := config.Merge(layers...)
	if err != nil {
		return cfg, origins, err
	}
	var problems config.Problems
	if err := cfg.Validate(); err != nil && !errors.As(err, &problems) {
		return cfg, origins, err
	}
	problems = append(problems, engineProblems(cfg)...).Locate(origins)
	if len(problems) > 0 {
		return cfg, origins, problems
	}
	return cfg, origins, nil
}

// engineProblems validates the engine settings, which package config cannot parse itself.
func engineProblems(cfg config.Config) config.Problems {
	var problems config.Problems
	if !cfg.HasEngines() {
		return nil
	}
	add := func(what, next string) {
		problems = append(problems, config.Problem{Key: "engines", What: what, Next: next})
	}
	seen := map[string]bool{}
	for _, text := range cfg.Engines {
		if text == "" || text == config.NoEngine {
			continue // there is nothing to parse, and Validate reports such an entry if it is wrong
		}
		e, err := engine.ParseFlag(text)
		switch {
		case err != nil:
			add(err.Error(), "write --engine http://127.0.0.1:3838, --engine NAME=URL or --engine none")
		case seen[e.Name]:
			add("two engines are named "+e.Name, "give them different names with --engine NAME=URL")
		}
		seen[e.Name] = true
	}
	if len(problems) > 0 {
		return problems
	}
	if _, err := engine.ParseProbes(cfg.Engine.Probes, slices.Collect(maps.Keys(seen))); err != nil {
		problems = append(problems, config.Problem{
			Key: "engine.probes", What: err.Error(), Next: `write --engine-probe "HEAD /healthz 200", or --engine-probe NAME=tcp`,
		})
	}
	if _, err := engine.ParseProcesses(cfg.Engine.Processes, slices.Sorted(maps.Keys(seen))); err != nil {
		problems = append(problems, config.Problem{
			Key: "engine.processes", What: err.Error(), Next: "write --engine-process NAME=shiny.service, or --engine-process QVS.exe",
		})
	}
	if _, err := engine.ParseTLSNames(cfg.Engine.TLSNames, slices.Sorted(maps.Keys(seen))); err != nil {
		problems = append(problems, config.Problem{
			Key: "engine.tls_names", What: err.Error(), Next: "write --engine-tls-name NAME=bi.example.com",
		})
	}
	return problems
}
