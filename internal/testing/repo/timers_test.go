package repo_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Users run the library in synctest bubbles, where the timers of package time can crash their tests: see internal/timer.
func TestLibraryTakesItsTimersFromOnePlace(t *testing.T) {
	t.Chdir(root)
	ownTimer := regexp.MustCompile(`\btime\.(After|AfterFunc|NewTimer|NewTicker|Tick)\(`)
	// These are programs and tools of tests, or need a network, which no bubble has.
	exempt := regexp.MustCompile(`^(\..+|bench|brokertest|cmd|examples|internal/(testing|testservers|timer)|remote/cmd|store/(mongo|postgres)|storetest|.*/node_modules)$`)
	err := filepath.WalkDir(".", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case exempt.MatchString(filepath.ToSlash(path)) && entry.IsDir():
			return filepath.SkipDir
		case !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go"):
			return nil
		}
		source, err := os.ReadFile(path)
		assert.Empty(t, string(ownTimer.Find(source)), "%s must use package internal/timer", path)
		return err
	})
	require.NoError(t, err)
}
