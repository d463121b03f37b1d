// Package yamlfile reads user-written YAML and preserves each value as it was typed.
//
//	file --Read--> nodes --Pairs--> keys and values, with their line numbers
//	                  '---Decode--> a Go value; strings stay strings, whatever they look like
//
// Without type information, YAML turns 2022-11-28 into a time and 010 into eight. Here, either the Go type decides, or the caller
// reads a node's Value, which is the original text.
package yamlfile

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"sort"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/ushercluster/usher/agent/base/charset"
)

// Error describes a mistake in a file.
type Error struct {
	Line int    // 1-based; 0 if it concerns the whole file
	What string // the problem, including any key and value concerned
	Next string // how to fix it
}

func (e *Error) Error() string {
	if e.Line == 0 {
		return e.What
	}
	return fmt.Sprintf("line %d: %s", e.Line, e.What)
}

// Read parses a YAML or JSON file in UTF-8, or in UTF-16 with a byte order mark. It returns nil for an empty file. Aliases and
// merges are expanded. A second document is rejected, because it would otherwise be ignored. Errors have the type *Error.
func Read(file []byte) (*yaml.Node, error) {
	text, err := charset.Decode(file)
	if err != nil {
		return nil, &Error{What: err.Error(), Next: "save it as UTF-8"}
	}
	if line := charset.FaultyLine(text); line > 0 {
		return nil, &Error{line, "this line is not valid UTF-8", "save the file as UTF-8, or as UTF-16 with a byte order mark"}
	}
	if json.Valid([]byte(text)) {
		text = joinSurrogates(text)
	}
	var found *yaml.Node
	for dec := yaml.NewDecoder(strings.NewReader(text)); ; {
		var doc yaml.Node
		err := dec.Decode(&doc)
		if errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return nil, syntaxError(text, err)
		}
		if IsNull(doc.Content[0]) { // an empty document
			continue
		}
		if found != nil {
			return nil, &Error{doc.Line, "a second document begins here", "move its content into the first document or into a " +
				"separate file"}
		}
		found = doc.Content[0]
	}
	if found == nil {
		return nil, nil
	}
	return (&expander{left: len(text) + maxAliased}).node(found)
}

// UseSingleQuotes is the next step for a Windows path between double quotes.
const UseSingleQuotes = `use single quotes, as in 'C:\ProgramData\usher'`

// syntaxError converts a parser error to an *Error. The parser's line numbers are sometimes 0-based or missing, so it searches for
// the first line up to which the text produces the same error.
func syntaxError(text string, fault error) *Error {
	lines := strings.SplitAfter(text, "\n")
	n := sort.Search(len(lines), func(i int) bool {
		dec := yaml.NewDecoder(strings.NewReader(strings.Join(lines[:i+1], "")))
		for {
			if err := dec.Decode(new(yaml.Node)); err != nil {
				return err.Error() == fault.Error() // The parser's errors can be compared only by their text.
			}
		}
	})
	what := strings.TrimPrefix(fault.Error(), "yaml: ")
	if strings.HasPrefix(what, "line ") {
		_, what, _ = strings.Cut(what, ": ")
	}
	n = min(n, len(lines)-1)
	for _, i := range []int{n, max(n-1, 0)} { // The cause may be in the line before the one where parsing failed.
		if e := strayCharacter(lines[i]); e != nil {
			e.Line = i + 1
			return e
		}
	}
	if strings.Contains(what, "escape") || strings.Contains(what, "hexdecimal") || strings.Contains(what, "hexadecimal") {
		return &Error{n + 1, "between double quotes, a backslash starts an escape sequence", UseSingleQuotes}
	}
	if quoted := inQuotes(lines, n); quoted != "" {
		return &Error{n + 1, "part of this text has a special meaning in YAML", "put it in quotes: " + quoted}
	}
	return &Error{n + 1, what, "check the indentation, which must use spaces and no tabs; " +
		"quote values that begin with one of *&!%@` or contain ': ' or ' #'"}
}

// strayCharacter detects invalid YAML that typically comes from copying and pasting or from editors. It returns nil if the line has
// none.
func strayCharacter(line string) *Error {
	text := strings.TrimLeft(line, " ")
	switch {
	case strings.HasPrefix(text, "```"):
		return &Error{What: "this line is a code fence from a web page or chat, not YAML", Next: "remove the lines that begin with ```"}
	case strings.HasPrefix(text, "//"):
		return &Error{What: "// does not start a comment in YAML", Next: "begin it with #"}
	case strings.HasPrefix(text, "\t"):
		return &Error{What: "this line begins with a tab", Next: "indent with spaces"}
	case strings.Contains(line, noBreakColon):
		return &Error{What: "a no-break space follows the colon", Next: "write a plain space there"}
	}
	return nil
}

// noBreakColon is a colon followed by a no-break space, which is common in text copied from web pages.
const noBreakColon = ":\u00A0"

