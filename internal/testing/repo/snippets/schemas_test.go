package snippets_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestSchemaOfATrigger(t *testing.T) {
	db := openShop(t)
	ctx := t.Context()

	type Parcel struct {
		Items []string `json:"items"`
	}
	// in the form of invopop's json.Marshal(jsonschema.Reflect(&Parcel{}))
	schema := []byte(`{
		"$schema": "https://json-schema.org/draft/2020-12/schema",
		"$ref": "#/$defs/Parcel",
		"$defs": {"Parcel": {
			"properties": {"items": {"items": {"type": "string"}, "type": "array"}},
			"additionalProperties": false, "type": "object", "required": ["items"]
		}}
	}`)
	_, err := db.RegisterTriggers(ctx, trigger.RegisterTriggers{
		EventStore: countersign.DefaultScope().EventStore,
		Triggers:   []trigger.Trigger{{ID: "ship", Schema: schema}},
	})
	require.NoError(t, err)

	record := func(kind string, parcel Parcel) error {
		return db.InTx(ctx, func(ctx context.Context, tx *sqlite.Tx) error { return tx.Record(ctx, kind, "1", parcel) })
	}
	assert.ErrorAs(t, record("ship", Parcel{}), new(*occurrence.PayloadInvalidError))
	assert.NoError(t, record("ship", Parcel{Items: []string{}}))

	_, err = db.RegisterTriggers(ctx, trigger.RegisterTriggers{EventStore: "shop", Triggers: []trigger.Trigger{{ID: "return", Schema: schema}}})
	require.NoError(t, err)
	assert.NoError(t, record("return", Parcel{}))
}
