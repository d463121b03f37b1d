package qliksense

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/fsm/peer"
)

// The conditions that are always true and always false.
const (
	always = "true"
	never  = "false"
)

// isCentral stands for "this is Qlik Sense's central node" until translator.resolve replaces it. A rule for the central node and a rule
// for all other nodes often cancel out, and then the import need not know which machine is central. usher's node.is_central cannot be
// used instead, because it refers to usher's elected leader.
const isCentral = "\x00central"

// translator converts Qlik Sense rule conditions to usher's rule syntax.
type translator struct {
	node func(name string) (string, error) // maps a Qlik Sense node name to usher's
	tags map[string]string                 // the custom property and value for which each tag stands, such as Role=Consumer
}

// resolve replaces isCentral in a translated condition. central is the name of that node in Qlik Sense, or "" if it is unknown.
func (t *translator) resolve(condition, central string) (string, error) {
	if !strings.Contains(condition, isCentral) {
		return condition, nil
	}
	if central == "" {
		return "", errors.New("the export does not say which node is central; add the response to /qrs/servernodeconfiguration/full")
	}
	node, err := t.node(central)
	return strings.NewReplacer("not "+isCentral, "node.name != "+quote(node), isCentral, "node.name == "+quote(node)).Replace(condition), err
}

// tag returns the condition that a node has a value of a custom property.
func (t *translator) tag(property, value string) (string, error) {
	// The prefix "qlik." keeps the name apart from tags that have a meaning in usher, such as site.NAME.
	name, means := "qlik."+nameOf(property+"."+value), property+"="+value
	if other, taken := t.tags[name]; taken && !strings.EqualFold(other, means) || !peer.ValidName(name) {
		return "", fmt.Errorf("usher cannot derive a unique tag of up to 63 characters from %s; rename the property or its value",
			clip(means))
	}
	t.tags[name] = means
	return quote(name) + " in node.tags", nil
}

// condition translates a whole condition. An error says what usher cannot express.
func (t *translator) condition(text string) (string, error) {
	tokens, err := scan(text)
	if err != nil {
		return "", err
	}
	if len(tokens) == 0 {
		return "", errors.New("the rule has no condition")
	}
	p := &parser{translator: t, tokens: tokens}
	out, err := p.either()
	if err == nil && len(p.tokens) > 0 {
		err = fmt.Errorf("usher cannot parse the condition, starting at %s", clip(p.tokens[0].text))
	}
	return out, err
}

type token struct {
	text   string
	quoted bool // the token is a string literal
}

func scan(text string) ([]token, error) {
	var out []token
	for text = strings.TrimSpace(text); text != ""; text = strings.TrimSpace(text) {
		n := 1
		switch c := text[0]; {
		case c == '"' || c == '\'':
			end := strings.IndexByte(text[1:], c)
			if end < 0 {
				return nil, errors.New("the condition has an unterminated string")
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
		return "", errors.New("the condition is nested too deeply")
	}
	defer func() { p.depth-- }()
	switch {
	case p.next("!", "not"):
		inner, err := p.one()
		return not(inner), err
	case p.next("("):
		inner, err := p.either()
		if err == nil && !p.next(")") {
			err = errors.New("the condition has an unclosed parenthesis")
		}
		return inner, err
	}
	return p.comparison()
}

func (p *parser) comparison() (string, error) {
	if len(p.tokens) == 0 {
		return "", errors.New("the condition is incomplete")
	}
	left := p.tokens[0]
	p.tokens = p.tokens[1:]
	if p.next("(") && !p.next(")") { // Calls such as node.IsCentral() are supported. Calls with arguments concern users, and are not.
		return "", fmt.Errorf("usher's rules have no equivalent of %s", clip(left.text))
	}
	if len(p.tokens) == 0 || p.tokens[0].quoted ||
		!slices.Contains([]string{"=", "==", "!=", "like", "matches"}, strings.ToLower(p.tokens[0].text)) {
		if left.quoted {
			return "", errors.New("the condition has a string that is not part of a comparison")
		}
		return p.property(left.text, "=", "true")
	}
	operator := strings.ToLower(p.tokens[0].text)
	p.tokens = p.tokens[1:]
	if len(p.tokens) == 0 {
		return "", errors.New("the condition is incomplete")
	}
	right := p.tokens[0]
	p.tokens = p.tokens[1:]
	switch {
	case !right.quoted && !strings.EqualFold(right.text, always) && !strings.EqualFold(right.text, never) && !left.quoted:
		return "", fmt.Errorf("usher's rules cannot compare %s with %s", clip(left.text), clip(right.text))
	case left.quoted:
		left, right = right, left
	}
	if operator == "!=" {
		out, err := p.property(left.text, "=", right.text)
		return not(out), err
	}
	return p.property(left.text, operator, right.text)
}

// property translates the comparison of a property with a string.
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
			return not(isCentral), nil
		}
		return isCentral, nil
	case (lower == "node.name" || lower == "node.hostname") && operator != "matches" && !strings.Contains(value, "*"):
		node, err := p.node(value)
		return "node.name == " + quote(node), err
	case strings.HasPrefix(lower, "node.@") && operator != "matches" && !strings.Contains(value, "*"):
		return p.tag(name[len("node.@"):], value)
	case lower == "resource.resourcetype" && operator != "matches":
		if strings.EqualFold(value, "app") {
			return always, nil
		}
		return never, nil
	case lower == "resource.id" && operator == "matches":
		value = strings.ReplaceAll(value, `\\`, `\`)
		if _, err := regexp.Compile(value); err != nil {
			return "", errors.New("the condition has a regular expression that usher does not support")
		}
		// Qlik Sense matches the whole ID in any case, but usher searches a key that may begin with the application's name.
		return "last(split(document.key, ':')) matches " + quote("(?i)^(?:"+value+")$"), nil
	case lower == "resource.id" && !strings.Contains(value, "*"):
		return "document.key endsWith " + quote(strings.ToLower(value)), nil
	case strings.HasPrefix(lower, "resource."):
		return "", fmt.Errorf("doors identify an app only by its ID, not by %s", clip(name))
	}
	return "", fmt.Errorf("usher's rules have no equivalent of %s", clip(name))
}

func anyOf(parts ...string) string { return join(" or ", always, never, parts) }
func allOf(parts ...string) string { return join(" and ", never, always, parts) }

// join combines conditions with an operator and simplifies the result. It drops duplicates and the operator's neutral value, and
// returns only the dominant value (true for "or", false for "and") if that decides the result.
func join(with, dominant, neutral string, parts []string) string {
	var out []string
	for _, part := range parts {
		switch {
		// The dominant value decides the result. So does a part whose negation is already there, because "x or not x" is always true.
		case part == dominant, part != never && part != always && slices.Contains(out, not(part)) && with == " or ":
			return dominant
		case part != neutral && !slices.Contains(out, part):
			out = append(out, part)
		}
	}
	switch len(out) {
	case 0:
		return neutral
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

// clip shortens s to 64 bytes for display.
func clip(s string) string { return excerpt.Of(s, 64) }
