package apps

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/charset"
	"github.com/ushercluster/usher/agent/base/durable"
)

// This file says which packages a version needs, and how to install and use them. build.go runs the installation. See ADR 0084.

const (
	environmentsDir = "app-environments" // in Options.StateDir
	completeSuffix  = ".complete"        // for the file that marks an environment as built; the build cannot write it

	requirementsFile, uvLock, renvLock = "requirements.txt", "uv.lock", "renv.lock"
)

// buildOptions is the key "packages" of the node's file.
type buildOptions struct {
	PyPI    string   `json:"pypi"`
	CRAN    string   `json:"cran"`
	Timeout duration `json:"timeout"`
	Disk    size     `json:"disk"`
	Memory  size     `json:"memory"`
}

func (o buildOptions) check() error {
	for _, mirror := range []string{o.PyPI, o.CRAN} {
		if mirror != "" && !regexp.MustCompile(`^(https?|file)://\S+$`).MatchString(mirror) {
			return errors.New("packages.pypi and packages.cran must be URLs, such as https://mirror.example/simple")
		}
	}
	return nil
}

// packages is an environment that is built from a lock file. The versions of one app share it if they have the same inputs.
type packages struct {
	app         *app
	dir         string // holds the inputs in "source", and the result in "packages"
	lock        string
	interpreter string
	inputs      []file

	builtFor string      // the interpreter's version; empty if the environment is not complete
	stop     func(error) // cancels the build; nil if none is running
	pid      int         // of the build's current step
	failure  error       // of the last build
	users    int         // processes, including those that are stopping
}

// unbuilt reports whether a process of the version would have to wait for its packages. Only the script of a report needs them.
func (v *version) unbuilt() bool { return v.packages != nil && !v.static && v.packages.builtFor == "" }

// lockFile returns the file from which a version's packages are installed, and the interpreter to use. lock is empty if there is none.
func (c *Config) lockFile(v *version) (lock, interpreter string) {
	k := c.programKind(v)
	if len(k.Command) == 0 {
		return "", ""
	}
	locks := []string{uvLock, requirementsFile}
	if k.isInR() {
		locks = []string{renvLock}
	}
	for _, name := range locks {
		if info, err := os.Stat(filepath.Join(v.dir, name)); err == nil && !info.IsDir() {
			return name, c.interpreterOf(v)
		}
	}
	return "", ""
}

// program returns the name of the program that a kind's command runs.
func (k kind) program() string { return strings.TrimSuffix(filepath.Base(k.Command[0]), ".exe") }

func (k kind) isInR() bool { return k.program() == "Rscript" || k.program() == "R" }

// interpreterOf returns the Rscript or the Python of a version that runs a program.
func (c *Config) interpreterOf(v *version) string {
	dir := c.Environments[v.Environment].Path
	switch program := c.programKind(v).program(); {
	case program == "R":
		return filepath.Join(dir, "Rscript")
	case program != "Rscript" && !strings.HasPrefix(program, "python"): // It may be a script of one of the packages, such as gunicorn.
		return filepath.Join(dir, standardKinds()["streamlit"].Command[0])
	}
	return c.command(&process{app: &app{}, version: v}, nil).Args[0]
}

// These find the paths that a lock file names, such as "-r base.txt" or a wheel. A word that is no path matches no file.
var (
	requirementPath = regexp.MustCompile(`(?m)^[ \t]*(?:-[rcef][ \t]*|--[a-z-]+[ =]+|\S+ *@ *)?(?:file:)?([^\s#\[;]+)`)
	uvLockPath      = regexp.MustCompile(`\b(?:path|directory|editable|virtual|registry) = "([^"]{2,})"`) // not the project itself, "."
	renvLockPath    = regexp.MustCompile(`"(?:Path|RemoteUrl)": *"([^"]{2,})"`)
)

