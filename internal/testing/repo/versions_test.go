package repo_test

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// postgresOfDebian is the version that CI gets from the Debian release of its image.
var postgresOfDebian = map[string]string{"bookworm": "15", "trixie": "17"}

// findWords returns the words that the group of a pattern captures in a file, in all matches.
func findWords(t *testing.T, file, pattern string) (words []string) {
	t.Helper()
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	for _, match := range regexp.MustCompile("(?m)"+pattern).FindAllStringSubmatch(string(text), -1) {
		words = append(words, strings.Fields(match[1])...)
	}
	require.NotEmpty(t, words, "%s has nothing that matches %s", file, pattern)
	return words
}

func TestStabilityPageListsTheTestedVersions(t *testing.T) {
	t.Chdir(root)
	const stages, servers = "internal/testing/tests.mk", "internal/testing/servers/"
	debian := findWords(t, ".github/workflows/ci.yml", `image: golang:[\d.]+-(\w+)`)[0]
	require.Contains(t, postgresOfDebian, debian)
	tested := map[string][]string{
		"Go":       findWords(t, "Makefile", `^(?:OLDER|NEWER)_GO +:= go(\d+\.\d+)`),
		"Postgres": append(findWords(t, stages, `^POSTGRES_VERSIONS \?= (.+)`), postgresOfDebian[debian]),
		"MongoDB":  findWords(t, servers+"install.go", `"mongodb=([\d.]+)"`),
		"Kafka":    findWords(t, servers+"kafka.go", `kafkaVersion = "([\d.]+)"`),
		"RabbitMQ": findWords(t, servers+"rabbitmq.go", `"rabbitmq-server=([\d.]+)"`),
	}
	for _, driver := range findWords(t, stages, `^DRIVERS := (.+)`) {
		tested["`"+driver+"`"] = findWords(t, "go.mod", `^\t`+regexp.QuoteMeta(driver)+` v(\S+)`)
	}
	for _, versions := range tested {
		slices.Sort(versions)
	}

	_, section, _ := strings.Cut(pages(t)[stabilityPage], "\n## Tested versions\n")
	section, _, _ = strings.Cut(section, "\n## ")
	listed := map[string][]string{}
	for _, row := range regexp.MustCompile(`(?m)^\| (.+) \| (\d.*) \|$`).FindAllStringSubmatch(section, -1) {
		listed[row[1]] = slices.Sorted(strings.SplitSeq(row[2], ", "))
	}
	assert.Equal(t, tested, listed, "correct the tested versions in %s", stabilityPage)
}

// make thorough is the only command with all stages, so a stage that it lacks may never run.
func TestThoroughRunsEveryStage(t *testing.T) {
	t.Chdir(root)
	stages := findWords(t, "internal/testing/tests.mk", `^STAGES := (.+)\\$`)
	stages = append(stages, findWords(t, "internal/testing/tests.mk", `^STAGES := .+\n(.+)`)...)
	assert.Subset(t, findWords(t, ".ci/thorough", `^(?:lane|stage) (.+)`), stages)
}

func TestWeeklyWorkflowRunsTargetsThatExist(t *testing.T) {
	t.Chdir(root)
	weekly := findWords(t, ".github/workflows/weekly.yml", `target: \[(.+)\]`)
	targets := findWords(t, "internal/testing/tests.mk", `^([a-z-]+):`)
	for _, target := range weekly {
		assert.Contains(t, targets, strings.TrimSuffix(target, ","))
	}
}
