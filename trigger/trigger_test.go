package trigger_test

import (
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
)

func check(schema string) error {
	return trigger.RegisterTriggers{EventStore: "shop", Triggers: []trigger.Trigger{{ID: "send-invoice", Schema: []byte(schema)}}}.Check()
}

// Compliance metadata is found in every place that has a schema, and nowhere else.
func TestComplianceMetadataIsRefused(t *testing.T) {
	const metadata = `{"compliance":[{"metadataType":"PII","details":"the name"}]}`
	for schema, pointer := range map[string]string{
		metadata:                                "/compliance",
		`{"compliance":[]}`:                     "/compliance",
		`{"properties":{"a":` + metadata + `}}`: "/properties/a/compliance",
		`{"properties":{"a/b":{"items":` + metadata + `}}}`:                       "/properties/a~1b/items/compliance",
		`{"items":[true,` + metadata + `]}`:                                       "/items/1/compliance",
		`{"patternProperties":{"^a":` + metadata + `}}`:                           "/patternProperties/^a/compliance",
		`{"additionalProperties":` + metadata + `}`:                               "/additionalProperties/compliance",
		`{"items":[true],"additionalItems":` + metadata + `}`:                     "/additionalItems/compliance",
		`{"contains":` + metadata + `}`:                                           "/contains/compliance",
		`{"allOf":[{"anyOf":[{"oneOf":[{"not":` + metadata + `}]}]}]}`:            "/allOf/0/anyOf/0/oneOf/0/not/compliance",
		`{"if":true,"then":true,"else":` + metadata + `}`:                         "/else/compliance",
		`{"dependencies":{"a":["b"],"c":` + metadata + `}}`:                       "/dependencies/c/compliance",
		`{"propertyNames":` + metadata + `}`:                                      "/propertyNames/compliance",
		`{"definitions":{"unused":` + metadata + `}}`:                             "/definitions/unused/compliance",
		`{"$defs":{"unused":` + metadata + `}}`:                                   "/$defs/unused/compliance",
		`{"prefixItems":[` + metadata + `]}`:                                      "/prefixItems/0/compliance",
		`{"dependentSchemas":{"a":` + metadata + `}}`:                             "/dependentSchemas/a/compliance",
		`{"$ref":"#/x-shared/name","x-shared":{"name":` + metadata + `}}`:         "/x-shared/name/compliance",
		`{"prefixItems":[{"$ref":"#/x%20y/0"}],"x y":[` + metadata + `]}`:         "/x y/0/compliance",
		`{"$ref":"#/definitions/a","compliance":[],"definitions":{"a":{}}}`:       "/compliance",
		`{"properties":{"compliance":{"properties":{"b":{"compliance":false}}}}}`: "/properties/compliance/properties/b/compliance",
	} {
		var refused *trigger.ComplianceError
		if assert.ErrorAs(t, check(schema), &refused, schema) {
			assert.Equal(t, pointer, refused.Pointer, schema)
			assert.Equal(t, "send-invoice", refused.Trigger)
		}
	}
	for _, schema := range []string{
		`true`, `{"compliance":null}`, `{"properties":{"compliance":{"type":"string"}},"required":["compliance"]}`,
		`{"const":{"compliance":[]}}`, `{"enum":[{"compliance":[]}]}`, `{"default":{"compliance":[]},"examples":[{"compliance":[]}]}`,
		`{"x-shared":` + metadata + `}`, // no schema, as long as nothing refers to it
	} {
		assert.NoError(t, check(schema), schema)
	}
}

func TestComplianceMetadataIsFoundInEachDraft(t *testing.T) {
	const metadata = `{"compliance":[]}`
	for _, draft := range []string{"draft-07", "draft/2019-09", "draft/2020-12"} {
		for keywords, pointer := range map[string]string{
			`"unevaluatedProperties":` + metadata:                                 "/unevaluatedProperties",
			`"unevaluatedItems":` + metadata:                                      "/unevaluatedItems",
			`"contentSchema":` + metadata:                                         "/contentSchema",
			`"additionalItems":` + metadata:                                       "/additionalItems",
			`"prefixItems":[` + metadata + `]`:                                    "/prefixItems/0",
			`"dependentSchemas":{"a":` + metadata + `}`:                           "/dependentSchemas/a",
			`"$ref":"#/$defs/a","$defs":{"a":{}},"items":` + metadata:             "/items",
			`"$dynamicRef":"#/x","x":` + metadata:                                 "/x",
			`"items":{"$id":"inner","items":{"$ref":"#/x"},"x":` + metadata + `}`: "/items/x",
		} {
			schema := `{"$schema":"https://json-schema.org/` + draft + `/schema",` + keywords + `}`
			var refused *trigger.ComplianceError
			if assert.ErrorAs(t, check(schema), &refused, schema) {
				assert.Equal(t, pointer+"/compliance", refused.Pointer, schema)
			}
		}
	}
}

func TestRegistrationIsChecked(t *testing.T) {
	assert.ErrorAs(t, check(`{"$ref":"https://example.com/schema.json"}`), new(*trigger.SchemaError))
	assert.ErrorAs(t, check(`{"type":7}`), new(*trigger.SchemaError))
	one := trigger.Trigger{ID: "a", Schema: []byte(`true`)}
	for _, req := range []trigger.RegisterTriggers{
		{}, {EventStore: "shop"}, {EventStore: "shop", Triggers: []trigger.Trigger{one, one}}, {EventStore: "shop", Triggers: []trigger.Trigger{{Schema: []byte(`true`)}}},
		{EventStore: "shop", Triggers: []trigger.Trigger{{ID: "a", Name: "\xff", Schema: []byte(`true`)}}}, {EventStore: "shop", Triggers: make([]trigger.Trigger, trigger.MaxTriggers+1)},
	} {
		assert.ErrorIs(t, req.Check(), countersign.ErrMalformed)
	}
}
