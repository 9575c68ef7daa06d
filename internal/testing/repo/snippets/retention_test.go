package snippets_test

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestRetentionRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		defer db.Close()
		ctx, stop := context.WithTimeout(t.Context(), 8*24*time.Hour)
		defer stop()
		message := once.Message{Handler: "sell", ID: "message-1", PublishedAt: time.Now()}
		sell := func(context.Context, *memory.Tx) (string, error) { return "sold", nil }
		_, err := once.Do(ctx, db, message, sell)
		require.NoError(t, err)
		logger := slog.New(slog.DiscardHandler)

		// in a goroutine: it runs until ctx ends
		err = retention.Run(ctx, db, retention.Policy{
			Answers: 7 * 24 * time.Hour, // of once.Do
			Inbox:   7 * 24 * time.Hour, // the messages of durable owners
			Jobs:    24 * time.Hour,     // the payloads, errors and steps of finished jobs
		}, logger)
		require.ErrorIs(t, err, context.DeadlineExceeded)

		_, err = once.Do(t.Context(), db, message, sell)
		var gap *countersign.RetentionGapError
		assert.ErrorAs(t, err, &gap)
	})
}

func TestRetentionCloseOwner(t *testing.T) {
	ctx := t.Context()
	db := countersigntest.Memory(t).Open()
	_, err := db.CommitOwner(ctx, newCommit("order-42", "{}"))
	require.NoError(t, err)

	closing, err := db.CloseOwner(ctx, durable.EndOwner{Owner: "order-42", Operator: "ann", Reason: "duplicate order"})
	require.NoError(t, err)

	_, err = durable.NewHost(db, orderMachine, nil).Handle(ctx, durable.Grant{Owner: "order-42"}, durable.Inbox{ID: "message-2"}, Add{})
	var closed *durable.ClosedError
	require.ErrorAs(t, err, &closed)
	assert.Equal(t, closing, closed.Closing)
}

func TestRetentionDestroyKey(t *testing.T) {
	t.Chdir(t.TempDir())
	ctx := t.Context()

	keys, err := sqlite.Open(ctx, "keys.db", nil) // another database, of any kind, with short-lived backups
	require.NoError(t, err)
	db, err := sqlite.Open(ctx, "shop.db", &sqlite.Options{Keys: keys})
	require.NoError(t, err)
	defer keys.Close()
	defer db.Close()
	event := newOrderPlaced()
	event.Subject = "customer-7"
	_, err = newOrderLog(t, db).Append(ctx, event)
	require.NoError(t, err)

	err = keys.DestroySubjectKey(ctx, "customer-7")
	require.NoError(t, err)
	err = db.RecordAct(ctx, audit.Act{Operator: "ann", Action: "erase", Subject: "person/customer-7", Reason: "asked by mail"}) // for countersign acts
	require.NoError(t, err)

	restarted, err := sqlite.Open(ctx, "shop.db", &sqlite.Options{Keys: keys}) // db may remember the key
	require.NoError(t, err)
	defer restarted.Close()
	stored := countersigntest.Events[any](t, restarted, eventlog.Log(europe), "order-placed", 1)[0]
	assert.True(t, stored.Erased)
	assert.Nil(t, stored.Content)
}
