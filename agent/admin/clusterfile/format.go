package clusterfile

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/yamlfile"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/fsm"
)

// Sections returns the top-level keys of a file, in the order of an export.
func Sections() []string {
	var out []string
	for _, k := range kinds() {
		out = append(out, k.section)
	}
	return out
}

// section is a part of a file, with one entry for each object.
type section struct {
	kind
	line    int
	entries []yamlfile.Pair
}

// parse returns a file's sections in the order of kinds. Errors have the type *yamlfile.Error.
func parse(file []byte) ([]section, error) {
	whole, err := yamlfile.ReadExport(file)
	if err != nil {
		return nil, err
	}
	if whole == nil {
		return nil, &yamlfile.Error{What: "the file is empty", Next: "start with the output of usher cluster export"}
	}
	keys, err := yamlfile.Pairs(whole)
	if err != nil {
		return nil, err
	}
	out := make([]section, len(kinds()))
	for _, key := range keys {
		i := slices.Index(Sections(), key.Key)
		switch {
		case i < 0:
			return nil, &yamlfile.Error{Line: key.Line, What: fmt.Sprintf("there is no section %.64q", key.Key), Next: sectionAdvice(key.Key)}
		// Reject a section without a value, because the file may be truncated, and pruning would then remove all of the section's
		// objects.
		case yamlfile.IsNull(key.Value):
			return nil, &yamlfile.Error{
				Line: key.Line, What: key.Key + " has no value", Next: "write " + key.Key + ": {} if there are none",
			}
		}
		out[i] = section{kind: kinds()[i], line: key.Line}
		if out[i].entries, err = yamlfile.Pairs(key.Value); err != nil {
			return nil, err
		}
	}
	return slices.DeleteFunc(out, func(s section) bool { return s.line == 0 }), nil
}

// sectionAdvice returns the next step for a top-level key that is not a section.
func sectionAdvice(key string) string {
	inNodeFile, inSettings := config.IsKey(key), config.SettingAdvice(key) != ""
	switch {
	case inNodeFile && inSettings:
		return "write cluster settings in the section settings, each with its full key, and a node's own keys in its usher.yaml"
	case inNodeFile:
		return "it belongs in each node's usher.yaml"
	case inSettings:
		return "write cluster settings in the section settings, each with its full key"
	}
	return "use one of " + strings.Join(Sections(), ", ")
}

// Export returns the configuration of a state as YAML. only limits it to some sections or objects, given as SECTION or SECTION/NAME.
func Export(v fsm.View, only ...string) ([]byte, error) {
	for _, wanted := range only {
		section, name, one := strings.Cut(wanted, "/")
		if i := slices.Index(Sections(), section); i < 0 {
			return nil, fmt.Errorf("there is no kind %q; the kinds are %s", section, strings.Join(Sections(), ", "))
		} else if one && !slices.Contains(kinds()[i].names(v), name) {
			return nil, fmt.Errorf("there is no %q among its %s", name, section)
		}
	}
	root := &yaml.Node{Kind: yaml.MappingNode}
	for _, k := range kinds() {
		whole, entries := len(only) == 0 || slices.Contains(only, k.section), map[string]any{}
		for _, name := range k.names(v) {
			if whole || slices.Contains(only, k.section+"/"+name) {
				entries[name] = k.get(v, name)
			}
		}
		if whole || len(entries) > 0 {
			root.Content = append(root.Content, nodeOf(k.section), nodeOf(entries))
		}
	}
	var b bytes.Buffer
	enc := yaml.NewEncoder(&b)
	enc.SetIndent(2)
	if err := enc.Encode(root); err != nil {
		return nil, err
	}
	err := enc.Close()
	return b.Bytes(), err
}

// untyped converts an entry to the maps, lists and scalars of its JSON, without empty fields.
func untyped(entry any) any {
	var out any
	text, _ := json.Marshal(entry) // Entries always encode, and their JSON always decodes.
	dec := json.NewDecoder(bytes.NewReader(text))
	dec.UseNumber()
	_ = dec.Decode(&out)
	if fields, ok := out.(map[string]any); ok {
		maps.DeleteFunc(fields, func(_ string, value any) bool { return value == nil || value == "" })
	}
	return out
}

// blockText matches texts that a YAML block preserves, such as certificates.
var blockText = regexp.MustCompile(`^[!-~][ -~\n]*$`)

// nodeOf converts a result of untyped to YAML with sorted keys.
func nodeOf(value any) *yaml.Node {
	n := &yaml.Node{Kind: yaml.ScalarNode}
	switch v := value.(type) {
	case map[string]any:
		n.Kind = yaml.MappingNode
		for _, key := range slices.Sorted(maps.Keys(v)) {
			n.Content = append(n.Content, nodeOf(key), nodeOf(v[key]))
		}
	case []any:
		n.Kind = yaml.SequenceNode
		for _, item := range v {
			n.Content = append(n.Content, nodeOf(item))
		}
	case string:
		n.SetString(v)
		if v == "<<" || strings.ContainsAny(v, "\n\r\u0085\u2028\u2029") && !blockText.MatchString(v) {
			n.Style = yaml.DoubleQuotedStyle
		}
	default:
		n.Value = fmt.Sprint(v)
	}
	return n
}

// changedFields compares two results of untyped. Nested fields get names such as http.url.
func changedFields(field string, before, after any) []api.FieldChange {
	a, wasMap := before.(map[string]any)
	b, isMap := after.(map[string]any)
	if !wasMap && !isMap {
		if was, is := display(field, before), display(field, after); was != is {
			return []api.FieldChange{{Field: field, Before: was, After: is}}
		}
		return nil
	}
	var out []api.FieldChange
	for _, key := range union(slices.Collect(maps.Keys(a)), slices.Collect(maps.Keys(b))) {
		out = append(out, changedFields(strings.TrimPrefix(field+"."+key, "."), a[key], b[key])...)
	}
	return out
}

// display formats a value as one line. Images and very long texts are reduced to a checksum.
func display(field string, value any) string {
	switch v := value.(type) {
	case nil:
		return ""
	case string:
		if len(v) > 4<<10 || field == "picture" || strings.HasPrefix(v, "data:image/") {
			return fmt.Sprintf("(data with checksum %.8x)", sha256.Sum256([]byte(v)))
		}
		return fmt.Sprintf("%q", v)
	case []any:
		items := make([]string, len(v))
		for i, item := range v {
			items[i] = display(field, item)
		}
		return "[" + strings.Join(items, ", ") + "]"
	}
	return fmt.Sprint(value)
}

func union(a, b []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b))))
}
