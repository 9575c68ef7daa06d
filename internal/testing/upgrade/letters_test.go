//go:build unix

package upgrade

import (
	"testing"
	"time"

	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/stretchr/testify/require"
)

// latestRefusals names a part of a store's [content].
const latestRefusals = "latest refusals"

func lettersOf(db processes.Database) deadletter.Store {
	return port.Of(db).Letters()
}

// letters leaves the dead letter of a refused delivery, and a message that keeps failing, with its provisional letter.
func (f *filling) letters() {
	letters := lettersOf(f.db)
	content := deadletter.Content{Subject: "payments", Key: "3", Headers: []deadletter.Header{{Name: "tenant", Value: []byte("eu")}}, Body: payload.Bytes}
	for _, origin := range []deadletter.Origin{
		{Key: "payment:3", MessageID: "3", OrderKey: "customer-7", Delivery: "d1", Reason: "no amount", SchemaVersion: 2, PublishedAt: f.clock.Now()},
		{Key: "reserve-stock:failing", MessageID: "failing", Delivery: "d2", Provisional: true, Handler: "reserve-stock", KindSum: 7},
	} {
		_, err := letters.KeepLetter(f.ctx, deadletter.Letter{Origin: origin, Content: content, KeepFor: 24 * time.Hour})
		require.NoError(f, err)
	}
	_, err := letters.CountFailure(f.ctx, deadletter.Message{Handler: "reserve-stock", ID: "failing"}, "no such article")
	require.NoError(f, err)
}

// readLetters adds the dead letters, the failing messages and the latest refusals to what [read] returns.
func readLetters(t *testing.T, db processes.Database, all content) {
	letters := lettersOf(db)
	heads, _, err := letters.ListLetters(t.Context(), deadletter.Page{Limit: 100})
	require.NoError(t, err)
	all["dead letters"] = heads
	for _, head := range heads {
		all["dead letter "+head.Key], _, err = letters.ReadLetter(t.Context(), head)
		require.NoError(t, err)
	}
	all["failing messages"], _, err = letters.ListFailures(t.Context(), deadletter.Page{Limit: 100})
	require.NoError(t, err)
	all[latestRefusals], _, err = letters.ListLatestRefusals(t.Context(), deadletter.Page{Limit: 100})
	require.NoError(t, err)
}
