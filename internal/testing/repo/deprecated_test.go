//nolint:staticcheck // it tests the deprecated names
package repo_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/require"
)

func TestNamesOfTheFirstReleaseWork(t *testing.T) {
	db := memory.New()
	effect := receipt.Effect{Key: receipt.Key{Namespace: countersign.Namespace{EventStore: "shop", Name: "eu"}, Occurrence: "order-1", Effect: "mail"}}
	for _, response := range []string{"1", "2"} {
		result, err := receipt.Once(t.Context(), db, effect, func(context.Context) (receipt.Proposal, error) {
			return receipt.Proposal{Response: []byte(response)}, nil
		})
		require.NoError(t, err)
		require.Equal(t, "1", string(result.Receipt.Response))
	}

	require.ErrorAs(t, &durable.DecodeError{}, new(*durable.FoldError))
	require.ErrorAs(t, &eventlog.NotFailedError{}, new(*eventlog.NotQuarantinedError))
	require.Zero(t, eventlog.RetryDelay(0))
	require.Equal(t, 8*time.Second, eventlog.RetryDelay(4))

	for want, pageLimit := range map[int]func(int) (int, error){100: durable.PageLimit, 1000: eventlog.PageLimit} {
		limit, err := pageLimit(0)
		require.NoError(t, err)
		require.Equal(t, want, limit)
		_, err = pageLimit(-1)
		require.ErrorIs(t, err, countersign.ErrMalformed)
	}
}
