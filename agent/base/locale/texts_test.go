package locale

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"text/template/parse"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

const problemFile = "../../door/page/problem.go"

// TestGermanCatalogMatchesTheTextsInUse checks that the catalog translates every text that a page can show exactly once, with the same
// format verbs, and that it has no unused entries.
func TestGermanCatalogMatchesTheTextsInUse(t *testing.T) {
	used := map[string]bool{}
	for d := range time.Weekday(7) {
		used[d.String()], used[d.String()[:3]] = true, true
	}
	for m := range time.Month(12) {
		used[(m + 1).String()] = true
	}
	de := catalogues["de"]
	for _, pattern := range []string{
		"locale.go", "../../engine/apps/page.go", "../../door/*.go", problemFile, "../../door/page/seat.go", "../../door/signin/*.go",
		"../../door/portal/*.go",
		"../../door/portal/*.html", "../../door/ending/*.go", "../../admin/console/*.go", "../../admin/console/pages/*.html",
		"../../admin/safeguard/*.go", "../../admin/access/leaver.go", "../../admin/access/losses.go", "../../admin/access/person.go",
		"../../admin/apps/rights.go",
	} {
		files, err := filepath.Glob(pattern)
		if err != nil || len(files) == 0 {
			t.Fatalf("Glob(%s) found no files (%v), want some", pattern, err)
		}
		for _, file := range files {
			if strings.HasSuffix(file, "_test.go") {
				continue
			}
			shownBy(t, file, func(place, text string) {
				if used[text] = true; de[text] == "" {
					t.Errorf("%s: no German for %q", place, text)
				}
			})
		}
	}
	for text, own := range de {
		if !used[text] {
			t.Errorf("the catalog has %q, which no page uses", text)
		}
		if !slices.Equal(values(text), values(own)) {
			t.Errorf("%q is translated as %q, want the same format verbs", text, own)
		}
	}
	entries := 0
	for _, part := range germanParts() {
		entries += len(part)
	}
	if entries != len(de) {
		t.Errorf("%d texts are in two parts of the catalog, want each in one", entries-len(de))
	}
}

func TestFormatVerbsAreListedByArgumentPosition(t *testing.T) {
	for text, want := range map[string][]string{
		"All": nil, "%s of %d": {"1s", "2d"}, "%[2]d: %[1]s": {"1s", "2d"}, "%[2]s, %s": {"2s", "3s"},
		"at %02d:%02d": {"1d", "2d"}, "%d %%, 95 % in": {"1d"},
	} {
		if got := values(text); !slices.Equal(got, want) {
			t.Errorf("values(%q) = %q, want %q", text, got, want)
		}
	}
}

var verb = regexp.MustCompile(`%(?:%|(?:\[(\d+)\])?\d*([a-z]))`)

// values returns the format verbs in text, each prefixed with its argument's position, such as "1s" and "2d".
func values(text string) []string {
	var out []string
	next := 1
	for _, found := range verb.FindAllStringSubmatch(text, -1) {
		if found[2] == "" {
			continue // %% is a literal percent sign and takes no argument.
		}
		if found[1] != "" {
			next, _ = strconv.Atoi(found[1]) // the pattern matches only digits
		}
		out = append(out, strconv.Itoa(next)+found[2])
		next++
	}
	slices.Sort(out)
	return out
}

// shownBy calls add with each translatable text in a file and its position. It recognizes v.T("All"), {{.T "All"}} and Count(n, "1
// day", "%s days").
func shownBy(t *testing.T, file string, add func(place, text string)) {
	t.Helper()
	b, err := os.ReadFile(file)
	testkit.OK(t, err)
	if strings.HasSuffix(file, ".go") {
		shownByGo(t, file, b, add)
		return
	}
	trees := map[string]*parse.Tree{}
	tree := parse.New(file)
	tree.Mode = parse.SkipFuncCheck
	_, err = tree.Parse(string(b), "", "", trees)
	testkit.OK(t, err)
	for _, tree := range trees {
		shownByTemplate(t, tree, tree.Root, add)
	}
}

