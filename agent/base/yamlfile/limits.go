package yamlfile

import (
	"encoding/base64"
	"fmt"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"
)

// Limits of the entries in a file, as countEntries counts them. The parser keeps about 400 bytes for each.
const (
	maxEntries       = 100_000
	maxExportEntries = 1_000_000
)

const (
	maxDepth   = 32      // levels of nesting, including those that aliases add
	maxKeySize = 4 << 10 // bytes

	// Nested aliases grow exponentially. They may add one node for each byte of the file, and this much more.
	maxAliasedNodes = 20_000
	maxAliasedBytes = 16 << 20
)

// countEntries returns an upper bound of the list items, keys and comments in a text. The parser builds its whole tree before it
// returns, so its memory can be limited only in advance. Punctuation inside values counts too, because only a second parser could
// tell it apart.
func countEntries(text string) (n int) {
	for i := range len(text) {
		switch text[i] {
		case ':', ',', '[', '{', '?', '#':
			n++
		case '-':
			// A dash starts a list item if white space follows it. Any non-ASCII byte counts as such, because some line breaks are not
			// ASCII.
			if i+1 == len(text) || text[i+1] <= ' ' || text[i+1] >= utf8.RuneSelf {
				n++
			}
		}
	}
	return n
}

// checkCost rejects a text that would cost the parser too much time or memory.
func checkCost(text string, limit int) error {
	if countEntries(text) > limit {
		return &Error{
			What: fmt.Sprintf("the file has more than %d keys, list items and comments", limit),
			Next: "check that it is the right file, or split it",
		}
	}
	// Reject %TAG directives as too expensive: the parser copies a directive's prefix into each node that uses it, and compares all
	// directives with each other.
	for at := 0; ; at++ {
		i := strings.Index(text[at:], "%TAG")
		if i < 0 {
			return nil
		}
		at += i
		if before, _ := utf8.DecodeLastRuneInString(text[:at]); at == 0 || strings.ContainsRune("\r\n\u0085\u2028\u2029\ufeff", before) {
			return &Error{
				1 + strings.Count(text[:at], "\n"), "the directive %TAG is not supported", "remove the line, and the tags that use it",
			}
		}
	}
}

// extent is the size that a node has once its aliases are expanded.
type extent struct{ nodes, bytes, depth int }

// expander resolves aliases and merges in place. An alias shares the children of its anchor, so expanding it costs nothing, but it is
// charged in full because callers walk the whole tree.
type expander struct {
	limit, used extent
	anchors     map[*yaml.Node]extent // the sizes of the anchors that are completely expanded
}

func expand(root *yaml.Node, textSize, entries int) error {
	x := expander{
		limit:   extent{min(textSize, 2*entries) + maxAliasedNodes, textSize + maxAliasedBytes, maxDepth},
		anchors: map[*yaml.Node]extent{},
	}
	_, err := x.node(root, 1)
	return err
}

// node expands n, which is at the given level of the tree, and returns the depth of the tree below and including n.
func (x *expander) node(n *yaml.Node, level int) (depth int, err error) {
	if n.Kind == yaml.AliasNode {
		size, complete := x.anchors[n.Alias]
		if !complete { // An anchor precedes its aliases, so only one that contains the alias is still incomplete.
			return 0, &Error{n.Line, fmt.Sprintf("the alias *%.64s refers to a value that contains it", n.Value), "remove the alias"}
		}
		line, column := n.Line, n.Column
		*n = *n.Alias
		n.Line, n.Column = line, column
		return size.depth, x.charge(n, size, level)
	}
	before := x.used
	if err := x.charge(n, extent{1, len(n.Value), 1}, level); err != nil {
		return 0, err
	}
	for _, child := range n.Content {
		below, err := x.node(child, level+1)
		if err != nil {
			return 0, err
		}
		depth = max(depth, below)
	}
	if n.Anchor != "" {
		x.anchors[n] = extent{x.used.nodes - before.nodes, x.used.bytes - before.bytes, depth + 1}
	}
	switch {
	case n.Kind == yaml.MappingNode:
		err = merge(n)
	case n.Tag == "!!binary":
		text, invalid := base64.StdEncoding.DecodeString(n.Value)
		if n.Value = string(text); invalid != nil {
			err = &Error{n.Line, "this value is not valid base64", "leave !!binary out, and write the text itself"}
		}
	}
	return depth + 1, err
}

func (x *expander) charge(n *yaml.Node, size extent, level int) error {
	x.used.nodes += size.nodes
	x.used.bytes += size.bytes
	switch {
	case level-1+size.depth > x.limit.depth:
		return &Error{n.Line, fmt.Sprintf("values are nested more than %d levels deep", maxDepth), "check the indentation and the brackets"}
	case x.used.nodes > x.limit.nodes || x.used.bytes > x.limit.bytes:
		return &Error{n.Line, "the aliases in this file expand to too much data", "replace the aliases with their values"}
	}
	return nil
}

// merge replaces the merge keys (<<) of a mapping with the keys that they name. Those come after the explicit keys, and do not
// override them.
func merge(n *yaml.Node) error {
	var own, merged []*yaml.Node
	for i := 0; i+1 < len(n.Content); i += 2 {
		switch key, value := n.Content[i], n.Content[i+1]; {
		case key.Tag != "!!merge":
			own = append(own, key, value)
		case value.Kind == yaml.SequenceNode:
			merged = append(merged, value.Content...)
		default:
			merged = append(merged, value)
		}
	}
	if n.Content = own; len(merged) == 0 {
		return nil
	}
	has := map[string]bool{}
	for i := 0; i < len(own); i += 2 {
		has[own[i].Value] = true
	}
	for _, from := range merged {
		if from.Kind != yaml.MappingNode {
			return &Error{from.Line, "only keys and values can be merged", "write <<: *NAME, where &NAME marks a block of keys and values"}
		}
		for i := 0; i+1 < len(from.Content); i += 2 {
			if key := from.Content[i]; !has[key.Value] {
				n.Content, has[key.Value] = append(n.Content, key, from.Content[i+1]), true
			}
		}
	}
	return nil
}
