package main

import (
	"os"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"
)

func TestHelpersOfReleasedTestsKeepTheirPathsAndSignatures(t *testing.T) {
	withFiles := func(files map[string]string) string {
		dir := writeTree(t)
		for name, text := range files {
			require.NoError(t, os.CopyFS(dir, fstest.MapFS{name: {Data: []byte(text)}}))
		}
		return dir
	}
	released := withFiles(map[string]string{
		"brokers/a/go.mod": "module example.com/library/brokers/a",
		"brokers/a/deep/a_test.go": `package a; import (
			"example.com/library/internal/moved"
			"example.com/library/internal/testing/changed"
			"example.com/library/internal/testing/grown"
		)
		func init() { changed.Run(); grown.Run() }`,
		"library_test.go":               `package library; import _ "example.com/library/internal/testing/own"`,
		"internal/moved/a.go":           "package moved",
		"internal/testing/changed/a.go": "package changed; func Run() {}",
		"internal/testing/grown/a.go":   "package grown; func Run() {}; func Unused() {}",
		"internal/testing/own/a.go":     "package own",
	})
	current := withFiles(map[string]string{
		"internal/testing/changed/a.go": "package changed; func Run(int) {}",
		"internal/testing/grown/a.go":   "package grown; func Run() {}; func Stop() {}",
	})
	breaks, err := compareModules(released, current, ".", fromSource)
	require.NoError(t, err)
	require.Len(t, breaks, 2)
	require.Contains(t, breaks[0], "internal/moved: removed")
	require.Contains(t, breaks[1], "internal/testing/changed: Run: changed")
}
