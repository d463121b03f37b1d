package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// mention matches the word "usher" and what follows it, up to the first punctuation.
var mention = regexp.MustCompile(`(?:^|[\s(>"'` + "`" + `])usher((?: +[-\w%=/]+)+)`)

// checkMention returns what is wrong with the words that follow "usher" in a message, or "". Messages are sentences, so a word that
// is not a command normally ends the command. It is an error only if it is a flag, or a verb that other commands have.
func checkMention(globals []cli.Flag, commands []*cli.Command, words []string) string {
	verbs := []string{"list", "show", "add", "set", "remove", "create", "delete", "get", "status", "test"}
	var found *cli.Command
	for len(words) > 0 {
		i := slices.IndexFunc(commands, func(c *cli.Command) bool { return c.Name == words[0] })
		if i < 0 {
			break
		}
		found, commands, words = commands[i], commands[i].Subcommands, words[1:]
	}
	if found == nil {
		return ""
	}
	if len(words) > 0 && slices.Contains(verbs, words[0]) && found.ArgsUsage == "" {
		return "there is no subcommand " + words[0]
	}
	afterFlag := false
	for _, word := range words {
		name, isFlag := strings.CutPrefix(word, "--")
		name, _, _ = strings.Cut(name, "=")
		switch {
		case isFlag && !slices.Contains([]string{"", "help", "json"}, name) && !strings.Contains(name, "%") &&
			!slices.ContainsFunc(slices.Concat(found.Flags, globals), func(f cli.Flag) bool { return f.Names()[0] == name }):
			return "there is no flag --" + name
		case !isFlag && !afterFlag && word == strings.ToLower(word) && !strings.Contains(word, "%"):
			return "" // neither a value nor a placeholder, so the sentence continues
		}
		afterFlag = isFlag
	}
	return ""
}

func TestMentionCheckRejectsUnknownSubcommandsAndFlags(t *testing.T) {
	p := newFixture(t)
	for text, valid := range map[string]bool{
		"node list shows the names": true, "routes each user": true, "node drain %s --deadline 1h": true, "status and --force": true,
		"node delete": false, "doctor list": false, "node drain NODE --deadline 1h --force": false,
	} {
		if got := checkMention(p.Globals(), p.Commands(), strings.Fields(text)); (got == "") != valid {
			t.Errorf("checkMention(%q) = %q, want valid: %t", text, got, valid)
		}
	}
}

func TestMessagesNameOnlyExistingCommandsAndFlags(t *testing.T) {
	p, checked := newFixture(t), 0
	globals, commands := p.Globals(), p.Commands()
	for _, root := range []string{"agent", "cmd", "fsm", "transport"} {
		testkit.OK(t, filepath.WalkDir(filepath.Join("..", "..", root), func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
				return err
			}
			for _, text := range stringsIn(t, path) {
				for _, m := range mention.FindAllStringSubmatch(text, -1) {
					checked++
					if problem := checkMention(globals, commands, strings.Fields(m[1])); problem != "" {
						t.Errorf("%s mentions usher%s: %s", path, m[1], problem)
					}
				}
			}
			return nil
		}))
	}
	if checked < 300 {
		t.Errorf("checked %d mentions of usher, want at least 300", checked)
	}
}

// stringsIn returns the string constants of a Go file. It joins a concatenation, with %s for each part that is not a literal.
func stringsIn(t *testing.T, path string) []string {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
	testkit.OK(t, err)
	var join func(ast.Expr) string
	join = func(e ast.Expr) string {
		switch e := e.(type) {
		case *ast.BinaryExpr:
			return join(e.X) + join(e.Y)
		case *ast.BasicLit:
			text, _ := strconv.Unquote(e.Value) // empty for numbers
			return text
		}
		return "%s"
	}
	var found []string
	ast.Inspect(file, func(n ast.Node) bool {
		switch e := n.(type) {
		case *ast.BinaryExpr:
			if e.Op == token.ADD {
				found = append(found, join(e))
				return false
			}
		case *ast.BasicLit:
			found = append(found, join(e))
		}
		return true
	})
	return found
}
