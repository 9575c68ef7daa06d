package differential

import (
	"context"
	"testing"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/port"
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

// Each message is refused before a message is answered under its key, with the same payload.
func TestViewComparesTheKindsOfRefusalsAndAnswers(t *testing.T) {
	t.Parallel()
	for name, c := range consoles(t) {
		t.Run(name, func(t *testing.T) {
			for id, m := range map[string]struct {
				refusal             ack.Refusal
				kindSum, answerKind int64
				hasLetter           bool
			}{
				"handled":                  {ack.Exhausted, 1, 1, true},
				"handled without a letter": {ack.Exhausted, 1, 1, false},
				"handled as unknown":       {ack.Exhausted, 1, 0, true},
				"other":                    {ack.Exhausted, 2, 1, true},
				"other without a letter":   {ack.Exhausted, 2, 1, false},
				"other than unknown":       {ack.Conflict, 2, 0, true},
			} {
				key := "orders:" + id
				require.NoError(t, errorOf(c.db.AdmitDelivery(t.Context(), ack.AdmitDelivery{
					Key: key, Delivery: "d", Malformed: "no", Refusal: m.refusal, KindSum: m.kindSum,
					Fingerprints: []ack.Fingerprint{{Version: deadletter.PayloadVersion}},
				})))
				if m.hasLetter {
					origin := deadletter.Origin{Key: key, Handler: "orders", MessageID: id, Delivery: "d", KindSum: m.kindSum}
					require.NoError(t, errorOf(port.Of(c.db).Letters().KeepLetter(t.Context(), deadletter.Letter{Origin: origin})))
				}
				require.NoError(t, store.Atomically(t.Context(), c.db, func(ctx context.Context, tx store.Backend) error {
					return tx.(once.Tx).RecordAnswer(ctx, once.Record{Key: once.Key{Handler: "orders", ID: id, KindSum: m.answerKind}})
				}))
			}
			var inView, inList []string
			for _, row := range c.rows(t, "SELECT name FROM "+c.tables+"unfinished_work") {
				inView = append(inView, row["name"])
			}
			page, err := c.db.ListRefusedDeliveries(t.Context(), ack.ListRefusedDeliveries{})
			require.NoError(t, err)
			for _, d := range page.Deliveries {
				if d.HandledAt.IsZero() {
					inList = append(inList, d.Key)
				}
			}
			assert.Equal(t, []string{"orders:other", "orders:other than unknown", "orders:other without a letter"}, inList)
			assert.ElementsMatch(t, inList, inView)
		})
	}
}
