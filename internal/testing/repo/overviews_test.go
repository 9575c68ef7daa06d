package repo_test

import (
	"go/ast"
	"go/doc"
	"go/doc/comment"
	"go/parser"
	"go/token"
	"maps"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	notPublic     = regexp.MustCompile(`(^|/)(internal|testdata|examples|bench|cmd|checks)(/|$)`)
	pagePath      = regexp.MustCompile(`(docs|conformance)/[\w/]+\.md`)
	unresolved    = regexp.MustCompile(`\[\*?[\w./]+\]`)
	qualifiedName = regexp.MustCompile(`(?:^|[^\w.])([a-z]+)\.([A-Z]\w*)`)
)

// A publicPackage is the documentation of a package that users can import, in any module.
type publicPackage struct {
	*doc.Package
	names map[string]bool // exported, with methods as "Type.Method"
}

// readPublicPackages returns the packages by their folders. It only parses them, so it needs no dependencies of nested modules.
func readPublicPackages(t *testing.T) map[string]*publicPackage {
	t.Helper()
	fileSet := token.NewFileSet()
	files := map[string][]*ast.File{}
	for _, name := range repositoryPaths(t) {
		if path.Ext(name) != ".go" || notPublic.MatchString(path.Dir(name)) {
			continue
		}
		file, err := parser.ParseFile(fileSet, name, nil, parser.ParseComments|parser.SkipObjectResolution)
		require.NoError(t, err)
		files[path.Dir(name)] = append(files[path.Dir(name)], file)
	}
	packages := map[string]*publicPackage{}
	for folder, all := range files {
		p := &publicPackage{names: map[string]bool{}}
		var err error
		p.Package, err = doc.NewFromFiles(fileSet, all, path.Join(libraryPath, folder))
		require.NoError(t, err)
		p.addValues(p.Consts, p.Vars)
		p.addFunctions("", p.Funcs)
		for _, declared := range p.Types {
			p.addType(declared)
		}
		packages[folder] = p
	}
	require.Contains(t, packages, "brokers/kafka")
	return packages
}

func (p *publicPackage) addValues(lists ...[]*doc.Value) {
	for _, value := range slices.Concat(lists...) {
		for _, name := range value.Names {
			p.names[name] = true
		}
	}
}

func (p *publicPackage) addFunctions(prefix string, functions []*doc.Func) {
	for _, function := range functions {
		p.names[prefix+function.Name] = true
	}
}

func (p *publicPackage) addType(declared *doc.Type) {
	p.names[declared.Name] = true
	p.addValues(declared.Consts, declared.Vars)
	p.addFunctions("", declared.Funcs)
	p.addFunctions(declared.Name+".", declared.Methods)
	ast.Inspect(declared.Decl, func(node ast.Node) bool {
		if field, isField := node.(*ast.Field); isField { // or the method of an interface
			for _, name := range field.Names {
				p.names[declared.Name+"."+name.Name] = true
			}
		}
		return true
	})
}

// textOf returns the text of a paragraph or a list.
func textOf(block comment.Block) []comment.Text {
	var text []comment.Text
	switch block := block.(type) {
	case *comment.Paragraph:
		text = block.Text
	case *comment.List:
		for _, item := range block.Items {
			for _, content := range item.Content {
				text = append(text, textOf(content)...)
			}
		}
	}
	return text
}

func linksIn(blocks []comment.Block) []*comment.DocLink {
	var links []*comment.DocLink
	for _, block := range blocks {
		for _, text := range textOf(block) {
			if link, isLink := text.(*comment.DocLink); isLink {
				links = append(links, link)
			}
		}
	}
	return links
}

// plainText leaves out links and code.
func plainText(blocks ...comment.Block) string {
	var all strings.Builder
	for _, block := range blocks {
		for _, text := range textOf(block) {
			if plain, isPlain := text.(comment.Plain); isPlain {
				all.WriteString(strings.ReplaceAll(string(plain), "\n", " "))
			}
		}
		all.WriteString(" ")
	}
	return all.String()
}

