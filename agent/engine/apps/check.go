package apps

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/fsm"
)

// This file has what a deployment checks before it uploads an app.

// CheckName returns an error unless a folder with this name would be an app that a token can be limited to.
func CheckName(name string) error {
	lower := strings.ToLower(name)
	if fsm.CheckPath(name) != nil || !isAppName(name) || lower == "usher" || strings.ContainsAny(name, `/;%\*?`) ||
		strings.Contains(lower, ".well-known") {
		return fmt.Errorf("%.64q cannot be the name of an app; use letters, digits and hyphens, and not the name usher", name)
	}
	return nil
}

// readIn is like readFile, for any file system.
func readIn(folder fs.FS, name string) ([]byte, error) {
	if info, err := fs.Stat(folder, name); err != nil {
		return nil, err
	} else if !info.Mode().IsRegular() { // Opening a pipe would block.
		return nil, fmt.Errorf("%s is not a regular file", name)
	}
	f, err := folder.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, maxFileBytes+1))
	if len(text) > maxFileBytes {
		err = fmt.Errorf("%s is larger than %d MiB", name, maxFileBytes>>20)
	}
	return text, err
}

// CheckSettings returns an error if no node would accept the usher-app.yaml in an app's folder. It accepts any kind and environment,
// because a node's file may define them.
func CheckSettings(folder fs.FS) error {
	s, err := settingsIn(folder)
	if err != nil {
		return err
	}
	return s.checkScript(isFileIn(folder))
}

// readSettings returns the text of an app's usher-app.yaml, which is empty if there is none.
func readSettings(folder fs.FS) ([]byte, error) {
	if _, err := fs.Stat(folder, "usher-app.yml"); err == nil {
		return nil, errors.New("usher-app.yml would be ignored; rename it to " + settingsFile)
	}
	text, err := readIn(folder, settingsFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return text, err
}

func settingsIn(folder fs.FS) (s settings, _ error) {
	text, err := readSettings(folder)
	if err != nil {
		return s, err
	}
	return parseForAnyNode(text)
}

func parseForAnyNode(text []byte) (s settings, err error) {
	c := &Config{Defaults: limits{UsersPerProcess: 1, MaxProcesses: 256}}
	s, _ = c.parseSettings(text) // This only finds the names. The second call reports any error.
	c.Kinds, c.Environments = map[string]kind{s.Kind: {}}, map[string]environment{s.Environment: {}}
	if s, err = c.parseSettings(text); err != nil {
		return s, fmt.Errorf("%s: %w", settingsFile, err)
	}
	return s, nil
}

// Describe returns the record for a deployment of some files and directories of a folder. The record has no kind if engines need none.
// The error means that only a kind in a node's file could run the app. The record is valid even then.
func Describe(folder fs.FS, files, dirs []string) (r Record, err error) {
	s, err := settingsIn(folder)
	c := &Config{Kinds: standardKinds()}
	if _, standard := c.Kinds[s.Kind]; err == nil && (standard || s.Kind == "") {
		if _, err = c.identify(readerOf(folder), files, s); errors.Is(err, errUnidentified) {
			r, err = detect(folder, files, s)
		}
	}
	used := map[string]bool{}
	for _, name := range slices.Concat(files, dirs) {
		used[path.Dir(name)] = true
	}
	r.Directories = slices.DeleteFunc(slices.Clone(dirs), func(dir string) bool { return used[dir] || dir == "." })
	return r, err
}

// Encode returns the content of RecordFile, or nil if the app needs none.
func (r Record) Encode() []byte {
	if r.Kind == "" && len(r.Directories) == 0 {
		return nil
	}
	return encode(r)
}

// Warnings names the files of an app that have no effect, and those that its author may not want on the nodes.
func Warnings(folder fs.FS, files []string) (warnings []string) {
	has := func(name string) bool { return slices.Contains(files, name) }
	project, _ := readIn(folder, "pyproject.toml") // It may only configure tools.
	for _, name := range []string{"pyproject.toml", "environment.yml", "environment.yaml", "Pipfile"} {
		if has(name) && !has(requirementsFile) && !has(uvLock) && (name != "pyproject.toml" || bytes.Contains(project, []byte("dependencies"))) {
			warnings = append(warnings, "the packages in "+name+" are not installed; list them in "+requirementsFile+" or "+uvLock)
		}
	}
	manifest, _ := readIn(folder, "manifest.json")
	if listed := packagesInManifest(manifest); has("manifest.json") && len(listed) > 0 && !has(renvLock) {
		warnings = append(warnings, "the R packages in manifest.json are not installed ("+excerpt.List(listed, 5, ", ")+"); "+
			"unless the nodes have them, write "+renvLock+" with renv::snapshot()")
	}
	if has("manifest.json") && !json.Valid(manifest) {
		warnings = append(warnings, "manifest.json is not valid JSON, so it does not choose the main file; "+
			"check it for a byte order mark or a trailing comma")
	}
	if has(".python-version") {
		warnings = append(warnings, ".python-version has no effect; the app gets the node's Python, or that of its environment in "+settingsFile)
	}
	text, _ := readIn(folder, ".gitignore")
	ignored, _ := glob.ParsePatterns(strings.Split(string(text), "\n")) // An invalid file selects nothing that follows its mistake.
	private := slices.DeleteFunc(slices.Clone(files), func(f string) bool {
		return !ignored.Selects(f) && !looksPrivate(f)
	})
	if n := len(private); n > 0 {
		if n > 5 {
			private = append(private[:5], fmt.Sprintf("and %d more", n-5))
		}
		warnings = append(warnings, "these files may be private or are in .gitignore, and will be on every node: "+
			strings.Join(private, ", ")+"; a static app also serves those that are not hidden; "+
			"to leave them out, list them in "+glob.IgnoreFile)
	}
	return warnings
}

// looksPrivate reports whether a file has a name that is usual for passwords or keys.
func looksPrivate(file string) bool {
	patterns := []string{
		".env", ".renviron", "secrets.toml", "secrets.json", "secrets.y*ml", "credentials", "credentials.json", "credentials.y*ml",
		"client_secret*.json", "service?account*.json", "id_rsa", "id_ed25519", "*.key", "*.pfx", "*.p12",
	}
	return slices.ContainsFunc(patterns, func(pattern string) bool { return glob.Matches(pattern, strings.ToLower(path.Base(file))) })
}

// packagesInManifest returns the R packages that a manifest.json of Posit Connect lists. For Python, it only refers to another file.
func packagesInManifest(text []byte) []string {
	var manifest struct {
		Packages map[string]json.RawMessage `json:"packages"`
	}
	_ = json.Unmarshal(text, &manifest) // Another kind of manifest lists none.
	return names(manifest.Packages)
}

// IsPersonal reports whether a file is one that R leaves in its user's working directory. A deployment skips those.
func IsPersonal(file string) bool {
	return slices.Contains([]string{".Rhistory", ".RData", ".httr-oauth"}, path.Base(file))
}
