package repo_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/generated"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	errorName = regexp.MustCompile(`^(Err[A-Z]\w*|[A-Z]\w*Error)$`)
	docLink   = regexp.MustCompile(`\[(?:[\w./]+/)?(\*?[\w.]+)\](\.[A-Z]\w*)?`)

	// The column "kind" replaces these sentences of a doc comment.
	kindSentence    = regexp.MustCompile(` ?(?:It|The error) matches \[.*?(?:\.$|\. )`)
	nothingSentence = regexp.MustCompile(` Nothing (?:was written|was recorded|was done|has changed)\.`)
	kindInSentence  = regexp.MustCompile(`matches (?:\[[\w.]*ErrMalformed\] and )?\[(?:countersign\.)?(Err(?:Refused|Conflict|Retryable|UnknownOutcome))\]`)
)

var kindNames = map[string]string{
	"ErrRefused": "refused", "ErrConflict": "conflict", "ErrRetryable": "retryable", "ErrUnknownOutcome": "unknown outcome",
}

func isInPublicPackage(name string) bool {
	isPrivate := func(folder string) bool {
		return slices.Contains([]string{"internal", "testdata", "examples", "bench", "cmd"}, folder)
	}
	return path.Ext(name) == ".go" && !strings.HasSuffix(name, "_test.go") && !slices.ContainsFunc(strings.Split(name, "/"), isPrivate)
}

// errorComments returns the doc comments of a file's exported error types and variables, by name.
func errorComments(file *ast.File) map[string]string {
	comments := map[string]string{}
	for _, declaration := range file.Decls {
		group, ok := declaration.(*ast.GenDecl)
		if !ok {
			continue
		}
		for _, spec := range group.Specs {
			name, comment := nameAndComment(spec)
			if comment == nil {
				comment = group.Doc
			}
			if errorName.MatchString(name) {
				comments[name] = comment.Text()
			}
		}
	}
	return comments
}

func nameAndComment(spec ast.Spec) (string, *ast.CommentGroup) {
	switch s := spec.(type) {
	case *ast.TypeSpec:
		return s.Name.Name, s.Doc
	case *ast.ValueSpec:
		if name := s.Names[0].Name; strings.HasPrefix(name, "Err") {
			return name, s.Doc
		}
	}
	return "", nil
}

// errorRow returns the kind of an error, and the first paragraph of its doc comment as Markdown.
func errorRow(name, comment string) (kind, meaning string) {
	if match := kindInSentence.FindStringSubmatch(strings.Join(strings.Fields(comment), " ")); match != nil {
		kind = kindNames[match[1]]
	}
	meaning, _, _ = strings.Cut(comment, "\n\n")
	meaning = strings.Join(strings.Fields(meaning), " ")
	meaning = kindSentence.ReplaceAllString(meaning, " ")
	meaning = nothingSentence.ReplaceAllString(meaning, "")
	meaning = docLink.ReplaceAllString(meaning, "`$1$2`")
	if statement, ok := strings.CutPrefix(meaning, name+" says that "); ok {
		statement = strings.NewReplacer(", or that ", ", or ", ", and that ", ", and ").Replace(statement)
		return kind, strings.ToUpper(statement[:1]) + statement[1:]
	}
	return kind, "It" + strings.TrimPrefix(meaning, name)
}

func TestErrorReferenceIsGenerated(t *testing.T) {
	t.Chdir(root)
	rows := map[string][]string{}
	for _, source := range repositoryPaths(t) {
		if !isInPublicPackage(source) {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), source, nil, parser.ParseComments|parser.SkipObjectResolution)
		require.NoError(t, err)
		for name, comment := range errorComments(file) {
			if kindNames[name] != "" { // the page begins with the four kinds
				continue
			}
			assert.True(t, strings.HasPrefix(comment, name+" "), "%s in %s needs a doc comment", name, source)
			kind, meaning := errorRow(name, comment)
			qualified := file.Name.Name + "." + name
			rows[qualified] = []string{"`" + qualified + "`", kind, meaning}
		}
	}
	require.Subset(t, slices.Collect(maps.Keys(rows)), []string{"once.RefusedError", "flow.ErrTimeout"})
	var sorted [][]string
	for _, name := range slices.Sorted(maps.Keys(rows)) {
		sorted = append(sorted, rows[name])
	}
	generated.Check(t, "docs/reference/errors.md", "errors", generated.Table([]string{"error", "kind", "meaning"}, sorted))
}
