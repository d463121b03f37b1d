package main

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/scripts/kit/prose"
)

var (
	// inCode matches usher where a shell expects a command, and the rest of the line.
	inCode = regexp.MustCompile(`(?m)(?:^ *(?:\$ |[A-Z_]+=\S* )*|[|;&] |[$<]\(|\bsudo (?:-u \w+ )?|\./|/bin/|/cmd/)usher +([-a-zA-Z].*)`)
	// inSentence matches usher and what follows, up to the first punctuation. Its first group is set if the sentence announces a command.
	inSentence = regexp.MustCompile(`(?:([Rr]un "?|sudo |/bin/|<code>)|^|[\s(>"'` + "`" + `])usher((?: +[-\w%=/]+(?:[.:]+[\w%/]+)*)+)`)
	// notCommand matches the cryptographic labels and the phrases that begin like a command.
	notCommand = regexp.MustCompile(`^ (cluster (on|port)|token (check sum|secret)|license (1|twin)|version %|node matches|setting for)`)
	codeSpan   = regexp.MustCompile("`([^`]+)`")
	shellWord  = regexp.MustCompile(`(?:'[^']*'|"[^"]*"|\$\([^)]*\)|[^\s'"])+`)
	endOfWords = regexp.MustCompile(`^(?:\d?[|<>#;&]|\.\.\.$|…|\[)`)
	// placeholder matches a word that the reader, the shell or fmt replaces.
	placeholder = regexp.MustCompile(`^[A-Z][A-Z_]*$|[%$]`)
)

// checker checks command lines with the parser of the real program.
type checker struct {
	globals  []cli.Flag
	commands []*cli.Command
}

func newChecker(t *testing.T) checker {
	f := newFixture(t)
	return checker{f.Globals(), f.Commands()}
}

// find returns the command that the first words name, or nil, and the remaining words.
func (p checker) find(words []string) (found *cli.Command, rest []string) {
	for commands := p.commands; len(words) > 0; commands, words = found.Subcommands, words[1:] {
		i := slices.IndexFunc(commands, func(c *cli.Command) bool { return c.Name == words[0] })
		if i < 0 {
			break
		}
		found = commands[i]
	}
	return found, words
}

// check parses the words that follow usher. Unless the line is meant to be whole, it may lack arguments and its last flag's value.
func (p checker) check(words []string, whole bool) error {
	const value = "0" // valid for flags of every type
	words = slices.Clone(words)
	for i, word := range words {
		if flag, given, ok := strings.Cut(word, "="); ok && word[0] == '-' && placeholder.MatchString(given) {
			words[i] = flag + "=" + value
		} else if placeholder.MatchString(word) {
			words[i] = value
		}
	}
	line, err := command.ParseLine(p.globals, p.commands, words)
	if err != nil {
		if text := err.Error(); strings.HasSuffix(text, `has no command "0"`) || !whole && strings.HasSuffix(text, "needs a value") {
			return nil
		}
		return err
	}
	argv := line.Argv()[1:]
	c, rest := p.find(argv[max(0, slices.IndexFunc(argv, func(word string) bool { return word[0] != '-' })):])
	if c == nil || slices.Contains(words, "--help") || words[0] == "help" {
		return nil
	}
	given, usage := 0, strings.Fields(c.ArgsUsage)
	if i := slices.Index(rest, "--"); i >= 0 {
		given = len(rest) - i - 1
	}
	required, _, _ := strings.Cut(" "+c.ArgsUsage, " [")
	if len(rest) > 0 && rest[0] != "--" {
		required = "" // a flag such as --self or --file may replace an argument
	}
	switch {
	case given > len(usage) && !strings.Contains(c.ArgsUsage, "..."), whole && given < len(strings.Fields(required)):
		return fmt.Errorf("it has %d arguments, but takes %q", given, c.ArgsUsage)
	case whole && len(c.Subcommands) > 0 && len(c.Flags) == 0:
		return errors.New("it needs a subcommand")
	}
	return nil
}

// checkCode checks a line of shell code, up to its first pipe, redirection, comment or omission.
func (p checker) checkCode(line string, whole bool) error {
	var words []string
	for _, word := range shellWord.FindAllString(line, -1) {
		if endOfWords.MatchString(word) {
			whole = whole && !strings.ContainsAny(word[:1], ".[") && word != "…"
			break
		}
		words = append(words, strings.Trim(word, `'");`))
		if strings.HasSuffix(word, ";") || strings.Count(word, ")") > strings.Count(word, "(") {
			break
		}
	}
	return p.check(words, whole)
}

