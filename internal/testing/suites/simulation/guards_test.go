package simulation

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// An edit takes a guard out of the library's source.
type edit struct{ file, guard, without string }

// guards keep an order from being charged twice, each in the situation that is its key.
var guards = map[string][]edit{
	"a timeout and then a 429": {
		{"ack/attempt.go", "case runner.IsNotDone(err) && !t.record.Doubtful:", "case runner.IsNotDone(err):"},
		{"ack/rules/rules.go", "if r.Doubtful && !isHandedOver(r) {", "if false {"},
	},
	"a rejected publication": {
		{"ack/rules/rules.go", `return r.Handoff != "" && r.Terms.Effect == ack.LocalWithOutbox`, "return false"},
	},
	"a raised horizon": {
		{"ack/rules/retention.go", "if !prunedThrough.IsZero() && !req.PublishedAt.After(prunedThrough) {", "if false {"},
	},
	"a message of once.Do that is sent again": {
		{"store/engine/internal/answers/answers.go", "return notePublication(ctx, tx, row, key)", "return nil"},
	},
	"a message of an owner that is sent again": {
		{"durable/rules/commit.go", "record.PublishedAt = published", ""},
	},
}

// Only make thorough runs the next test, so this one notices when the source no longer has a guard's text.
func TestGuardsAreInTheSource(t *testing.T) {
	for situation, edits := range guards {
		t.Run(situation, func(t *testing.T) { require.FileExists(t, writeOverlay(t, edits)) })
	}
}

// The simulation finds a doubled charge if the library is built without one of its guards.
func TestMissingGuardsAreFound(t *testing.T) {
	if os.Getenv("COUNTERSIGN_TEST_THOROUGH") == "" {
		t.Skip("make thorough runs it: it compiles the library once for each guard")
	}
	for situation, edits := range guards {
		t.Run(situation, func(t *testing.T) {
			cmd := exec.CommandContext(t.Context(), "go", "test", "-vet=off", "-overlay", writeOverlay(t, edits), "-run", "^TestSimulation$", ".", "-seeds", "2000")
			out, err := cmd.CombinedOutput()
			require.Error(t, err, "%s", out)
			require.Contains(t, string(out), "was charged twice")
			t.Logf("%s", out)
		})
	}
}

// writeOverlay returns a file for the flag -overlay of the go command.
func writeOverlay(t *testing.T, edits []edit) string {
	replaced := map[string]string{}
	for _, e := range edits {
		file, err := filepath.Abs(filepath.Join("../../../..", e.file))
		require.NoError(t, err)
		source, err := os.ReadFile(file)
		require.NoError(t, err)
		require.Equal(t, 1, strings.Count(string(source), e.guard), "%s has changed: update guards", e.file)
		replaced[file] = filepath.Join(t.TempDir(), "edited.go")
		require.NoError(t, os.WriteFile(replaced[file], []byte(strings.Replace(string(source), e.guard, e.without, 1)), 0o600))
	}
	overlay, err := json.Marshal(struct{ Replace map[string]string }{replaced})
	require.NoError(t, err)
	name := filepath.Join(t.TempDir(), "overlay.json")
	require.NoError(t, os.WriteFile(name, overlay, 0o600))
	return name
}
