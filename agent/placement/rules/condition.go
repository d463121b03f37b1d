package rules

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/expr-lang/expr"
	"github.com/expr-lang/expr/ast"
	"github.com/expr-lang/expr/file"
	"github.com/expr-lang/expr/vm"

	"github.com/ushercluster/usher/fsm"
)

const (
	// MaxCondition is the maximum length of a condition in bytes.
	MaxCondition = 4 << 10
	// MaxResource is the maximum length of a pattern in bytes.
	MaxResource = 256

	maxNodes  = 500    // of a condition's syntax tree
	maxMemory = 10_000 // elements that one evaluation may allocate
)

// SyntaxError says what is wrong with a condition, and where.
type SyntaxError struct {
	Condition string
	Line      int // from 1
	Column    int // from 1, in characters; 0 if the error concerns the whole condition
	Message   string
}

func (e *SyntaxError) Error() string {
	if e.Column == 0 {
		return "condition: " + e.Message
	}
	return fmt.Sprintf("condition: line %d, column %d: %s", e.Line, e.Column, e.Message)
}

// Marked returns the line of the condition that contains the error, with a caret below the position. It returns "" if the position
// is unknown.
func (e *SyntaxError) Marked() string {
	lines := strings.Split(e.Condition, "\n")
	if e.Column == 0 || e.Line < 1 || e.Line > len(lines) {
		return ""
	}
	line := strings.ReplaceAll(lines[e.Line-1], "\t", " ")
	return line + "\n" + strings.Repeat(" ", e.Column-1) + "^"
}

// Check validates a rule before it is stored. An error in the condition is a *SyntaxError. Check also rejects a condition that
// fails on an empty Target, as node.tags[0] does.
func Check(resource, condition string) error {
	switch {
	case resource == "":
		return errors.New(`resource: specify a pattern of documents or tasks, such as App_*, or * for all`)
	case len(resource) > MaxResource:
		return fmt.Errorf("resource: %d bytes is too long; use at most %d", len(resource), MaxResource)
	}
	p, err := compile(condition, nil)
	if err != nil {
		return err
	}
	if _, err := evaluate(p, Target{}); err != nil {
		return syntaxError(condition, err, "it fails for a node without tags, an anonymous user or a task without labels: ")
	}
	return nil
}

// compile turns the text of a condition into a program; the error is a *SyntaxError. See NewByKeys for key.
func compile(condition string, key func(string) string) (*vm.Program, error) {
	switch {
	case strings.TrimSpace(condition) == "":
		return nil, &SyntaxError{Condition: condition, Message: "it is empty; use an expression such as node.is_central == false"}
	case len(condition) > MaxCondition:
		message := fmt.Sprintf("%d bytes is too long; use at most %d", len(condition), MaxCondition)
		return nil, &SyntaxError{Condition: condition, Message: message}
	}
	options := []expr.Option{
		expr.Env(Target{}), expr.AsBool(), expr.MaxNodes(maxNodes),
		expr.DisableBuiltin("now"), expr.DisableBuiltin("date"),
		expr.Function("within", within, new(func(string, string) bool)),
	}
	if key != nil {
		options = append(options, expr.Patch(keyed{key}))
	}
	p, err := expr.Compile(condition, options...)
	if err != nil {
		return nil, syntaxError(condition, err, "")
	}
	return p, nil
}

// syntaxError adds the position, where it is known, to an error of the expression's compiler or
// evaluation.
func syntaxError(condition string, err error, before string) *SyntaxError {
	out := &SyntaxError{Condition: condition, Message: before + firstLine(err.Error())}
	if at, ok := errors.AsType[*file.Error](err); ok && at.Line > 0 {
		out.Line, out.Column, out.Message = at.Line, at.Column+1, before+at.Message
	}
	return out
}

func firstLine(s string) string {
	line, _, _ := strings.Cut(s, "\n")
	return line
}

// evaluate runs a compiled condition against a target.
func evaluate(p *vm.Program, t Target) (bool, error) {
	machine := vm.VM{MemoryBudget: maxMemory}
	out, err := machine.Run(p, t)
	if err != nil {
		return false, err
	}
	ok, _ := out.(bool)
	return ok, nil
}

// keyed normalizes the string literals that a condition compares with document.key. Operators write names as they see them, and if
// case is ignored, such a name might otherwise never equal a key.
type keyed struct{ key func(name string) string }

// Visit implements ast.Visitor.
func (k keyed) Visit(n *ast.Node) {
	b, ok := (*n).(*ast.BinaryNode)
	switch {
	case !ok || !isDocumentKey(b.Left) && !isDocumentKey(b.Right):
	case b.Operator == "matches": // lowercasing would change the meaning of a regular expression, as in \D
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

// Target holds the variables of a condition: either an engine and the request that opens a session, or a node and a task. Fields
// that do not apply are empty. Conditions use the names in the struct tags.
type Target struct {
	Node     Node     `expr:"node"`
	Engine   Engine   `expr:"engine"`
	Document Document `expr:"document"`
	User     User     `expr:"user"`
	Client   Client   `expr:"client"`
	Request  Request  `expr:"request"`
	Task     Task     `expr:"task"`
}

// Node is the node that the engine is on, or that would run the task.
type Node struct {
	ID          string   `expr:"id"`
	Name        string   `expr:"name"`
	IsCentral   bool     `expr:"is_central"` // it runs the scheduler now
	State       string   `expr:"state"`      // active, draining or standby
	Tags        []string `expr:"tags"`
	Weight      int      `expr:"weight"`
	Priority    int      `expr:"priority"`
	CPU         float64  `expr:"cpu"`          // in use, 0 to 1
	MemoryFree  int      `expr:"memory_free"`  // bytes; unknown if memory_total is 0
	MemoryTotal int      `expr:"memory_total"` // bytes
}

// Engine describes the candidate engine. It is empty for a task that needs no engine.
type Engine struct {
	ID            string `expr:"id"` // NODE-ID/NAME
	Name          string `expr:"name"`
	Sessions      int    `expr:"sessions"`
	MaxSessions   int    `expr:"max_sessions"` // 0: no limit
	HoldsDocument bool   `expr:"holds_document"`
	Local         bool   `expr:"local"` // on the same node as the door that received the request
}

// Document is the document that the request opens or the task reloads.
type Document struct {
	Key string `expr:"key"` // "" when there is none
}

// User is the user who sent the request.
type User struct {
	Name string `expr:"name"` // empty if the user is anonymous
}

// Client is where the request comes from.
type Client struct {
	Address string `expr:"address"` // without a port
}

// Request is the first request of the session.
type Request struct {
	Path string `expr:"path"`
}

// Task is the task to be placed.
type Task struct {
	Name   string   `expr:"name"`
	Labels []string `expr:"labels"`
}

// within is the function of that name in conditions: it reports whether an address lies in a
// network.
func within(params ...any) (any, error) {
	address, network := params[0].(string), params[1].(string)
	p, err := netip.ParsePrefix(network)
	if err != nil {
		return false, fmt.Errorf("within: %q is not a network such as 10.0.0.0/8", network)
	}
	a, err := netip.ParseAddr(address)
	if err != nil {
		return false, nil // a missing or invalid address is in no network
	}
	return fsm.Unmap(p).Contains(a.Unmap()), nil
}
