package command_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func commitEvent(t *testing.T, db durable.Store, owner, event string) {
	t.Helper()
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(event)}
	_, err := db.CommitOwner(t.Context(), durable.Commit{Owner: owner, Create: true, Inbox: durable.Inbox{ID: "message-1"}, State: durable.Append(payload)})
	require.NoError(t, err)
}

func TestOwnersAreListedAndShownWithTheirEvents(t *testing.T) {
	s, db := newServerAt(t, &stillClock{time.Now()})
	commitEvent(t, db, "order-1", `{"item":"book"}`)
	commitEvent(t, db, "wallet-1", `{}`)

	assert.Regexp(t, `owner/order-1 .*\nowner/wallet-1 `, s.run(0, "list owners"))
	for _, line := range []string{"list -prefix order- owners", "list -prefix order-"} {
		out := s.run(0, line)
		assert.Contains(t, out, "owner/order-1")
		assert.NotContains(t, out, "wallet")
	}
	assert.Contains(t, s.run(2, "list -prefix order- jobs"), "only for owners")
	assert.Contains(t, s.run(2, "list -since 1h owners"), "not for owners")
	assert.NotContains(t, s.run(0, "list"), "order-1")
	assert.Regexp(t, `open +2`, s.run(0, "counts owners"))

	for _, name := range []string{"owner/order-1", "order-1"} {
		assert.Contains(t, s.run(0, "show -payload "+name), `position 1, version 1 {"item":"book"}`)
		assert.NotRegexp(t, `book|version 1`, s.run(0, "show "+name))
		assert.Contains(t, s.run(0, "show -limit 1 "+name), "message-1", "a hidden event uses none of the limit")
	}
}

func TestObserverIsDroppedByItsName(t *testing.T) {
	clock := &stillClock{time.Now()}
	s, db := newServerAt(t, clock)
	for _, tenant := range []string{"eu", "us"} {
		key := eventlog.ObserverKey{Sequence: eventlog.Log(countersign.Namespace{EventStore: "shop", Name: tenant}), Name: "balances"}
		_, err := db.ClaimObserver(t.Context(), eventlog.ClaimObserver{Key: key, Holder: "pod"})
		require.NoError(t, err)
	}
	assert.Contains(t, s.run(2, "drop-observer balances"), "-reason")
	assert.Contains(t, s.run(1, "drop-observer -reason renamed balance"), "unknown observer")
	assert.Contains(t, s.run(2, "drop-observer -reason renamed balances"), "partition/shop/us/log/balances/")
	assert.Contains(t, s.run(1, "drop-observer -reason renamed -tenant eu balances"), "deploy that first")

	clock.advance(eventlog.DefaultLease)
	assert.Contains(t, s.run(0, "drop-observer -reason renamed -tenant eu -dry-run balances"), "would be dropped")
	assert.Contains(t, s.run(0, "drop-observer -operator ann -reason renamed partition/shop/eu/log/balances/"), "is now dropped")
	assert.Contains(t, s.run(0, "drop-observer -reason renamed balances"), "partition/shop/us/")
	assert.Regexp(t, `ann +drop .* renamed`, s.run(0, "acts"))
}

func TestOperatorLearnsHowToRebuildAProjection(t *testing.T) {
	const advice = "to rebuild it, run it under a new name"
	s, db := newServerAt(t, &stillClock{time.Now()})
	commitEvent(t, db, "order-1", `{}`)
	sales := projection.NewTx(db, "sales", func(context.Context, *memory.Tx, string, []durable.Record) error {
		return errors.New("a bug")
	}, projection.Options{Logger: slog.New(slog.DiscardHandler)})
	require.NoError(t, sales.CatchUp(t.Context()))
	key := projection.Key("sales")
	ns := key.Sequence.Namespace
	subject := string(countersign.NewSubject(countersign.PartitionSubject, ns.EventStore, ns.Name, key.Sequence.Name, key.Name, "order-1"))
	ofOlderRelease := audit.Act{Operator: "ann", Action: "replay", Subject: countersign.Subject(subject), Reason: "a bug"}
	require.NoError(t, db.RecordAct(t.Context(), ofOlderRelease))
	assert.Contains(t, s.run(0, "acts"), advice)
	assert.Contains(t, s.run(0, "show "+subject), advice)
	assert.Contains(t, s.run(2, "replay -reason bug "+subject), advice)
	assert.Contains(t, s.run(2, "drop-observer -reason bug sales"), "DropProjection")
}

func TestShowPrintsOneLineForACommit(t *testing.T) {
	s, db := newServerAt(t, &stillClock{time.Now()})
	commitEvent(t, db, "order-1", `{"type":"paid","data":{}}`)
	assert.Regexp(t, `DETAIL\n.* handled +message-1 +paid: position 1, .*\n\n`, s.run(0, "show -payload order-1"))
	assert.NotContains(t, s.run(0, "show order-1"), "paid")
	assert.Regexp(t, `"what": ?"event"`, s.run(0, "show -json -payload order-1"), "scripts still get each event")
}
