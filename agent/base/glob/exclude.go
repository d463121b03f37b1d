package glob

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/base/charset"
)

// IgnoreFile is the name of the files that list what an upload of their directory leaves out. They have the syntax of .gitignore.
const IgnoreFile = ".usherignore"

const maxIgnoreFile = 64 << 10 // bytes

// Exclusion says why an upload leaves out a file or directory.
type Exclusion int

// The results of Excluder.Check.
const (
	Included Exclusion = iota
	Listed             // an ignore file names it
	Local              // only its author's tools need it, and no ignore file mentions it
)

// Excluder decides which entries of a tree are uploaded. It is not safe for concurrent use.
type Excluder struct {
	IsLocal func(name string) bool // if set, it selects further entries as Local

	tree  fs.FS
	rules map[string][]ignoreRule // by the directory of their file
}

// ignoreRule is one line of an ignore file.
type ignoreRule struct {
	names            []string // a pattern for each part of a path; "**" matches any number of parts
	include, dirOnly bool
}

// NewExcluder returns an Excluder that reads the ignore files in tree.
func NewExcluder(tree fs.FS) *Excluder {
	return &Excluder{tree: tree, rules: map[string][]ignoreRule{}}
}

// Check decides about the entry at a slash-separated path. The caller must not descend into an excluded directory.
func (e *Excluder) Check(name string, isDir bool) (Exclusion, error) {
	// The nearest file takes precedence, and within a file the last matching line.
	for dir := name; dir != "."; {
		dir = path.Dir(dir)
		rules, err := e.read(dir)
		if err != nil {
			return Included, err
		}
		if r := lastMatch(rules, strings.Split(strings.TrimPrefix(name, dir+"/"), "/"), isDir); r != nil && r.include {
			return Included, nil
		} else if r != nil {
			return Listed, nil
		}
	}
	if e.IsLocal != nil && e.IsLocal(name) {
		return Local, nil
	}
	if isDir && name != "." {
		_, err := fs.Stat(e.tree, name+"/pyvenv.cfg") // A virtual environment can have any name.
		if err == nil || slices.Contains([]string{".git", ".Rproj.user", ".ipynb_checkpoints"}, path.Base(name)) {
			return Local, nil
		}
	}
	return Included, nil
}

// Generated reports whether a slash-separated path is, or is inside, a directory that Python or R builds for one machine.
func Generated(path string) bool {
	path = "/" + path + "/"
	return strings.Contains(path, "/.venv/") || strings.Contains(path, "/__pycache__/") || strings.Contains(path, "/renv/library/")
}

func lastMatch(rules []ignoreRule, parts []string, isDir bool) *ignoreRule {
	for i, r := range slices.Backward(rules) {
		if (isDir || !r.dirOnly) && matchParts(r.names, parts) {
			return &rules[i]
		}
	}
	return nil
}

// Patterns selects files with the syntax of an ignore file.
type Patterns struct{ rules []ignoreRule }

// ParsePatterns parses one pattern per element.
func ParsePatterns(list []string) (p Patterns, _ error) {
	for _, text := range list {
		rules, err := parseIgnoreFile(text)
		if err != nil {
			return p, fmt.Errorf(`%.64q is not a valid pattern; close each [, and separate directories with /`, text)
		}
		p.rules = append(p.rules, rules...)
	}
	return p, nil
}

// Selects reports whether the patterns select the file at a slash-separated path, or a directory above it. The nearest match decides.
func (p Patterns) Selects(name string) bool {
	parts := strings.Split(name, "/")
	for n := len(parts); n > 0; n-- {
		if r := lastMatch(p.rules, parts[:n], n < len(parts)); r != nil {
			return !r.include
		}
	}
	return false
}

// read returns the rules of a directory's ignore file, which need not exist.
func (e *Excluder) read(dir string) ([]ignoreRule, error) {
	if rules, ok := e.rules[dir]; ok {
		return rules, nil
	}
	name := path.Join(dir, IgnoreFile)
	text, err := readIgnoreFile(e.tree, name)
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		e.rules[dir], err = parseIgnoreFile(text)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return e.rules[dir], nil
}

func readIgnoreFile(tree fs.FS, name string) (string, error) {
	if info, err := fs.Stat(tree, name); err != nil {
		return "", err
	} else if !info.Mode().IsRegular() || info.Size() > maxIgnoreFile {
		return "", fmt.Errorf("it must be a regular file of at most %d KiB", maxIgnoreFile>>10)
	}
	f, err := tree.Open(name)
	if err != nil {
		return "", err
	}
	defer f.Close()

	file, err := io.ReadAll(io.LimitReader(f, maxIgnoreFile))
	if err != nil {
		return "", err
	}
	return charset.Decode(file)
}

func parseIgnoreFile(text string) (rules []ignoreRule, _ error) {
	if strings.Contains(text, "\x00") { // Its patterns would match nothing.
		return nil, errors.New("it is not text in UTF-8 or UTF-16")
	}
	for i, line := range strings.Split(text, "\n") {
		if line = strings.TrimRight(line, " \t\r"); line == "" || line[0] == '#' {
			continue
		}
		var r ignoreRule
		line, r.include = strings.CutPrefix(line, "!")
		line, r.dirOnly = strings.CutSuffix(line, "/")
		if !strings.Contains(line, "/") {
			line = "**/" + line
		} else if strings.HasSuffix(line, "/**") { // This matches a directory's content, but not the directory.
			line += "/*"
		}
		r.names = strings.Split(strings.ReplaceAll(strings.TrimPrefix(line, "/"), "[!", "[^"), "/")
		for _, pattern := range r.names {
			if _, err := path.Match(pattern, ""); err != nil {
				return nil, fmt.Errorf(`line %d is not a valid pattern; close each [, and separate directories with /`, i+1)
			}
		}
		rules = append(rules, r)
	}
	return rules, nil
}

// matchParts reports whether the parts of a path match the patterns. As in Matches, only the last "**" backtracks.
func matchParts(patterns, parts []string) bool {
	i, star, taken := 0, -1, 0
	for j := 0; j < len(parts); {
		ok := false
		if i < len(patterns) {
			ok, _ = path.Match(patterns[i], parts[j]) // The pattern is valid.
		}
		switch {
		case ok && patterns[i] == "**":
			i, star, taken = i+1, i, j
		case ok:
			i, j = i+1, j+1
		case star >= 0:
			taken++
			i, j = star+1, taken
		default:
			return false
		}
	}
	return i == len(patterns)
}
