package list_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A refusalCounter counts the refusals that are read from a store.
type refusalCounter struct {
	*memory.Store
	count int
}

func (c *refusalCounter) ListRefusedDeliveries(ctx context.Context, req ack.ListRefusedDeliveries) (ack.RefusedPage, error) {
	page, err := c.Store.ListRefusedDeliveries(ctx, req)
	c.count += len(page.Deliveries)
	return page, err
}

func TestDefaultListReadsAheadOnlyPastOldRefusals(t *testing.T) {
	const refusals, pageSize = 1_200, 20
	for name, c := range map[string]struct{ recentEvery, maxReadsOfEach int }{
		"all are recent":     {1, 1},
		"half are recent":    {2, 3},
		"few are recent":     {37, 3},
		"the last is recent": {refusals, 1},
	} {
		t.Run(name, func(t *testing.T) {
			database := countersigntest.Memory(t)
			db := &refusalCounter{Store: database.Open()}
			refuseEvery := func(step int) (subjects []countersign.Subject) {
				for i := step; i <= refusals; i += step {
					key := fmt.Sprintf("orders:%04d", i)
					_, err := db.AdmitDelivery(t.Context(), ack.AdmitDelivery{Key: key, Delivery: "d", Malformed: "no amount"})
					require.NoError(t, err)
					subjects = append(subjects, countersign.NewSubject(countersign.DeliverySubject, key))
				}
				return subjects
			}
			refuseEvery(1)
			database.Advance(48 * time.Hour)
			recent := refuseEvery(c.recentEvery)

			var listed []countersign.Subject
			for f := (ops.Filter{Limit: pageSize}); ; {
				page, err := ops.List(t.Context(), db, f)
				require.NoError(t, err)
				for _, item := range page.Items {
					listed = append(listed, item.Subject)
				}
				if page.Next == "" {
					break
				}
				require.Len(t, page.Items, pageSize)
				f.After = page.Next
			}
			assert.Equal(t, recent, listed)
			assert.LessOrEqual(t, db.count, c.maxReadsOfEach*refusals)
		})
	}
}
