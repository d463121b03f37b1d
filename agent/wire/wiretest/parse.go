package wiretest

import (
	"embed"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"strconv"
	"strings"
)

// Parse reads a file of cases. Its errors name file and line.
func Parse(category, text string) ([]Case, error) {
	p := parser{category: category, names: map[string]bool{}}
	for i, line := range strings.Split(text, "\n") {
		if line == "" || line[0] == '#' {
			continue
		}
		if err := p.line(line, i+1); err != nil {
			return nil, fmt.Errorf("%s.txt:%d: %w", category, i+1, err)
		}
	}
	if p.now != nil {
		return nil, fmt.Errorf("%s.txt: case %q has no rule", category, p.now.Name)
	}
	return p.cases, nil
}

// parser reads a file line by line. now is the current case, from its "case" line to its "rule" line.
type parser struct {
	category string
	cases    []Case
	names    map[string]bool
	now      *Case
	thenRead bool // a "then" line was read, so no expectation may follow
}

func (p *parser) line(line string, number int) error {
	if strings.TrimRight(line, " \t\r") != line {
		return errors.New(`the line ends in white space: write \s or \t`)
	}
	word, rest, _ := strings.Cut(line, " ")
	switch {
	case word == "case":
		return p.begin(rest, number)
	case p.now == nil:
		return fmt.Errorf("%q outside of a case", word)
	case rest == "":
		return fmt.Errorf("%q needs an argument", word)
	}
	switch word {
	case "send":
		return p.send(rest)
	case "only":
		return p.only(rest)
	case "rule":
		return p.rule(rest)
	}
	if len(p.now.send) == 0 {
		return fmt.Errorf("%q before anything is sent", word)
	}
	if p.thenRead {
		return fmt.Errorf("%q must not follow then", word)
	}
	return p.expect(word, rest)
}

func (p *parser) begin(name string, number int) error {
	switch {
	case p.now != nil:
		return fmt.Errorf("case %q has no rule", p.now.Name)
	case name == "":
		return errors.New("case without a name")
	case p.names[name]:
		return fmt.Errorf("duplicate case %q", name)
	}
	p.names[name], p.thenRead = true, false
	p.now = &Case{Category: p.category, Name: name, Line: number}
	return nil
}

func (p *parser) send(text string) error {
	c := p.now
	if len(c.Outcomes) > 0 || p.thenRead {
		return errors.New("send must come before the expectations")
	}
	b, cookies, err := unescape(text)
	if err != nil {
		return err
	}
	for _, at := range cookies {
		c.cookies, c.placed = append(c.cookies, len(c.send)+at), true
	}
	c.send = append(c.send, b...)
	return nil
}

func (p *parser) only(run string) error {
	switch run {
	case "new":
		p.now.Only = New
	case "bound":
		p.now.Only = Bound
	default:
		return fmt.Errorf("only %q: new or bound", run)
	}
	return nil
}

func (p *parser) expect(word, rest string) error {
	c := p.now
	switch word {
	case "pass", "switch", "begin":
		o, err := request(rest)
		o.Kind = map[string]Kind{"pass": Pass, "switch": Switch, "begin": Begin}[word]
		c.Outcomes = append(c.Outcomes, o)
		return err
	case "own", "deny":
		n, err := strconv.Atoi(rest)
		if err != nil || n < 200 || n > 599 {
			return fmt.Errorf("%q is not a final response status", rest)
		}
		c.Outcomes = append(c.Outcomes, Outcome{Kind: map[string]Kind{"own": Own, "deny": Deny}[word], Status: n})
		return nil
	case "with", "without":
		return c.expectField(word, rest)
	case "then":
		end, ok := map[string]End{"stays": Stays, "closes": Closes, "waits": Waits}[rest]
		if !ok {
			return fmt.Errorf("then %q: stays, closes or waits", rest)
		}
		c.End, p.thenRead = end, true
		return nil
	}
	return fmt.Errorf("unknown word %q", word)
}

