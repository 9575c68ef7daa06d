package repo_test

import (
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/storetest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	testName    = regexp.MustCompile(`\b((?:Test|Benchmark|Fuzz|Example)[A-Z_]\w*)(…|\*)?`)
	patternFlag = regexp.MustCompile(`-(run|skip|bench|fuzz)\b`)
	commandPath = regexp.MustCompile(`(?: \./|\bcd )(\w[\w./-]*)`)
	pathLike    = regexp.MustCompile(`^[\w.*-]+(/[\w.*-]*)*$`)
	fileName    = regexp.MustCompile(`[a-zA-Z0-9*]\.(go|md|json|ya?ml|sql)$`)
	goSymbol    = regexp.MustCompile(`\.[A-Z].*$`)
	caseName    = regexp.MustCompile(`^[a-z]+(_[a-z0-9]+){3,}$`)
)

// An inventory has the names that pages can mention.
type inventory struct {
	paths     []string        // of files and folders, from the root
	functions []string        // of all modules
	groups    map[string]bool // of storetest
	cases     []string        // of storetest, as group/name
	text      string          // the names and contents of Go files, fixtures and alert rules
}

func readInventory(t *testing.T) inventory {
	t.Helper()
	inv := inventory{paths: repositoryPaths(t), groups: map[string]bool{}}
	for _, c := range storetest.Cases() {
		inv.groups[c.Group] = true
		inv.cases = append(inv.cases, c.Group+"/"+c.Name)
	}
	var text strings.Builder
	for _, name := range inv.paths {
		if !fileName.MatchString(name) || path.Ext(name) == ".md" {
			continue
		}
		content, err := os.ReadFile(name)
		require.NoError(t, err)
		text.WriteString(name + "\n")
		text.Write(content)
	}
	inv.text = text.String()
	for line := range strings.Lines(inv.text) {
		if declaration, ok := strings.CutPrefix(line, "func "); ok {
			name, _, _ := strings.Cut(declaration, "(")
			inv.functions = append(inv.functions, name)
		}
	}
	return inv
}

// findUnknown returns the tests and paths in a line of a page that don't exist.
func (inv inventory) findUnknown(line string) []string {
	var unknown []string
	for _, m := range testName.FindAllStringSubmatch(line, -1) {
		isPrefix := m[2] != "" || patternFlag.MatchString(line)
		if m[1] != "TestCase" && !inv.hasFunction(m[1], isPrefix) { // that is a class of Django
			unknown = append(unknown, m[1])
		}
	}
	for _, m := range commandPath.FindAllStringSubmatch(line, -1) {
		if !hasMatch(inv.paths, strings.TrimRight(m[1], "./")) {
			unknown = append(unknown, m[1])
		}
	}
	for _, m := range codeSpan.FindAllStringSubmatch(line, -1) {
		if inv.isMissing(m[1]) {
			unknown = append(unknown, m[1])
		}
	}
	return unknown
}

func (inv inventory) hasFunction(name string, isPrefix bool) bool {
	return slices.ContainsFunc(inv.functions, func(f string) bool { return f == name || isPrefix && strings.HasPrefix(f, name) })
}

// hasMatch accepts the end of a path, because pages name files relative to the folder that they describe.
func hasMatch(paths []string, pattern string) bool {
	depth := strings.Count(pattern, "/") + 1
	return slices.ContainsFunc(paths, func(name string) bool {
		matches, err := path.Match(pattern, lastElements(name, depth))
		return err == nil && matches
	})
}

// lastElements returns the last n elements of a path, or all of a shorter one.
func lastElements(name string, n int) string {
	start := len(name)
	for ; n > 0 && start >= 0; n-- {
		start = strings.LastIndexByte(name[:start], '/')
	}
	return name[start+1:]
}

// isMissing reports whether a code span names a path or a case that does not exist.
func (inv inventory) isMissing(span string) bool {
	span = strings.TrimPrefix(span, "github.com/countersign/countersign/")
	first, _, hasSlash := strings.Cut(span, "/")
	_, _, notSubject := countersign.Subject(span).Parse()
	switch {
	case !pathLike.MatchString(span), hasMatch(inv.cases, span), notSubject == nil, span == "_test.go":
		return false
	case caseName.MatchString(span):
		return !strings.Contains(inv.text, span)
	case fileName.MatchString(span), hasSlash && (inv.groups[first] || slices.Contains(inv.paths, first)):
		return !hasMatch(inv.paths, strings.TrimRight(goSymbol.ReplaceAllString(span, ""), "./"))
	}
	return false
}

// To name all tests with a prefix, end it with "…".
func TestMentionedTestsAndPathsExist(t *testing.T) {
	t.Chdir(root)
	inv := readInventory(t)
	for name, text := range pages(t) {
		// The changelog describes older releases too, and the tutorial names the reader's files.
		if name == "CHANGELOG.md" || name == "docs/tutorial.md" {
			continue
		}
		for i, line := range strings.Split(text, "\n") {
			for _, unknown := range inv.findUnknown(line) {
				t.Errorf("%s:%d mentions %s, which does not exist", name, i+1, unknown)
			}
		}
	}
}

func TestUnknownNamesAreFound(t *testing.T) {
	t.Chdir(root)
	inv := readInventory(t)
	for _, line := range []string{
		"`TestLinksLead`", "`BenchmarkMissing…`", "`missing.go`", "`once/doc.md`", "`internal/missing`",
		"go run ./examples/missing", "`queues/missing`",
		"`a_case_that_" + "is_missing`", // in two parts, because this file is searched too
	} {
		assert.Len(t, inv.findUnknown(line), 1, line)
	}
	for _, line := range []string{
		"`TestLinksLeadSomewhere`", "`TestLinks…`", "go test -run TestLinks ./once/...", "`do.go`", "`once/*.go`", "`durable/proof.Fact`",
		"`once/each_message_is_handled_once`", "`queues/*`", "`database/sql`", "`trigger/default/default/send-invoice`",
	} {
		assert.Empty(t, inv.findUnknown(line), line)
	}
}
