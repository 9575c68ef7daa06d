//go:build unix

package shards

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/harness/tour"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	mongodriver "go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// A profiled operation is an entry of a shard's profiler.
type profiled struct {
	Command   bson.Raw
	Plan      string `bson:"planSummary"`
	Keys      int    `bson:"keysExamined"`
	Documents int    `bson:"docsExamined"`
	Returned  int    `bson:"nreturned"`
	Matched   int    `bson:"nMatched"`
	Deleted   int    `bson:"ndeleted"`
}

// excess is what was examined in vain. An index scan looks at one more key for each of its ranges.
func (p profiled) excess() int { return max(p.Keys, p.Documents) - p.Returned - p.Matched - p.Deleted }

// All rows of a partition have the same shard key, so a plan along that index would read the whole queue or sequence.
func (c cluster) testExamined(t *testing.T) {
	const batch = 250
	const mostExcess = 100 // far less than the records of one partition
	records := sized(500, 5000)
	ctx := t.Context()
	s := c.newStore(t, "examined")
	large := tenant("large", 0)
	register(t, s, large.EventStore)
	require.NoError(t, allowManyLeases(ctx, s, large))
	for from := 0; from < records; from += batch {
		events := eventlog.AppendEvents{Sequence: eventlog.Log(large)}
		history := durable.Commit{Owner: "large", Create: true, ExpectedPosition: uint64(from), Inbox: durable.Inbox{ID: fmt.Sprint("batch-", from)}} //nolint:gosec // not negative
		var payloads []durable.Payload
		for i := range batch {
			events.Events = append(events.Events, placed(fmt.Sprint(from+i)))
			payloads = append(payloads, payload)
		}
		history.State = durable.Append(payloads...)
		require.NoError(t, errors.Join(
			errorOf(s.AppendEvents(ctx, events)),
			errorOf(s.CommitOwner(ctx, history)),
			recordJobs(ctx, s, large, fmt.Sprint(from, "-"), batch),
		))
	}

	operations := c.profile(t, s, func() {
		for round := range 2 { // the second one has cached rows and plans
			useLargeRecords(ctx, t, s, large, records, round)
		}
		if tier.IsThorough() {
			tour.Take(t, s)
		}
	})
	require.Greater(t, len(operations), 50, "the profiler has missed the queries")
	worst := 0
	for _, o := range operations {
		worst = max(worst, o.excess())
		assert.LessOrEqual(t, o.excess(), mostExcess, "%s: %.600s", o.Plan, o.Command)
	}
	t.Logf("| %d shards | %d jobs, events and records of an owner | %d queries and writes | at most %d keys or documents examined in vain |", len(c.Shards), records, len(operations), worst)
}

func useLargeRecords(ctx context.Context, t *testing.T, s *mongo.Store, large countersign.Namespace, records, round int) {
	id := fmt.Sprint("hot-", round)
	log := eventlog.Log(large)
	middle := uint64(records / 2) //nolint:gosec // not negative
	require.NoError(t, errors.Join(
		answer(ctx, s, once.Message{ID: id}),
		appendWithReceipt(ctx, s, large, id),
		appendWithReceipt(ctx, s, large, id),
		recordJobs(ctx, s, large, id, 1),
		commit(ctx, s, "large", records+round),
		errorOf(s.LoadOwner(ctx, durable.LoadOwner{Owner: "large", Parts: &durable.Parts{Inbox: []string{id}, Pending: true}})),
		errorOf(s.ReadHistory(ctx, durable.ReadHistory{Owner: "large", After: middle, Limit: 5})),
		errorOf(publish(ctx, s, 1)),
	))
	for _, filter := range []eventlog.Filter{{}, {EventTypes: []string{"placed"}}, {Source: fmt.Sprint(records - 1)}, {Tags: []eventlog.Tag{{Value: fmt.Sprint(records - 1)}}}} {
		page, err := s.ReadEvents(ctx, eventlog.ReadEvents{Sequence: log, Filter: filter, From: middle, Limit: 5})
		require.NoError(t, err)
		require.NotEmpty(t, page.Events)
		require.NoError(t, errorOf(s.ReadTail(ctx, eventlog.ReadTail{Sequence: log, Filter: filter})))
	}
	for _, scope := range []countersign.Scope{large.Scope(), {EventStore: large.EventStore}} {
		job, err := claimJob(ctx, s, scope)
		require.NoError(t, err)
		require.NoError(t, errorOf(s.CompleteOccurrence(ctx, occurrence.CompleteOccurrence{Scope: job.Scope, Lease: job.Lease})))
		require.NoError(t, errorOf(s.TickSchedules(ctx, scope)))
	}
}

// profile returns the operations that the shards run on the store's collection during work.
func (c cluster) profile(t *testing.T, s *mongo.Store, work func()) (all []profiled) {
	ctx := t.Context()
	var databases []*mongodriver.Database
	for _, set := range c.Sets {
		db := connect(t, set.Primary.URI()).Database(s.Database().Name())
		require.NoError(t, db.CreateCollection(ctx, "system.profile", options.CreateCollection().SetCapped(true).SetSizeInBytes(64<<20)))
		require.NoError(t, db.RunCommand(ctx, bson.D{{Key: "profile", Value: 2}}).Err())
		databases = append(databases, db)
	}
	work()
	for _, db := range databases {
		require.NoError(t, db.RunCommand(ctx, bson.D{{Key: "profile", Value: 0}}).Err())
		cursor, err := db.Collection("system.profile").Find(ctx, bson.M{"ns": db.Name() + "." + shardedCollection, "planSummary": bson.M{"$exists": true}})
		require.NoError(t, err)
		var some []profiled
		require.NoError(t, cursor.All(ctx, &some))
		all = append(all, some...)
	}
	return all
}
