package mongo_test

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/clusters"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
)

func tenantQueue(n int) countersign.Scope {
	return countersign.Namespace{EventStore: "shop", Name: fmt.Sprint("tenant ", n)}.Scope()
}

// recordMany records so many jobs of a kind, which it registers. edit changes each record.
func recordMany(t *testing.T, s *mongo.Store, scope countersign.Scope, kind string, n int, edit func(*occurrence.Record)) {
	t.Helper()
	register := trigger.RegisterTriggers{EventStore: scope.EventStore, Triggers: []trigger.Trigger{{ID: kind, Schema: []byte("true")}}}
	require.NoError(t, errorOf(s.RegisterTriggers(t.Context(), register)))
	req := occurrence.RecordOccurrences{Scope: scope, Records: make([]occurrence.Record, n)}
	for i := range req.Records {
		req.Records[i] = occurrence.Record{Trigger: kind, IdempotencyID: bson.NewObjectID().Hex(), Payload: []byte("1")}
		if edit != nil {
			edit(&req.Records[i])
		}
	}
	require.NoError(t, errorOf(s.RecordOccurrences(t.Context(), req)))
}

// bench/README.md lists these numbers.
func TestRoundTripsOfAJobDoNotGrowWithKindsAndTenants(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	var seen commands
	s := made(t, withoutNotices, seen.monitor)
	for n := range 30 {
		recordMany(t, s, tenantQueue(n%3), fmt.Sprint("other ", n/3), 1, func(r *occurrence.Record) { r.Delay = time.Hour })
	}
	var record, claim, complete []string
	for range warmUps + 1 {
		record = seen.ofUsual(t, func() {
			require.NoError(t, errorOf(shipping.Record(t.Context(), s, 1, &occurrence.RecordOptions{Scope: tenantQueue(0)})))
		})
		var claimed []occurrence.Claimed
		before := len(seen.names())
		claimed, err := s.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{
			Scope: countersign.Scope{EventStore: "shop"}, Worker: "w", Max: 32, Wait: time.Second, Definitions: map[string]occurrence.Definition{"ship": {}},
		})
		require.NoError(t, err)
		if names := seen.names()[before:]; claim == nil || len(names) < len(claim) { // some claims do work in the background
			claim = names
		}
		complete = seen.ofUsual(t, func() {
			require.NoError(t, errorOf(s.CompleteOccurrence(t.Context(), occurrence.CompleteOccurrence{Scope: claimed[0].Scope, Lease: claimed[0].Lease})))
		})
	}
	assert.LessOrEqual(t, len(record), 3, record)
	assert.LessOrEqual(t, len(claim), 6, claim)
	assert.LessOrEqual(t, len(complete), 3, complete)
}

// recordInKinds records so many jobs of each of some kinds in the first tenant's queue, and returns their definitions.
func recordInKinds(t *testing.T, s *mongo.Store, kinds, each int, delay time.Duration) map[string]occurrence.Definition {
	t.Helper()
	definitions := map[string]occurrence.Definition{}
	for n := range kinds {
		kind := fmt.Sprint("kind ", n)
		recordMany(t, s, tenantQueue(0), kind, each, func(r *occurrence.Record) { r.Delay = delay })
		definitions[kind] = occurrence.Definition{}
	}
	return definitions
}

// The server plans each query and each part of a union by itself, so their number decides what a poll costs it.
func TestPollOfManyKindsHasFewQueries(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	var seen commands
	s := made(t, withoutNotices, seen.monitor)
	for _, tt := range []struct{ delayedJobs, maxCommands, maxQueries int }{{1, 2, 3}, {20, 8, 36}} {
		recordInKinds(t, s, 24, tt.delayedJobs, time.Hour)
		backendtest.Await(t, "a cheap poll, without maintenance", func() bool {
			before := len(seen.names())
			require.NoError(t, errorOf(s.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: tenantQueue(0), Worker: "w"})))
			seen.mu.Lock()
			defer seen.mu.Unlock()
			queries := 0
			for _, command := range seen.all[before:] {
				queries += 1 + bytes.Count(command, []byte("$unionWith"))
			}
			return len(seen.all)-before <= tt.maxCommands && queries <= tt.maxQueries
		})
	}
}

