package qliksense

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Conditions that are always so, or never.
const (
	always = "true"
	never  = "false"
)

// translator makes conditions of usher's rules of those of Qlik Sense.
type translator struct {
	node func(name string) (string, error) // usher's name of a node of Qlik Sense
	tags map[string]bool                   // that nodes need, because a rule asks for a property of theirs
}

// condition translates a whole condition. An error says what usher cannot express.
func (t *translator) condition(text string) (string, error) {
	tokens, err := scan(text)
	if err != nil {
		return "", err
	}
	if len(tokens) == 0 {
		return "", errors.New("it has no condition")
	}
	p := &parser{translator: t, tokens: tokens}
	out, err := p.either()
	if err == nil && len(p.tokens) > 0 {
		err = fmt.Errorf("usher does not understand it from %s on", clip(p.tokens[0].text))
	}
	return out, err
}

type token struct {
	text   string
	quoted bool // it is a text
}

func scan(text string) ([]token, error) {
	var out []token
	for text = strings.TrimSpace(text); text != ""; text = strings.TrimSpace(text) {
		n := 1
		switch c := text[0]; {
		case c == '"' || c == '\'':
			end := strings.IndexByte(text[1:], c)
			if end < 0 {
				return nil, errors.New("a text in it has no end")
			}
			out = append(out, token{text[1 : 1+end], true})
			text = text[end+2:]
			continue
		case isWord(c):
			for n < len(text) && isWord(text[n]) {
				n++
			}
		case len(text) > 1 && slices.Contains([]string{"&&", "||", "!=", "==", "<=", ">="}, text[:2]):
			n = 2
		}
		out = append(out, token{text[:n], false})
		text = text[n:]
	}
	return out, nil
}

func isWord(c byte) bool {
	return c == '_' || c == '@' || c == '.' || c == '-' || c >= 0x80 || '0' <= c && c <= '9' || 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z'
}

type parser struct {
	*translator
	tokens []token
	depth  int
}

func (p *parser) next(words ...string) bool {
	if len(p.tokens) > 0 && !p.tokens[0].quoted && slices.Contains(words, strings.ToLower(p.tokens[0].text)) {
		p.tokens = p.tokens[1:]
		return true
	}
	return false
}

func (p *parser) either() (string, error) { return p.joined(p.both, anyOf, "or", "||") }
func (p *parser) both() (string, error)   { return p.joined(p.one, allOf, "and", "&&") }

func (p *parser) joined(part func() (string, error), join func(...string) string, words ...string) (string, error) {
	var parts []string
	for {
		one, err := part()
		if err != nil {
			return "", err
		}
		if parts = append(parts, one); !p.next(words...) {
			return join(parts...), nil
		}
	}
}

func (p *parser) one() (string, error) {
	if p.depth++; p.depth > 50 {
		return "", errors.New("it is nested too deeply")
	}
	defer func() { p.depth-- }()
	switch {
	case p.next("!", "not"):
		inner, err := p.one()
		return not(inner), err
	case p.next("("):
		inner, err := p.either()
		if err == nil && !p.next(")") {
			err = errors.New("a bracket in it has no end")
		}
		return inner, err
	}
	return p.comparison()
}

func (p *parser) comparison() (string, error) {
	if len(p.tokens) == 0 {
		return "", errors.New("it ends too early")
	}
	left := p.tokens[0]
	p.tokens = p.tokens[1:]
	if p.next("(") && !p.next(")") { // node.IsCentral() and the like; others are of users
		return "", fmt.Errorf("usher's rules have nothing like %s", clip(left.text))
	}
	if len(p.tokens) == 0 || p.tokens[0].quoted || !slices.Contains([]string{"=", "==", "!=", "like", "matches"}, strings.ToLower(p.tokens[0].text)) {
		if left.quoted {
			return "", errors.New("a text in it is compared with nothing")
		}
		return p.property(left.text, "=", "true")
	}
	operator := strings.ToLower(p.tokens[0].text)
	p.tokens = p.tokens[1:]
	if len(p.tokens) == 0 {
		return "", errors.New("it ends too early")
	}
	right := p.tokens[0]
	p.tokens = p.tokens[1:]
	switch {
	case !right.quoted && !strings.EqualFold(right.text, always) && !strings.EqualFold(right.text, never) && !left.quoted:
		return "", fmt.Errorf("usher's rules do not compare %s with %s", clip(left.text), clip(right.text))
	case left.quoted:
		left, right = right, left
	}
	if operator == "!=" {
		out, err := p.property(left.text, "=", right.text)
		return not(out), err
	}
	return p.property(left.text, operator, right.text)
}

// property is a comparison of a property with a text.
func (p *parser) property(name, operator, value string) (string, error) {
	lower := strings.ToLower(name)
	anything := value == "*" && operator != "matches"
	switch {
	case lower == always, lower == never:
		return lower, nil
	case strings.HasPrefix(lower, "node.") && anything, strings.HasPrefix(lower, "resource.") && anything:
		return always, nil
	case lower == "node.iscentral" && operator != "matches":
		if strings.EqualFold(value, never) {
			return "not node.is_central", nil
		}
		return "node.is_central", nil
	case (lower == "node.name" || lower == "node.hostname") && operator != "matches" && !strings.Contains(value, "*"):
		node, err := p.node(value)
		return "node.name == " + quote(node), err
	case strings.HasPrefix(lower, "node.@") && operator != "matches" && !strings.Contains(value, "*"):
		p.tags[value] = true
		return quote(value) + " in node.tags", nil
	case lower == "resource.resourcetype" && operator != "matches":
		if strings.EqualFold(value, "app") {
			return always, nil
		}
		return never, nil
	case lower == "resource.id" && operator == "matches":
		if _, err := regexp.Compile(value); err != nil {
			return "", errors.New("usher does not know an expression in it")
		}
		return "document.key matches " + quote(value), nil
	case lower == "resource.id" && !strings.Contains(value, "*"):
		return "document.key endsWith " + quote(value), nil
	case strings.HasPrefix(lower, "resource."):
		return "", fmt.Errorf("doors know an app by its ID alone, and not %s", clip(name))
	}
	return "", fmt.Errorf("usher's rules have nothing like %s", clip(name))
}

func anyOf(parts ...string) string { return join(" or ", always, never, parts) }
func allOf(parts ...string) string { return join(" and ", never, always, parts) }

// join leaves out what does not matter, and gives what alone matters.
func join(with, alone, nothing string, parts []string) string {
	var out []string
	for _, part := range parts {
		switch {
		case part == alone, part != never && part != always && slices.Contains(out, not(part)) && with == " or ":
			return alone
		case part != nothing && !slices.Contains(out, part):
			out = append(out, part)
		}
	}
	switch len(out) {
	case 0:
		return nothing
	case 1:
		return out[0]
	}
	return "(" + strings.Join(out, with) + ")"
}

func not(part string) string {
	switch {
	case part == always:
		return never
	case part == never:
		return always
	case part == "":
		return ""
	case strings.HasPrefix(part, "not ") && !strings.Contains(part[4:], " "):
		return part[4:]
	case !strings.Contains(part, " "), strings.HasPrefix(part, "("):
		return "not " + part
	}
	return "not (" + part + ")"
}

func quote(s string) string {
	if strings.ContainsAny(s, "'\\\n\r\t") {
		return strconv.Quote(s)
	}
	return "'" + s + "'"
}

// clip keeps a text from filling the screen.
func clip(s string) string {
	const most = 64
	if len(s) <= most {
		return s
	}
	return strings.ToValidUTF8(s[:most], "") + "…"
}
