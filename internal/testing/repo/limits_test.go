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
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/countersign/countersign/store/sqlite/sqlitedb"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// limits are the constants of docs/reference/limits.md.
var limits = map[string]any{
	"ack.DefaultConcurrency":          ack.DefaultConcurrency,
	"ack.DefaultLease":                ack.DefaultLease,
	"ack.DefaultPageLimit":            ack.DefaultPageLimit,
	"ack.DefaultMaxExtension":         ack.DefaultMaxExtension,
	"ack.DefaultReconcileEvery":       ack.DefaultReconcileEvery,
	"ack.DefaultStopTimeout":          ack.DefaultStopTimeout,
	"ack.DefaultTimeout":              ack.DefaultTimeout,
	"ack.FirstRetry":                  ack.FirstRetry,
	"ack.LongestRetry":                ack.LongestRetry,
	"ack.MaxCount":                    ack.MaxCount,
	"ack.MaxFingerprints":             ack.MaxFingerprints,
	"ack.MaxPageLimit":                ack.MaxPageLimit,
	"ack.MaxReasonBytes":              ack.MaxReasonBytes,
	"ack.MaxSteps":                    ack.MaxSteps,
	"app.DefaultStopTimeout":          app.DefaultStopTimeout,
	"audit.DefaultPageLimit":          audit.DefaultPageLimit,
	"audit.MaxPageLimit":              audit.MaxPageLimit,
	"audit.MaxReasonBytes":            audit.MaxReasonBytes,
	"countersign.MaxIdentityBytes":    countersign.MaxIdentityBytes,
	"countersign.MaxInteger":          int64(countersign.MaxInteger),
	"countersign.MaxTraceBytes":       countersign.MaxTraceBytes,
	"driver.MaxNameBytes":             driver.MaxNameBytes,
	"durable.DefaultPageLimit":        durable.DefaultPageLimit,
	"durable.MaxCommitBytes":          durable.MaxCommitBytes,
	"durable.MaxCommitItems":          durable.MaxCommitItems,
	"durable.MaxLatest":               durable.MaxLatest,
	"durable.MaxOwnerBytes":           durable.MaxOwnerBytes,
	"durable.MaxPageBytes":            durable.MaxPageBytes,
	"durable.MaxPageLimit":            durable.MaxPageLimit,
	"durable.MaxPayloadBytes":         durable.MaxPayloadBytes,
	"durable.MaxReasonBytes":          durable.MaxReasonBytes,
	"durable.MaxVersion":              durable.MaxVersion,
	"eventlog.DefaultConcurrency":     eventlog.DefaultConcurrency,
	"eventlog.DefaultDeliveryTimeout": eventlog.DefaultDeliveryTimeout,
	"eventlog.DefaultLease":           eventlog.DefaultLease,
	"eventlog.DefaultPageLimit":       eventlog.DefaultPageLimit,
	"eventlog.DefaultSequence":        eventlog.DefaultSequence,
	"eventlog.FirstRetry":             eventlog.FirstRetry,
	"eventlog.LongestRetry":           eventlog.LongestRetry,
	"eventlog.MaxBatchBytes":          eventlog.MaxBatchBytes,
	"eventlog.MaxDefinitions":         eventlog.MaxDefinitions,
	"eventlog.MaxErrorBytes":          eventlog.MaxErrorBytes,
	"eventlog.MaxEventBytes":          eventlog.MaxEventBytes,
	"eventlog.MaxEvents":              eventlog.MaxEvents,
	"eventlog.MaxGeneration":          eventlog.MaxGeneration,
	"eventlog.MaxLease":               eventlog.MaxLease,
	"eventlog.MaxPageBytes":           eventlog.MaxPageBytes,
	"eventlog.MaxPageLimit":           eventlog.MaxPageLimit,
	"eventlog.MaxPartitionSave":       eventlog.MaxPartitionSave,
	"eventlog.MaxRetries":             eventlog.MaxRetries,
	"eventlog.MaxScopes":              eventlog.MaxScopes,
	"eventlog.MaxTags":                eventlog.MaxTags,
	"jsonschema.MaxDepth":             jsonschema.MaxDepth,
	"jsonschema.MaxExponent":          jsonschema.MaxExponent,
	"jsonschema.MaxInPlaceDepth":      jsonschema.MaxInPlaceDepth,
	"jsonschema.MaxNumberLength":      jsonschema.MaxNumberLength,
	"jsonschema.MaxPatternSize":       jsonschema.MaxPatternSize,
	"jsonschema.MaxSchemaBytes":       jsonschema.MaxSchemaBytes,
	"jsonschema.MaxSchemaValues":      jsonschema.MaxSchemaValues,
	"jsonschema.MaxValues":            jsonschema.MaxValues,
	"jsonschema.MaxVisits":            jsonschema.MaxVisits,
	"memory.BusyTimeout":              memory.BusyTimeout,
	"mongo.DefaultBusyTimeout":        mongo.DefaultBusyTimeout,
	"mongo.DefaultDatabase":           mongo.DefaultDatabase,
	"mongo.DefaultPrefix":             mongo.DefaultPrefix,
	"observe.DefaultInterval":         observe.DefaultInterval,
	"occurrence.DefaultAttemptLimit":  occurrence.DefaultAttemptLimit,
	"occurrence.DefaultConcurrency":   occurrence.DefaultConcurrency,
	"occurrence.DefaultLease":         occurrence.DefaultLease,
	"occurrence.DefaultLiveLeases":    occurrence.DefaultLiveLeases,
	"occurrence.DefaultPageLimit":     occurrence.DefaultPageLimit,
	"occurrence.DefaultStopTimeout":   occurrence.DefaultStopTimeout,
	"occurrence.DefaultTimeout":       occurrence.DefaultTimeout,
	"occurrence.FirstRetry":           occurrence.FirstRetry,
	"occurrence.LongestRetry":         occurrence.LongestRetry,
	"occurrence.MaxClaims":            occurrence.MaxClaims,
	"occurrence.MaxCount":             occurrence.MaxCount,
	"occurrence.MaxErrorBytes":        occurrence.MaxErrorBytes,
	"occurrence.MaxLease":             occurrence.MaxLease,
	"occurrence.MaxMissedTicks":       occurrence.MaxMissedTicks,
	"occurrence.MaxPageBytes":         occurrence.MaxPageBytes,
	"occurrence.MaxPageLimit":         occurrence.MaxPageLimit,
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
	"receipt.MaxOccurrences":          receipt.MaxOccurrences,
	"receipt.MaxReasons":              receipt.MaxReasons,
	"receipt.MaxReasonsBytes":         receipt.MaxReasonsBytes,
	"receipt.MaxResponseBytes":        receipt.MaxResponseBytes,
	"relay.DefaultAttemptLimit":       relay.DefaultAttemptLimit,
	"relay.DefaultConcurrency":        relay.DefaultConcurrency,
	"relay.DefaultLease":              relay.DefaultLease,
	"relay.DefaultPageLimit":          relay.DefaultPageLimit,
	"relay.DefaultStopTimeout":        relay.DefaultStopTimeout,
	"relay.DefaultTimeout":            relay.DefaultTimeout,
	"relay.DefaultTxConcurrency":      relay.DefaultTxConcurrency,
	"relay.FirstRetry":                relay.FirstRetry,
	"relay.LongestRetry":              relay.LongestRetry,
	"relay.MaxBacklog":                relay.MaxBacklog,
	"relay.MaxEffects":                relay.MaxEffects,
	"relay.MaxErrorBytes":             relay.MaxErrorBytes,
	"relay.MaxKinds":                  relay.MaxKinds,
	"relay.MaxKeyBytes":               relay.MaxKeyBytes,
	"relay.MaxLease":                  relay.MaxLease,
	"relay.MaxOwners":                 relay.MaxOwners,
	"relay.MaxPageLimit":              relay.MaxPageLimit,
	"sqlite.DefaultBusyTimeout":       sqlite.DefaultBusyTimeout,
	"sqlite.DefaultPrefix":            sqlite.DefaultPrefix,
	"sqlitedb.DefaultBusyTimeout":     sqlitedb.DefaultBusyTimeout,
	"sqlitedb.DefaultPrefix":          sqlitedb.DefaultPrefix,
	"occurrence.Unlimited":            occurrence.Unlimited,
	"trigger.MaxNameBytes":            trigger.MaxNameBytes,
	"trigger.MaxTriggers":             trigger.MaxTriggers,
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

func TestEveryLimitIsListed(t *testing.T) {
	t.Chdir(root)
	limitName := regexp.MustCompile(`\.(Default|Max|Min|Longest|Shortest)[A-Z]`)
	notForApplications := regexp.MustCompile(`^(\..+|internal|testdata|examples|storetest|node_modules)$`)
	var constants []string
	err := filepath.WalkDir(".", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && notForApplications.MatchString(entry.Name()):
			return filepath.SkipDir
		case strings.HasSuffix(path, ".go") && !strings.HasSuffix(path, "_test.go"):
			constants = append(constants, constantsOf(t, path)...)
		}
		return nil
	})
	require.NoError(t, err)
	require.Contains(t, constants, "once.MaxAnswerBytes")
	for _, name := range constants {
		if limitName.MatchString(name) {
			assert.NotNil(t, limits[name], "add %s to limits and to docs/reference/limits.md", name)
		}
	}
}

// constantsOf returns the top-level constants of a Go file, as package.Name.
func constantsOf(t *testing.T, path string) []string {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
	require.NoError(t, err)
	var names []string
	for _, decl := range file.Decls {
		block, ok := decl.(*ast.GenDecl)
		if !ok || block.Tok != token.CONST {
			continue
		}
		for _, spec := range block.Specs {
			for _, name := range spec.(*ast.ValueSpec).Names {
				names = append(names, file.Name.Name+"."+name.Name)
			}
		}
	}
	return names
}
