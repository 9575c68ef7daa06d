package repo_test

import (
	"io/fs"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A module with another version of a dependency compiles all that imports it again. For x/sys, that is
// SQLite and most of the library.
func TestModulesRequireTheSameVersions(t *testing.T) {
	const oldGORM = "internal/testing/suites/sqlitedrivers/go.mod" // it has the version that glebarez/sqlite brings
	requirement := regexp.MustCompile(`(?m)^(?:\t|require )(\S+) (v\S+)`)
	type use struct{ version, file string }
	firstUses := map[string]use{}
	tree := os.DirFS(root)
	require.NoError(t, fs.WalkDir(tree, ".", func(file string, entry fs.DirEntry, err error) error {
		if err != nil || entry.Name() != "go.mod" || strings.HasPrefix(file, ".") || strings.Contains(file, "/node_modules/") {
			return err
		}
		text, err := fs.ReadFile(tree, file)
		required, _, _ := strings.Cut(string(text), "\nexclude ")
		for _, match := range requirement.FindAllStringSubmatch(required, -1) {
			module, version := match[1], match[2]
			if file == oldGORM && module == "gorm.io/gorm" {
				continue
			}
			if first, isKnown := firstUses[module]; isKnown {
				assert.Equal(t, first.version, version, "%s in %s and %s", module, first.file, file)
				continue
			}
			firstUses[module] = use{version: version, file: file}
		}
		return err
	}))
	require.Contains(t, firstUses, "golang.org/x/sys")
}
