package repo_test

import (
	"errors"
	"fmt"
	"go/build"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// omission stands in a block for any number of lines of its source.
const omission = "// ..."

var (
	openingFence  = regexp.MustCompile("^(`{3,}|~{3,}) *([^` ]*)[^`]*$")
	sourceComment = regexp.MustCompile(`^<!-- (\S+\.go) -->$`)
	goSyntax      = regexp.MustCompile(` := |\bfunc[ (]|\(ctx[,)]`)
	assertion     = regexp.MustCompile(`^(require|assert)\.`)
)

// A goBlock is Go code in a page.
type goBlock struct {
	line   int    // where it begins, counted from 1
	source string // the file that it quotes, or ""
	code   string
}

// findGoBlocks also returns code that only looks like Go, so that a missing tag does not avoid the check.
func findGoBlocks(page string) []goBlock {
	var blocks []goBlock
	lines := strings.Split("\n"+page, "\n") // so an index is a line's number
	for i := 1; i < len(lines); i++ {
		fence := openingFence.FindStringSubmatch(strings.TrimLeft(lines[i], " \t>"))
		if fence == nil {
			if isIndentedGo(lines[i]) {
				blocks = append(blocks, goBlock{line: i, code: lines[i]})
			}
			continue
		}
		block := goBlock{line: i}
		if comment := sourceComment.FindStringSubmatch(strings.TrimSpace(lines[i-1])); comment != nil {
			block.source = comment[1]
		}
		i++
		for i < len(lines) && !strings.HasPrefix(strings.TrimLeft(lines[i], " \t>"), fence[1]) {
			block.code += lines[i] + "\n"
			i++
		}
		language := strings.ToLower(fence[2])
		if language == "go" || language == "golang" || language == "" && goSyntax.MatchString(block.code) {
			blocks = append(blocks, block)
		}
	}
	return blocks
}

func isIndentedGo(line string) bool {
	isIndented := strings.HasPrefix(line, "    ") || strings.HasPrefix(line, "\t")
	return isIndented && goSyntax.MatchString(codeSpan.ReplaceAllString(line, ""))
}

// normaliseLines drops blank lines, indentation and alignment.
func normaliseLines(code string) []string {
	var lines []string
	for line := range strings.Lines(code) {
		if words := strings.Fields(line); len(words) > 0 {
			lines = append(lines, strings.Join(words, " "))
		}
	}
	return lines
}

// countQuoted returns how many lines of the quotation are in the source, at the place where it fits best.
func countQuoted(quotation, source []string) int {
	best := 0
	for start := 0; start <= len(source) && best < len(quotation); start++ {
		best = max(best, countQuotedPrefix(quotation, source[start:]))
	}
	return best
}

// countQuotedPrefix is countQuoted for a quotation that begins where the source begins.
func countQuotedPrefix(quotation, source []string) int {
	switch {
	case len(quotation) == 0:
		return 0
	case quotation[0] == omission:
		return 1 + countQuoted(quotation[1:], source)
	case len(source) == 0:
		return 0
	case quotation[0] == source[0]:
		return 1 + countQuotedPrefix(quotation[1:], source[1:])
	case assertion.MatchString(source[0]):
		return countQuotedPrefix(quotation, source[1:])
	}
	return 0
}

func checkQuotation(code, source string) error {
	quotation := normaliseLines(code)
	if n := countQuoted(quotation, normaliseLines(source)); n < len(quotation) {
		return fmt.Errorf("the source does not go on with: %s", quotation[n])
	}
	return nil
}

func (b goBlock) check() error {
	if b.source == "" {
		return errors.New("the code needs a fence, and above it a comment with the file that it quotes: <!-- once/example_test.go -->")
	}
	isBuilt, err := build.Default.MatchFile(path.Dir(b.source), path.Base(b.source))
	if err != nil {
		return err
	}
	if !isBuilt || slices.Contains(strings.Split(b.source, "/"), "testdata") {
		return errors.New("go test does not compile the source")
	}
	source, err := os.ReadFile(b.source)
	if err != nil {
		return err
	}
	return checkQuotation(b.code, string(source))
}

// Each Go block follows a comment such as <!-- once/example_test.go -->, and has consecutive lines of that file.
// A line "// ..." leaves lines out. Assertions of one line can be left out without it. Code that no Example has
// goes into internal/testing/repo/snippets.
func TestQuotedCodeCompiles(t *testing.T) {
	t.Chdir(root)
	all := pages(t)
	require.NotEmpty(t, findGoBlocks(all["README.md"]))
	delete(all, "docs/tutorial.md") // internal/testing/suites/tutorial builds and runs its code
	for name, text := range all {
		for _, block := range findGoBlocks(text) {
			if err := block.check(); err != nil {
				t.Errorf("%s:%d quotes %q: %v", name, block.line, block.source, err)
			}
		}
	}
}

// The manual links to these Examples. Their code is also tested with crashes, or with another project's SDK, in
// packages that can't import an Example and so have a copy.
func TestCopiesOfExamplesAreCurrent(t *testing.T) {
	t.Chdir(root)
	const snippets, cloudEvents = "internal/testing/repo/snippets/", "internal/testing/suites/consumers/cloudevents_test.go"
	for _, c := range []struct{ example, beginning, copied string }{
		{"eventlog/example_cursor_test.go", "func readLog(", snippets + "events_cursor_test.go"},
		{"eventlog/example_cursor_test.go", "func applyPage(", snippets + "events_cursor_test.go"},
		{"eventlog/example_import_test.go", "func importIntoLog(", snippets + "events_import_test.go"},
		{"durable/example_names_test.go", "func claimName(", snippets + "owners_names_test.go"},
		{"durable/example_log_test.go", "func copyToLog[", snippets + "owners_events_test.go"},
		{"relay/example_cloudevents_test.go", "publisher := ", cloudEvents},
		{"brokers/natsjetstream/example_send_test.go", "publisher := ", cloudEvents},
	} {
		example, err := os.ReadFile(c.example)
		require.NoError(t, err)
		// The code ends at the first closing brace that is indented like its beginning.
		first := regexp.MustCompile(`(?m)^(\t*)` + regexp.QuoteMeta(c.beginning)).FindSubmatchIndex(example)
		require.NotNil(t, first, "%s lacks %q", c.example, c.beginning)
		code, _, _ := strings.Cut(string(example[first[0]:]), "\n"+string(example[first[2]:first[3]])+"}")
		assert.NoError(t, goBlock{source: c.copied, code: code}.check(), "%s differs from %s", c.copied, c.example)
	}
}

func TestQuotationKeepsLinesAndOrder(t *testing.T) {
	const source = "a()\nx()\na()\n\tb()   // why\n\nrequire.NoError(t, err)\nc()\nd()\n"
	for code, isQuoted := range map[string]bool{
		"a()\nb() // why\nc()":         true,
		"x()\n// ...\nd()":             true,
		"d()\n// ...":                  true,
		"require.NoError(t, err)\nc()": true,
		"x()\nd()":                     false,
		"d()\nc()":                     false,
		"d()\n// ...\nc()":             false,
		"c()\nc()":                     false,
		"d()\ne()":                     false,
		"b() // another reason":        false,
	} {
		assert.Equal(t, isQuoted, checkQuotation(code, source) == nil, code)
	}
}

func TestUncheckedCodeIsFound(t *testing.T) {
	t.Chdir(root)
	for _, page := range []string{
		"```go\nf()\n```",
		"- item\n\n  ```go\n  f()\n  ```",
		"> ```go\n> f()\n> ```",
		"~~~Go title\nf()\n~~~",
		"```sh\nls\n```\n```\nx := f()\n```",
		"text\n\n    x := f()",
		"<!-- missing.go -->\n```go\nf()\n```",
		"<!-- doc.go -->\n```go\nf()\n```",
		"<!-- bench/testdata/build/base/main.go -->\n```go\npackage main\n```",
	} {
		blocks := findGoBlocks(page)
		require.Len(t, blocks, 1, page)
		assert.Error(t, blocks[0].check(), page)
	}
}
