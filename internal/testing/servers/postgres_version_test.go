//go:build unix

package servers

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// fakePostgres returns a directory with programs that print a version.
func fakePostgres(t *testing.T, version string) string {
	t.Helper()
	folder := t.TempDir()
	for _, program := range []string{"initdb", "postgres"} {
		script := "#!/bin/sh\necho '" + program + " (PostgreSQL) " + version + "'\n"
		require.NoError(t, os.WriteFile(filepath.Join(folder, program), []byte(script), 0o700)) //nolint:gosec // a program
	}
	return folder
}

func TestOnlyTheGivenVersionOfPostgresIsTaken(t *testing.T) {
	emptied(t)
	folders := []string{fakePostgres(t, "910.1"), fakePostgres(t, "91.2 (Debian 91.2-1)"), fakePostgres(t, "92beta1")}
	for major, want := range map[int]string{91: folders[1], 92: folders[2], 93: ""} {
		t.Setenv("PATH", strings.Join(folders, string(os.PathListSeparator)))
		t.Setenv(postgresVariable, "another server")
		t.Setenv(postgresKind.control, "its control")
		t.Setenv(pgBouncerVariable, "its pooler")
		t.Setenv("COUNTERSIGN_TEST_CLUSTERS", "another launcher")
		var found string
		err := withPostgresVersion(t.Context(), major, func(kind) (err error) {
			for _, name := range []string{postgresVariable, postgresKind.control, pgBouncerVariable, "COUNTERSIGN_TEST_CLUSTERS"} {
				assert.Empty(t, os.Getenv(name), name)
			}
			found, err = postgresFolder()
			return err
		})
		if want == "" {
			assert.ErrorContains(t, err, "no Postgres 93")
			continue
		}
		require.NoError(t, err)
		want, err = filepath.EvalSymlinks(want)
		require.NoError(t, err)
		assert.Equal(t, want, found)
	}
}
