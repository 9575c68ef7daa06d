package relay_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
)

func TestOwnersEffectsKeepTheirOrderThroughALongOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		commit(t, db, "order", 0, durable.Intent{ID: "placed"})
		commit(t, db, "order", 1, durable.Intent{ID: "cancelled"})
		var published receiver
		backAt := time.Now().Add(12 * time.Hour)
		publish := func(ctx context.Context, p relay.Publication) error {
			if time.Now().Before(backAt) {
				return errors.New("the broker is down")
			}
			return published.Publish(ctx, p)
		}

		runFor(t, relay.New(db, relay.PublisherFunc(publish), relay.Options{Logger: slog.New(slog.DiscardHandler)}), 13*time.Hour)

		assert.Equal(t, []string{"placed", "cancelled"}, published.ids("order"))
		verified(t, db)
	})
}
