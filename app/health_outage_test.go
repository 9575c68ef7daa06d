package app_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/projection"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Package observe tests the course of the alarm. This test is about the reads that find the event and the record.
func TestLongOutageCountsFromTheFirstUnhandledEvent(t *testing.T) {
	db, clock := newStoreWithClock(t)
	ctx := t.Context()
	log := eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "eu"})
	types := []eventlog.EventType{{ID: "paid", Schema: []byte("true")}}
	_, err := db.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: "shop", Types: types})
	require.NoError(t, err)

	var outage error
	handle := func(context.Context, eventlog.Delivery) error { return outage }
	mails, err := eventlog.NewObserver(db, handle, eventlog.ObserverOptions{Name: "mails", Sequence: log, Logger: quiet})
	require.NoError(t, err)
	facts := func(string, durable.Record) (*proof.Fact, error) { return nil, outage }
	sales := projection.New(db, "sales", facts, projection.Options{Logger: quiet})
	catchUp := func() {
		require.NoError(t, mails.CatchUp(ctx))
		require.NoError(t, sales.CatchUp(ctx))
	}
	position := uint64(0)
	write := func(id string) {
		event := eventlog.Event{Type: "paid", Source: "order", Content: []byte("1")}
		_, err := db.AppendEvents(ctx, eventlog.AppendEvents{Sequence: log, Events: []eventlog.Event{event}})
		require.NoError(t, err)
		record := durable.Append(durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("1")})
		_, err = db.CommitOwner(ctx, durable.Commit{
			Owner: "order", Create: true, ExpectedPosition: position, Inbox: durable.Inbox{ID: id}, State: record,
		})
		require.NoError(t, err)
		position++
	}

	write("handled")
	catchUp()
	clock.Advance(time.Hour)
	write("failing")
	clock.Advance(time.Hour)
	write("later")
	outage = eventlog.Outage(errors.New("the receiver is down"))
	for range eventlog.MaxRetries {
		clock.Advance(eventlog.LongestRetry)
		catchUp()
	}

	overview, err := ops.ReadOverview(ctx, db)
	require.NoError(t, err)
	require.Len(t, overview.Places, 2)
	want := time.Hour + eventlog.MaxRetries*eventlog.LongestRetry
	for _, p := range overview.Places {
		assert.InDelta(t, want.Minutes(), p.Age(overview.Now).Minutes(), 5, p.Name)
		assert.Regexp(t, "^partition/.*/order$", p.Oldest, p.Name)
	}
}
