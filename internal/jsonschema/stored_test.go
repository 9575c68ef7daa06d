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

// forms are a stored schema as this version reads it, and as release 1c69713 does with each fallback.
type forms struct {
	text                     string
	current, strict, lenient *jsonschema.Schema
	isTranslated             bool // exactly
}

func storedForms(t *testing.T, schema string) forms {
	strict := source(t, schema).Stored(jsonschema.RefuseAll)
	lenient := source(t, schema).Stored(jsonschema.CheckLess)
	asInRelease := func(stored []byte) *jsonschema.Schema {
		require.Equal(t, schema, string(jsonschema.Original(stored)))
		plain := strings.Replace(string(stored), `{"x-countersign-original"`, `{"x-any-other-keyword"`, 1)
		require.Equal(t, plain, string(source(t, plain).Stored(jsonschema.RefuseAll)), "the release can't compile it")
		return compile(t, plain)
	}
	current, err := new(jsonschema.Loader).Load(strict)
	require.NoError(t, err)
	return forms{schema, current, asInRelease(strict), asInRelease(lenient), string(strict) == string(lenient)}
}

// check reports whether this version gives the right verdict, and checks those of the release.
func (f forms) check(t *testing.T, doc string, valid bool) bool {
	t.Helper()
	assert.Equal(t, valid && f.isTranslated, accepts(t, f.strict, doc), "RefuseAll: %s %s", f.text, doc)
	if valid || f.isTranslated {
		assert.Equal(t, valid, accepts(t, f.lenient, doc), "CheckLess: %s %s", f.text, doc)
	}
	return assert.Equal(t, valid, accepts(t, f.current, doc), "%s %s", f.text, doc)
}

func TestSchemasOfTheReleaseAreStoredAsTheyAre(t *testing.T) {
	for _, schema := range []string{
		` true `, `{"prefixItems":[false],"unevaluatedProperties":false}`, `{` + inDraft4 + `}`, `{"pattern":"[(?=]"}`,
		`{"oneOf":[{"properties":{"a":{"const":1}},"required":["a"]},{"properties":{"a":{"const":2}},"required":["a"]}]}`,
	} {
		assert.Equal(t, schema, string(source(t, schema).Stored(jsonschema.RefuseAll)))
	}
}

func TestStoredFormat(t *testing.T) {
	const schema = "\n{" + inDraft2020 + `,"prefixItems":[{"$ref":"#","minItems":1}],"items":false} ` + "\n"
	const stored = `{"x-countersign-original":` + schema + `,"allOf":[{"$ref":"#/definitions/0"}],` +
		`"definitions":{"0":{"items":[{"minItems":1,"allOf":[{"$ref":"#/definitions/0"}]}],"additionalItems":false}}}`
	assert.Equal(t, stored, string(source(t, schema).Stored(jsonschema.RefuseAll)))
	assert.Equal(t, schema, string(jsonschema.Original([]byte(stored))))
	assert.True(t, jsonschema.Equal([]byte(stored), []byte(strings.TrimSpace(schema))))
	assert.Contains(t, refused(t, stored).Reason, "reserved")
}

func TestReleaseChecksWhatItCan(t *testing.T) {
	f := storedForms(t, `{`+inDraft2020+`,"required":["a"],"properties":{"a":{"type":"string","pattern":"^(?!x)"}},"unevaluatedProperties":false}`)
	require.False(t, f.isTranslated)
	problems(t, f.lenient, `{"a":"x","b":1}`)
	problems(t, f.lenient, `{"a":1}`, "/a type")
	problems(t, f.strict, `{"a":""}`, " false")
}

func TestEnvelopeFitsTheLimitsOfTheRelease(t *testing.T) {
	for name, c := range map[string]struct {
		schema  func(n int) string
		largest int
	}{
		"bytes": {func(n int) string { return `{` + inDraft2020 + `}` + strings.Repeat(" ", n-len(inDraft2020)-2) }, jsonschema.MaxSchemaBytes - 43},
		"values": {func(n int) string {
			return `{` + inDraft2020 + `,"default":[0` + strings.Repeat(",0", n-4) + `]}`
		}, jsonschema.MaxSchemaValues - 3},
		"depth": {func(n int) string {
			return `{` + inDraft2020 + `,"default":` + strings.Repeat("[", n-1) + strings.Repeat("]", n-1) + `}`
		}, jsonschema.MaxDepth - 1},
	} {
		t.Run(name, func(t *testing.T) {
			stored := source(t, c.schema(c.largest)).Stored(jsonschema.RefuseAll)
			compile(t, strings.Replace(string(stored), "x-", "y-", 1))
			assert.Contains(t, refused(t, c.schema(c.largest+1)).Reason, "too close")
		})
	}
}
