package qlikview

import (
	"slices"
	"strings"
)

// Share is a place in a file that names a folder of a file server.
type Share struct {
	File    string `json:"file"`
	Line    int    `json:"line"` // the first one
	Path    string `json:"path"` // \\server\share and what follows
	Instead string `json:"instead"`
}

// Library is one that the cluster has.
type Library struct {
	Name   string
	Folder string // on the nodes; "" while there is none
	Same   bool   // it has the same path on all of them
}

// SharesIn are the paths that begin with \\server\share in a line of a script or of a configuration.
func SharesIn(line string) []string {
	var out []string
	for from := 0; ; {
		i := strings.Index(line[from:], `\\`)
		if i < 0 {
			return out
		}
		i += from
		spaces := i > 0 && line[i-1] != ' ' && line[i-1] != '\t' // in quotes, in brackets or after =
		path := pathIn(line[i+2:], i == 0 || spaces)
		if server, share, ok := strings.Cut(path, `\`); ok && server != "" && share != "" && !strings.HasPrefix(share, `\`) {
			out = append(out, `\\`+path)
		}
		from = i + 2 + len(path)
	}
}

// pathIn is the beginning of a text that can be a path.
func pathIn(text string, spaces bool) string {
	end := strings.IndexFunc(text, func(r rune) bool {
		return r < ' ' || strings.ContainsRune(`"'<>|*?;:[]()$,`, r) || r == ' ' && !spaces
	})
	if end < 0 {
		end = len(text)
	}
	return strings.TrimRight(text[:end], `\ `)
}

// sharesIn are the paths in an element and in those that it holds, but for those that may be a secret.
func (e *element) sharesIn() []Value {
	if name := strings.ToLower(e.name); strings.Contains(name, "password") || strings.Contains(name, "user") {
		return nil
	}
	var out []Value
	for i, line := range strings.Split(string(e.text), "\n") {
		for _, path := range SharesIn(strings.TrimSpace(line)) {
			out = append(out, Value{path, e.line + i})
		}
	}
	for _, child := range e.children {
		out = append(out, child.sharesIn()...)
	}
	return out
}

// InsteadOf is what to write in place of a path on the old share: that in the folder of the library which is called as a
// folder in the path.
func InsteadOf(path string, all []Library) string {
	names := strings.Split(strings.TrimPrefix(path, `\\`), `\`)
	for i, name := range names[1:] {
		at := slices.IndexFunc(all, func(l Library) bool { return strings.EqualFold(l.Name, name) })
		if at < 0 {
			continue
		}
		switch l := all[at]; {
		case l.Folder == "":
			return "its place in library " + l.Name + ", which has no folder yet: usher library status " + l.Name
		case !l.Same:
			return "its place in library " + l.Name + ", once that has the same folder on all nodes: usher library status " + l.Name
		default:
			between := "/"
			if strings.Contains(l.Folder, `\`) {
				between = `\`
			}
			return strings.Join(append([]string{l.Folder}, names[i+2:]...), between)
		}
	}
	return "its place in the folder of the library that has its files now: usher library status NAME"
}
