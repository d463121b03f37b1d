package qlikview

import (
	"slices"
	"strings"
)

// Share is a reference to a file share that was found in a file.
type Share struct {
	File    string `json:"file"`
	Line    int    `json:"line"` // the line of the first occurrence
	Path    string `json:"path"` // \\server\share and what follows
	Instead string `json:"instead"`
}

// Library describes one of the cluster's libraries.
type Library struct {
	Name   string
	Folder string // its path on the nodes, or "" if no node has a folder yet
	Same   bool   // the path is the same on all nodes
}

// SharesIn returns the UNC paths (\\server\share...) in one line of a script or configuration file.
func SharesIn(line string) []string {
	var out []string
	for from := 0; ; {
		i := strings.Index(line[from:], `\\`)
		if i < 0 {
			return out
		}
		i += from
		spaces := i > 0 && line[i-1] != ' ' && line[i-1] != '\t' // after a quote, a bracket or =, the path may contain spaces
		path := pathIn(line[i+2:], i == 0 || spaces)
		if server, share, ok := strings.Cut(path, `\`); ok && server != "" && share != "" && !strings.HasPrefix(share, `\`) {
			out = append(out, `\\`+path)
		}
		from = i + 2 + len(path)
	}
}

// pathIn returns the longest prefix of text that can be a path.
func pathIn(text string, spaces bool) string {
	end := strings.IndexFunc(text, func(r rune) bool {
		return r < ' ' || strings.ContainsRune(`"'<>|*?;:[]()$,`, r) || r == ' ' && !spaces
	})
	if end < 0 {
		end = len(text)
	}
	return strings.TrimRight(text[:end], `\ `)
}

// sharesIn returns the UNC paths in e and its descendants. It skips elements that may hold credentials.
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

// InsteadOf returns the path that should replace a UNC path. It looks for a library with the same name as one of the path's
// folders. If it cannot determine a single path, it returns advice instead.
func InsteadOf(path string, all []Library) string {
	names := strings.Split(strings.TrimPrefix(path, `\\`), `\`)
	for i, name := range names[1:] {
		at := slices.IndexFunc(all, func(l Library) bool { return strings.EqualFold(l.Name, name) })
		if at < 0 {
			continue
		}
		switch l := all[at]; {
		case l.Folder == "":
			return "its path in library " + l.Name + ", which has no folder yet: usher library status " + l.Name
		case !l.Same:
			return "its path in library " + l.Name + ", once the library has the same folder on all nodes: usher library status " + l.Name
		default:
			between := "/"
			if strings.Contains(l.Folder, `\`) {
				between = `\`
			}
			return strings.Join(append([]string{l.Folder}, names[i+2:]...), between)
		}
	}
	return "its path in the library that now holds these files: usher library status NAME"
}
