package countersigntest_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func paid(key, id string, cents int) relay.Message {
	return relay.Message{Kind: "paid", Key: key, ID: id, Payload: fmt.Appendf(nil, `{"Cents":%d}`, cents)}
}

// checkOutbox runs on every backend. The messages are the same before and after a relay has published and parked them.
func checkOutbox(t *testing.T, db store.Backend) {
	ctx := t.Context()
	require.NoError(t, relay.Send(ctx, db, paid("bob", "z", 5), paid("", "", 1), paid("", "", 2), paid("ada", "", 3)))
	require.NoError(t, relay.Send(ctx, db, paid("bob", "a", 6), relay.Message{Kind: "shipped", Key: "ada"}, paid("ada", "", 4)))
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(`{"Cents":7}`)}
	_, err := db.CommitOwner(ctx, durable.Commit{
		Owner: "till", Create: true, Inbox: durable.Inbox{ID: "1"}, State: durable.Append(payload),
		Effects: []durable.Intent{{ID: "1", Kind: "paid", Payload: payload}},
	})
	require.NoError(t, err)

	before := countersigntest.Outbox[invoice](t, db, "paid", 7)
	for i, key := range []string{"", "", "ada", "ada", "bob", "bob", "till"} {
		assert.Equal(t, key, before[i].Key)
		assert.Equal(t, invoice{i + 1}, before[i].Payload)
	}
	assert.Equal(t, "z", before[4].ID)
	countersigntest.Outbox[invoice](t, db, "refunded", 0)

	publisher := relay.PublisherFunc(func(_ context.Context, p relay.Publication) error {
		if p.Key() == "bob" && p.Effect.ID == "a" {
			return relay.Never(errors.New("too large"))
		}
		return nil
	})
	running, stop := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() {
		ended <- relay.New(db, publisher, relay.Options{Logger: slog.New(slog.DiscardHandler)}).Run(running)
	}()
	assert.Eventually(t, func() bool {
		parked, err := db.ListParked(ctx, relay.ListParked{})
		return err == nil && len(parked.Parked) == 1
	}, 2*time.Minute, 10*time.Millisecond)
	stop()
	require.ErrorIs(t, <-ended, context.Canceled)
	assert.Equal(t, before, countersigntest.Outbox[invoice](t, db, "paid", 7))
}

func TestOutboxHasOnlyWhatWasCommitted(t *testing.T) {
	test := countersigntest.Memory(t)
	db := test.Open()
	require.Error(t, db.InTx(t.Context(), func(ctx context.Context, tx *memory.Tx) error {
		return errors.Join(relay.Send(ctx, tx, paid("ada", "", 1)), errors.New("no stock"))
	}))
	countersigntest.Outbox[invoice](t, db, "paid", 0)

	require.NoError(t, relay.Send(t.Context(), db, paid("ada", "1", 2)))
	want := countersigntest.OutboxMessage[[]byte]{Kind: "paid", Key: "ada", ID: "1", SentAt: test.Now(), Payload: []byte(`{"Cents":2}`)}
	assert.Equal(t, want, countersigntest.Outbox[[]byte](t, db, "paid", 1)[0])
	assert.Equal(t, want, countersigntest.Outbox[[]byte](t, store.Wrap(db), "paid", 1)[0], "behind a wrapper")
	assert.Equal(t, "countersigntest: 1 outbox messages of kind \"paid\", want 0; there are 1 in all:\n\tpaid with key \"ada\"",
		failures(t, func(t testing.TB) { countersigntest.Outbox[invoice](t, db, "paid", 0) }))
}

func TestOutboxReadsAllPages(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	const count = 1100
	for i := range count {
		require.NoError(t, relay.Send(t.Context(), db, paid(fmt.Sprintf("%04d", i), "", i)))
	}
	for i, m := range countersigntest.Outbox[invoice](t, db, "paid", count) {
		require.Equal(t, i, m.Payload.Cents)
	}
}
