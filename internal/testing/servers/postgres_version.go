package servers

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// withPostgresVersion calls body with a kind that starts only this major version. It ignores the
// servers that environment variables name, whose version can be another. Installed programs are put
// first in PATH, where the nodes of clusters and the tests find them too.
func withPostgresVersion(ctx context.Context, major int, body func(postgres kind) error) (err error) {
	for _, name := range []string{postgresVariable, postgresKind.control, pgBouncerVariable, "COUNTERSIGN_TEST_CLUSTERS"} {
		if err := os.Unsetenv(name); err != nil {
			return err
		}
	}
	postgres := postgresKind
	bin := findPostgresVersion(ctx, major)
	if bin == "" && !*forClusters && checkDocker(ctx) == nil {
		postgres.sources = []source{postgresContainerSource("postgres:" + strconv.Itoa(major))}
		return body(postgres)
	}
	if bin == "" {
		// Not in the user's cache folder, which the server's account may be unable to enter. conda keeps the downloads.
		folder, folderErr := os.MkdirTemp("", "countersign-programs-")
		if folderErr != nil {
			return folderErr
		}
		defer func() { err = errors.Join(err, os.RemoveAll(folder)) }()
		bin, err = installCondaPostgres(ctx, major, folder)
		if err != nil {
			return fmt.Errorf("no Postgres %d in PATH or under %s, and no Docker engine to use; installing it: %w", major, debianFolder, err)
		}
	}
	if err := os.Setenv("PATH", bin+string(os.PathListSeparator)+os.Getenv("PATH")); err != nil {
		return err
	}
	postgres.sources = []source{{name: "initdb and postgres in " + bin, start: startCluster}}
	return body(postgres)
}

// findPostgresVersion returns the directory of initdb and postgres of a major version, or "".
func findPostgresVersion(ctx context.Context, major int) string {
	debian := strings.Replace(debianFolder, "*", strconv.Itoa(major), 1)
	for _, folder := range append(filepath.SplitList(os.Getenv("PATH")), debian) {
		if !filepath.IsAbs(folder) || !hasPostgres(folder) {
			continue
		}
		version, err := runProgram(ctx, nil, filepath.Join(folder, "postgres"), "--version")
		if err == nil && parsePostgresMajor(version) == major {
			return folder
		}
	}
	return ""
}

// parsePostgresMajor reads the output of postgres --version. It returns 0 for any other text.
func parsePostgresMajor(version string) (major int) {
	_, _ = fmt.Sscanf(version, "postgres (PostgreSQL) %d", &major)
	return major
}

func installCondaPostgres(ctx context.Context, major int, folder string) (bin string, _ error) {
	if err := os.Chmod(folder, 0o755); err != nil { //nolint:gosec // the server's account runs the programs
		return "", err
	}
	home := filepath.Join(folder, "postgres")
	return filepath.Join(home, "bin"), createCondaEnvironment(ctx, "postgresql="+strconv.Itoa(major), home)
}
