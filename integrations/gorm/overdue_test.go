package csgorm_test

import (
	"context"
	"testing"
	"time"

	csgorm "github.com/countersign/countersign/integrations/gorm"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/testing/acceptance"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"gorm.io/gorm"
)

// The context of a handler whose transaction was aborted must not lead its statements to the pool.
func TestHandlerThatHangsWritesNothing(t *testing.T) {
	tier.Slow(t)
	onEachSetup(t, func(t *testing.T, s setup) {
		skipRareSetup(t)
		t.Parallel()
		db, orm := s.open(t, acceptance.NewPlace(t, s.kind))
		require.NoError(t, orm.AutoMigrate(&Order{}))
		require.NoError(t, orm.Use(csgorm.JoiningPool{}))
		var err error
		runner.Call(t.Context(), 5*time.Second, &err, func(ctx context.Context) error {
			return csgorm.On(db, orm).InTx(ctx, func(ctx context.Context, tx *csgorm.Tx) error {
				ctx = context.WithoutCancel(ctx)
				assert.NoError(t, create(tx.DB.WithContext(ctx), "contested"))
				assert.Error(t, tx.DB.WithContext(ctx).Transaction(func(nested *gorm.DB) error {
					// This transaction waits for the handler's row or write lock, which only the abort frees.
					assert.NoError(t, csgorm.On(db, orm).InTx(t.Context(), func(_ context.Context, other *csgorm.Tx) error {
						return create(other.DB, "contested")
					}))
					return create(nested, "nested")
				}))
				assert.Error(t, create(tx.DB.WithContext(ctx), "late"))
				assert.Error(t, create(orm.WithContext(ctx), "joined"))
				return nil
			})
		})
		assert.ErrorContains(t, err, "rolled back")
		assert.Equal(t, []string{"contested"}, takeOrders(t, orm))
	})
}
