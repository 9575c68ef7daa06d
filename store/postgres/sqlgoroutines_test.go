package postgres_test

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/postgres"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A *sql.Tx is safe for concurrent use, and so is a Tx. They share one connection.
func TestGoroutinesOfAHandlerOnSQLTakeTurns(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	onEachHandle(t, nil, func(t *testing.T, app application) {
		const goroutines = 16
		require.NoError(t, app.handleOnSQL(t, "1", func(ctx context.Context, tx *postgres.SQLTx) error {
			var running sync.WaitGroup
			errs := make([]error, goroutines)
			for i := range goroutines {
				running.Go(func() {
					_, err := typedShipment.Record(ctx, tx, i, &occurrence.RecordOptions{ID: strconv.Itoa(i)})
					errs[i] = errors.Join(err, errorOf(tx.SQL.ExecContext(ctx, insertSaleOf, i)))
				})
			}
			running.Wait()
			return errors.Join(errs...)
		}))
		assert.Equal(t, goroutines, app.count(t, "sales"))
		assert.Equal(t, goroutines, app.count(t, "occurrences"))
	})
}
