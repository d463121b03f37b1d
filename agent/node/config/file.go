package config

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/base/yamlfile"
)

// MaxFileBytes bounds a configuration file.
const MaxFileBytes = 1 << 20

// ReadFile loads a configuration file. Errors about its content are Problems.
func ReadFile(path string) (Layer, error) {
	text, err := durable.ReadStart(path, MaxFileBytes+1)
	if err != nil {
		return nil, fmt.Errorf("read configuration: %w", err)
	}
	return Load(path, text)
}

// Load parses a file; path names it in Origins and errors. Unknown keys, duplicate keys and values
// of the wrong type are errors with their line. An empty file is an empty layer.
func Load(path string, text []byte) (Layer, error) {
	l := &loader{path: path, layer: Layer{}}
	if len(text) > MaxFileBytes {
		l.add(0, "", "is it the right file?", "the file is larger than %d bytes", MaxFileBytes)
		return nil, l.problems
	}
	root, err := yamlfile.Read(text)
	var fault *yamlfile.Error
	switch {
	case errors.As(err, &fault):
		l.add(fault.Line, "", fault.Next, "%s", fault.What)
		return nil, l.problems
	case root == nil:
		return l.layer, nil
	}
	l.mapping("", root)
	if err := l.problems.errOrNil(); err != nil {
		return nil, err
	}
	return l.layer, nil
}

type loader struct {
	path     string
	layer    Layer
	problems Problems
}

func (l *loader) origin(line int) Origin {
	if line == 0 {
		return Origin(l.path)
	}
	return Origin(fmt.Sprintf("%s:%d", l.path, line))
}

func (l *loader) add(line int, key, next, what string, args ...any) {
	l.problems = append(l.problems, Problem{Key: key, Where: l.origin(line), What: fmt.Sprintf(what, args...), Next: next})
}

// mapping reads the keys below prefix ("" or "cluster.").
func (l *loader) mapping(prefix string, n *yaml.Node) {
	if yamlfile.IsNull(n) {
		return
	}
	if n.Kind != yaml.MappingNode {
		l.add(n.Line, strings.TrimSuffix(prefix, "."), `write "key: value" lines`, "keys and values are expected here")
		return
	}
	seen := map[string]int{}
	for i := 0; i+1 < len(n.Content); i += 2 {
		k, v := n.Content[i], n.Content[i+1]
		key := prefix + k.Value
		if first, twice := seen[k.Value]; twice {
			l.add(k.Line, truncate(key), "keep one of the two", "it is already given in line %d", first)
			continue
		}
		seen[k.Value] = k.Line
		l.entry(key, k, v)
	}
}

func (l *loader) entry(key string, k, v *yaml.Node) {
	f, known := fieldByKey(key)
	switch {
	case k.Kind != yaml.ScalarNode:
		l.add(k.Line, "", "", "a key must be a plain word")
	case known && yamlfile.IsNull(v):
		l.add(v.Line, key, "give a value, or leave the key out", "it has no value")
	case known && f.Multiple:
		l.layer[key] = Value{Texts: l.list(key, v), Origin: l.origin(v.Line)}
	case known:
		l.layer[key] = Value{Texts: []string{l.scalar(key, v)}, Origin: l.origin(v.Line)}
	case isSection(key):
		l.mapping(key+".", v)
	default:
		what, next := explainUnknown(key)
		l.add(k.Line, truncate(key), next, "%s", what)
	}
}

// list reads a sequence; a single value counts as a list of one.
func (l *loader) list(key string, n *yaml.Node) []string {
	if n.Kind != yaml.SequenceNode {
		return []string{l.scalar(key, n)}
	}
	out := make([]string, 0, len(n.Content))
	for _, item := range n.Content {
		out = append(out, l.scalar(key, item))
	}
	return out
}

