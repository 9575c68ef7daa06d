package engine_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// idReads counts the rows that a driver finds in the tables of answers and of message ids, outside of transactions.
type idReads struct {
	driver.Driver
	rows int
}

func (d *idReads) Read(ctx context.Context, reads ...*driver.Read) error {
	err := d.Driver.Read(ctx, reads...)
	for _, r := range reads {
		if r.Table.Name == "answers" || r.Table.Name == "message_ids" {
			d.rows += r.Found.Len()
		}
	}
	return err
}

func recordUndated(t *testing.T, db *memory.Store, id string) {
	t.Helper()
	require.NoError(t, db.InTx(t.Context(), func(ctx context.Context, tx *memory.Tx) error {
		key := once.Key{Handler: "h", ID: id, PublishedNow: true, KeepsID: true}
		return tx.RecordAnswer(ctx, once.Record{Key: key, Answer: []byte("1")})
	}))
}

func TestPassDoesNotReadTheIDsThatItHasLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		for n := range 10 {
			recordUndated(t, db, fmt.Sprint(n))
		}
		counted := &idReads{Driver: engine.DriverOf(db.Store)}
		for _, wanted := range []int{10, 0} {
			time.Sleep(2 * time.Hour)
			counted.rows = 0
			pruned, err := retention.PruneAll(t.Context(), engine.New(counted, engine.Options{}), retention.Policy{Answers: time.Hour}, nil)
			require.NoError(t, err)
			assert.Equal(t, wanted, pruned.Answers)
			assert.Equal(t, wanted, counted.rows)
		}
		found, err := db.FindAnswers(t.Context(), []string{"7"})
		require.NoError(t, err)
		require.Len(t, found, 1)
		assert.Empty(t, found[0].Answer)
	})
}

func TestVerifyFindsDamagedMessageIDs(t *testing.T) {
	for rule, change := range map[string]values{
		"row_without_parent": {"answered_at": int64(1)},
		"answer":             {"body_sum": []byte("short")},
	} {
		db := memory.New()
		recordUndated(t, db, "1")
		damage(t, db, "message_ids", nil, change)
		found, err := storeadmin.Verify(t.Context(), db.Store, nil)
		require.NoError(t, err)
		require.Len(t, found, 1)
		assert.Equal(t, rule, found[0].Rule)
	}
}
