//go:build unix

package shards

import (
	"context"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
)

// MongoDB commits no transaction on several shards if one of them has an arbiter. The cluster keeps it, so this test comes last.
func (c cluster) testArbiter(t *testing.T) {
	client := connect(t, c.URI())
	shard := func(ctx context.Context, database string, progress func(copied, total int64)) error {
		return mongo.Shard(ctx, client, &mongo.Options{Database: database}, progress)
	}
	for _, database := range []string{"refused", "stuck"} {
		beginWork(t, peer.Worker{DB: open(t, c.URI(), database), Name: "before"})
	}
	converted := c.shard(t, "converted")
	interrupted, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	require.ErrorIs(t, shard(interrupted, "stuck", func(_, _ int64) { interrupt() }), context.Canceled)
	_, err := mongo.New(t.Context(), client, &mongo.Options{Database: "stuck"})
	require.ErrorContains(t, err, "not finished")

	c.Routers[0].Run("setDefaultRWConcern", 1, bson.M{"defaultWriteConcern": bson.M{"w": "majority"}})
	c.Sets[len(c.Sets)-1].AddArbiter()

	for database, progress := range map[string]func(_, _ int64){
		"refused": func(_, _ int64) { assert.Fail(t, "the store was closed") },
		"stuck":   nil,
	} {
		err := shard(t.Context(), database, progress)
		require.ErrorAs(t, err, new(*store.UnusableError), database)
		assert.ErrorContains(t, err, "arbiter", database)

		after := peer.Worker{DB: open(t, c.URI(), database), Name: "after"}
		for _, verb := range peer.Writes {
			assert.Equal(t, []string{"n0/later"}, do(t, after, verb, append([]string{"n0/later"}, earlier...)...), database, verb)
		}
	}

	// A store that has the layout already can only say why a request fails.
	err = converted.InTx(t.Context(), func(ctx context.Context, tx *mongo.Tx) error {
		for _, owner := range []string{"a", "b", "c", "d", "e", "f", "g", "h"} {
			if _, err := tx.CreateOwner(ctx, durable.CreateOwner{Owner: owner, Mode: durable.EventHistory}); err != nil {
				return err
			}
		}
		return nil
	})
	assert.ErrorIs(t, err, countersign.ErrRetryable)
	assert.ErrorContains(t, err, "replace the arbiter")
}