// checkSentence checks the words that follow usher in a message. The command ends where the sentence continues: at an ordinary
// word that is neither a subcommand nor a flag's value.
func (p checker) checkSentence(words []string, announced bool) error {
	c, rest := p.find(words)
	if c == nil && !announced {
		return nil // "usher routes each user"
	}
	end := len(words) - len(rest)
	if len(rest) > 0 && (c == nil || len(c.Subcommands) > 0 && len(c.Flags) == 0) {
		return p.check(words[:end+1], false) // only a command can follow
	}
	for _, word := range rest {
		afterFlag := strings.HasPrefix(words[end-1], "--") && p.check(words[:end], true) != nil
		if word[0] != '-' && !afterFlag && !placeholder.MatchString(word) {
			break
		}
		end++
	}
	return p.check(words[:end], false)
}

// page returns the number of commands in a page's code blocks and code spans, and what is wrong with them.
func (p checker) page(body string) (n int, problems []string) {
	scan := func(code string, whole bool) {
		for _, m := range inCode.FindAllStringSubmatch(code, -1) {
			n++
			if err := p.checkCode(m[1], whole); err != nil {
				problems = append(problems, fmt.Sprintf("usher %s: %v", m[1], err))
			}
		}
	}
	text, blocks := prose.Split(body)
	for _, b := range blocks {
		scan(strings.ReplaceAll(b.Code, "\\\n", " "), true)
	}
	for _, m := range codeSpan.FindAllStringSubmatch(text, -1) {
		scan(strings.Join(strings.Fields(strings.ReplaceAll(m[1], `\|`, "|")), " "), false)
	}
	return n, problems
}

// message is like page, for a text without markup. The examples in help texts are checked as code blocks of the command reference.
func (p checker) message(body string) (n int, problems []string) {
	for _, m := range inSentence.FindAllStringSubmatch(body, -1) {
		n++
		if err := p.checkSentence(strings.Fields(m[2]), m[1] != ""); err != nil && !notCommand.MatchString(m[2]) {
			problems = append(problems, fmt.Sprintf("usher%s: %v", m[2], err))
		}
	}
	return n, problems
}

func TestCommandsInPagesAndMessagesParse(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	p := newChecker(t)
	for kind, c := range map[string]struct {
		texts []prose.Text
		check func(string) (int, []string)
	}{"pages": {prose.Pages(t, "../.."), p.page}, "messages": {prose.Messages(t, "../.."), p.message}} {
		checked := 0
		for _, text := range c.texts {
			n, problems := c.check(text.Body)
			checked += n
			for _, problem := range problems {
				t.Errorf("%s: %s", text.File, problem)
			}
		}
		if checked < 300 {
			t.Errorf("found %d commands in %s, want at least 300", checked, kind)
		}
	}
}

func TestCommandCheckRejectsWhatUsherRejects(t *testing.T) {
	p := newChecker(t)
	block := func(code string) (int, []string) { return p.page("```\n" + code + "\n```\n") }
	for _, c := range []struct {
		check          func(string) (int, []string)
		valid, invalid string
	}{
		{block, "sudo -u usher usher node drain n2 --detach", "sudo -u usher usher node drain n2 --force"},
		{block, "$ usher --output json node list | jq --raw-output .", "$ usher --output json node lst | jq ."},
		{block, "usher node drain NODE \\\n  --deadline DURATION", "usher node drain NODE \\\n  --deadline soon"},
		{block, "echo x | usher file put - 'a/b c'", "echo x | usher node show a b"},
		{block, `eval "$(usher demo env)"`, "usher node"},
		{block, "usher node show n1   # or another", "usher node show   # or another"},
		{p.page, "Run `usher agent\n--join`.", "Run `usher agent\n--joins`."},
		{p.message, "usher node list shows the names", "usher node destroy removes it"},
		{p.message, "usher routes each user", "run usher stats first"},
		{p.message, "use usher node drain %s --deadline 1h instead", "use usher node drain %s --deadline 1h --force instead"},
	} {
		if n, problems := c.check(c.valid); n != 1 || len(problems) > 0 {
			t.Errorf("%q has %d commands with the problems %q, want one valid command", c.valid, n, problems)
		}
		if _, problems := c.check(c.invalid); len(problems) != 1 {
			t.Errorf("%q has the problems %q, want one", c.invalid, problems)
		}
	}
}
