package apps

import (
	"cmp"
	_ "embed" // for go:embed
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/net/http/httpguts"

	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/base/supervise"
	"github.com/ushercluster/usher/agent/base/yamlfile"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	settingsFile = "usher-app.yaml"
	maxFileBytes = 4 << 20 // for files that the engine reads into memory
)

// Config is the content of the node's configuration file for apps. Only that file can define commands and environments.
type Config struct {
	Kinds        map[string]kind        `json:"kinds"`
	Environments map[string]environment `json:"environments"`
	Defaults     limits                 `json:"defaults"`
	Data         string                 `json:"data"` // holds a writable folder for each app

	Isolate     bool              `json:"isolate"`
	Ports       ports             `json:"ports"`        // for the processes of isolated apps
	ClosedPorts []ports           `json:"closed_ports"` // further ports that isolated apps cannot use
	Access      map[string]access `json:"access"`       // by a pattern for the names of apps
	Ceilings    ceilings          `json:"ceilings"`

	Build    bool         `json:"build"`
	Packages buildOptions `json:"packages"`
}

// kind says how to recognize and start the apps of one framework.
type kind struct {
	File        []string   `json:"file"`    // main files that identify the kind
	Imports     string     `json:"imports"` // a module that identifies the kind if app.py imports it
	Command     words      `json:"command"`
	Interpreter string     `json:"interpreter"` // replaces the command's first word
	UserHeader  string     `json:"user_header"`
	StopSignal  stopSignal `json:"stop_signal"`
}

type environment struct {
	Path      string            `json:"path"` // the directory of its programs
	Variables map[string]string `json:"variables"`
}

// settings is an app's usher-app.yaml.
type settings struct {
	Title       string `json:"title"`
	Description string `json:"description"`
	Kind        string `json:"kind"`
	File        string `json:"file"`
	ReadyPath   string `json:"ready_path"`
	limits

	lowered string // the values that the node's ceilings have changed
}

// limits are the settings for which the node's file has defaults.
type limits struct {
	Environment     string   `json:"environment"`
	Keep            int      `json:"keep"`
	UsersPerProcess int      `json:"users_per_process"`
	MaxProcesses    int      `json:"max_processes"`
	Memory          size     `json:"memory"`
	IdleTimeout     duration `json:"idle_timeout"`
	StartTimeout    duration `json:"start_timeout"`
}

type (
	words      []string
	size       int64
	duration   time.Duration
	stopSignal syscall.Signal
)

func (s *stopSignal) UnmarshalText(text []byte) error {
	if *s = stopSignal(map[string]syscall.Signal{"SIGINT": syscall.SIGINT, "SIGTERM": syscall.SIGTERM}[string(text)]); *s == 0 {
		return fmt.Errorf("%.32q is not SIGINT or SIGTERM", text)
	}
	return nil
}

func (w *words) UnmarshalText(text []byte) (err error) {
	*w, err = supervise.SplitWords(strings.ReplaceAll(string(text), "\n", " "))
	return err
}

func (s *size) UnmarshalText(text []byte) error {
	n, err := yamlfile.ParseSize(string(text))
	if *s = size(n); err != nil || n < 1<<20 {
		return fmt.Errorf("%.32q is not a size of at least 1MiB, such as 512MiB or 2GiB", text)
	}
	return nil
}

func (d *duration) UnmarshalText(text []byte) error {
	n, err := peer.ParseDuration(string(text))
	if *d = duration(n); err != nil || n < time.Second {
		return fmt.Errorf("%.32q is not a duration of at least 1s, such as 90s or 15m", text)
	}
	return nil
}

