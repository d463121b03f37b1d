package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// offeredPackages are the Go packages that other programs may import.
var offeredPackages = []string{"agent/api", "fsm/peer"}

// parsePackage parses the files of a package, without its tests.
func parsePackage(t *testing.T, pkg string) []*ast.File {
	paths, err := filepath.Glob(filepath.Join("..", "..", pkg, "*.go"))
	testkit.OK(t, err)
	var files []*ast.File
	for _, path := range paths {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		testkit.OK(t, err)
		files = append(files, file)
	}
	return files
}

// releasedGo lists the exported declarations of the offered packages. It leaves out the names of parameters, which
// callers do not depend on.
func releasedGo(t *testing.T) []string {
	var out []string
	for _, pkg := range offeredPackages {
		for _, file := range parsePackage(t, pkg) {
			for _, line := range exportedDeclarations(file) {
				if !strings.HasPrefix(line, " ") {
					line = pkg + " " + line
				}
				out = append(out, line)
			}
		}
	}
	return out
}

// exportedDeclarations returns one line for each exported declaration in file, and an indented line for each exported
// field of a struct.
func exportedDeclarations(file *ast.File) []string {
	for node := range ast.Preorder(file) {
		if f, ok := node.(*ast.FuncType); ok {
			dropNames(f.Params)
			dropNames(f.Results)
		}
	}
	var out []string
	for _, decl := range file.Decls {
		switch decl := decl.(type) {
		case *ast.FuncDecl:
			out = append(out, exportedFunc(decl)...)
		case *ast.GenDecl:
			out = append(out, exportedValues(decl)...)
			for _, spec := range decl.Specs {
				if spec, ok := spec.(*ast.TypeSpec); ok && spec.Name.IsExported() {
					out = append(out, exportedType(spec)...)
				}
			}
		}
	}
	return out
}

// dropNames replaces a list such as (a, b int) with (int, int).
func dropNames(fields *ast.FieldList) {
	if fields == nil {
		return
	}
	var unnamed []*ast.Field
	for _, f := range fields.List {
		for range max(1, len(f.Names)) {
			unnamed = append(unnamed, &ast.Field{Type: f.Type})
		}
	}
	fields.List = unnamed
}

func exportedFunc(f *ast.FuncDecl) []string {
	name := f.Name.Name
	if f.Recv != nil {
		receiver := types.ExprString(f.Recv.List[0].Type)
		if !token.IsExported(strings.TrimPrefix(receiver, "*")) {
			return nil
		}
		name = "(" + receiver + ") " + name
	}
	if !f.Name.IsExported() {
		return nil
	}
	return []string{"func " + name + typeParameters(f.Type.TypeParams) + strings.TrimPrefix(types.ExprString(f.Type), "func")}
}

// exportedType describes a type. A struct may gain fields, so each field has its own line. An interface must not gain
// methods, so it has a single line.
func exportedType(spec *ast.TypeSpec) []string {
	head := "type " + spec.Name.Name + typeParameters(spec.TypeParams)
	if spec.Assign.IsValid() {
		head += " ="
	}
	s, ok := spec.Type.(*ast.StructType)
	if !ok {
		return []string{head + " " + types.ExprString(spec.Type)}
	}
	out := []string{head + " struct"}
	for _, f := range s.Fields.List {
		if len(f.Names) == 0 {
			out = append(out, "  embeds "+types.ExprString(f.Type))
		}
		for _, name := range f.Names {
			if name.IsExported() {
				out = append(out, "  "+name.Name+" "+types.ExprString(f.Type))
			}
		}
	}
	return out
}

// exportedValues describes the variables or constants of a declaration. The values of constants are included.
func exportedValues(decl *ast.GenDecl) []string {
	var out []string
	var source *ast.ValueSpec // a constant without a value repeats the type and expression of an earlier one
	for position, spec := range decl.Specs {
		spec, ok := spec.(*ast.ValueSpec)
		if !ok {
			continue
		}
		if decl.Tok == token.VAR || len(spec.Values) > 0 {
			source = spec
		}
		for i, name := range spec.Names {
			if !name.IsExported() {
				continue
			}
			line := decl.Tok.String() + " " + name.Name
			if source.Type != nil {
				line += " " + types.ExprString(source.Type)
			}
			if decl.Tok == token.CONST {
				line += " = " + strings.ReplaceAll(types.ExprString(source.Values[i]), "iota", fmt.Sprint(position))
			}
			out = append(out, line)
		}
	}
	return out
}

func typeParameters(fields *ast.FieldList) string {
	if fields == nil {
		return ""
	}
	var all []string
	for _, f := range fields.List {
		for _, name := range f.Names {
			all = append(all, name.Name+" "+types.ExprString(f.Type))
		}
	}
	return "[" + strings.Join(all, ", ") + "]"
}
