package client_test

import (
	"context"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/remote"
)

func refuseToken(w http.ResponseWriter, r *http.Request, next http.Handler) {
	r.Header.Set("Authorization", "Bearer one-that-this-server-does-not-know")
	next.ServeHTTP(w, r)
}

func TestWorkerOutlastsOneRefusalOfItsToken(t *testing.T) {
	for _, call := range []string{"Attend", "ClaimOccurrences", "RenewOccurrenceLease", "CompleteOccurrence"} {
		t.Run(call, func(t *testing.T) {
			inWorlds(t, func(t *testing.T, w *world) {
				var begun atomic.Int32
				w.record(invoice, "a")
				stop := w.work(w.client, invoice, func(ctx context.Context, _ occurrence.Claimed) error {
					begun.Add(1)
					time.Sleep(time.Minute)
					return ctx.Err()
				})
				var isRefused atomic.Bool
				w.server.intercept(call, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
					if isRefused.Swap(true) {
						next.ServeHTTP(w, r)
						return
					}
					refuseToken(w, r, next)
				})
				w.net.reset()
				pass(2 * time.Minute)

				require.True(t, isRefused.Load())
				require.Equal(t, occurrence.Completed, w.read(invoice, "a").State)
				require.EqualValues(t, 1, begun.Load())
				require.ErrorIs(t, stop(), context.Canceled)
			})
		})
	}
}

func TestRevokedTokenEndsTheRunAfterAMinute(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		stop := w.work(w.client, invoice, succeed)
		for _, call := range []string{"Attend", "ClaimOccurrences", "ListLeases", "RecordOccurrences"} {
			w.server.intercept(call, refuseToken)
		}
		w.net.reset()
		pass(time.Second)
		_, err := invoice.Record(t.Context(), w.client, 1, nil)
		require.ErrorIs(t, err, countersign.ErrRefused, "a producer learns of it at once")

		pass(2 * time.Minute)
		err = stop()
		require.ErrorIs(t, err, countersign.ErrRefused)
		require.ErrorAs(t, err, new(*remote.UnauthenticatedError))
	})
}
