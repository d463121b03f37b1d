package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/engine/builtin"
	"github.com/ushercluster/usher/agent/node/config"
)

// configure builds the node configuration from the flags, the environment, the file and the defaults. path is the file that was
// read. An invalid configuration is returned along with the error, so that --print-config can show it.
func (p *program) configure(c *cli.Context) (cfg config.Config, origins config.Origins, path string, err error) {
	path, named := p.configFile(c)
	file := config.Layer{}
	if path != "" {
		if file, err = config.ReadFile(path); err != nil && !named && errors.Is(err, fs.ErrPermission) {
			return cfg, nil, path, newFailure(exitDenied, err, "run the command with sudo; or, to use a node that you own, specify its directory with --data-dir")
		} else if err != nil {
			return cfg, nil, path, configFileError(err)
		}
	}
	cfg, origins, err = mergeConfig(config.Flags(givenFlags(c)), config.Environment(p.env), file, config.Defaults(p.facts))
	return cfg, origins, path, err
}

// nodeConfig loads the configuration for commands that work on the local node while its agent is stopped. If it reads a file that
// the user did not specify, it prints that file's path.
func (p *program) nodeConfig(c *cli.Context) (config.Config, error) {
	cfg, _, path, err := p.configure(c)
	if _, named := p.configFile(c); err == nil && path != "" && !named {
		fmt.Fprintf(p.stderr, "configuration: %s\n", path)
	}
	return cfg, err
}

// configFile returns the configuration file that the user specified (named is true), or else the installed one, or "". If the user
// specified a data directory, the installed file is not used, because it belongs to a different node.
func (p *program) configFile(c *cli.Context) (path string, named bool) {
	if path = c.String("config"); path == "" {
		path, _ = p.env("USHER_CONFIG")
	}
	if path != "" {
		return path, true
	}
	if dir, _ := p.env("USHER_DATA_DIR"); dir != "" || c.IsSet("data-dir") || p.facts.StateDir != "" {
		return "", false
	}
	return p.installedConfig(), false
}

// installedConfig returns the path of the configuration file that install.sh wrote, or "" if there is none. If this user may not
// look into its directory, the file is assumed to exist.
func (p *program) installedConfig() string {
	if p.defaultConfig == "" {
		return ""
	}
	if _, err := os.Stat(p.defaultConfig); err != nil && !errors.Is(err, fs.ErrPermission) {
		return ""
	}
	return p.defaultConfig
}

func configFileError(err error) error {
	var problems config.Problems
	if errors.As(err, &problems) {
		return err
	}
	return permanent("specify a readable file with --config, or omit the flag", "%w", err)
}

// givenFlags returns the configuration flags that are set on the command line.
func givenFlags(c *cli.Context) map[string][]string {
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

// mergeConfig merges the layers and validates the result. The error lists all problems.
func mergeConfig(layers ...config.Layer) (config.Config, config.Origins, error) {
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
			continue // Validate reports it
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
		problems = append(problems, config.Problem{Key: "engine.probes", What: err.Error(), Next: `write --engine-probe "HEAD /healthz 200", or --engine-probe NAME=tcp`})
	}
	if _, err := engine.ParseProcesses(cfg.Engine.Processes, slices.Sorted(maps.Keys(seen))); err != nil {
		problems = append(problems, config.Problem{Key: "engine.processes", What: err.Error(), Next: "write --engine-process NAME=shiny.service, or --engine-process QVS.exe"})
	}
	return problems
}

func (p *program) validateCommand() *cli.Command {
	return &cli.Command{
		Name: "validate", Usage: "check a configuration file, or a CSV document of the built-in engine", ArgsUsage: "FILE",
		Description: "Checks a configuration file together with the defaults, ignoring flags and the environment, and prints all " +
			"problems. For a CSV document, it shows the encoding, separator and columns that the engine detects.",
		Action: p.validateRun,
	}
}

// validateResult is what validate prints as JSON when nothing is wrong.
type validateResult struct {
	File  string `json:"file"`
	Valid bool   `json:"valid"`

	// The remaining fields are set only for a CSV document.
	Rows      *int          `json:"rows,omitempty"`
	Document  string        `json:"document,omitempty"` // the key under which the engine serves it
	Encoding  string        `json:"encoding,omitempty"`
	Separator string        `json:"separator,omitempty"`
	Columns   []validColumn `json:"columns,omitempty"`
}

type validColumn struct {
	Name string `json:"name"`
	Type string `json:"type"` // number or text
	Note string `json:"note,omitempty"`
}

