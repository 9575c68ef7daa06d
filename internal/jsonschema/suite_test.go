package jsonschema_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/internal/jsonschema"
)

// suiteVariable names the folder "tests" of github.com/json-schema-org/JSON-Schema-Test-Suite.
const suiteVariable = "COUNTERSIGN_TEST_JSON_SCHEMA_SUITE"

// findSuite returns the folder of the suite, and skips the test if none is named.
func findSuite(t *testing.T) string {
	t.Helper()
	folder := os.Getenv(suiteVariable)
	if folder == "" {
		t.Skip(suiteVariable + " does not name the JSON Schema Test Suite")
	}
	return folder
}

type suiteGroup struct {
	Description string
	Schema      json.RawMessage
	Tests       []struct {
		Description string
		Data        json.RawMessage
		Valid       bool
	}
}

// No required case has a wrong verdict, and only schemas that need another document are refused.
func TestOfficialSuite(t *testing.T) {
	root := findSuite(t)
	total := 0
	for folder, draft := range map[string]string{
		"draft4": inDraft4, "draft6": inDraft6, "draft7": inDraft7, "draft2019-09": inDraft2019, "draft2020-12": inDraft2020,
	} {
		files, err := filepath.Glob(filepath.Join(root, folder, "*.json"))
		require.NoError(t, err)
		counts := map[string]int{}
		for _, file := range files {
			text, err := os.ReadFile(file)
			require.NoError(t, err)
			var groups []suiteGroup
			require.NoError(t, json.Unmarshal(text, &groups))
			for _, group := range groups {
				group.run(t, draft, counts)
				total += len(group.Tests)
			}
		}
		if len(files) > 0 {
			t.Logf("%s: %d right, %d refused, %d wrong", folder, counts["right"], counts["refused"], counts["wrong"])
		}
	}
	require.NotZero(t, total, "no cases in %s", root)
}

func (g suiteGroup) run(t *testing.T, draft string, counts map[string]int) {
	schema := string(g.Schema)
	if rest, ok := strings.CutPrefix(schema, "{"); ok && !strings.Contains(schema, `"$schema"`) && strings.TrimSpace(rest) != "}" {
		schema = "{" + draft + "," + rest
	}
	if _, err := jsonschema.Compile([]byte(schema)); err != nil {
		assert.Regexp(t, `leaves the document|\$schema is not`, err.Error(), g.Description)
		// The suite's other documents are on this host, apart from the meta-schemas.
		assert.Regexp(t, `localhost:1234|"\$ref": "https?://json-schema\.org/`, schema, "%s needs no other document", g.Description)
		counts["refused"] += len(g.Tests)
		return
	}
	stored := store(t, schema)
	for _, c := range g.Tests {
		if stored.check(t, string(c.Data), c.Valid) {
			counts["right"]++
		} else {
			counts["wrong"]++
		}
	}
}
