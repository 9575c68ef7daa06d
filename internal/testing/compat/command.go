package main

import (
	"errors"
	"fmt"
	"go/ast"
	"go/constant"
	"go/types"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/tools/go/packages"
	"golang.org/x/tools/go/types/typeutil"
)

// compareCommands returns the verbs, flags and JSON fields that only the released command has.
func compareCommands(released, current string) ([]string, error) {
	before, err := describeCommand(released, fromSource)
	if err != nil {
		return nil, err
	}
	after, err := describeCommand(current, fromCompiler)
	if err != nil {
		return nil, err
	}
	var breaks []string
	for _, line := range before {
		if !slices.Contains(after, line) && !slices.Contains(after, asFuncFlag.Replace(line)) {
			breaks = append(breaks, "countersign "+line+": removed or changed")
		}
	}
	return breaks, nil
}

// describeCommand returns a line for each verb, and for each of its flags and JSON fields. It reads
// the source, because the output of a run leaves out empty fields.
func describeCommand(root string, way packages.LoadMode) ([]string, error) {
	folder, entryName := "./ops/command", "Main"
	if _, err := os.Stat(filepath.Join(root, folder)); err != nil { // a release from before that package
		folder, entryName = "./cmd/countersign", "main"
	}
	loaded, err := loadPackages(root, folder, way|packages.NeedSyntax|packages.NeedTypesInfo)
	if err != nil {
		return nil, err
	}
	pkg := loaded[0]
	source := commandSource{info: pkg.TypesInfo, functions: map[types.Object]*ast.FuncDecl{}}
	verbs := map[string]ast.Node{}
	for _, file := range pkg.Syntax {
		for node := range ast.Preorder(file) {
			switch node := node.(type) {
			case *ast.FuncDecl:
				source.functions[source.info.Defs[node.Name]] = node
			case *ast.CompositeLit:
				if name := source.verbName(node); name != "" {
					verbs[name] = node
				}
			}
		}
	}
	if len(verbs) == 0 {
		return nil, errors.New("the command has no verbs: was its type `command` renamed?")
	}
	entry := source.functions[pkg.Types.Scope().Lookup(entryName)]
	common := source.describe(entry, map[*ast.FuncDecl]bool{})
	var lines []string
	for verb, literal := range verbs {
		lines = append(lines, verb)
		ofSource := slices.Concat(common, source.describe(literal, map[*ast.FuncDecl]bool{}))
		ofHelp, err := describeFuncFlags(root, verb, ofSource)
		if err != nil {
			return nil, err
		}
		for _, line := range slices.Concat(ofSource, ofHelp) {
			lines = append(lines, verb+" "+line)
		}
	}
	slices.Sort(lines)
	return slices.Compact(lines), nil
}

// commandSource is the type-checked package of the command.
type commandSource struct {
	info      *types.Info
	functions map[types.Object]*ast.FuncDecl
}

// verbName returns the field `name` of a literal of type `command`, and "" for other literals.
func (s commandSource) verbName(literal *ast.CompositeLit) string {
	named, ok := s.info.TypeOf(literal).(*types.Named)
	if !ok || named.Obj().Name() != "command" {
		return ""
	}
	for _, element := range literal.Elts {
		field, ok := element.(*ast.KeyValueExpr)
		if ok && types.ExprString(field.Key) == "name" {
			return constant.StringVal(s.info.Types[field.Value].Value)
		}
	}
	return ""
}

// describe returns the flags and JSON fields of the code, and of all functions that it refers to.
func (s commandSource) describe(code ast.Node, visited map[*ast.FuncDecl]bool) []string {
	var lines []string
	for node := range ast.Preorder(code) {
		switch node := node.(type) {
		case *ast.CallExpr:
			lines = append(lines, s.describeCall(node)...)
		case *ast.Ident:
			function := s.functions[s.info.Uses[node]]
			if function != nil && !visited[function] {
				visited[function] = true
				lines = append(lines, s.describe(function, visited)...)
			}
		}
	}
	return lines
}

func (s commandSource) describeCall(call *ast.CallExpr) []string {
	callee := typeutil.StaticCallee(s.info, call)
	switch {
	case callee == nil:
		return nil
	case callee.Name() == "printJSON":
		return describeJSON("JSON ", s.info.TypeOf(call.Args[0]))
	case callee.Name() == "printResult":
		return describeJSON("JSON ", s.info.TypeOf(call.Args[1]))
	case strings.HasPrefix(callee.FullName(), "(*flag.FlagSet).") && strings.HasSuffix(callee.Name(), "Var"):
		name := constant.StringVal(s.info.Types[call.Args[1]].Value)
		return []string{fmt.Sprintf("-%s (%s)", name, callee.Name())}
	}
	return nil
}
