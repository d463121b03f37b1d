package rules

import (
	"errors"
	"fmt"
	"strings"

	"github.com/expr-lang/expr"
	"github.com/expr-lang/expr/file"
	"github.com/expr-lang/expr/vm"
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
		return nil, &SyntaxError{Condition: condition, Message: fmt.Sprintf("%d bytes is too long; use at most %d", len(condition), MaxCondition)}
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
	var at *file.Error
	if errors.As(err, &at) && at.Line > 0 {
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
