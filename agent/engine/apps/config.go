package apps

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/base/glob"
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
	Data         string                 `json:"data"`   // holds a writable folder for each app
	Prefix       string                 `json:"prefix"` // the application's path, which some frameworks need when they start

	Isolate     bool              `json:"isolate"`
	Ports       ports             `json:"ports"`        // for the processes of isolated apps
	ClosedPorts []ports           `json:"closed_ports"` // further ports that isolated apps cannot use
	Access      map[string]access `json:"access"`       // by a pattern for the names of apps
	Ceilings    ceilings          `json:"ceilings"`

	Build    bool         `json:"build"`
	Packages buildOptions `json:"packages"`

	recognizesMore bool // the file's kinds may run folders that the standard ones would not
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

	ReadOnly []string `json:"read_only"` // patterns of the files that processes may share
	Data     *bool    `json:"data"`      // whether the files that the app writes beside its code must last; nil if it does not say

	CheckSession *bool `json:"check_session"` // nil means true, unless the app has data
	Resume       *bool `json:"resume"`        // nil means true

	Refresh *Refresh `json:"refresh"` // nil if the app has no script

	output      origin   // zero unless the folder has the script's output
	directories []string // see Record
	static      bool     // the engine serves the files itself
	lowered     string   // the values that the node's ceilings have changed

	hasReadOnlyFile bool
	strictWrites    bool // that file has ReadOnlyContent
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
	ShowErrors      bool     `json:"show_errors"`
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
	case l.UsersPerProcess < 1 && l.UsersPerProcess != automatic:
		return errors.New("users_per_process must be at least 1")
	case l.MaxProcesses < 1 || l.MaxProcesses > 256:
		return errors.New("max_processes must be between 1 and 256")
	case l.Keep < 0 || l.Keep > l.MaxProcesses:
		return fmt.Errorf("keep must be between 0 and max_processes (%d)", l.MaxProcesses)
	}
	return nil
}

func names[T any](m map[string]T) []string { return slices.Sorted(maps.Keys(m)) }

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
		UsersPerProcess: automatic, MaxProcesses: 8, Memory: 2 << 30,
		IdleTimeout: duration(15 * time.Minute), StartTimeout: duration(2 * time.Minute),
	}}
	c.Ports, c.Ceilings = ports{23000, 23999}, ceilings{Memory: math.MaxInt64, MaxProcesses: 256, Keep: 256, Output: defaultOutput}
	c.Packages = buildOptions{Timeout: duration(30 * time.Minute), Disk: 10 << 30, Memory: 4 << 30}
	if err := decode(text, c, "engine"); err != nil {
		return nil, err
	}
	all := standardKinds()
	for _, name := range names(c.Kinds) {
		c.recognizesMore = c.recognizesMore || c.Kinds[name].File != nil || c.Kinds[name].Imports != "" || c.Kinds[name].Command != nil
		k := c.Kinds[name].over(all[name])
		if err := k.check(name); err != nil {
			return nil, err
		}
		all[name] = k
	}
	c.Kinds = all
	if c.Prefix = strings.TrimSuffix(c.Prefix, "/"); c.Prefix != "" && c.Prefix[0] != '/' {
		return nil, errors.New("prefix must begin with a slash")
	}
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
	case s.File != "" && !isMainFile(s.File):
		return s, fmt.Errorf("file %.64q must be a path inside the app's folder", s.File)
	case !strings.HasPrefix(s.ReadyPath, "/"):
		return s, errors.New("ready_path must begin with a slash")
	}
	if _, err := glob.ParsePatterns(s.ReadOnly); err != nil {
		return s, fmt.Errorf("read_only: %w", err)
	}
	if err := s.checkRefresh(); err != nil {
		return s, err
	}
	if s.keepsData() {
		s.MaxProcesses = 1
	}
	err := s.check(c)
	c.Ceilings.apply(&s)
	return s, err
}

// isMainFile reports whether a path is inside an app's folder, and would not be taken for an option.
func isMainFile(name string) bool { return filepath.IsLocal(name) && name[0] != '-' }

// inspect returns the settings of the app in dir, including its kind and main file.
func (c *Config) inspect(dir string) (s settings, err error) {
	folder := os.DirFS(dir)
	text, err := readSettings(folder)
	if err != nil {
		return s, err
	}
	if s, err = c.parseSettings(text); err != nil {
		return s, fmt.Errorf("%s: %w", settingsFile, err)
	}
	if err := s.checkScript(isFileIn(folder)); err != nil {
		return s, err
	}
	if s.Refresh != nil {
		s.output = readOrigin(folder)
	}
	files, _ := fs.Glob(folder, "*") // the pattern is valid
	r := readRecord(readerOf(folder))
	s.directories, s.hasReadOnlyFile = r.Directories, slices.Contains(files, ReadOnlyFile)
	mark, _ := readIn(folder, ReadOnlyFile) // It may not exist.
	s.strictWrites = string(mark) == ReadOnlyContent
	if s.Refresh != nil {
		s.directories = append(s.directories, emptyOutputDirs(folder)...)
	}
	found, err := c.identify(readerOf(folder), files, s)
	if _, known := c.Kinds[r.Kind]; errors.Is(err, errUnidentified) && known && r.matches(s) {
		s.Kind, s.File = r.Kind, r.File
		found, err = c.identify(readerOf(folder), files, s)
	}
	if errors.Is(err, errUnidentified) {
		if r, err = detect(folder, files, s); err == nil {
			err = fmt.Errorf(`%w; add the lines "kind: %s" and "file: %s" to %s`, errUnidentified, r.Kind, r.File, settingsFile)
		}
	}
	return found, err
}

var errUnidentified = errors.New("no app found")

// identify completes s with the kind and main file that the names of a folder's top-level files and the node's kinds give it.
func (c *Config) identify(read fileReader, files []string, s settings) (settings, error) {
	if s.Refresh != nil && s.Kind == "static" && len(c.Kinds[s.Kind].Command) == 0 {
		return s.asReport(), nil
	}

	files = slices.DeleteFunc(slices.Clone(files), func(f string) bool { return strings.Contains(f, "/") })
	script := cmp.Or(s.File, "app.py")
	source, err := read(filepath.ToSlash(filepath.Clean(script)))
	if errors.Is(err, fs.ErrNotExist) {
		if script = ""; s.File != "" {
			return s, fmt.Errorf("%s: the folder has no file %.64q", settingsFile, s.File)
		}
	}
	if k := c.Kinds[s.Kind]; k.mains != nil {
		if s.File = cmp.Or(s.File, k.mainFile(files)); s.File == "" && k.File == nil {
			return s, errUnidentified
		}
	}
	if s.File != "" {
		files, script = []string{s.File}, s.File
	}
	if s.Kind, s.File = c.recognize(s.Kind, files, script, source); s.Kind == "" || s.File == "" {
		return s, errUnidentified
	}
	s.static = len(c.Kinds[s.Kind].Command) == 0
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
		if module != "" && importOf(regexp.QuoteMeta(module), "").Match(source) {
			return name, script
		}
	}
	return chosen, script
}
