package projection_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestProjectionSelectsOwnersByPrefix(t *testing.T) {
	db := memory.New()
	event := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("1")}
	for _, owner := range []string{"wallet-7", "order-1", "preorder-2"} {
		_, err := db.CommitOwner(t.Context(), durable.Commit{Owner: owner, Create: true, Inbox: durable.Inbox{ID: "1"}, State: durable.Append(event)})
		require.NoError(t, err)
	}
	var seen []string
	note := func(_ context.Context, _ *memory.Tx, owner string, _ []durable.Record) error {
		seen = append(seen, owner)
		return nil
	}

	require.NoError(t, projection.NewTx(db, "sales", note, projection.Options{IDPrefix: "order-"}).CatchUp(t.Context()))

	assert.Equal(t, []string{"order-1"}, seen)

	createBook := func(string, durable.Record) (*proof.Fact, error) {
		return &proof.Fact{Type: proof.Create, EntityID: "book"}, nil
	}
	entities := projection.New(db, "entities", createBook, projection.Options{IDPrefix: "order-"})
	require.NoError(t, entities.CatchUp(t.Context()))
	var reports []string
	for report, err := range entities.ReconcileAll(t.Context()) {
		require.NoError(t, err)
		reports = append(reports, fmt.Sprint(report.Owner, " is ", report.Health))
	}
	assert.Equal(t, []string{"order-1 is healthy"}, reports)
}
