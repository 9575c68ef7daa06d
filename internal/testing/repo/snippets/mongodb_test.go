package snippets_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/reuse"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The code of "Bursts" in docs/run/mongodb.md.

func TestFirstJobsOfARegisteredKindDoNotConflictOnMongoDB(t *testing.T) {
	ctx := t.Context()
	// Jobs get their numbers from the time, so the clock of a test, which stands still, would cause a conflict of its
	// own.
	server, name := reuse.MongoDatabase(t)
	db, openErr := mongo.Open(ctx, server, &mongo.Options{Database: name})
	require.NoError(t, openErr)
	defer db.Close()
	sendInvoice := occurrence.Define[int]("send-invoice", occurrence.JobOptions{})

	err := occurrence.Configure(ctx, db, occurrence.ConfigureTrigger{Trigger: sendInvoice.Trigger()})
	require.NoError(t, err)

	// The second request runs from its beginning to its end while the first one is open. After a conflict it could not.
	runs := 0
	err = db.InTx(ctx, func(first context.Context, tx *mongo.Tx) error {
		runs++
		if _, err := sendInvoice.Record(first, tx, 1, nil); err != nil {
			return err
		}
		return db.InTx(ctx, func(second context.Context, tx *mongo.Tx) error {
			runs++
			_, err := sendInvoice.Record(second, tx, 2, nil)
			return err
		})
	})
	require.NoError(t, err)
	assert.Equal(t, 2, runs)
}
