package registration_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/release"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/require"
)

// The release can't compile these schemas as they are written. It must go on working beside them.
func TestReleaseWorksBesideNewSchemas(t *testing.T) {
	const later = `{"$schema":"https://json-schema.org/draft/2020-12/schema",`
	const branch = `{"required":["op"],"properties":{"op":{"const":"@"},"of":{"$ref":"#"}}}`
	file := filepath.Join(t.TempDir(), "shop.db")
	db, err := sqlite.Open(t.Context(), file, nil)
	require.NoError(t, err)
	for name, schema := range map[string]string{
		"old":       `{"type":"object"}`,
		"tuple":     later + `"$ref":"#a","maxItems":2,"$defs":{"a":{"$anchor":"a","prefixItems":[{"type":"number"}],"items":{"type":"null"}}}}`,
		"closed":    later + `"properties":{"a":{"type":"number"}},"unevaluatedProperties":false}`,
		"lookahead": `{"type":"string","pattern":"^(?!x)"}`,
		"union":     `{"oneOf":[` + strings.Replace(branch, "@", "and", 1) + `,` + strings.Replace(branch, "@", "or", 1) + `]}`,
	} {
		_, err := db.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: name, Schema: []byte(schema)}}})
		require.NoError(t, err)
		_, err = db.RegisterTriggers(t.Context(), trigger.RegisterTriggers{EventStore: "shop", Triggers: []trigger.Trigger{{ID: name, Schema: []byte(schema)}}})
		require.NoError(t, err)
	}
	require.NoError(t, db.Close())

	args := []string{"run", "./schemas", file}
	var want strings.Builder
	for _, c := range []struct{ name, doc, verdicts string }{
		{"old", `{}`, "event true, job true"},
		{"tuple", `[1,null]`, "event true, job true"},
		{"tuple", `[1,1]`, "event false, job false"},
		{"tuple", `[1,null,null]`, "event false, job false"},
		{"closed", `{"a":1}`, "event false, job true"},
		{"closed", `{"a":""}`, "event false, job false"},
		{"lookahead", `"a"`, "event false, job true"},
		{"union", `{"op":"or"}`, "event false, job true"},
	} {
		args = append(args, c.name, c.doc)
		want.WriteString(c.verdicts + "\n")
	}
	cmd := exec.CommandContext(t.Context(), "go", args...)
	cmd.Dir = release.Checkout(t, release.Second)
	require.NoError(t, os.CopyFS(filepath.Join(cmd.Dir, "schemas"), os.DirFS("testdata/schemas")))
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	require.NoError(t, err, stderr.String())
	require.Equal(t, want.String(), string(out))
}
