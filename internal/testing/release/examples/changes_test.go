//go:build unix && releases

package examples

import (
	"bytes"
	"maps"
	"regexp"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
)

// testFunction matches a function that go test runs, and captures its name.
var testFunction = regexp.MustCompile(`(?m)^func ((?:Test|Example|Fuzz)\w*)\(`)

// listTests returns the names of the tests and Examples in the files.
func listTests(files tree) (names []string) {
	for _, text := range files {
		for _, match := range testFunction.FindAllSubmatch(text, -1) {
			if name := string(match[1]); name != "TestMain" {
				names = append(names, name)
			}
		}
	}
	return names
}

// selectChanged returns the files of a released package that differ from the current ones. If one of those has no
// tests, it returns the whole package, because any test can depend on that file.
func selectChanged(files, released, current tree) tree {
	changed := tree{}
	for name, text := range files {
		if isModuleFile(name) || bytes.Equal(released[name], current[name]) {
			continue
		}
		if !isTestFile(name) || len(listTests(tree{name: text})) == 0 {
			return files
		}
		changed[name] = text
	}
	return changed
}

func TestChangedFilesSelectTheTests(t *testing.T) {
	released := tree{
		"go.mod":       []byte("module shop"),
		"shop.go":      []byte("func sell() {}"),
		"cart_test.go": []byte("func TestCart(*testing.T) {}\nfunc ExampleCart() {}"),
		"main_test.go": []byte("func TestMain(*testing.M) {}"),
		"pay_test.go":  []byte("func TestPay(*testing.T) {}"),
	}
	for deleted, want := range map[string][]string{
		"go.mod":       nil,
		"cart_test.go": {"ExampleCart", "TestCart"},
		"main_test.go": {"ExampleCart", "TestCart", "TestPay"},
		"shop.go":      {"ExampleCart", "TestCart", "TestPay"},
	} {
		current := maps.Clone(released)
		delete(current, deleted)
		got := listTests(selectChanged(released, released, current))
		slices.Sort(got)
		assert.Equal(t, want, got, deleted)
	}
}
