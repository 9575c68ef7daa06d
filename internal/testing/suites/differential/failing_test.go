package differential

import (
	"context"
	"testing"

	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/deadletter"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestViewShowsFailingMessagesUntilTheirAnswer(t *testing.T) {
	t.Parallel()
	for name, c := range consoles(t) {
		t.Run(name, func(t *testing.T) {
			letters := port.Of(c.db).Letters()
			for _, id := range []string{"healed", "poison", "poison"} {
				_, err := letters.CountFailure(t.Context(), deadletter.Message{Handler: "orders", ID: id}, "a bug")
				require.NoError(t, err)
			}
			require.NoError(t, store.Atomically(t.Context(), c.db, func(ctx context.Context, tx store.Backend) error {
				return tx.(once.Tx).RecordAnswer(ctx, once.Record{Key: once.Key{Handler: "orders", ID: "healed"}, Answer: []byte("1")})
			}))
			overview, err := ops.ReadOverview(t.Context(), c.db)
			require.NoError(t, err)
			require.Len(t, overview.Places, 1)
			place := overview.Places[0]
			rows := c.rows(t, "SELECT subject, state, attempts, last_error, place FROM "+c.tables+"unfinished_work")
			want := map[string]string{"subject": string(place.Oldest), "state": "failing", "attempts": "2", "last_error": "a bug", "place": place.Name}
			require.Len(t, rows, 1)
			assert.EqualValues(t, want, rows[0])
		})
	}
}