// buildInputs returns the files that a build gets: the lock file, the files and folders that it names, and the tool's own.
func buildInputs(dir, lock string, all []file) []file {
	roots := map[string]bool{}
	var add func(name string, references *regexp.Regexp)
	add = func(name string, references *regexp.Regexp) {
		if roots[name] || !fs.ValidPath(name) {
			return
		}
		if roots[name] = true; references == nil {
			return
		}
		raw, _ := durable.ReadStart(filepath.Join(dir, name), 8*maxFileBytes) // A folder or a package's name has no text.
		text, _ := charset.Decode(raw)                                        // PowerShell writes UTF-16. The tool reports a damaged file.
		for _, m := range references.FindAllStringSubmatch(text, -1) {
			// An included file is relative to the file that includes it, and a package to the app's folder.
			if option := strings.TrimLeft(m[0], " \t"); regexp.MustCompile(`^(-[rc]|--requirement|--constraint)`).MatchString(option) {
				add(path.Join(path.Dir(name), m[1]), references)
			} else {
				add(path.Clean(m[1]), nil)
			}
		}
	}
	add(lock, map[string]*regexp.Regexp{requirementsFile: requirementPath, uvLock: uvLockPath, renvLock: renvLockPath}[lock])
	for _, name := range map[string][]string{
		requirementsFile: {"uv.toml"}, uvLock: {"uv.toml", "pyproject.toml"}, renvLock: {"renv/cellar", "renv/local"},
	}[lock] {
		add(name, nil)
	}
	return slices.DeleteFunc(all, func(f file) bool {
		name := f.path
		for !roots[name] && name != "." {
			name = path.Dir(name)
		}
		return !roots[name]
	})
}

// environmentPrefix begins the names of an app's environments. Apps share none, because a build runs code of the app's choice.
func environmentPrefix(app string) string { return fmt.Sprintf("%.12x-", sha256.Sum256([]byte(app))) }

// findPackages sets the packages of a version that has not been added to its app yet.
func (c *scanner) findPackages(a *app, v *version) error {
	lock, interpreter := c.o.Config.lockFile(v)
	if lock == "" || !c.o.Config.Build {
		return nil
	}
	all, err := listFiles(v.dir)
	if err != nil {
		return err
	}
	k := &packages{app: a, lock: lock, interpreter: interpreter, inputs: buildInputs(v.dir, lock, all)}
	id, err := copyFiles("", v.dir, k.inputs)
	if err != nil {
		return err
	}
	sum := sha256.Sum256(fmt.Append(nil, id, interpreter, c.o.Config.Environments[v.Environment]))
	k.dir = filepath.Join(c.o.StateDir, environmentsDir, fmt.Sprintf("%s%.6x", environmentPrefix(a.name), sum))
	builtFor, _ := readFile(k.dir + completeSuffix) // Without this file, the environment is built again.
	c.locked(func() {
		if k.builtFor = string(builtFor); c.packages[k.dir] == nil {
			c.packages[k.dir] = k
		}
		v.packages = c.packages[k.dir]
		v.packages.app = a // The app may have been removed and added again.
	})
	return nil
}

// sweepPackages deletes unused environments. Each app keeps the one that it used last, so that a rollback needs no build.
func (c *scanner) sweepPackages() {
	needed, prefixes := map[string]bool{}, []string{}
	root := filepath.Join(c.o.StateDir, environmentsDir)
	c.locked(func() {
		for dir, k := range c.packages {
			if needed[dir] = k.users > 0 || k.stop != nil || k.version() != nil; !needed[dir] {
				delete(c.packages, dir)
			}
		}
		for name := range c.apps {
			prefixes = append(prefixes, filepath.Join(root, environmentPrefix(name)))
		}
	})
	entries, _ := os.ReadDir(root) // It does not exist before the first build.
	spare, used := map[string]string{}, map[string]time.Time{}
	for _, e := range entries {
		dir, complete := strings.CutSuffix(filepath.Join(root, e.Name()), completeSuffix)
		prefix := dir[:strings.LastIndex(dir, "-")+1]
		if info, err := e.Info(); err == nil && complete && !needed[dir] && info.ModTime().After(used[prefix]) {
			spare[prefix], used[prefix] = dir, info.ModTime()
		}
	}
	for _, prefix := range prefixes {
		needed[spare[prefix]] = true
	}
	for _, e := range slices.Backward(entries) { // In this order, each mark is deleted before its environment.
		if name := filepath.Join(root, e.Name()); !needed[strings.TrimSuffix(name, completeSuffix)] {
			c.remove(name)
		}
	}
}

// version returns the app's newest version that has these packages, or nil. The caller holds the lock.
func (k *packages) version() *version {
	for _, v := range slices.Backward(k.app.allVersions()) {
		if v.packages == k {
			return v
		}
	}
	return nil
}

// linkNodePackages puts the packages of the node's interpreter behind those of an environment, if that interpreter is in a virtual
// environment itself. --system-site-packages adds only those of the installation that both are based on.
const linkNodePackages = `import pathlib, sys, sysconfig
if sys.prefix != sys.base_prefix:
    link = pathlib.Path(sysconfig.get_path("purelib", vars={"base": sys.argv[1]}), "usher-node.pth")
    link.write_text("import site; site.addsitedir(%a)\n" % sysconfig.get_path("purelib"))`