func (p *program) validateRun(c *cli.Context) error {
	if err := exactly(1).check(c); err != nil {
		return err
	}
	path := c.Args().First()
	answer := validateResult{File: path, Valid: true}
	what := "configuration"
	if strings.EqualFold(filepath.Ext(path), ".csv") {
		ctx, cancel := p.untilSignal(c.Context)
		defer cancel()
		if err := checkDocument(ctx, path, &answer); err != nil {
			return err
		}
		what = fmt.Sprintf("document with %d rows", *answer.Rows)
	} else if err := p.checkConfig(path); err != nil {
		if other := otherFile(path); other != nil {
			return other
		}
		var unread *fs.PathError
		if errors.As(err, &unread) {
			return permanent("specify a readable file", "%w", unread)
		}
		return err
	}
	return p.emit(c, answer, func(o *printer) {
		o.line("%s: valid %s", path, what)
		if answer.Rows != nil {
			o.documentForm(answer)
		}
	})
}

// documentForm prints how a CSV document was parsed, because even a valid file may be parsed differently than its author intended.
func (o *printer) documentForm(a validateResult) {
	o.facts("document", a.Document, "encoding", a.Encoding, "separator", strings.ReplaceAll(a.Separator, "\t", "tab"))
	o.line("")
	var rows [][]string
	for _, c := range a.Columns {
		rows = append(rows, []string{c.Name, c.Type, c.Note})
	}
	o.table([]string{"COLUMN", "TYPE", "NOTE"}, rows)
}

func (p *program) checkConfig(path string) error {
	file, err := config.ReadFile(path)
	if err != nil {
		return configFileError(err)
	}
	cfg, _, err := mergeConfig(file, config.Defaults(p.facts))
	if err != nil {
		return err
	}
	return checkCertificates(cfg)
}

// maxDocument is the built-in engine's default size limit for a document, in bytes.
const maxDocument = 256 << 20

// checkDocument parses a CSV document as the built-in engine would, and records the detected format in a.
func checkDocument(ctx context.Context, path string, a *validateResult) error {
	f, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("read document: %w", err)
	}
	defer f.Close()
	t, err := builtin.LoadFile(ctx, f, maxDocument)
	var bad *builtin.CSVError
	switch {
	case errors.As(err, &bad):
		return failed("correct the file; until then the engine keeps its current data", "%s: %w", path, err)
	case err != nil:
		return fmt.Errorf("%s: %w", path, err)
	}
	if a.Document, err = builtin.DocumentKey(filepath.Base(path)); err != nil {
		return failed("rename the file", "%s: the engine cannot serve a file with this name: %w", path, err)
	}
	a.Rows, a.Encoding, a.Separator = &t.Rows, string(t.Encoding), string(t.Separator)
	for i := range t.Columns {
		c := &t.Columns[i]
		a.Columns = append(a.Columns, validColumn{c.Name, c.Kind(), c.Note})
	}
	return nil
}

// defaultConfigFile is where install.sh puts the configuration.
const defaultConfigFile = "/etc/usher/usher.yaml"

// fileConfig returns the configuration that the local agent would use, and the file that it came from. Unlike configure, it falls
// back to the installed file even if the user specified a data directory. An invalid configuration is returned along with the
// error.
func (p *program) fileConfig(c *cli.Context) (path string, cfg config.Config, err error) {
	file := config.Layer{}
	if path, _ = p.configFile(c); path == "" {
		path = p.installedConfig()
	}
	if path != "" {
		if file, err = config.ReadFile(path); err != nil {
			return path, p.localConfig(c), configFileError(err)
		}
	}
	cfg, _, err = mergeConfig(config.Flags(givenFlags(c)), config.Environment(p.env), file, config.Defaults(p.facts))
	return path, cfg, err
}

// isConfigFault reports whether a configuration is invalid or its file cannot be read.
func isConfigFault(err error) bool {
	var problems config.Problems
	var f *failure
	return errors.As(err, &problems) || errors.As(err, &f) && f.code == exitPermanent
}

// localConfig loads enough of the configuration to find the local agent. It ignores an unreadable file and invalid values, which the
// agent reports itself.
func (p *program) localConfig(c *cli.Context) config.Config {
	file := config.Layer{}
	if path, _ := p.configFile(c); path != "" {
		if read, err := config.ReadFile(path); err == nil {
			file = read
		}
	}
	cfg, _, _ := config.Merge(config.Flags(givenFlags(c)), config.Environment(p.env), file, config.Defaults(p.facts))
	return cfg
}