// The pod checks the length of each pipeline.
func TestClaimOfManyKindsStaysWithinFiftyStages(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	const kinds = 60
	p := newPod(t, server(t), podOptions(t))
	for _, hasRivals := range []bool{false, true} {
		req := occurrence.ClaimOccurrences{Scope: tenantQueue(0), Worker: "w", Max: kinds, Wait: time.Second}
		req.Definitions = recordInKinds(t, p.Store, kinds, 1, 0)
		for kind := range req.Definitions {
			req.Definitions[kind] = occurrence.Definition{LiveLeases: occurrence.Unlimited}
		}
		taken := 0
		backendtest.Await(t, "all jobs", func() bool {
			mongo.SetRivals(p.Store, hasRivals)
			claimed, err := p.ClaimOccurrences(t.Context(), req)
			require.NoError(t, err)
			taken += len(claimed)
			return taken == kinds
		})
	}
}

// Together, the jobs are larger than the document in which a transaction gathers its rows.
func TestLargestJobsAreReadInATransaction(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	s := made(t, withoutNotices, nil)
	const jobs = 20
	payload := []byte(`"` + strings.Repeat("x", occurrence.MaxPayloadBytes-2) + `"`)
	for range 2 {
		recordMany(t, s, tenantQueue(0), "large", jobs/2, func(r *occurrence.Record) { r.Payload = payload })
	}
	runs := 0
	require.NoError(t, s.InTx(t.Context(), func(ctx context.Context, tx *mongo.Tx) error {
		runs++
		claimed, err := tx.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: tenantQueue(0), Worker: "w", Max: jobs, Definitions: map[string]occurrence.Definition{"large": {}}})
		assert.Len(t, claimed, jobs)
		for _, job := range claimed {
			assert.Len(t, job.Payload, len(payload))
		}
		return err
	}))
	assert.Equal(t, 1, runs)
}

// examinedByClaims returns how many index entries and documents some nodes read while a store claims and completes a few jobs of
// small and large queues. The server has made its first plans when all were small.
func examinedByClaims(t *testing.T, s *mongo.Store, examined func() int64) int64 {
	t.Helper()
	work := func() {
		for n := range 2 {
			recordMany(t, s, tenantQueue(n), "mine", 2, nil)
			claimed, err := s.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: tenantQueue(n), Worker: "w", Triggers: []string{"mine"}, Wait: time.Second})
			require.NoError(t, err)
			require.NoError(t, errorOf(s.CompleteOccurrence(t.Context(), occurrence.CompleteOccurrence{Scope: claimed[0].Scope, Lease: claimed[0].Lease})))
		}
	}
	for range 4 {
		work()
	}
	for range backlogOfPlans / occurrence.MaxRecords {
		recordMany(t, s, tenantQueue(0), "another", occurrence.MaxRecords, nil)
	}
	before := examined()
	for range 4 {
		work()
	}
	return examined() - before
}

const backlogOfPlans = 5_000

// scannedOn returns the number of index entries and documents that a server has read so far.
func scannedOn(status bson.Raw) int64 {
	return status.Lookup("metrics", "queryExecutor", "scanned").AsInt64() + status.Lookup("metrics", "queryExecutor", "scannedObjects").AsInt64()
}

// The parts of a union take no hint. This test is not parallel, because the counters are the server's.
func TestUnitedReadsUseTheirIndexes(t *testing.T) {
	tier.Slow(t)
	s := made(t, withoutNotices, nil)
	assert.Less(t, examinedByClaims(t, s, func() int64 {
		status, err := s.Client().Database("admin").RunCommand(t.Context(), bson.M{"serverStatus": 1}).Raw()
		require.NoError(t, err)
		return scannedOn(status)
	}), int64(backlogOfPlans))
}

func TestClusterUnitedReadsUseTheirIndexesOnShards(t *testing.T) {
	tier.Thorough(t)
	cluster := clusters.StartSharded(t)
	d := databasesOn(t, cluster.URI())
	d.isSharded = true
	s, err := mongo.Open(t.Context(), d.uri, &mongo.Options{Database: d.take(t), BusyTimeout: patience})
	require.NoError(t, err)
	defer func() { assert.NoError(t, s.Close()) }()
	assert.Less(t, examinedByClaims(t, s, func() (all int64) {
		for _, set := range cluster.Sets {
			all += scannedOn(set.Primary.Run("serverStatus", 1, nil))
		}
		return all
	}), int64(backlogOfPlans))
}