// No compiler checks the links, pages and code in a comment.
func TestOverviewsNameWhatExists(t *testing.T) {
	t.Chdir(root)
	packages := readPublicPackages(t)
	for folder, p := range packages {
		blocks := p.Parser().Parse(p.Doc).Content
		assert.Empty(t, unresolved.FindAllString(plainText(blocks...), -1), "%s has links that go doc can't resolve", folder)
		for _, page := range pagePath.FindAllString(p.Doc, -1) {
			assert.FileExists(t, page, "in the overview of %s", folder)
		}
		for _, link := range linksIn(blocks) {
			target, isOurs := strings.CutPrefix(link.ImportPath+"/", libraryPath)
			if !isOurs {
				continue // the parser has checked links within the package
			}
			linked := packages[path.Clean(target)]
			name := strings.TrimPrefix(link.Recv+"."+link.Name, ".")
			assert.True(t, linked != nil && (name == "" || linked.names[name]), "%s links to %s %s", folder, link.ImportPath, name)
		}
		for _, block := range blocks {
			if code, ok := block.(*comment.Code); ok {
				assert.Empty(t, findUndeclared(code.Text, packages), "in the example of %s", folder)
			}
		}
	}
}

// findUndeclared returns the names such as once.Do in code that no package of that name declares.
func findUndeclared(code string, packages map[string]*publicPackage) (undeclared []string) {
	for _, match := range qualifiedName.FindAllStringSubmatch(code, -1) {
		named := slices.DeleteFunc(slices.Collect(maps.Values(packages)), func(p *publicPackage) bool { return p.Name != match[1] })
		isDeclared := slices.ContainsFunc(named, func(p *publicPackage) bool { return p.names[match[2]] })
		if len(named) > 0 && !isDeclared {
			undeclared = append(undeclared, match[1]+"."+match[2])
		}
	}
	return undeclared
}

func TestRootOverviewNamesEveryPackage(t *testing.T) {
	t.Chdir(root)
	packages := readPublicPackages(t)
	for folder := range packages {
		isNamedByParent := packages[path.Dir(folder)] != nil && path.Dir(folder) != "." && path.Dir(folder) != "store"
		if folder != "." && !isNamedByParent {
			assert.Regexp(t, `[ /]`+folder+`[\s\],.]`, packages["."].Doc)
		}
	}
}

// go doc does not show promoted methods, so each type must declare those that the first pages call. The types of store/memory are
// aliases of those of store/driver/kv, and go doc finds no methods through an alias.
func TestGoDocFindsEverydayMethods(t *testing.T) {
	t.Chdir(root)
	packages := readPublicPackages(t)
	for folder, methods := range map[string][]string{
		"store/postgres":        {"Tx.Record", "SQLTx.Record", "Store.InTx", "SQLStore.InTx", "Store.Close", "Store.Pool", "Store.Tx"},
		"store/sqlite":          {"Tx.Record", "Store.InTx", "Store.Close", "Store.DB", "Store.Tx"},
		"store/sqlite/sqlitedb": {"Tx.Record", "Store.InTx", "Store.Close", "Store.DB", "Store.Tx"},
		"store/mongo":           {"Tx.Record", "Store.InTx", "Store.Close", "Store.Database", "Store.Tx"},
		"store/driver/kv":       {"Tx.Record", "Backend.InTx", "Backend.Close"},
		"integrations/gorm":     {"Tx.Record", "Database.InTx"},
	} {
		for _, method := range methods {
			assert.True(t, packages[folder].names[method], "go doc ./%s %s", folder, method)
		}
	}
	text, err := exec.CommandContext(t.Context(), "go", "doc", "./store/postgres", "Tx.Record").CombinedOutput()
	require.NoError(t, err, "%s", text)
	assert.Contains(t, string(text), "Record records a job")
}
