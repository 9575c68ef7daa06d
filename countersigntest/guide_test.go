package countersigntest_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/require"
)

// The code of docs/guides/testing.md.

func buyBook(ctx context.Context, db *sqlite.Store, messageID string) (string, error) {
	return once.Do(ctx, db, once.Message{Handler: "buy-book", ID: messageID}, func(ctx context.Context, tx *sqlite.Tx) (string, error) {
		if _, err := tx.SQL.ExecContext(ctx, "UPDATE stock SET books = books - 1"); err != nil {
			return "", err
		}
		return "sold", tx.Record(ctx, "send-invoice", messageID, Invoice{Order: messageID, Cents: 1999})
	})
}

func TestBuyBook(t *testing.T) {
	test := sqlitetest.New(t)
	db := test.Open()
	_, err := db.DB().Exec("CREATE TABLE stock (books INTEGER); INSERT INTO stock VALUES (10)")
	require.NoError(t, err)

	answer, err := buyBook(t.Context(), db, "message-1")
	require.NoError(t, err)
	require.Equal(t, "sold", answer)

	invoice := countersigntest.Jobs[Invoice](t, db, "send-invoice", 1)[0] // there is exactly one
	require.Equal(t, 1999, invoice.Payload.Cents)
}

func TestEveryFault(t *testing.T) {
	for _, fault := range []countersigntest.Fault{countersigntest.Unavailable, countersigntest.LostReply, countersigntest.KilledBefore, countersigntest.KilledAfter} {
		test := sqlitetest.New(t)
		db := test.Open()
		_, err := db.DB().Exec("CREATE TABLE stock (books INTEGER); INSERT INTO stock VALUES (10)")
		require.NoError(t, err)

		test.FailCommits(fault)
		for {
			_, err := buyBook(t.Context(), db, "message-1")
			if once.AckSafe(err) {
				break
			}
			db = test.Open() // the message is delivered again, to another process
		}
		var left int
		require.NoError(t, db.DB().QueryRow("SELECT books FROM stock").Scan(&left))
		require.Equal(t, 9, left)
		countersigntest.Jobs[Invoice](t, db, "send-invoice", 1)
	}
}