func shownByGo(t *testing.T, file string, source []byte, add func(place, text string)) {
	t.Helper()
	files := token.NewFileSet()
	parsed, err := parser.ParseFile(files, file, source, 0)
	testkit.OK(t, err)
	ast.Inspect(parsed, func(n ast.Node) bool {
		for _, text := range problemTexts(n) {
			add(files.Position(n.Pos()).String(), text)
		}
		call, ok := n.(*ast.CallExpr)
		if !ok {
			return true
		}
		method, ok := call.Fun.(*ast.SelectorExpr)
		if !ok {
			return true
		}
		var from, to int
		switch method.Sel.Name {
		case "T":
			from, to = 0, 1
		case "Count":
			from, to = 1, 3
		default:
			return true
		}
		passesVariables := file == "locale.go" || file == problemFile
		if len(call.Args) < to || passesVariables && !isLiteral(call.Args[from]) {
			return true
		}
		for _, arg := range call.Args[from:to] {
			place := files.Position(arg.Pos()).String()
			if text, ok := literal(arg); ok {
				add(place, text)
			} else {
				t.Errorf("%s: the text is not a string literal, so this test cannot look it up in the catalog", place)
			}
		}
		return true
	})
}

// problemTexts returns the constant texts in n if it is a literal of the door's Problem or Link, which are translated when they are
// rendered.
func problemTexts(n ast.Node) (texts []string) {
	value, ok := n.(*ast.CompositeLit)
	if !ok || value.Type == nil || !slices.Contains([]string{"Problem", "page.Problem", "page.Link"}, types.ExprString(value.Type)) {
		return nil
	}
	ast.Inspect(value, func(n ast.Node) bool {
		if field, ok := n.(*ast.KeyValueExpr); ok && slices.Contains([]string{"Title", "Heading", "Text"}, types.ExprString(field.Key)) {
			if text, ok := literal(field.Value); ok {
				texts = append(texts, text)
			}
		}
		return true
	})
	return texts
}

func isLiteral(e ast.Expr) bool { _, ok := literal(e); return ok }

func literal(e ast.Expr) (string, bool) {
	switch e := e.(type) {
	case *ast.BasicLit:
		text, err := strconv.Unquote(e.Value)
		return text, err == nil && e.Kind == token.STRING
	case *ast.BinaryExpr:
		x, ok := literal(e.X)
		y, too := literal(e.Y)
		return x + y, ok && too
	}
	return "", false
}

func shownByTemplate(t *testing.T, tree *parse.Tree, n parse.Node, add func(place, text string)) {
	t.Helper()
	each := func(all ...parse.Node) {
		for _, n := range all {
			shownByTemplate(t, tree, n, add)
		}
	}
	branch := func(b parse.BranchNode) {
		each(b.Pipe, b.List)
		if b.ElseList != nil {
			each(b.ElseList)
		}
	}
	switch n := n.(type) {
	case *parse.ListNode:
		each(n.Nodes...)
	case *parse.ActionNode:
		each(n.Pipe)
	case *parse.IfNode:
		branch(n.BranchNode)
	case *parse.RangeNode:
		branch(n.BranchNode)
	case *parse.WithNode:
		branch(n.BranchNode)
	case *parse.TemplateNode:
		if n.Pipe != nil {
			each(n.Pipe)
		}
	case *parse.PipeNode:
		for _, c := range n.Cmds {
			each(c)
		}
	case *parse.CommandNode:
		each(n.Args...)
		var from, to int
		switch name := n.Args[0].String(); {
		case strings.HasSuffix(name, ".T"):
			from, to = 1, 2
		case strings.HasSuffix(name, ".Count"):
			from, to = 2, 4
		}
		place, _ := tree.ErrorContext(n)
		for _, arg := range n.Args[from:min(to, len(n.Args))] {
			if text, ok := arg.(*parse.StringNode); ok {
				add(place, text.Text)
			} else {
				t.Errorf("%s: %s is not a string literal, so this test cannot look it up in the catalog", place, arg)
			}
		}
	}
}

func TestLanguageFollowsTheAcceptLanguageHeader(t *testing.T) {
	for accept, want := range map[string]string{
		"de-DE,xx;q=0.5": "de",
		"":               "en", "de": "de", "de-CH": "de", "DE": "de", "fr, de;q=0.8, en;q=0.9": "en", "fr,de;q=0.9,en;q=0.8": "de",
		"en,de": "en", "de;q=0": "en", "*": "en", "de;q=x,en;q=0.1": "en", "x;;;,": "en",
	} {
		r := httptest.NewRequest(http.MethodGet, "/", nil)
		r.Header.Set("Accept-Language", accept)
		if got := InLanguageOf(r, time.Now()); got.Language != want {
			t.Errorf("InLanguageOf(%q) chose %s, want %s", accept, got.Language, want)
		}
		// Of must choose English, because it serves pages that may not be fully translated.
		if got := Of(r, time.Now()); got.Language != "en" {
			t.Errorf("Of(%q) chose %s, want en", accept, got.Language)
		}
	}
}
