package repo_test

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// limits are the constants of docs/reference/limits.md.
var limits = map[string]any{
	"ack.DefaultConcurrency":          ack.DefaultConcurrency,
	"ack.DefaultMaxExtension":         ack.DefaultMaxExtension,
	"ack.LongestRetry":                ack.LongestRetry,
	"app.DefaultStopTimeout":          app.DefaultStopTimeout,
	"countersign.MaxIdentityBytes":    countersign.MaxIdentityBytes,
	"durable.MaxCommitBytes":          durable.MaxCommitBytes,
	"durable.MaxPayloadBytes":         durable.MaxPayloadBytes,
	"eventlog.DefaultDeliveryTimeout": eventlog.DefaultDeliveryTimeout,
	"eventlog.DefaultLease":           eventlog.DefaultLease,
	"eventlog.LongestRetry":           eventlog.LongestRetry,
	"eventlog.MaxBatchBytes":          eventlog.MaxBatchBytes,
	"eventlog.MaxEventBytes":          eventlog.MaxEventBytes,
	"mongo.DefaultBusyTimeout":        mongo.DefaultBusyTimeout,
	"occurrence.DefaultAttemptLimit":  occurrence.DefaultAttemptLimit,
	"occurrence.DefaultConcurrency":   occurrence.DefaultConcurrency,
	"occurrence.DefaultLease":         occurrence.DefaultLease,
	"occurrence.DefaultTimeout":       occurrence.DefaultTimeout,
	"occurrence.LongestRetry":         occurrence.LongestRetry,
	"occurrence.MaxPayloadBytes":      occurrence.MaxPayloadBytes,
	"once.MaxAnswerBytes":             once.MaxAnswerBytes,
	"postgres.DefaultBusyTimeout":     postgres.DefaultBusyTimeout,
	"relay.DefaultConcurrency":        relay.DefaultConcurrency,
	"relay.DefaultTimeout":            relay.DefaultTimeout,
	"relay.LongestRetry":              relay.LongestRetry,
	"relay.MaxKeyBytes":               relay.MaxKeyBytes,
	"sqlite.DefaultBusyTimeout":       sqlite.DefaultBusyTimeout,
}

func TestPageOfLimitsHasTheValuesOfTheConstants(t *testing.T) {
	t.Chdir(root)
	page, err := os.ReadFile("docs/reference/limits.md")
	require.NoError(t, err)
	valueAndConstants := regexp.MustCompile("(?m)^\\|.*\\| (.+) \\| `(.+)` \\|$")
	var listed []string
	for _, row := range valueAndConstants.FindAllStringSubmatch(string(page), -1) {
		for name := range strings.SplitSeq(row[2], "`, `") {
			listed = append(listed, name)
			assert.Equal(t, formatLimit(name, limits[name]), strings.ReplaceAll(row[1], ",", ""), name)
		}
	}
	assert.ElementsMatch(t, slices.Collect(maps.Keys(limits)), listed)
}

// formatLimit writes a value as the page does, without thousands separators.
func formatLimit(name string, value any) string {
	switch v := value.(type) {
	case time.Duration:
		if v >= time.Minute {
			return fmt.Sprint(v.Minutes(), " min")
		}
		return fmt.Sprint(v.Seconds(), " s")
	case int:
		if strings.HasSuffix(name, "Bytes") {
			return formatBytes(v)
		}
	}
	return fmt.Sprint(value)
}

func formatBytes(n int) string {
	switch {
	case n%(1<<20) == 0:
		return fmt.Sprint(n>>20, " MiB")
	case n%(1<<10) == 0:
		return fmt.Sprint(n>>10, " KiB")
	}
	return fmt.Sprint(n, " bytes")
}

// A limit that users meet is on the page. Any other needs a comment.
func TestEveryLimitIsListed(t *testing.T) {
	t.Chdir(root)
	limitName := regexp.MustCompile(`\.(Default|Max|Min|Longest|Shortest)[A-Z]`)
	notForApplications := regexp.MustCompile(`^(\..+|internal|testdata|examples|storetest|node_modules)$`)
	hasComment := map[string]bool{}
	err := filepath.WalkDir(".", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && notForApplications.MatchString(entry.Name()):
			return filepath.SkipDir
		case strings.HasSuffix(path, ".go") && !strings.HasSuffix(path, "_test.go"):
			maps.Copy(hasComment, constantsOf(t, path))
		}
		return nil
	})
	require.NoError(t, err)
	require.Contains(t, hasComment, "once.MaxAnswerBytes")
	for name, isExplained := range hasComment {
		if limitName.MatchString(name) && !isExplained {
			assert.NotNil(t, limits[name], "give %s a comment, or add it to limits and docs/reference/limits.md", name)
		}
	}
}

// constantsOf returns the top-level constants of a Go file, as package.Name. Each is true if it or its block has a
// comment.
func constantsOf(t *testing.T, path string) map[string]bool {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ParseComments|parser.SkipObjectResolution)
	require.NoError(t, err)
	names := map[string]bool{}
	for _, decl := range file.Decls {
		block, ok := decl.(*ast.GenDecl)
		if !ok || block.Tok != token.CONST {
			continue
		}
		for _, spec := range block.Specs {
			value := spec.(*ast.ValueSpec)
			for _, name := range value.Names {
				names[file.Name.Name+"."+name.Name] = block.Doc != nil || value.Doc != nil || value.Comment != nil
			}
		}
	}
	return names
}
