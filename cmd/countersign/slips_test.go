package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// runWords is [shell.run] for a line in which two single quotes are an empty word.
func (s *shell) runWords(code int, line string) string {
	s.Helper()
	words := append([]string{"-tables", s.tables}, strings.Fields(line)...)
	for i, word := range words {
		words[i] = strings.ReplaceAll(word, "''", "")
	}
	got, out, errs := runCommand(s.T, "", words...)
	require.Equal(s, code, got, "%s\n%s%s", line, out, errs)
	return out + errs
}

func TestSlipsChangeNothing(t *testing.T) {
	s := newShell(t)
	job := "job/" + s.quarantine(tenant("eu"), "invoice", "1")
	other := "job/" + s.record(tenant("us"), occurrence.Record{Trigger: "remind", IdempotencyID: "2", DataSubject: "ann"})
	before := s.stdout("export")
	for line, want := range map[string]string{
		"cancel -reason r -all -tenant ''":                "-tenant is empty",
		"cancel -reason r -all -tenant eu -tenant=":       "-tenant is empty",
		"cancel -reason r -dry-run -trigger ''":           "-trigger is empty",
		"cancel -reason r -all -name ''":                  "-name is empty",
		"cancel -reason r -all -state ''":                 "-state is empty",
		"cancel -reason r -seen '' " + job:                "-seen is empty",
		"cancel -reason r -all ''":                        "an argument is empty",
		"limits -reason r -reset -tenant '' invoice":      "-tenant is empty",
		"erase -data-subject ann -reason -dry-run":        "-reason has no value, because -dry-run follows",
		"erase -data-subject ann -reason -json":           `{"error":"-reason has no value`,
		"confirm-keys -keys keys.db -reason -dryrun":      "-reason has no value",
		"drop-observer -reason r -tenant eu":              "the arguments are [DATABASE] OBSERVER",
		"console -operator -read-only":                    "-operator has no value",
		"cancel -all -reason invoice":                     `"invoice" follows it: if that is the value, write -reason=invoice`,
		"retry -all -reason outbox":                       `the list "outbox" follows`,
		"erase -data-subject ann -reason staging.db":      "a database follows",
		"cancel -reason r " + job + " \u2013dry-run":      "looks like the flag -dry-run",
		"cancel -reason r " + job + " dry-run":            "is neither a record name",
		"cancel -reason r " + job + " job/":               "has no id",
		"cancel -reason r " + job + " owner/order-1":      "is not possible for owner/order-1",
		"cancel " + job + " -reason test orders " + other: "is neither a record name",
	} {
		assert.Contains(s, s.runWords(exitError, line), want, line)
	}
	assert.Equal(s, before, s.stdout("export"))
}

func TestEmptyFileIsNoLostDatabase(t *testing.T) {
	database := filepath.Join(t.TempDir(), "shop.db")
	t.Chdir(t.TempDir())
	t.Setenv("COUNTERSIGN_DATABASE", database)
	require.NoError(t, os.WriteFile("maintenance", nil, 0o600))
	for _, words := range [][]string{{"migrate", database}, {"pause", "-all", "-reason", "maintenance"}} {
		code, out, errs := runCommand(t, "", words...)
		require.Zero(t, code, "%q: %s%s", words, out, errs)
	}
}

func TestSeenIsCheckedForEachRecord(t *testing.T) {
	s := newShell(t)
	first := "job/" + s.quarantine(tenant("eu"), "invoice", "1")
	second := "job/" + s.quarantine(tenant("eu"), "invoice", "2")
	waiting := "job/" + s.record(tenant("eu"), occurrence.Record{Trigger: "remind", IdempotencyID: "3"})
	gone := "job/" + strings.Repeat("0", 64)
	_, seen, _ := strings.Cut(string(s.stdout("list -json invoice")), `"seen":"`)
	seen, _, _ = strings.Cut(seen, `"`)
	cancel := func(code int, jobs ...string) string {
		return s.run(code, "cancel -reason r -seen "+seen+" "+strings.Join(jobs, " "))
	}

	before := s.stdout("export")
	assert.Contains(s, cancel(exitFound, first, waiting), waiting+" is not as you have seen it")
	require.Equal(s, before, s.stdout("export"))
	out := cancel(exitFound, first, gone, second)
	assert.Equal(s, 2, strings.Count(out, "is now cancelled"), out)
	assert.Equal(s, 1, strings.Count(out, "there is no "+gone), out)
}