// scalar takes the text as written, so that 8080 and "8080" are the same.
func (l *loader) scalar(key string, n *yaml.Node) string {
	if n.Kind != yaml.ScalarNode || yamlfile.IsNull(n) {
		l.add(n.Line, key, "give one value", "a single value is expected here")
		return ""
	}
	// Between double quotes, "C:\temp" and "C:\Program Files" are valid YAML, but \t and \P are escape sequences.
	if regexp.MustCompile(`(^|[="])[A-Za-z]:[\pC\x{A0}\x{2028}\x{2029}]`).MatchString(n.Value) {
		l.add(n.Line, key, yamlfile.UseSingleQuotes, "a backslash in this path was read as an escape sequence")
		return ""
	}
	if strings.ContainsAny(n.Value, "\r\n\x00") {
		l.add(n.Line, key, "write it on one line", "the value has several lines")
		return ""
	}
	return n.Value
}

// isSection reports whether there are fields below key.
func isSection(key string) bool {
	return slices.ContainsFunc(Fields(), func(f Field) bool { return strings.HasPrefix(f.Key, key+".") })
}

// Print writes the effective configuration as a file that Load can read. With origins, it notes the
// source of each value that is not a default. It masks passwords in URLs, and the arguments of a
// program if they seem to contain one; nothing else in a Config is secret.
func (c Config) Print(w io.Writer, origins Origins) error {
	root := &yaml.Node{Kind: yaml.MappingNode}
	sections := map[string]*yaml.Node{}
	for _, f := range Fields() {
		origin := origins[f.Key]
		if f.Hidden && origin == "" {
			continue
		}
		into, name := root, f.Key
		if section, rest, nested := strings.Cut(f.Key, "."); nested {
			if sections[section] == nil {
				sections[section] = &yaml.Node{Kind: yaml.MappingNode}
				root.Content = append(root.Content, textNode(section), sections[section])
			}
			into, name = sections[section], rest
		}
		value := f.node(c)
		comment := value
		if value.Kind == yaml.SequenceNode && len(value.Content) > 0 {
			comment = value.Content[0] // a comment on the sequence itself would be lost
		}
		if origin != "" {
			comment.LineComment = "from " + string(origin)
		}
		into.Content = append(into.Content, textNode(name), value)
	}
	var b bytes.Buffer
	enc := yaml.NewEncoder(&b)
	enc.SetIndent(2)
	if err := enc.Encode(root); err != nil {
		return fmt.Errorf("print configuration: %w", err)
	}
	if _, err := w.Write(b.Bytes()); err != nil {
		return fmt.Errorf("print configuration: %w", err)
	}
	return nil
}

// node returns the field's value as a YAML node.
func (f Field) node(c Config) *yaml.Node {
	if !f.Multiple {
		v := last(f.texts(c))
		if v == "" && (f.Key == "api.listen" || f.Key == "api.socket") {
			v = Off
		}
		if f.IsBool() {
			return &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!bool", Value: v}
		}
		return textNode(maskPassword(v))
	}
	n := &yaml.Node{Kind: yaml.SequenceNode}
	for _, t := range f.texts(c) {
		if f.Key == "programs" {
			t = maskProgram(t)
		} else {
			t = maskPassword(t)
		}
		n.Content = append(n.Content, textNode(t))
	}
	if len(n.Content) == 0 {
		n.Style = yaml.FlowStyle
	}
	return n
}

func textNode(s string) *yaml.Node {
	n := &yaml.Node{}
	n.SetString(s)
	return n
}

// maskProgram hides the arguments of a program if they contain a URL with a password.
func maskProgram(s string) string {
	if start := strings.Index(s, "://"); start < 0 || !strings.Contains(s[start:], "@") {
		return s
	}
	path, rest, _ := strings.Cut(s, " ")
	if rest != "" {
		rest = " (not shown: it may contain a password)"
	}
	return maskPassword(path) + rest
}

// maskPassword hides the password of a URL, with or without "NAME=" before it.
func maskPassword(s string) string {
	start := strings.Index(s, "://")
	if start < 0 || !strings.Contains(s[start:], "@") {
		return s
	}
	name := ""
	if i := strings.IndexByte(s[:start], '='); i >= 0 {
		name, s = s[:i+1], s[i+1:]
	}
	u, err := url.Parse(s)
	if err != nil {
		return name + "(not shown: it may contain a password)"
	}
	return name + u.Redacted()
}
