package flow_test

import (
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestKeyFindsAFlowOnlyInItsQueue(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	tenant := countersign.Namespace{EventStore: "shop", Name: "acme"}.Scope()
	kind := flow.Define[int, int]("import", flow.Options{})
	started, err := kind.Start(t.Context(), db, 1, &occurrence.RecordOptions{UniqueKey: "key", Scope: tenant})
	require.NoError(t, err)

	found, err := kind.Find(t.Context(), db, "key", &occurrence.FindOptions{Scope: tenant})
	require.NoError(t, err)
	assert.Equal(t, started, found)

	_, err = kind.Find(t.Context(), db, "key", nil)
	assert.ErrorAs(t, err, new(*flow.UnknownError))
	assert.ErrorContains(t, err, "FindOptions.Scope")
}
