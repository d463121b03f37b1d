package rules

import "github.com/expr-lang/expr/ast"

// keyed normalizes the string literals that a condition compares with document.key. Operators write names as they see them, and if
// case is ignored, such a name might otherwise never equal a key.
type keyed struct{ key func(name string) string }

// Visit implements ast.Visitor.
func (k keyed) Visit(n *ast.Node) {
	b, ok := (*n).(*ast.BinaryNode)
	switch {
	case !ok || !isDocumentKey(b.Left) && !isDocumentKey(b.Right):
	case b.Operator == "matches":
		if pattern, ok := b.Right.(*ast.StringNode); ok {
			pattern.Value = "(?i)" + pattern.Value
		}
	default:
		k.fold(b.Left)
		k.fold(b.Right)
	}
}

func (k keyed) fold(n ast.Node) {
	switch n := n.(type) {
	case *ast.StringNode:
		n.Value = k.key(n.Value)
	case *ast.ArrayNode:
		for _, e := range n.Nodes {
			k.fold(e)
		}
	}
}

func isDocumentKey(n ast.Node) bool {
	m, ok := n.(*ast.MemberNode)
	if !ok {
		return false
	}
	of, isName := m.Node.(*ast.IdentifierNode)
	field, isText := m.Property.(*ast.StringNode)
	return isName && isText && of.Value == "document" && field.Value == "key"
}
