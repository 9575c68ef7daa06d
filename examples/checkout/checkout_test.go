package main

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// openShop returns a shop in which the checkout of an order has been started.
func openShop(t testing.TB, test *countersigntest.Database[*sqlite.Store], order Order) *shop {
	db := test.Open()
	_, err := db.DB().ExecContext(t.Context(), schema)
	require.NoError(t, err)
	_, err = checkout.Start(t.Context(), db, order, &occurrence.RecordOptions{ID: order.ID})
	require.NoError(t, err)
	return newShop(db)
}

func readStock(t testing.TB, s *shop) (items int) {
	require.NoError(t, s.db.DB().QueryRowContext(t.Context(), "SELECT sum(available) FROM stock").Scan(&items))
	return items
}

func TestNoCrashRepeatsAnEffect(t *testing.T) {
	for name, order := range map[string]Order{"shipped with the backup card": orders[1], "refunded": orders[2]} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			countersigntest.CrashFlows(t, func(t testing.TB) (books any) {
				test := sqlitetest.New(t)
				s := openShop(t, test, order)
				test.RunFlows(s.worker) // until it waits for the settlement
				_, err := s.deliver(t.Context(), Settlement{Event: "event-1", CreatedAt: test.Now(), Order: order.ID})
				require.NoError(t, err)
				test.FinishFlows(s.worker)
				return []any{readStock(t, s), s.bank, s.carrier}
			})
		})
	}
}

func TestFailedCheckoutLeavesNothingBehind(t *testing.T) {
	for name, c := range map[string]struct {
		order    Order
		err      error
		payments string
	}{
		"sold out":                {Order{ID: "order", Item: "piano"}, errSoldOut, "[]"},
		"both cards are declined": {Order{ID: "order", Item: "book", Card: expiredCard, Backup: expiredCard}, errDeclined, "[]"},
		"no settlement comes":     {orders[0], flow.ErrTimeout, "[visa:1999 visa:-1999]"},
	} {
		t.Run(name, func(t *testing.T) {
			test := sqlitetest.New(t)
			s := openShop(t, test, c.order)
			test.FinishFlows(s.worker)

			_, err := checkout.Ref(c.order.ID).Wait(t.Context(), s.db)
			assert.ErrorIs(t, err, c.err)
			books, err := s.readBooks(t.Context())
			require.NoError(t, err)
			assert.Equal(t, "stock: 30 of 30, payments: "+c.payments+", parcels: 0", books)

			answer, err := s.deliver(t.Context(), Settlement{Event: "event-1", CreatedAt: test.Now(), Order: c.order.ID})
			require.NoError(t, err)
			assert.Equal(t, "too late", answer)
		})
	}
}

func TestNoSettlementIsDropped(t *testing.T) {
	for name, c := range map[string]struct {
		delay time.Duration
		late  int
	}{
		"the second one":     {time.Hour, 1},
		"after the deadline": {7*24*time.Hour + time.Second, 2},
	} {
		t.Run(name, func(t *testing.T) {
			test := sqlitetest.New(t)
			s := openShop(t, test, orders[0])
			test.RunFlows(s.worker)
			test.Advance(c.delay)
			for _, event := range []string{"event-1", "event-2"} { // no worker runs meanwhile
				_, err := s.deliver(t.Context(), Settlement{Event: event, CreatedAt: test.Now(), Order: orders[0].ID})
				require.NoError(t, err)
			}
			test.FinishFlows(s.worker)

			var late int
			require.NoError(t, s.db.DB().QueryRowContext(t.Context(), "SELECT count(*) FROM late_settlements").Scan(&late))
			assert.Equal(t, c.late, late)
			assert.Len(t, s.carrier.parcels, 2-c.late)
			assert.Empty(t, countersigntest.UnreadSignals(t, s.worker))
		})
	}
}

func TestWebhookCommitsItsAnswerWithItsSignal(t *testing.T) {
	test := sqlitetest.New(t)
	s := openShop(t, test, orders[0])
	test.RunFlows(s.worker)
	post := func(body string) (status int) {
		response := httptest.NewRecorder()
		webhook(s.db)(response, httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/settlements", strings.NewReader(body)))
		return response.Code
	}
	settlement := `{"Event": "event-1", "Order": "order-1", "CreatedAt": "` + test.Now().Format(time.RFC3339) + `"}`

	assert.Equal(t, http.StatusBadRequest, post(`{}`))
	assert.Equal(t, http.StatusNotFound, post(strings.Replace(settlement, "order-1", "order-0", 1)))
	test.FailCommits(countersigntest.Unavailable)
	assert.Equal(t, http.StatusServiceUnavailable, post(settlement))
	require.Len(t, test.RunFlows(s.worker), 1, "it still waits")

	assert.Equal(t, http.StatusOK, post(settlement))
	require.Empty(t, test.RunFlows(s.worker))
	assert.Equal(t, http.StatusOK, post(settlement))
	assert.Equal(t, "accepted", countersigntest.Answer[string](t, s.db, "settlement", "event-1"))
	assert.Len(t, s.carrier.parcels, 1)
}

func TestSettlementRepeatedAfterRetentionIsNotBookedAsLate(t *testing.T) {
	const keep = 30 * 24 * time.Hour
	test := sqlitetest.New(t)
	s := openShop(t, test, orders[0])
	settlement := Settlement{Event: "event-1", CreatedAt: test.Now(), Order: orders[0].ID}
	_, err := s.deliver(t.Context(), settlement)
	require.NoError(t, err)
	test.FinishFlows(s.worker)
	test.Advance(2 * keep)
	_, err = retention.PruneAll(t.Context(), s.db, retention.Policy{Answers: keep, Jobs: keep}, nil)
	require.NoError(t, err)

	_, err = s.deliver(t.Context(), settlement)
	assert.ErrorContains(t, err, "422")
	var late int
	require.NoError(t, s.db.DB().QueryRowContext(t.Context(), "SELECT count(*) FROM late_settlements").Scan(&late))
	assert.Zero(t, late)
}
