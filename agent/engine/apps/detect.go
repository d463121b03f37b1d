package apps

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"
)

// This file guesses what kind of app a folder is. Only a deployment acts on the guess, and records it in the app's folder, so that
// better guesses never publish a folder by themselves. See ADR 0098.

// RecordFile is the file in which a deployment stores its Record.
const RecordFile = ".app-deployment.json"

// Record is what a deployment has found out about an app's folder.
type Record struct {
	Kind        string   `json:"kind,omitempty"` // applies only if the engine finds no app without it
	File        string   `json:"file,omitempty"`
	Directories []string `json:"directories,omitempty"` // those without files, which a library does not hold

	Unconfirmed bool `json:"-"` // the kind static is only a guess, and would make all files public
}

// fileReader returns the content of one of an app's files, or fs.ErrNotExist.
type fileReader = func(name string) ([]byte, error)

func readerOf(folder fs.FS) fileReader {
	return func(name string) ([]byte, error) { return readIn(folder, name) }
}

// Identity is what rarely changes between the deployments of one project. A field is empty if it is unknown.
type Identity struct{ Title, Kind, File string }

// IdentityOf returns the Identity of an app with the given files, as an engine with the standard kinds would find it.
func IdentityOf(files []string, read fileReader) Identity {
	text, _ := read(settingsFile) // Missing or invalid settings name nothing.
	s, _ := parseForAnyNode(text)

	found, err := (&Config{Kinds: standardKinds()}).identify(read, files, s)
	if err != nil {
		r := readRecord(read)
		return Identity{s.Title, cmp.Or(s.Kind, r.Kind), cmp.Or(s.File, r.File)}
	}
	return Identity{s.Title, found.Kind, found.File}
}

// readRecord returns an app's record. It ignores a damaged one.
func readRecord(read fileReader) (r Record) {
	text, _ := read(RecordFile)
	if json.Unmarshal(text, &r) != nil || r.File != "" && !isMainFile(r.File) {
		return Record{}
	}
	return r
}

// matches reports whether r agrees with the kind and the file that s names, if any.
func (r Record) matches(s settings) bool {
	return r.Kind != "" && cmp.Or(s.Kind, r.Kind) == r.Kind && path.Clean(cmp.Or(s.File, r.File)) == r.File
}

// detect returns the kind and main file of an app, given its files and what its settings name. Its error says which line to add.
func detect(folder fs.FS, files []string, s settings) (Record, error) {
	read := func(name string) []byte { text, _ := readIn(folder, name); return text } // An unreadable file identifies nothing.
	atDepth := func(n int) []string {
		return slices.DeleteFunc(slices.Clone(files), func(f string) bool {
			return strings.Count(f, "/") != n || !isMainFile(f) || notMain.MatchString(f)
		})
	}
	top, below := atDepth(0), atDepth(1)
	for _, guess := range []func() []Record{
		func() []Record { return fromConnect(read("manifest.json"), files) },
		func() []Record { return programs([]string{path.Clean(s.File)}, below, read) },
		func() []Record { return programs(top, below, read) },
		func() []Record { return programs(below, nil, read) },
		func() []Record { return documents(top, slices.ContainsFunc(files, programFile.MatchString)) },
	} {
		found := slices.DeleteFunc(guess(), func(r Record) bool { return !r.matches(s) })
		if found = likeliest(found, files, read); len(found) == 1 {
			return found[0], nil
		} else if len(found) > 1 {
			var lines []string
			for _, r := range found[:min(len(found), 4)] {
				line := "file: " + r.File
				if slices.ContainsFunc(found, func(o Record) bool { return o.Kind != r.Kind }) {
					line = "kind: " + r.Kind
				}
				if line = fmt.Sprintf("%q", line); !slices.Contains(lines, line) {
					lines = append(lines, line)
				}
			}
			return Record{}, fmt.Errorf("the folder could be several apps; add the line %s to %s", strings.Join(lines, " or "), settingsFile)
		}
	}
	if s.Kind != "" {
		return Record{}, fmt.Errorf(`no main file of the kind %s found; add a line such as "file: NAME" to %s`, s.Kind, settingsFile)
	}
	return Record{}, errors.New(`no app found; add lines such as "kind: streamlit" and "file: NAME" to ` + settingsFile +
		"; the kinds are " + strings.Join(names(standardKinds()), ", "))
}

var (
	notMain     = regexp.MustCompile(`(?i)(^|/)(\.|tests?[/_.]|conftest\.py|readme\.)|_test\.py$|^(pages|docs|examples|renv|www|static)/`)
	programFile = regexp.MustCompile(`(?i)\.(py|r|php|rb|jl|qmd)$|^(package\.json|server\.js)$`)

	importedModule = regexp.MustCompile(`(?m)^\s*(?:from|import) +([\w.]+)`)

	// signatures identify the script that creates an app. One that mounts another framework's app comes before that framework.
	signatures = []struct {
		kind, extension string
		text            *regexp.Regexp
	}{
		{"streamlit", ".py", importOf("streamlit", "")},
		{"dash", ".py", importOf("dash(_extensions)?", `\bDash(Proxy)?\(`)},
		{"fastapi", ".py", importOf("fastapi", `\bFastAPI\(`)},
		{"shiny-python", ".py", importOf(`shiny\.express`, "")},
		{"shiny-python", ".py", importOf("shiny", `\bApp\(`)},
		{"gradio", ".py", importOf("gradio", `(Blocks|Interface|\.launch)\(`)},
		{"panel", ".py", importOf("panel", `\.servable\(`)},
		{"flask", ".py", importOf("flask", `\bFlask\(`)},
		{"shiny-r", ".r", regexp.MustCompile(`(?m)^(shiny::)?shinyApp\(`)},
		{"rmarkdown", ".rmd", regexp.MustCompile(`(?m)^(runtime|server): *shiny`)},
		{"plumber", ".r", regexp.MustCompile(`(?m)^#['*] *@(get|post)\b`)},
	}

	// usualNames are the names of main files without their extension, the likeliest first.
	usualNames = []string{"entrypoint", "plumber", "streamlit_app", "app", "main", "home", "index", "wsgi", "run", "server", "application"}
)

