package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"slices"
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

// releasedComparable lists the exported types that programs can compare with ==. Such a program no longer compiles if a
// struct gains a slice or a map.
func releasedComparable(t *testing.T) []string {
	declared := map[string]ast.Expr{} // by names such as peer.ID
	for _, pkg := range offeredPackages {
		for _, file := range parsePackage(t, pkg) {
			for node := range ast.Preorder(file) {
				if spec, ok := node.(*ast.TypeSpec); ok {
					declared[filepath.Base(pkg)+"."+spec.Name.Name] = spec.Type
				}
			}
		}
	}
	var out []string
	for _, pkg := range offeredPackages {
		for key, typ := range declared {
			name, ok := strings.CutPrefix(key, filepath.Base(pkg)+".")
			if ok && token.IsExported(name) && isComparable(declared, filepath.Base(pkg), typ) {
				out = append(out, pkg+" "+name)
			}
		}
	}
	return out
}

// isComparable reports whether a type in the package pkg supports ==. It assumes that types which are not declared do.
func isComparable(declared map[string]ast.Expr, pkg string, typ ast.Expr) bool {
	switch typ := typ.(type) {
	case *ast.MapType, *ast.FuncType:
		return false
	case *ast.ArrayType:
		return typ.Len != nil && isComparable(declared, pkg, typ.Elt)
	case *ast.StructType:
		return !slices.ContainsFunc(typ.Fields.List, func(f *ast.Field) bool { return !isComparable(declared, pkg, f.Type) })
	case *ast.Ident:
		return isComparable(declared, pkg, declared[pkg+"."+typ.Name])
	case *ast.SelectorExpr:
		return isComparable(declared, types.ExprString(typ.X), typ.Sel)
	}
	return true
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
