//go:build unix && releases

package examples

import (
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A tree has the contents of files, by their paths from the top folder of the repository.
type tree map[string][]byte

// readTree returns the files in dir, without hidden folders and npm's packages.
func readTree(t *testing.T, dir string) tree {
	files := tree{}
	source := os.DirFS(dir)
	require.NoError(t, fs.WalkDir(source, ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil || name == ".":
			return err
		case entry.IsDir() && (strings.HasPrefix(entry.Name(), ".") || entry.Name() == "node_modules"):
			return fs.SkipDir
		case entry.Type().IsRegular() && name != ".git": // in a worktree, .git is a file
			files[name], err = fs.ReadFile(source, name)
		}
		return err
	}))
	return files
}

// write returns a temporary folder with the files.
func (files tree) write(t *testing.T) string {
	dir := t.TempDir()
	for name, text := range files {
		require.NoError(t, os.MkdirAll(filepath.Join(dir, path.Dir(name)), 0o700))
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), text, 0o600))
	}
	return dir
}

// moduleOf returns the folder of the module that a folder belongs to.
func (files tree) moduleOf(folder string) string {
	for folder != "." && files[folder+"/go.mod"] == nil {
		folder = path.Dir(folder)
	}
	return folder
}

// splitByPackage returns the files of each Go package, by its folder. A package also gets the files of its subfolders
// that are no packages.
func (files tree) splitByPackage() map[string]tree {
	packages := map[string]tree{".": {}}
	for name := range files {
		if path.Ext(name) == ".go" && !strings.Contains(name, "/testdata/") {
			packages[path.Dir(name)] = tree{}
		}
	}
	for name, text := range files {
		folder := path.Dir(name)
		for packages[folder] == nil {
			folder = path.Dir(folder)
		}
		packages[folder][name] = text
	}
	return packages
}
