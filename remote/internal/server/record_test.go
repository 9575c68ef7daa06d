package server

import (
	"crypto/rand"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/adapter"
	"github.com/countersign/countersign/occurrence"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/store"
)

func countJobs(t *testing.T, db occurrence.Operations) int {
	page, err := db.ListOccurrences(t.Context(), occurrence.ListOccurrences{Limit: occurrence.MaxPageLimit})
	require.NoError(t, err)
	return len(page.Occurrences)
}

func TestBatchIsAllOrNothingUnlessItAllowsAPart(t *testing.T) {
	refused := map[string]*pb.Record{
		"id_conflict":     {Trigger: "mail", IdempotencyId: "old", Payload: "2"},
		"unknown_trigger": {Trigger: "fax", IdempotencyId: "x", Payload: "1"},
		"payload_invalid": {Trigger: "mail", IdempotencyId: "x", Payload: "{"},
		"malformed":       {Trigger: "mail:give-up", IdempotencyId: "x", Payload: "1"},
	}
	inBubbles(t, func(t *testing.T, p protocol) {
		for name, record := range refused {
			db := newStore(t)
			c := serve(t, db).admin(p)
			addJob(t, db, home, "old")
			good := func(id string) *pb.Record { return &pb.Record{Trigger: "mail", IdempotencyId: id, Payload: "1"} }
			req := &pb.RecordOccurrencesRequest{Records: []*pb.Record{good("a"), record, good("b"), {Trigger: "mail"}}}
			_, err := c.RecordOccurrences(t.Context(), req)
			requireError(t, "refused "+name, err)
			assert.Equal(t, 1, countJobs(t, db))

			req.AllowPartial = true
			res, err := c.RecordOccurrences(t.Context(), req)
			require.NoError(t, err)
			assert.Equal(t, name, res.GetResults()[1].GetError().GetType())
			assert.Equal(t, occurrence.ID(home, "mail", "b"), res.GetResults()[2].GetId())
			assert.Equal(t, 3, countJobs(t, db))

			res, err = c.RecordOccurrences(t.Context(), &pb.RecordOccurrencesRequest{Records: []*pb.Record{good("a"), good("c")}})
			require.NoError(t, err)
			assert.True(t, res.GetResults()[0].GetAlreadyRecorded())
			assert.Equal(t, 4, countJobs(t, db))
		}
	})
}

func TestTraceTravelsInBothDirections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const parent, state = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01", "vendor=1"
		c := serve(t, newStore(t)).admin(overJSON)
		c.post("RecordOccurrence", `{"trigger": "mail", "idempotencyId": "1", "payload": {"a":  1}}`, "traceparent", parent, "tracestate", state)
		job := c.claimOne(home, "w")
		assert.Equal(t, `{"a":  1}`, job.GetPayload())
		assert.Equal(t, parent, job.GetTraceparent())
		assert.Equal(t, state, job.GetTracestate())
		require.NoError(t, c.try("CompleteOccurrence", &pb.CompleteOccurrenceRequest{Lease: job.GetLease()}))

		records := `"records": [{"trigger": "mail", "idempotencyId": "2", "payload": {}}, {"trigger": "mail", "idempotencyId": "3", "payload": {}}]`
		c.post("RecordOccurrences", `{`+records+`, "trace": "own format", "cause": "job/1"}`, "traceparent", parent)
		job = c.claimOne(home, "w")
		assert.Equal(t, "own format", job.GetTrace())
		assert.Equal(t, "job/1", job.GetCause())

		requireError(t, "refused limit", c.try("RecordOccurrences", &pb.RecordOccurrencesRequest{Trace: strings.Repeat("t", countersign.MaxTraceBytes+1)}))
		requireError(t, "refused limit", c.try("RecordOccurrences", &pb.RecordOccurrencesRequest{Cause: strings.Repeat("c", maxCauseBytes+1)}))
		requireError(t, "refused malformed", c.try("RecordOccurrences", &pb.RecordOccurrencesRequest{Cause: "\x00"}))
	})
}

func TestRetentionDeletesJobsWithRandomIDs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		c := serve(t, db).admin(overJSON)
		req := &pb.RecordOccurrencesRequest{}
		for _, isRandom := range []bool{true, false, true} {
			req.Records = append(req.Records, &pb.Record{Trigger: "mail", IdempotencyId: rand.Text(), Payload: "1", IdIsRandom: isRandom})
		}
		require.NoError(t, c.try("RecordOccurrences", req))
		require.NoError(t, c.try("RecordOccurrences", req), "after a lost reply")
		require.Equal(t, 3, countJobs(t, db))
		for range req.GetRecords() {
			require.NoError(t, c.try("CompleteOccurrence", &pb.CompleteOccurrenceRequest{Lease: c.claimOne(home, "w").GetLease()}))
		}
		pass(30 * 24 * time.Hour)
		_, err := db.PruneOccurrences(t.Context(), occurrence.PruneOccurrences{State: occurrence.Completed, Age: time.Hour})
		require.NoError(t, err)
		assert.Equal(t, 1, countJobs(t, db))
	})
}

