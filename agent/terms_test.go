package agent_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

func TestTermsNameFilesAndIdentifiersThatExist(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	names := matchesIn(t, "terms.md", "`([^`]+)`")
	for _, match := range names {
		name := match[1]
		if strings.HasSuffix(name, ".go") {
			declaredIn(t, name)
			continue
		}

		folder, identifier, _ := strings.Cut(name, ".")
		if !declaredIn(t, folder+"/*.go")[identifier] {
			t.Errorf("docs/dev/terms.md names %s, but %s does not declare %s", name, folder, identifier)
		}
	}
}

func TestReadingOrderNamesFilesAndIdentifiersThatExist(t *testing.T) {
	for _, row := range matchesIn(t, "architecture.md", "(?m)^\\| `([^`]+\\.go)` \\| `([^`]+)` \\|") {
		file, identifier := row[1], row[2]
		if !declaredIn(t, file)[identifier] {
			t.Errorf("docs/dev/architecture.md says to begin at %s, but %s does not declare it", identifier, file)
		}
	}
}

// matchesIn returns the matches of a pattern in a page for developers. It fails the test if the page has lost its table.
func matchesIn(t *testing.T, page, pattern string) [][]string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("..", "docs", "dev", page))
	testkit.OK(t, err)

	matches := regexp.MustCompile(pattern).FindAllStringSubmatch(string(text), -1)
	if len(matches) < 10 {
		t.Fatalf("docs/dev/%s has %d matches of %s, want at least 10", page, len(matches), pattern)
	}
	return matches
}

// declaredIn returns the functions and types of the files that match a pattern, and their methods and fields as TYPE.NAME.
func declaredIn(t *testing.T, pattern string) map[string]bool {
	t.Helper()
	files, err := filepath.Glob(filepath.Join("..", pattern))
	if err != nil || len(files) == 0 {
		t.Errorf("no file matches %s: %v", pattern, err)
	}

	declared := map[string]bool{}
	for _, name := range files {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		testkit.OK(t, err)
		for node := range ast.Preorder(file) {
			for _, identifier := range identifiersOf(node) {
				declared[identifier] = true
			}
		}
	}
	return declared
}

func identifiersOf(node ast.Node) (names []string) {
	switch n := node.(type) {
	case *ast.FuncDecl:
		if n.Recv == nil {
			return []string{n.Name.Name}
		}
		return []string{strings.TrimPrefix(types.ExprString(n.Recv.List[0].Type), "*") + "." + n.Name.Name}

	case *ast.TypeSpec:
		names = append(names, n.Name.Name)
		if s, ok := n.Type.(*ast.StructType); ok {
			for _, field := range s.Fields.List {
				for _, name := range field.Names {
					names = append(names, n.Name.Name+"."+name.Name)
				}
			}
		}
	}
	return names
}
