package jsonschema_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/internal/jsonschema"
)

func source(t *testing.T, schema string) *jsonschema.Source {
	s, err := jsonschema.NewCompiler(len(schema)).Compile([]byte(schema))
	require.NoError(t, err, shorten(schema))
	return s
}

// A storedSchema is a schema as a store reads it back.
type storedSchema struct {
	text   string
	loaded *jsonschema.Schema
}

func store(t *testing.T, schema string) storedSchema {
	text := source(t, schema).Text()
	require.Equal(t, schema, string(text))
	loaded, err := new(jsonschema.Loader).Load(text)
	require.NoError(t, err)
	return storedSchema{schema, loaded}
}

func (s storedSchema) check(t *testing.T, doc string, valid bool) bool {
	t.Helper()
	return assert.Equal(t, valid, accepts(t, s.loaded, doc), "%s %s", s.text, doc)
}

func TestEnvelopesOfOlderReleasesAreRead(t *testing.T) {
	const schema = "\n{" + inDraft2020 + `,"prefixItems":[{"$ref":"#","minItems":1}],"items":false} ` + "\n"
	for _, end := range []string{
		`,"allOf":[{"$ref":"#/definitions/0"}],"definitions":{"0":{"items":[{"minItems":1,"allOf":[{"$ref":"#/definitions/0"}]}],"additionalItems":false}}}`,
		`,"allOf":[false]}`,
		`}`,
	} {
		stored := `{"x-countersign-original":` + schema + end
		assert.Equal(t, schema, string(jsonschema.Original([]byte(stored))))
		assert.True(t, jsonschema.Equal([]byte(stored), []byte(strings.TrimSpace(schema))))
		assert.Contains(t, refused(t, stored).Reason, "reserved")
		loaded, err := new(jsonschema.Loader).Load([]byte(stored))
		require.NoError(t, err)
		assert.True(t, accepts(t, loaded, `[]`))
		assert.False(t, accepts(t, loaded, `[[]]`))
	}
}