// inQuotes returns line n with its value quoted if that fixes the syntax error, and otherwise "".
func inQuotes(lines []string, n int) string {
	parts := regexp.MustCompile(`^(\s*(?:- +)*[\w.-]+: +|\s*(?:- +)+)([^\s'"\[{|>#].*?)\s*$`).FindStringSubmatch(lines[n])
	if parts == nil {
		return ""
	}
	line := parts[1] + "'" + strings.ReplaceAll(parts[2], "'", "''") + "'"
	dec := yaml.NewDecoder(strings.NewReader(strings.Join(lines[:n], "") + line))
	for {
		switch err := dec.Decode(new(yaml.Node)); {
		case errors.Is(err, io.EOF):
			return strings.TrimSpace(line)
		case err != nil:
			return ""
		}
	}
}

// joinSurrogates replaces JSON surrogate pairs such as "\ud83d\ude00", which YAML does not support, with their characters.
func joinSurrogates(text string) string {
	escapes := regexp.MustCompile(`\\\\|\\u[dD][89abAB][0-9a-fA-F]{2}\\u[dD][c-fC-F][0-9a-fA-F]{2}`)
	return escapes.ReplaceAllStringFunc(text, func(s string) string {
		var one string
		if s == `\\` || json.Unmarshal([]byte(`"`+s+`"`), &one) != nil {
			return s
		}
		return one
	})
}

// IsNull reports whether a node is empty, or an unquoted ~ or null.
func IsNull(n *yaml.Node) bool { return n.Kind == yaml.ScalarNode && n.Tag == "!!null" }

// Pair is a key with its value.
type Pair struct {
	Key   string // as it was typed
	Line  int
	Value *yaml.Node
}

// Pairs returns the keys and values of a mapping in order. A duplicate key is an error.
func Pairs(n *yaml.Node) ([]Pair, error) {
	if e := strayCharacter(n.Value); e != nil && n.Kind == yaml.ScalarNode {
		e.Line = n.Line
		return nil, e
	}
	if n.Kind != yaml.MappingNode {
		return nil, &Error{n.Line, "keys and values are expected here", `write "key: value" lines`}
	}
	out := make([]Pair, 0, len(n.Content)/2)
	lines := map[string]int{}
	for i := 0; i+1 < len(n.Content); i += 2 {
		k := n.Content[i]
		if k.Kind != yaml.ScalarNode {
			return nil, &Error{k.Line, "a key must be a plain word", `write "key: value" lines`}
		}
		if first, twice := lines[k.Value]; twice {
			return nil, &Error{k.Line, fmt.Sprintf("%.64s is already set in line %d", k.Value, first), "keep one of the two"}
		}
		lines[k.Value] = k.Line
		out = append(out, Pair{k.Value, k.Line, n.Content[i+1]})
	}
	return out, nil
}

// maxAliased limits the number of nodes that alias expansion may add, because nested aliases grow exponentially.
const maxAliased = 20_000

// expander copies a tree and expands its aliases. left is the number of nodes that it may still create.
type expander struct{ left int }

func (x *expander) node(n *yaml.Node) (*yaml.Node, error) {
	if x.left--; x.left < 0 {
		return nil, &Error{n.Line, "the aliases in this file expand to too much data", "replace the aliases with their values"}
	}
	if n.Kind == yaml.AliasNode {
		out, err := x.node(n.Alias)
		if err == nil {
			out.Line = n.Line
		}
		return out, err
	}
	out := &yaml.Node{Kind: n.Kind, Tag: n.Tag, Value: n.Value, Line: n.Line}
	switch {
	case n.Kind == yaml.MappingNode:
		return out, x.mapping(n, out)
	case n.Tag == "!!binary":
		text, err := base64.StdEncoding.DecodeString(n.Value)
		if err != nil {
			return nil, &Error{n.Line, "this value is not valid base64", "leave !!binary out, and write the text itself"}
		}
		out.Value = string(text)
	}
	for _, item := range n.Content {
		one, err := x.node(item)
		if err != nil {
			return nil, err
		}
		out.Content = append(out.Content, one)
	}
	return out, nil
}

// mapping copies keys and values. Merged keys (<<) come after the explicit ones and do not override them.
func (x *expander) mapping(n, out *yaml.Node) error {
	var merged []*yaml.Node
	has := map[string]bool{}
	for i := 0; i+1 < len(n.Content); i += 2 {
		key, err := x.node(n.Content[i])
		if err != nil {
			return err
		}
		value, err := x.node(n.Content[i+1])
		if err != nil {
			return err
		}
		switch {
		case key.Tag != "!!merge":
			out.Content, has[key.Value] = append(out.Content, key, value), true
		case value.Kind == yaml.SequenceNode:
			merged = append(merged, value.Content...)
		default:
			merged = append(merged, value)
		}
	}
	for _, from := range merged {
		if from.Kind != yaml.MappingNode {
			return &Error{from.Line, "only keys and values can be merged", "write <<: *NAME, where &NAME marks a block of keys and values"}
		}
		for i := 0; i+1 < len(from.Content); i += 2 {
			if key := from.Content[i]; !has[key.Value] {
				out.Content, has[key.Value] = append(out.Content, key, from.Content[i+1]), true
			}
		}
	}
	return nil
}