// expectField adds what a "with" or "without" line expects of the last request.
func (c *Case) expectField(word, rest string) error {
	n := len(c.Outcomes)
	if n == 0 || c.Outcomes[n-1].Kind != Pass && c.Outcomes[n-1].Kind != Switch {
		return fmt.Errorf("%q must follow pass or switch", word)
	}
	o := &c.Outcomes[n-1]
	if word == "without" {
		o.Without = append(o.Without, rest)
		return nil
	}
	name, value, ok := strings.Cut(rest, ":")
	v, cookies, err := unescape(strings.TrimPrefix(value, " "))
	switch {
	case err != nil:
		return err
	case !ok || len(cookies) > 0:
		return errors.New("with wants NAME: VALUE")
	}
	o.With = append(o.With, Field{name, string(v)})
	return nil
}

// request reads METHOD TARGET ["BODY"].
func request(text string) (Outcome, error) {
	method, rest, ok := strings.Cut(text, " ")
	target, quoted, hasBody := strings.Cut(rest, " ")
	if !ok || method == "" || target == "" {
		return Outcome{}, errors.New("a method and a target are required")
	}
	t, none, err := unescape(target)
	if err != nil {
		return Outcome{}, err
	}
	o := Outcome{Method: method, Target: string(t)}
	if hasBody {
		inner, found := strings.CutPrefix(quoted, `"`)
		inner, closed := strings.CutSuffix(inner, `"`)
		if !found || !closed || inner == "" || strings.Contains(inner, `"`) {
			return o, errors.New(`a body must be non-empty and between two quotes; write a quote inside it as \x22`)
		}
		var more []int
		if o.Body, more, err = unescape(inner); err != nil {
			return o, err
		}
		none = append(none, more...)
	}
	if len(none) > 0 {
		return o, errCookie
	}
	return o, nil
}

// rule ends a case.
func (p *parser) rule(text string) error {
	c := p.now
	sources, why, ok := strings.Cut(text, ": ")
	if !ok || why == "" {
		return errors.New("a rule needs sections, a colon, and a rationale")
	}
	for source := range strings.SplitSeq(sources, ", ") {
		if !isSource(source) {
			return fmt.Errorf("%q is neither a section like \"RFC 9112 6.3\" nor http1 nor door", source)
		}
	}
	if len(c.send) == 0 || len(c.Outcomes) == 0 && !p.thenRead {
		return errors.New("nothing is sent, or nothing expected")
	}
	if err := c.checkEnd(p.thenRead); err != nil {
		return err
	}
	c.Rule = text
	c.placeCookie()
	p.cases, p.now = append(p.cases, *c), nil
	return nil
}

// checkEnd checks the order of the outcomes: Deny must be the last one, and only Deny may follow Begin. If the last outcome is Deny or
// Begin, the connection cannot stay open, so End defaults to Closes and Stays is an error. said is true if the case has set End
// explicitly with a "then" line.
func (c *Case) checkEnd(said bool) error {
	for i, o := range c.Outcomes {
		if last := i == len(c.Outcomes)-1; o.Kind == Deny && !last {
			return errors.New("deny must be the last expectation")
		} else if o.Kind == Begin && !last && (i != len(c.Outcomes)-2 || c.Outcomes[i+1].Kind != Deny) {
			return errors.New("only deny may follow begin")
		}
	}
	if n := len(c.Outcomes); n > 0 && c.Outcomes[n-1].Kind >= Deny {
		if said && c.End == Stays {
			return errors.New("the connection cannot stay")
		}
		if !said {
			c.End = Closes
		}
	}
	return nil
}

// isSource reports whether s is a section such as "RFC 9112 6.3", "http1" or "door".
func isSource(s string) bool {
	if s == "http1" || s == "door" {
		return true
	}
	rest, ok := strings.CutPrefix(s, "RFC ")
	number, section, found := strings.Cut(rest, " ")
	if _, err := strconv.ParseUint(number, 10, 16); !ok || !found || err != nil || len(number) != 4 {
		return false
	}
	for part := range strings.SplitSeq(section, ".") {
		if _, err := strconv.ParseUint(part, 10, 8); err != nil {
			return false
		}
	}
	return true
}