// importOf matches Python code that imports a module, and later has the given text.
func importOf(module, later string) *regexp.Regexp {
	return regexp.MustCompile(`(?m)^[\s\x{feff}]*(from +|import +([\w. ]+, *)*)` + module + `\b(?s:.*)` + later)
}

// moduleOf returns the name by which Python imports a file.
func moduleOf(file string) string {
	return strings.ReplaceAll(strings.TrimSuffix(strings.TrimSuffix(file, ".py"), "/__init__"), "/", ".")
}

// rank returns the place of a file's name among usualNames. All other names come last.
func rank(file string) int {
	name := strings.ToLower(strings.TrimSuffix(path.Base(file), path.Ext(file)))
	return slices.Index(append(slices.Clone(usualNames), name), name)
}

// programs returns the files that create an app, and those with a usual name that take it from one of them or of the modules.
func programs(files, modules []string, read func(string) []byte) (found []Record) {
	var creators []Record
	for _, f := range slices.Concat(files, modules) {
		text := sync.OnceValue(func() []byte { return read(f) })
		for _, s := range signatures {
			if strings.EqualFold(path.Ext(f), s.extension) && s.text.Match(text()) {
				creators = append(creators, Record{Kind: s.kind, File: f})
				break
			}
		}
	}
	for _, f := range files {
		i := slices.IndexFunc(creators, func(c Record) bool { return c.File == f })
		if i < 0 && rank(f) < len(usualNames) && path.Ext(f) == ".py" {
			i = slices.IndexFunc(creators, func(c Record) bool {
				return importOf(regexp.QuoteMeta(moduleOf(c.File))+` +import[\w, (]*\b(app|create_app|demo)`, "").Match(read(f))
			})
		} else if i < 0 && strings.EqualFold(f, "entrypoint.R") {
			i = slices.IndexFunc(creators, func(c Record) bool { return c.Kind == "plumber" })
		}
		if i >= 0 {
			found = append(found, Record{Kind: creators[i].Kind, File: f})
		}
	}
	return found
}

// documents returns the files that are apps only if no program was detected. An index.html beside other code is no static site,
// because that would publish the code.
func documents(files []string, hasCode bool) (found []Record) {
	for _, f := range files {
		if kind := map[string]string{".rmd": "rmarkdown", ".ipynb": "voila"}[strings.ToLower(path.Ext(f))]; kind != "" {
			found = append(found, Record{Kind: kind, File: f})
		} else if strings.EqualFold(f, "index.html") && !hasCode {
			found = append(found, Record{Kind: "static", File: f, Unconfirmed: true})
		}
	}
	return found
}

// likeliest drops the files that another one imports. If the rest are of one kind, it keeps those with the most usual name, and of
// these, the ones that the app's pages do not import.
func likeliest(all []Record, files []string, read func(string) []byte) []Record {
	if len(all) < 2 {
		return all
	}
	notImportedBy := func(selects func(string) bool) []Record {
		rest := slices.Clone(all)
		for _, f := range files {
			if path.Ext(f) == ".py" && selects(f) {
				for _, m := range importedModule.FindAllSubmatch(read(f), -1) {
					rest = slices.DeleteFunc(rest, func(r Record) bool { return moduleOf(r.File) == string(m[1]) })
				}
			}
		}
		if len(rest) == 0 { // They import each other.
			return all
		}
		return rest
	}
	all = notImportedBy(func(f string) bool { return slices.ContainsFunc(all, func(r Record) bool { return r.File == f }) })
	if slices.ContainsFunc(all, func(r Record) bool { return r.Kind != all[0].Kind }) {
		return all
	}
	best := rank(slices.MinFunc(all, func(x, y Record) int { return rank(x.File) - rank(y.File) }).File)
	all = slices.DeleteFunc(all, func(r Record) bool { return rank(r.File) != best })
	return notImportedBy(func(f string) bool { return path.Dir(f) == "pages" })
}

// fromConnect returns the app that a manifest.json of Posit Connect describes.
func fromConnect(text []byte, files []string) []Record {
	var m struct {
		Metadata struct {
			AppMode, Entrypoint string
			Rmd                 string `json:"primary_rmd"`
			HTML                string `json:"primary_html"`
		}
	}
	_ = json.Unmarshal(text, &m) // Web apps have another file of this name, which names no mode.
	kind := map[string]string{
		"shiny": "shiny-r", "rmd-shiny": "rmarkdown", "rmd-static": "rmarkdown", "api": "plumber", "static": "static",
		"python-shiny": "shiny-python", "python-streamlit": "streamlit", "python-dash": "dash", "python-fastapi": "fastapi",
		"python-api": "flask", "python-gradio": "gradio", "python-panel": "panel", "jupyter-voila": "voila",
	}[m.Metadata.AppMode]
	entry, _, _ := strings.Cut(cmp.Or(m.Metadata.Entrypoint, m.Metadata.Rmd, m.Metadata.HTML), ":") // as in MODULE:VARIABLE
	module := strings.ReplaceAll(entry, ".", "/")
	for _, f := range []string{entry, module + ".py", module + "/__init__.py"} {
		if kind != "" && slices.Contains(files, f) && isMainFile(f) {
			return []Record{{Kind: kind, File: f}}
		}
	}
	return nil
}