func (l limits) check(c *Config) error {
	switch _, known := c.Environments[l.Environment]; {
	case l.Environment != "" && !known:
		return fmt.Errorf("this node has no environment %.64q; add it to the engine's file, which has %q",
			l.Environment, names(c.Environments))
	case l.UsersPerProcess < 1:
		return errors.New("users_per_process must be at least 1")
	case l.MaxProcesses < 1 || l.MaxProcesses > 256:
		return errors.New("max_processes must be between 1 and 256")
	case l.Keep < 0 || l.Keep > l.MaxProcesses:
		return fmt.Errorf("keep must be between 0 and max_processes (%d)", l.MaxProcesses)
	}
	return nil
}

func names[T any](m map[string]T) []string { return slices.Sorted(maps.Keys(m)) }

//go:embed launch_streamlit.py
var launchStreamlit string

//go:embed launch_shiny.py
var launchShiny string

func standardKinds() map[string]kind {
	python := "python3"
	if runtime.GOOS == "windows" {
		python = "python"
	}
	return map[string]kind{
		// SIGTERM would skip R's onStop and Python's atexit. The launcher is passed as an expression, because apps mistake Rscript's
		// script for their own file.
		"shiny-r": {File: []string{"app.R", "server.R"}, StopSignal: stopSignal(syscall.SIGINT),
			Command: words{"Rscript", "-e", "eval(parse('../launch_shiny.R'))", "{file}", "{port}"}},
		"shiny-python": {Imports: "shiny", StopSignal: stopSignal(syscall.SIGINT), Command: words{python, "-c", launchShiny, "run",
			"--host=127.0.0.1", "--port={port}", "--log-level=warning", "--no-dev-mode", "{file}"}},
		"streamlit": {File: []string{"streamlit_app.py"}, Imports: "streamlit",
			Command: words{python, "-c", launchStreamlit, "run", "{file}",
				"--server.address=127.0.0.1", "--server.port={port}", "--server.baseUrlPath=", "--server.headless=true",
				"--server.fileWatcherType=none", "--browser.gatherUsageStats=false"}},
	}
}

