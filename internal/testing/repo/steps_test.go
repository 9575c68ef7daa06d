package repo_test

import (
	"regexp"
	"testing"

	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
)

// releasedSteps is how many schema steps the newest release has.
const releasedSteps = 19

// SQLite checks every row of a STRICT table for ADD COLUMN, and holds the write lock meanwhile.
func TestNewStepsAddColumnsOnlyToSmallTables(t *testing.T) {
	smallTables := []string{
		"queue_triggers", "limits", "limited_triggers", "observers", "new_jobs",
		"dead_letters", "refused_deliveries", // only failures have rows there, and those have no bodies
	}
	addColumn := regexp.MustCompile(`(?i)ALTER\s+TABLE\s+"?` + sqlite.DefaultPrefix + `(\w+)"?\s+ADD\s`)
	for _, step := range sqlite.Migrations()[releasedSteps:] {
		for _, match := range addColumn.FindAllStringSubmatch(step.SQL, -1) {
			assert.Contains(t, smallTables, match[1], `step %d scans a table that can be large: see "Change the schema" in MAINTAINING.md`, step.Version)
		}
	}
}

// Each step that changes a view has a whole copy of it, which stays for ever once it is released.
func TestChangesToViewsShareOneNewStep(t *testing.T) {
	changesView := regexp.MustCompile(`(?i)\b(CREATE|REPLACE|ALTER|DROP)\s+VIEW\b`)
	onPostgres := postgres.Migrations()
	var versions []int
	for _, step := range sqlite.Migrations()[releasedSteps:] {
		if changesView.MatchString(step.SQL + onPostgres[step.Version-1].SQL) {
			versions = append(versions, step.Version)
		}
	}
	assert.LessOrEqual(t, len(versions), 1, "the unreleased steps %v change views: move those changes into the last of them", versions)
}