// A step is one command of a build.
type step struct {
	args    []string
	failure string // what its failure means, if not that the installation has failed
}

// steps returns the commands that install the packages, and their variables. tool is uv, or Rscript.
func (k *packages) steps(o buildOptions, interpreter, tool string) (steps []step, variables []string) {
	target, temp := filepath.Join(k.dir, "packages"), filepath.Join(k.dir, "tmp")
	variables = []string{"HOME=" + temp, "TMPDIR=" + temp,
		"UV_CACHE_DIR=" + filepath.Join(temp, "uv"), "UV_PYTHON_DOWNLOADS=never", "UV_PYTHON=" + interpreter,
		"RENV_PATHS_ROOT=" + filepath.Join(temp, "renv"), "RENV_CONFIG_CACHE_ENABLED=FALSE", "RENV_CONFIG_SYSREQS_CHECK=FALSE"}
	for name, mirror := range map[string]string{"UV_DEFAULT_INDEX=": o.PyPI, "RENV_CONFIG_REPOS_OVERRIDE=": o.CRAN} {
		if mirror != "" {
			variables = append(variables, name+mirror)
		}
	}
	if k.lock == renvLock {
		// renv must compare with all libraries that the app searches, or another version in a site library would hide the locked one.
		restore := "renv::restore(getwd(), library = c(commandArgs(TRUE), .libPaths()), exclude = 'renv', prompt = FALSE)"
		if o.CRAN != "" { // renv has no setting that keeps it from looking up old versions in a public database before it asks the mirror.
			restore = "headers <- getOption('renv.download.headers', function(url) NULL); options(renv.download.headers = function(url) " +
				"if (grepl('//crandb.r-pkg.org/', url)) stop('not the mirror') else headers(url)); " + restore
			// renv splits the variable at = and ;, which a password may contain. It takes the option as it is.
			restore = "options(renv.config.repos.override = c(CRAN = Sys.getenv('RENV_CONFIG_REPOS_OVERRIDE'))); " + restore
		}
		return []step{
			{[]string{tool, "-e", "invisible(loadNamespace('renv'))"}, "R on this node lacks the package renv; ask its administrator to install it"},
			{[]string{tool, "-e", restore, target}, ""},
		}, variables
	}
	// As in R, the node's packages remain visible, because many apps do not list their framework.
	steps = []step{
		{args: []string{tool, "venv", "--quiet", "--no-project", "--system-site-packages", target}},
		{[]string{interpreter, "-I", "-c", linkNodePackages, target}, "the node's packages cannot be added; usher app log shows why"},
	}
	// An isolated app cannot write bytecode, so it would compile its packages at every start.
	install, list := []string{tool, "pip", "install", "--python", target, "--compile-bytecode"}, requirementsFile
	if k.lock == uvLock { // "uv sync" would download from the addresses in the lock file, and ignore the node's mirror.
		list = filepath.Join(temp, requirementsFile)
		steps = append(steps, step{args: []string{tool, "export", "--quiet", "--frozen", "--no-dev", "--no-emit-project", "-o", list}})
		install = append(install, "--override", list) // An override in pyproject.toml would otherwise replace the locked version.
	}
	return append(steps, step{args: append(install, "-r", list)}), variables
}

// use makes a process's command find the packages first.
func (k *packages) use(cmd *exec.Cmd) {
	target := filepath.Join(k.dir, "packages")
	if k.lock == renvLock {
		prependPath(cmd, "R_LIBS", target)
		return
	}
	bin, program := filepath.Join(target, "bin"), filepath.Base(cmd.Args[0])
	if runtime.GOOS == "windows" {
		bin = filepath.Join(target, "Scripts")
	}
	if cmd.Args[0] == k.interpreter { // The node's interpreter may have a name that the environment lacks.
		program = "python"
	}
	if name, err := exec.LookPath(filepath.Join(bin, program)); err == nil {
		cmd.Args[0] = name
	}
	prependPath(cmd, "PATH", bin)
	cmd.Env = append(cmd.Env, "VIRTUAL_ENV="+target)
}

// prependPath puts a directory first in one of a command's lists of paths.
func prependPath(cmd *exec.Cmd, name, dir string) {
	value := dir
	for _, variable := range cmd.Env {
		if key, old, _ := strings.Cut(variable, "="); strings.EqualFold(key, name) && old != "" {
			value = dir + string(os.PathListSeparator) + old
		}
	}
	cmd.Env = append(cmd.Env, name+"="+value)
}
