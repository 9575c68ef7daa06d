package repo_test

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/jsonschema"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/countersign/countersign/store/sqlite/sqlitedb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// limits are the constants of docs/reference/limits.md.
var limits = map[string]any{
	"ack.DefaultConcurrency":          ack.DefaultConcurrency,
	"ack.DefaultLease":                ack.DefaultLease,
	"ack.DefaultMaxExtension":         ack.DefaultMaxExtension,
	"ack.DefaultReconcileEvery":       ack.DefaultReconcileEvery,
	"ack.DefaultStopTimeout":          ack.DefaultStopTimeout,
	"ack.DefaultTimeout":              ack.DefaultTimeout,
	"ack.FirstRetry":                  ack.FirstRetry,
	"ack.LongestRetry":                ack.LongestRetry,
	"ack.MaxCount":                    ack.MaxCount,
	"ack.MaxReasonBytes":              ack.MaxReasonBytes,
	"app.DefaultStopTimeout":          app.DefaultStopTimeout,
	"audit.MaxReasonBytes":            audit.MaxReasonBytes,
	"countersign.MaxIdentityBytes":    countersign.MaxIdentityBytes,
	"countersign.MaxInteger":          int64(countersign.MaxInteger),
	"countersign.MaxMetaBytes":        countersign.MaxMetaBytes,
	"countersign.MaxTraceBytes":       countersign.MaxTraceBytes,
	"durable.MaxCommitBytes":          durable.MaxCommitBytes,
	"durable.MaxCommitItems":          durable.MaxCommitItems,
	"durable.MaxLatest":               durable.MaxLatest,
	"durable.MaxOwnerBytes":           durable.MaxOwnerBytes,
	"durable.MaxPayloadBytes":         durable.MaxPayloadBytes,
	"durable.MaxReasonBytes":          durable.MaxReasonBytes,
	"durable.MaxVersion":              durable.MaxVersion,
	"eventlog.DefaultConcurrency":     eventlog.DefaultConcurrency,
	"eventlog.DefaultDeliveryTimeout": eventlog.DefaultDeliveryTimeout,
	"eventlog.DefaultLease":           eventlog.DefaultLease,
	"eventlog.DefaultSequence":        eventlog.DefaultSequence,
	"eventlog.FirstRetry":             eventlog.FirstRetry,
	"eventlog.LongestRetry":           eventlog.LongestRetry,
	"eventlog.MaxBatchBytes":          eventlog.MaxBatchBytes,
	"eventlog.MaxErrorBytes":          eventlog.MaxErrorBytes,
	"eventlog.MaxEventBytes":          eventlog.MaxEventBytes,
	"eventlog.MaxEvents":              eventlog.MaxEvents,
	"eventlog.MaxLease":               eventlog.MaxLease,
	"eventlog.MaxRetries":             eventlog.MaxRetries,
	"eventlog.MaxScopes":              eventlog.MaxScopes,
	"eventlog.MaxTags":                eventlog.MaxTags,
	"jsonschema.MaxDepth":             jsonschema.MaxDepth,
	"jsonschema.MaxSchemaBytes":       jsonschema.MaxSchemaBytes,
	"jsonschema.MaxValues":            jsonschema.MaxValues,
	"memory.BusyTimeout":              memory.BusyTimeout,
	"mongo.DefaultBusyTimeout":        mongo.DefaultBusyTimeout,
	"mongo.DefaultDatabase":           mongo.DefaultDatabase,
	"mongo.DefaultPrefix":             mongo.DefaultPrefix,
	"observe.DefaultInterval":         observe.DefaultInterval,
	"occurrence.DefaultAttemptLimit":  occurrence.DefaultAttemptLimit,
	"occurrence.DefaultConcurrency":   occurrence.DefaultConcurrency,
	"occurrence.DefaultLease":         occurrence.DefaultLease,
	"occurrence.DefaultLiveLeases":    occurrence.DefaultLiveLeases,
	"occurrence.DefaultStopTimeout":   occurrence.DefaultStopTimeout,
	"occurrence.DefaultTimeout":       occurrence.DefaultTimeout,
	"occurrence.FirstRetry":           occurrence.FirstRetry,
	"occurrence.LongestRetry":         occurrence.LongestRetry,
	"occurrence.MaxClaims":            occurrence.MaxClaims,
	"occurrence.MaxCount":             occurrence.MaxCount,
	"occurrence.MaxErrorBytes":        occurrence.MaxErrorBytes,
	"occurrence.MaxLease":             occurrence.MaxLease,
	"occurrence.MaxMissedTicks":       occurrence.MaxMissedTicks,
	"occurrence.MaxPayloadBytes":      occurrence.MaxPayloadBytes,
	"occurrence.MaxPostponements":     occurrence.MaxPostponements,
	"occurrence.MaxPriority":          occurrence.MaxPriority,
	"occurrence.MaxRecords":           occurrence.MaxRecords,
	"occurrence.MaxThrottle":          occurrence.MaxThrottle,
	"occurrence.OnTime":               occurrence.OnTime,
	"once.MaxAnswerBytes":             once.MaxAnswerBytes,
	"postgres.DefaultBusyTimeout":     postgres.DefaultBusyTimeout,
	"postgres.DefaultSchema":          postgres.DefaultSchema,
	"durable.MaxStateBytes":           durable.MaxStateBytes,
	"projection.MaxCheckpointBytes":   projection.MaxCheckpointBytes,
	"receipt.MaxReasons":              receipt.MaxReasons,
	"receipt.MaxReasonsBytes":         receipt.MaxReasonsBytes,
	"receipt.MaxResponseBytes":        receipt.MaxResponseBytes,
	"relay.DefaultAttemptLimit":       relay.DefaultAttemptLimit,
	"relay.DefaultConcurrency":        relay.DefaultConcurrency,
	"relay.DefaultLease":              relay.DefaultLease,
	"relay.DefaultStopTimeout":        relay.DefaultStopTimeout,
	"relay.DefaultTimeout":            relay.DefaultTimeout,
	"relay.DefaultTxConcurrency":      relay.DefaultTxConcurrency,
	"relay.FirstRetry":                relay.FirstRetry,
	"relay.LongestRetry":              relay.LongestRetry,
	"relay.MaxErrorBytes":             relay.MaxErrorBytes,
	"relay.MaxKeyBytes":               relay.MaxKeyBytes,
	"relay.MaxLease":                  relay.MaxLease,
	"sqlite.DefaultBusyTimeout":       sqlite.DefaultBusyTimeout,
	"sqlite.DefaultPrefix":            sqlite.DefaultPrefix,
	"sqlitedb.DefaultBusyTimeout":     sqlitedb.DefaultBusyTimeout,
	"sqlitedb.DefaultPrefix":          sqlitedb.DefaultPrefix,
	"occurrence.Unlimited":            occurrence.Unlimited,
}

func TestPageOfLimitsHasTheValuesOfTheConstants(t *testing.T) {
	t.Chdir(root)
	page, err := os.ReadFile("docs/reference/limits.md")
	require.NoError(t, err)
	// A constant that users can't import stands in an HTML comment.
	valueAndConstants := regexp.MustCompile("(?m)^\\|.*\\| (.+) \\| (?:<!-- )?`(.+)`(?: -->)? \\|$")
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
	switch value {
	case math.MaxInt32:
		return "2^31-1"
	case int64(math.MaxInt64):
		return "2^63-1"
	}
	switch v := value.(type) {
	case string:
		return strconv.Quote(v)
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