// maxText limits the size of one line after its escapes are expanded.
const maxText = 4 << 20

// errCookie reports a \c where it is not allowed.
var errCookie = errors.New(`\c belongs to a send line, outside of repetitions`)

// unescape expands the escapes in s, and returns the offsets at which \c occurred.
func unescape(s string) (out []byte, cookies []int, err error) {
	for s != "" {
		c := s[0]
		if c < ' ' || c > '~' {
			return nil, nil, fmt.Errorf("character %#x: write it as an escape", c)
		}
		if c != '\\' {
			out, s = append(out, c), s[1:]
			continue
		}
		if strings.HasPrefix(s, `\c`) {
			cookies, s = append(cookies, len(out)), s[2:]
			continue
		}
		var piece []byte
		if piece, s, err = escape(s[1:]); err != nil {
			return nil, nil, err
		}
		if len(out)+len(piece) > maxText {
			return nil, nil, fmt.Errorf("more than %d bytes", maxText)
		}
		out = append(out, piece...)
	}
	return out, cookies, nil
}

// escape expands the escape that follows a backslash, and returns the remaining text.
func escape(s string) (piece []byte, rest string, err error) {
	if s == "" {
		return nil, "", errors.New("a backslash at the end: write two")
	}
	const letters, values = `rnt0s\`, "\r\n\t\x00 \\"
	if i := strings.IndexByte(letters, s[0]); i >= 0 {
		return []byte{values[i]}, s[1:], nil
	}
	switch s[0] {
	case 'x':
		if len(s) < 3 {
			return nil, "", errors.New(`\x without two hexadecimal digits`)
		}
		v, err := strconv.ParseUint(s[1:3], 16, 8)
		if err != nil {
			return nil, "", errors.New(`\x without two hexadecimal digits`)
		}
		return []byte{byte(v)}, s[3:], nil
	case '(':
		return repetition(s[1:])
	}
	return nil, "", fmt.Errorf(`unknown escape \%c`, s[0])
}

// repetition expands the escape \(COUNT:TEXT\), given the input after its opening \(. It returns TEXT repeated COUNT times, and the
// input after the escape.
func repetition(s string) (piece []byte, rest string, err error) {
	count, s, ok := strings.Cut(s, ":")
	n, err := strconv.ParseUint(count, 10, 24)
	if !ok || err != nil || n == 0 {
		return nil, "", errors.New(`\( without a count and a colon`)
	}
	text, rest, ok := strings.Cut(s, `\)`)
	if !ok {
		return nil, "", errors.New(`\( without \)`)
	}
	if strings.Contains(text, `\(`) {
		return nil, "", errors.New("repetitions cannot be nested")
	}
	one, cookies, err := unescape(text)
	switch {
	case err != nil:
		return nil, "", err
	case len(cookies) > 0:
		return nil, "", errCookie
	case len(one) == 0 || len(one)*int(n) > maxText:
		return nil, "", fmt.Errorf("a repetition is empty or has more than %d bytes", maxText)
	}
	return []byte(strings.Repeat(string(one), int(n))), rest, nil
}

//go:embed testdata/*.txt
var files embed.FS

// Load reads the corpus: the files in the order of their names.
func Load() ([]Case, error) {
	names, err := fs.Glob(files, "testdata/*.txt")
	if err != nil {
		return nil, fmt.Errorf("list the corpus: %w", err)
	}
	var all []Case
	where := map[string]string{}
	for _, name := range names {
		text, err := files.ReadFile(name)
		if err != nil {
			return nil, fmt.Errorf("read the corpus: %w", err)
		}
		cases, err := Parse(strings.TrimSuffix(path.Base(name), ".txt"), string(text))
		if err != nil {
			return nil, err
		}
		for i := range cases {
			c := &cases[i]
			if other, ok := where[c.Name]; ok {
				return nil, fmt.Errorf("case %q is in %s and in %s", c.Name, other, c.Category)
			}
			where[c.Name] = c.Category
		}
		all = append(all, cases...)
	}
	return all, nil
}
