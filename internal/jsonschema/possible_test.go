package jsonschema

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestSchemaKnowsWhichPathsAreImpossible(t *testing.T) {
	const (
		closed = `{"type":"object","properties":{"a":{"type":"string"}},"additionalProperties":false}`
		draft  = `"$schema":"https://json-schema.org/draft/2020-12/schema"`
	)
	for _, c := range []struct{ schema, possible, impossible string }{
		{`true`, "a a/b 0", ""},
		{`false`, "", "a"},
		{`{"properties":{"a":{"type":"string"},"b":false}}`, "a c c/d", "a/b b"},
		{closed, "a", "A b 0 a/b"},
		{`{"required":["b"],"additionalProperties":` + closed + `}`, "b b/a c/a", "b/b"},
		{`{"patternProperties":{"^x-":true},"additionalProperties":false}`, "x-a 0", "a"},
		{`{"$ref":"#/definitions/c","definitions":{"c":` + closed + `}}`, "a", "b"},
		{`{"properties":{"next":{"$ref":"#"}},"additionalProperties":false}`, "next/next", "next/a"},
		{`{"allOf":[true,` + closed + `]}`, "a", "b"},
		{`{"anyOf":[{"type":"null"},` + closed + `]}`, "a", "b"},
		{`{"oneOf":[{"required":["b"]},` + closed + `]}`, "a b", ""},
		{`{"if":false,"then":` + closed + `,"not":` + closed + `}`, "a b", ""},
		{`{"type":"array","items":` + closed + `,"maxItems":2}`, "0/a 1", "a 0/b 2 -1"},
		{`{"type":"array","items":[true],"additionalItems":false}`, "0", "1"},
		{`{"type":"array","additionalItems":false}`, "0 1", ""},
		{`{` + draft + `,"type":"array","prefixItems":[true],"items":` + closed + `}`, "0/b 1/a", "1/b"},
		{`{` + draft + `,"allOf":[{"properties":{"a":true}}],"unevaluatedProperties":false}`, "a", "b"},
		{`{` + draft + `,"allOf":[{"unevaluatedProperties":true}],"unevaluatedProperties":false}`, "a", ""},
	} {
		schema, err := Compile([]byte(c.schema))
		require.NoError(t, err, c.schema)
		for want, paths := range map[bool]string{true: c.possible, false: c.impossible} {
			for path := range strings.FieldsSeq(paths) {
				assert.Equal(t, want, schema.CanHave(strings.Split(path, "/")), "%s in %s", path, c.schema)
			}
		}
	}
}

func TestPathCountsAsPossibleOnceTheSearchGivesUp(t *testing.T) {
	schema, err := Compile([]byte(`{"properties":{"next":{"$ref":"#"}},"additionalProperties":false}`))
	require.NoError(t, err)
	path := []string{"next", "next", "other"}
	assert.False(t, schema.CanHave(path))
	short := pathSearch{nodes: schema.nodes, steps: 2}
	assert.True(t, short.canHave(0, path))
}
