// Package yamlfile reads YAML that people write, and takes each value as it was typed.
//
//	file --Read--> nodes --Pairs--> keys and values, with their lines
//	                  '---Decode--> a Go value: text stays text, whatever it looks like
//
// YAML itself makes a time of 2022-11-28 and eight of 010, where it is not told what is wanted.
// Here that is known, or whoever reads the nodes takes their Value, which is the text.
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

// Error is what is wrong with a file.
type Error struct {
	Line int    // from 1; 0: it is about the file as a whole
	What string // with the key and the value, if it is about one
	Next string // the step to take
}

func (e *Error) Error() string {
	if e.Line == 0 {
		return e.What
	}
	return fmt.Sprintf("line %d: %s", e.Line, e.What)
}

// Read returns what stands in a file of YAML or JSON, in UTF-8 or in UTF-16 with a byte order
// mark; nil if that is nothing. Aliases and merges are replaced by what they stand for.
// A second document is refused, because half of a file would be ignored. Errors are *Error.
func Read(file []byte) (*yaml.Node, error) {
	text, err := charset.Decode(file)
	if err != nil {
		return nil, &Error{What: err.Error(), Next: "save it as UTF-8"}
	}
	if line := charset.FaultyLine(text); line > 0 {
		return nil, &Error{line, "this is no UTF-8", "save the file as UTF-8, or as UTF-16 with a byte order mark"}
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
		if IsNull(doc.Content[0]) { // nothing stands between two ---
			continue
		}
		if found != nil {
			return nil, &Error{doc.Line, "a second document begins here", "put all into the first one, or into a file of its own"}
		}
		found = doc.Content[0]
	}
	if found == nil {
		return nil, nil
	}
	return (&expander{left: len(text) + maxAliased}).node(found)
}

// syntaxError finds the line by itself: the parser counts some from 0 and leaves others out. It
// is the first line up to which the text has the same fault as all of it.
func syntaxError(text string, fault error) *Error {
	lines := strings.SplitAfter(text, "\n")
	n := sort.Search(len(lines), func(i int) bool {
		dec := yaml.NewDecoder(strings.NewReader(strings.Join(lines[:i+1], "")))
		for {
			if err := dec.Decode(new(yaml.Node)); err != nil {
				return err.Error() == fault.Error() // the parser's errors have no other identity
			}
		}
	})
	what := strings.TrimPrefix(fault.Error(), "yaml: ")
	if strings.HasPrefix(what, "line ") {
		_, what, _ = strings.Cut(what, ": ")
	}
	n = min(n, len(lines)-1)
	for _, i := range []int{n, max(n-1, 0)} { // a text may go on in the line in which it does not fit any more
		if e := strayCharacter(lines[i]); e != nil {
			e.Line = i + 1
			return e
		}
	}
	if quoted := inQuotes(lines, n); quoted != "" {
		return &Error{n + 1, "a part of this text means something else in YAML", "put it in quotes: " + quoted}
	}
	return &Error{n + 1, what, "mind the indentation: plain spaces, no tabs; quote texts that begin with one of *&!%@` or hold ': ' or ' #'"}
}

// strayCharacter names what copying and editors leave in a line, and YAML does not take; nil if there is nothing.
func strayCharacter(line string) *Error {
	text := strings.TrimLeft(line, " ")
	switch {
	case strings.HasPrefix(text, "```"):
		return &Error{What: "this line marks code in a web page or chat, and is no YAML", Next: "remove the lines that begin with ```"}
	case strings.HasPrefix(text, "//"):
		return &Error{What: "// begins no comment here", Next: "begin it with #"}
	case strings.HasPrefix(text, "\t"):
		return &Error{What: "a tab begins this line", Next: "indent with spaces"}
	case strings.Contains(line, noBreakColon):
		return &Error{What: "a no-break space follows the colon", Next: "write a plain space there"}
	}
	return nil
}

// noBreakColon is what text copied from web pages has in place of a colon with a space.
const noBreakColon = ":\u00A0"

// inQuotes is line n with its text in quotes, if that mends the fault; "" if it does not.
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

// joinSurrogates writes out what JSON has as two escapes, which YAML does not know: "\ud83d\ude00".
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

// IsNull reports whether a node says nothing: it is empty, ~ or null, without quotes.
func IsNull(n *yaml.Node) bool { return n.Kind == yaml.ScalarNode && n.Tag == "!!null" }

// Pair is a key with its value.
type Pair struct {
	Key   string // as it was typed
	Line  int
	Value *yaml.Node
}

// Pairs are the keys and values of a node, in their order. A key that is there twice is an error.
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
			return nil, &Error{k.Line, fmt.Sprintf("%.64s is given in line %d already", k.Value, first), "keep one of the two"}
		}
		lines[k.Value] = k.Line
		out = append(out, Pair{k.Value, k.Line, n.Content[i+1]})
	}
	return out, nil
}

// maxAliased is how many nodes aliases may add to those of the file: each may stand for others.
const maxAliased = 20_000

// expander copies nodes, at most left.
type expander struct{ left int }

func (x *expander) node(n *yaml.Node) (*yaml.Node, error) {
	if x.left--; x.left < 0 {
		return nil, &Error{n.Line, "aliases make too much of this file", "write out what they stand for"}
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
			return nil, &Error{n.Line, "this is no base64", "leave !!binary out, and write the text itself"}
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

// mapping copies keys and values. Those that are merged (<<) stand behind the others, which
// they do not replace.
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
			return &Error{from.Line, "only keys and values can be merged", "write <<: *NAME, where &NAME stands before keys and values"}
		}
		for i := 0; i+1 < len(from.Content); i += 2 {
			if key := from.Content[i]; !has[key.Value] {
				out.Content, has[key.Value] = append(out.Content, key, from.Content[i+1]), true
			}
		}
	}
	return nil
}