func TestLinesThatResembleSlipsKeepTheirMeaning(t *testing.T) {
	s := newShell(t)
	job := "job/" + s.quarantine(tenant("eu"), "invoice", "1")
	other := "job/" + s.quarantine(tenant("us"), "invoice", "2")
	for _, line := range []string{"list -tenant '' -trigger '' -name '' -state ''", "errors -tenant ''", "limits -tenant ''"} {
		assert.Contains(t, s.runWords(0, line), "invoice", line)
	}
	for _, reason := range []string{"=-dry-run", "=invoice", " -", " -5", " -Nx3", " https://example.com/17"} {
		assert.Contains(t, s.runWords(0, "cancel -dry-run -reason"+reason+" -all"), "would cancel 2", reason)
	}
	assert.Contains(t, s.runWords(0, "cancel -reason invoice -dry-run invoice"), "would cancel 2")
	assert.Contains(t, s.runWords(exitError, "limits -reason r -reset -key '' nothing"), `there is no limit "nothing"`)

	s.runWords(0, "cancel -reason r -all -tenant us -tenant eu")
	assert.NotContains(t, s.run(0, "list"), job)
	s.runWords(0, "cancel -reason=-dry-run "+other)
	assert.Contains(t, s.run(0, "acts"), "-dry-run")
	succeed(t, "migrate", "-tables", "")
}

func TestNewFileNeedsANameThatIsMeant(t *testing.T) {
	folder := t.TempDir()
	t.Chdir(folder)
	t.Setenv(databaseVariable, "")
	t.Setenv(commonVariable, "")
	slips := []string{
		"true", "False", "0", "null", "$(DATABASE_URL)", "${DB}", "$db", "%DATABASE_URL%", "shop-$TENANT.db", "{{ .Values.db }}",
		"<no value>", `"shop.db"`, "\u201cshop.db\u201d", "shop.db\n", "DATABASE_URL", "DATABASE_URL=shop.db", "\u2013x", "dry-run",
		"up", "down", "status", "help", "y", "n",
	}
	for _, name := range append(slips, "file:true", "sqlite://$(DB)", filepath.Join(folder, "$(DB).db")) {
		for _, line := range [][]string{{"migrate", name}, {"migrate", "-dry-run", name}, {"import", name, "-"}} {
			code, _, errs := runCommand(t, "", line...)
			assert.Equal(t, exitError, code, line)
			assert.Contains(t, errs, "looks like a mistake", line)
		}
	}
	files, err := os.ReadDir(".")
	require.NoError(t, err)
	require.Empty(t, files)

	for _, name := range []string{"./true", "./$(DATABASE_URL)", "shop", "true.db", "price$.db", "my shop.db"} {
		code, _, errs := runCommand(t, "", "migrate", name)
		require.Zero(t, code, errs)
		assert.Equal(t, "created the file "+filepath.Join(folder, name)+"\n", errs)
		code, _, errs = runCommand(t, "", "migrate", filepath.Base(name))
		assert.Zero(t, code, name)
		assert.Empty(t, errs, name)
	}
	_, _, errs := runCommand(t, succeed(t, "export", "true"), "import", "copy.db")
	assert.Contains(t, errs, "created the file "+filepath.Join(folder, "copy.db"))
}

func TestPruneSaysItsPeriodsInWords(t *testing.T) {
	s := newShell(t)
	for period, want := range map[string]string{"6m": "6 minutes", "90m": "90 minutes", "1h": "1 hour", "36h": "36 hours", "4w": "28 days"} {
		for _, flag := range []string{"", "-dry-run", "-json"} {
			assert.Contains(t, s.run(0, "prune -answers "+period+" "+flag), "more than "+want+" ago", flag)
		}
	}
	assert.Regexp(t, `more than \d+ days ago`, s.run(0, "prune -dry-run -jobs 2020-01-01"))
}

func TestFlagInAnotherSpellingIsNoReason(t *testing.T) {
	s := newShell(t)
	s.record(tenant("us"), occurrence.Record{Trigger: "remind", IdempotencyID: "1", DataSubject: "ann"})
	// The first word ends a line of a script from Windows.
	for _, word := range []string{"-dry-run\r", "-Dry-Run", "\u00a0-dry-run"} {
		code, _, errs := runCommand(t, "", "erase", "-tables", s.tables, "-data-subject", "ann", "-reason", word)
		assert.Equal(t, exitError, code, word)
		assert.Contains(t, errs, "-reason has no value", word)
	}
}

func TestReasonCanBeAJobKindBesideAName(t *testing.T) {
	s := newShell(t)
	s.quarantine(tenant("eu"), "invoice", "1")
	s.quarantine(tenant("eu"), "cleanup", "2")
	assert.Contains(t, s.runWords(0, "cancel -all -name invoice -reason cleanup"), "1 record: 1 done")
}
