package client_test

import (
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestRemoteJobWithAUniqueKeyStoresItsAsker(t *testing.T) {
	acme := countersign.Namespace{EventStore: "default", Name: "acme"}
	inWorld(t, func(t *testing.T, w *world) {
		ctx := countersign.WithDataSubject(countersign.WithTenant(t.Context(), acme), "ada")
		for _, o := range []occurrence.RecordOptions{{UniqueKey: "7"}, {UniqueKey: "8", DataSubject: "bea"}} {
			_, err := invoice.Record(ctx, w.client, 1, &o)
			require.NoError(t, err)
		}
		person, err := ops.EraseDataSubject(t.Context(), w.db, ops.Decision{DryRun: true}, "ada", nil)
		require.NoError(t, err)
		assert.Len(t, person.Remains, 1)
		tenant, err := ops.EraseTenant(t.Context(), w.db, ops.Decision{DryRun: true}, acme, nil)
		require.NoError(t, err)
		assert.Len(t, tenant.Remains, 2)
	})
}
