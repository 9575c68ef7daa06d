package ops_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestCommitWithoutAnOutboxMessageFollowsItsRequest(t *testing.T) {
	silent := paymentMachine
	silent.Decide = func(int, int) (durable.Decision[int], error) { return durable.Decision[int]{Events: []int{1}}, nil }
	for _, id := range []string{"m1", "m1-add", "change/m1/0"} {
		clock := countersigntest.Memory(t)
		db := clock.Open()
		commit := func(ctx context.Context, db durable.Store, m durable.Machine[int, int, int], id string) error {
			defer clock.Advance(time.Millisecond)
			host := durable.NewHost(db, m, &durable.HostOptions{Create: true})
			_, err := host.Handle(ctx, durable.Grant{Owner: "order"}, durable.Inbox{ID: id}, 1)
			return err
		}
		require.NoError(t, commit(t.Context(), db, silent, "change/m10/0"))
		message := once.Message{Handler: "change", ID: "m1", PublishedNow: true}
		_, err := once.Do(t.Context(), db, message, func(ctx context.Context, tx *memory.Tx) (int, error) {
			return 0, errors.Join(commit(ctx, tx, silent, id), commit(ctx, tx, paymentMachine, "change/m1/1"))
		})
		require.NoError(t, err)

		found, err := ops.Locate(t.Context(), db, "order", ops.LocateOptions{})
		require.NoError(t, err)
		_, entries := outline(found.Stories[0])
		assert.Equal(t, []string{"handled", "published", "handled", "handled", "requested", "answered"}, entries, id)
	}
}