func TestMalformedRequestIsRefusedAlthoughItsEffectHasAReceipt(t *testing.T) {
	inBubbles(t, func(t *testing.T, p protocol) {
		c := serve(t, newStore(t)).admin(p)
		effect := &pb.EffectReceipt{Occurrence: "1", Effect: "sent"}
		require.NoError(t, c.try("RecordEffectReceipt", &pb.RecordEffectReceiptRequest{EffectReceipt: effect}))
		res, err := c.AppendEvents(t.Context(), &pb.AppendEventsRequest{EffectReceipt: effect})
		require.NoError(t, err)
		assert.True(t, res.GetAlreadyRecorded())

		for _, event := range []*pb.Event{{Type: "sent", Content: "{}"}, {Type: "sent", Source: "a", Content: "{"}} {
			requireError(t, "refused malformed", c.try("AppendEvents", &pb.AppendEventsRequest{EffectReceipt: effect, Events: []*pb.Event{event}}))
		}
		effect.Response = "{"
		requireError(t, "refused malformed", c.try("RecordEffectReceipt", &pb.RecordEffectReceiptRequest{EffectReceipt: effect}))
	})
}

func TestCapabilitiesFollowTheStore(t *testing.T) {
	type narrow struct{ Store }
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		all := []string{"occurrences", "operations", "attendance", "recovery", "attended-claims", "events", "effect-receipts", "limits", "limit-configuration", "schedules", "flows"}
		ofBackend := []string{"occurrences", "operations", "events", "effect-receipts", "limits", "schedules", "flows"}
		for i, c := range []struct {
			db              Store
			want            []string
			hasTransactions bool
		}{
			{db, all, true},
			{store.Wrap(db), all, true},
			{adapter.Of(db), ofBackend, false},
			{narrow{adapter.Of(db)}, []string{"occurrences", "limits", "flows"}, false},
			{narrow{struct{ Store }{}}, []string{"occurrences", "limits", "flows"}, false},
		} {
			admin := serve(t, c.db).admin(overJSON)
			offered, err := admin.ReadCapabilities(t.Context(), &pb.ReadCapabilitiesRequest{})
			require.NoError(t, err)
			assert.Equal(t, c.want, offered.GetCapabilities(), "case %d", i)
			err = admin.try("RecordOccurrences", samples(home)["RecordOccurrences"])
			assert.Equal(t, c.hasTransactions, detailOf(err).GetType() != "unsupported", "case %d: %v", i, err)
		}

		admin := serve(t, struct{ Store }{}).admin(overJSON)
		for name, capability := range map[string]string{
			"Attend": "attendance", "ListLeases": "recovery", "ObserveOccurrences": "operations", "RetryQuarantinedOccurrence": "operations", "CancelOccurrence": "operations",
			"RegisterEventTypes": "events", "AppendEvents": "events", "ReadEvents": "events",
			"RecordEffectReceipt": "effect-receipts", "GetEffectReceipt": "effect-receipts", "ListReceipts": "effect-receipts",
			"ConfigureLimitKey": "limit-configuration", "SetSchedule": "schedules", "RemoveSchedule": "schedules",
		} {
			assert.Equal(t, capability, requireError(t, "refused unsupported", admin.try(name, samples(home)[name])).GetUnsupported().GetCapability())
		}

		withoutReceipts := serve(t, struct {
			Store
			eventStore
		}{adapter.Of(db), adapter.Of(db)}).admin(overJSON)
		req := &pb.AppendEventsRequest{EffectReceipt: &pb.EffectReceipt{Occurrence: "1", Effect: "sent"}}
		requireError(t, "refused unsupported", withoutReceipts.try("AppendEvents", req))
	})
}

func TestCallerLearnsWhoItIs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := serveNothing(t).as(overJSON, Caller{Name: "billing", Scopes: []countersign.Scope{{}, neighbour}, Rights: anyOf(Work, "typo", Record)})
		res, err := c.ReadCapabilities(t.Context(), &pb.ReadCapabilitiesRequest{})
		require.NoError(t, err)
		assert.Equal(t, "billing", res.GetCaller())
		assert.Equal(t, []string{"record", "work"}, res.GetRights())
		require.Len(t, res.GetScopes(), 1)
		assert.Equal(t, "neighbour", res.GetScopes()[0].GetNamespace())
	})
}