// ReadConfig reads the node's file.
func ReadConfig(name string) (*Config, error) {
	text, err := readFile(name)
	if err != nil {
		return nil, err
	}
	c, err := ParseConfig(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return c, nil
}

// ParseConfig parses the node's file, which may be empty, and adds the standard kinds and defaults.
func ParseConfig(text []byte) (*Config, error) {
	c := &Config{Defaults: limits{
		UsersPerProcess: 20, MaxProcesses: 8, Memory: 2 << 30,
		IdleTimeout: duration(15 * time.Minute), StartTimeout: duration(2 * time.Minute),
	}}
	c.Ports, c.Ceilings = ports{23000, 23999}, ceilings{Memory: math.MaxInt64, MaxProcesses: 256, Keep: 256}
	c.Packages = buildOptions{Timeout: duration(30 * time.Minute), Disk: 10 << 30, Memory: 4 << 30}
	if err := decode(text, c, "engine"); err != nil {
		return nil, err
	}
	all := standardKinds()
	for _, name := range names(c.Kinds) {
		k := c.Kinds[name].over(all[name])
		if !strings.Contains(strings.Join(k.Command, " "), "{port}") {
			return nil, fmt.Errorf("kinds.%s needs a command that contains {port}; only %q have a default", name, names(standardKinds()))
		}
		if k.UserHeader != "" && !httpguts.ValidHeaderFieldName(k.UserHeader) {
			return nil, fmt.Errorf("kinds.%s.user_header: %.64q is not the name of a header, such as X-User", name, k.UserHeader)
		}
		all[name] = k
	}
	c.Kinds = all
	for _, name := range names(c.Environments) {
		if path := c.Environments[name].Path; path != "" && !filepath.IsAbs(path) {
			return nil, fmt.Errorf("environments.%s.path must be an absolute path", name)
		}
	}
	if c.Data != "" && !filepath.IsAbs(c.Data) {
		return nil, errors.New("data must be an absolute path")
	}
	return c, cmp.Or(c.Defaults.check(c), c.checkIsolation(), c.Packages.check())
}

// over returns k with its omitted fields taken from base.
func (k kind) over(base kind) kind {
	if k.File == nil {
		k.File = base.File
	}
	if k.Command == nil {
		k.Command = base.Command
	}
	k.Imports, k.StopSignal = cmp.Or(k.Imports, base.Imports), cmp.Or(k.StopSignal, base.StopSignal)
	return k
}

func decode(text []byte, into any, at string) error {
	n, err := yamlfile.Read(text)
	if n != nil && err == nil {
		err = yamlfile.Decode(n, into, at, time.UTC)
	}
	if mistake, ok := errors.AsType[*yamlfile.Error](err); ok {
		return fmt.Errorf("%w; %s", err, mistake.Next)
	}
	return err
}

func readFile(name string) ([]byte, error) {
	b, err := durable.ReadStart(name, maxFileBytes+1)
	if len(b) > maxFileBytes {
		err = fmt.Errorf("%s is larger than %d MiB", filepath.Base(name), maxFileBytes>>20)
	}
	return b, err
}

func (c *Config) parseSettings(text []byte) (settings, error) {
	s := settings{ReadyPath: "/", limits: c.Defaults}
	if err := decode(text, &s, "app"); err != nil {
		return s, err
	}
	switch _, known := c.Kinds[s.Kind]; {
	case s.Kind != "" && !known:
		return s, fmt.Errorf("this node has no kind %.64q; use one of %q", s.Kind, names(c.Kinds))
	case s.File != "" && (!filepath.IsLocal(s.File) || s.File[0] == '-'):
		return s, fmt.Errorf("file %.64q must be a path inside the app's folder", s.File)
	case !strings.HasPrefix(s.ReadyPath, "/"):
		return s, errors.New("ready_path must begin with a slash")
	}
	err := s.check(c)
	c.Ceilings.apply(&s)
	return s, err
}

// inspect returns the settings of the app in dir, including its kind and main file.
func (c *Config) inspect(dir string) (s settings, err error) {
	text, err := readFile(filepath.Join(dir, settingsFile))
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		s, err = c.parseSettings(text)
	}
	if err != nil {
		return s, fmt.Errorf("%s: %w", settingsFile, err)
	}
	files, _ := fs.Glob(os.DirFS(dir), "*") // the pattern is valid
	if slices.Contains(files, "usher-app.yml") {
		return s, errors.New("usher-app.yml would be ignored; rename it to " + settingsFile)
	}
	script := cmp.Or(s.File, "app.py")
	source, err := readFile(filepath.Join(dir, script))
	if errors.Is(err, fs.ErrNotExist) {
		if script = ""; s.File != "" {
			return s, fmt.Errorf("%s: the folder has no file %.64q", settingsFile, s.File)
		}
	}
	if s.File != "" {
		files = []string{s.File}
	}
	if s.Kind, s.File = c.recognize(s.Kind, files, script, source); s.Kind == "" || s.File == "" {
		return s, errors.New("no app found; add app.R, server.R, streamlit_app.py, or an app.py that imports shiny or streamlit, " +
			"or set kind and file in " + settingsFile)
	}
	return s, nil
}

// recognize returns an app's kind and main file. The names of files take precedence over what the script imports.
func (c *Config) recognize(chosen string, files []string, script string, source []byte) (kind, file string) {
	kinds := names(c.Kinds)
	if chosen != "" {
		kinds = []string{chosen}
	}
	for _, name := range kinds {
		for _, want := range c.Kinds[name].File {
			if i := slices.IndexFunc(files, func(f string) bool { return strings.EqualFold(filepath.Base(f), want) }); i >= 0 {
				return name, files[i]
			}
		}
	}
	for _, name := range kinds {
		module := c.Kinds[name].Imports
		imports, _ := regexp.Match(`(?m)^[\s\x{feff}]*(from +|import +([\w. ]+, *)*)`+regexp.QuoteMeta(module)+`\b`, source)
		if imports && module != "" {
			return name, script
		}
	}
	return chosen, script
}
