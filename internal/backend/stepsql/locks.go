package stepsql

import (
	_ "embed" // for locks.sql
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

//go:embed locks.sql
var takeLocks string

// These patterns find the tables and views that Postgres steps lock. TestStepsTakeTheirLocksFirst in
// store/postgres fails if they miss one.
var (
	// blocksTraffic matches statements whose locks conflict with reads or writes.
	blocksTraffic = regexp.MustCompile(`(?m)^(?:(?:ALTER|DROP|LOCK|CREATE OR REPLACE) (?:TABLE|VIEW)(?: IF EXISTS)?|CREATE (?:UNIQUE INDEX|INDEX|TRIGGER|POLICY) [^;]*?\sON) "\w+"\.(\w+)`)
	// blocksVacuum matches comments, and the arrays of table names in step 11.
	blocksVacuum = regexp.MustCompile(`(?m)^COMMENT ON (?:TABLE|COLUMN) "\w+"\.(\w+)|'\{([\w,]+)\}'`)
)

// WithLocksFirst makes the Postgres steps of one transaction take all their locks before they change
// anything, so that they can't deadlock with the application. locks.sql says how. If the locks are not
// free within the timeout, the SQL fails with lock_not_available.
func WithLocksFirst(steps, schema string, timeout time.Duration) string {
	migrationLock, changes, _ := strings.Cut(steps, "\n") // the advisory lock, with which each step begins
	locks := strings.NewReplacer(
		"{schema}", schema,
		"{blocks_traffic}", findNames(blocksTraffic, changes),
		"{blocks_vacuum}", findNames(blocksVacuum, changes),
		"{timeout}", strconv.FormatInt(min(max(timeout.Milliseconds(), 1), math.MaxInt32), 10),
	).Replace(takeLocks)
	return migrationLock + "\n" + locks + changes
}

// findNames returns the names in the pattern's groups, as the text of a Postgres array.
func findNames(pattern *regexp.Regexp, sql string) string {
	var names []string
	for _, match := range pattern.FindAllStringSubmatch(sql, -1) {
		names = append(names, strings.Split(strings.Join(match[1:], ""), ",")...)
	}
	slices.Sort(names)
	return "{" + strings.Join(slices.Compact(names), ",") + "}"
}
