package jsonschema_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestUnchecked(t *testing.T) {
	for schema, want := range map[string][]string{
		`true`: nil,
		`{"title":"","x-order":1,"format":"date","default":{"a":1},"properties":{"requird":{"$ref":"#","description":""}}}`:    nil,
		`{` + inDraft2020 + `,"$ref":"#/$defs/a","$defs":{"a":{"$anchor":"a"}},"prefixItems":[true],"unevaluatedItems":false}`: nil,

		`{"items":{"requird":[]}}`:    {"requird at /items/requird (unknown keyword)"},
		`{"prefixItems":[{"foo":1}]}`: {"prefixItems at /prefixItems (the schema is read as draft 7: name 2020-12 in $schema)"},
		`{"items":[{"format":"uuid"},{"format":"email"},{"format":"uuid"}]}`: {
			"format uuid at /items/0/format and 1 more (no check for this format: use a pattern)",
			"format email at /items/1/format (no check for this format: use a pattern)",
		},
		`{"items":{"$ref":"#","format":"date"}}`:          {"format date at /items/format (draft 7 ignores keywords next to $ref)"},
		`{"then":{}}`:                                     {"then at /then (there is no if)"},
		`{"items":{},"additionalItems":false}`:            {"additionalItems at /additionalItems (items is not an array)"},
		`{"contentEncoding":"base64"}`:                    {"contentEncoding at /contentEncoding (the content of strings is not decoded)"},
		`{"compliance":[]}`:                               {"compliance at /compliance (it encrypts nothing: give events with personal data a Subject)"},
		`{` + inDraft4 + `,"const":1}`:                    {"const at /const (the schema is read as draft 4: name 6 in $schema)"},
		`{` + inDraft2019 + `,"maxContains":1}`:           {"maxContains at /maxContains (there is no contains)"},
		`{` + inDraft2020 + `,"additionalItems":{}}`:      {"additionalItems at /additionalItems (not in draft 2020-12)"},
		`{` + inDraft2020 + `,"items":{"format":"date"}}`: {"format date at /items/format (draft 2020-12 checks no formats: use a pattern)"},
	} {
		var got []string
		listed, unlisted := source(t, schema).Unchecked()
		assert.Zero(t, unlisted)
		for _, u := range listed {
			got = append(got, u.String())
		}
		assert.Equal(t, want, got, schema)
	}
}

func TestUncheckedBeyondTheLimitAreCounted(t *testing.T) {
	var schema strings.Builder
	for i := range 10_005 {
		fmt.Fprintf(&schema, `,"k%d":0`, i)
	}
	listed, unlisted := source(t, `{"title":""`+schema.String()+`}`).Unchecked()
	assert.Len(t, listed, 10_000)
	assert.Equal(t, 5, unlisted)
}
