package server

import (
	"context"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/occurrence"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/wire"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
)

func provider(concurrency int32) *pb.LimitDefinition {
	return &pb.LimitDefinition{Name: "provider", Concurrency: concurrency}
}

func endpoint(concurrency int32) *pb.LimitDefinition {
	return &pb.LimitDefinition{Name: "endpoint", Concurrency: concurrency, PerKey: true}
}

// claimOf returns a claim that says nothing about named limits. Only these can hold it back.
func claimOf(scope countersign.Scope, worker string) *pb.ClaimOccurrencesRequest {
	return &pb.ClaimOccurrencesRequest{
		Scope: wire.EncodeScope(scope), Worker: worker, Max: 1_000, Lease: durationpb.New(10 * time.Minute),
		Definitions: map[string]*pb.Definition{"mail": {Concurrency: 1_000}},
	}
}

// claimWith is claimOf with the limits of the trigger "mail".
func claimWith(scope countersign.Scope, worker string, limits ...*pb.LimitDefinition) *pb.ClaimOccurrencesRequest {
	req := claimOf(scope, worker)
	req.Limits = map[string]*pb.LimitList{"mail": {Items: limits}}
	return req
}

func (c *client) claim(req *pb.ClaimOccurrencesRequest) []*pb.Claimed {
	c.t.Helper()
	res, err := c.ClaimOccurrences(c.t.Context(), req)
	require.NoError(c.t, err)
	return res.GetJobs()
}

// await sends a claim that waits for a minute.
func (c *client) await(req *pb.ClaimOccurrencesRequest) *feed[pb.ClaimOccurrencesResponse] {
	req.Wait = durationpb.New(time.Minute)
	return follow(c.t, func(ctx context.Context) func() (*pb.ClaimOccurrencesResponse, error) {
		res, err := c.ClaimOccurrences(ctx, req)
		return func() (*pb.ClaimOccurrencesResponse, error) {
			defer func() { err = io.EOF }()
			return res, err
		}
	})
}

func jobsOf(claims ...*feed[pb.ClaimOccurrencesResponse]) (jobs []*pb.Claimed) {
	for _, claim := range claims {
		for _, res := range claim.all() {
			jobs = append(jobs, res.GetJobs()...)
		}
	}
	return jobs
}

func keysOf(jobs []*pb.Claimed) (keys []string) {
	for _, job := range jobs {
		keys = append(keys, job.GetLimitKey())
	}
	return keys
}

// addKeyedJobs records a job for each key, of which the empty one is none.
func addKeyedJobs(t *testing.T, db occurrence.Queue, scope countersign.Scope, keys ...string) {
	for i, key := range keys {
		addRecord(t.Context(), t, db, scope, occurrence.Record{Trigger: "mail", IdempotencyID: fmt.Sprint(i), Payload: []byte("{}"), LimitKey: key})
	}
}

func throttle(job *pb.Claimed, limit string, delay time.Duration) *pb.ReleaseOccurrenceRequest {
	return &pb.ReleaseOccurrenceRequest{Lease: job.GetLease(), Throttles: limit, Delay: durationpb.New(delay)}
}

func TestLimitPerKeyWorksWithPlainJSON(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := serve(t, newStore(t)).admin(overJSON)
		for i, key := range []string{"a", "a", "a", "b", "b"} {
			res, body := c.post("RecordOccurrence", fmt.Sprintf(`{"trigger": "mail", "idempotencyId": "%d", "payload": {}, "limitKey": %q}`, i, key))
			require.Equal(t, 200, res.StatusCode, body)
		}
		_, body := c.post("ConfigureLimitKey", `{"limit": "endpoint", "key": "a", "concurrency": 2}`)
		assert.JSONEq(t, `{"key": "a"}`, body)
		_, body = c.post("ClaimOccurrences", `{"worker": "w", "max": 10, "definitions": {"mail": {}},
			"limits": {"mail": {"items": [{"name": "endpoint", "concurrency": 1, "perKey": true}]}}}`)
		assert.Equal(t, 2, strings.Count(body, `"limitKey":"a"`), body)
		assert.Equal(t, 1, strings.Count(body, `"limitKey":"b"`), body)
		_, body = c.post("GetOccurrence", `{"trigger": "mail", "idempotencyId": "4"}`)
		assert.Contains(t, body, `"limitKey":"b"`)
	})
}

func TestBadLimitsAreRefusedBeforeTheStoreIsAsked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := serveNothing(t).admin(overGRPC)
		lease := samples(home)["ReleaseOccurrence"].(*pb.ReleaseOccurrenceRequest).GetLease()
		for _, refused := range []struct {
			name string
			req  proto.Message
		}{
			{"ClaimOccurrences", claimWith(home, "w", provider(0))},
			{"ClaimOccurrences", claimWith(home, "w", provider(-1))},
			{"ClaimOccurrences", claimWith(home, "w", provider(1), provider(1))},
			{"ClaimOccurrences", claimWith(home, "w", &pb.LimitDefinition{Concurrency: 1})},
			{"ClaimOccurrences", claimWith(home, "w", &pb.LimitDefinition{Name: "n", RateLimit: &pb.RateLimit{Count: 1}})},
			{"ReleaseOccurrence", &pb.ReleaseOccurrenceRequest{Lease: lease, Throttles: "provider"}},
			{"ConfigureLimitKey", &pb.ConfigureLimitKeyRequest{Limit: "endpoint", Concurrency: 1}},
			{"ConfigureLimitKey", &pb.ConfigureLimitKeyRequest{Limit: "endpoint", Key: "a", Concurrency: -1}},
		} {
			assert.Equal(t, "malformed", detailOf(c.try(refused.name, refused.req)).GetType(), "%s %v", refused.name, refused.req)
		}
	})
}

func TestTenantIsBoundByLimitsAndChangesNone(t *testing.T) {
	for _, wait := range []time.Duration{0, time.Second} {
		synctest.Test(t, func(t *testing.T) {
			db := newStore(t)
			s := serve(t, contextReplacingStore{store.Wrap(db)})
			admin, tenant := s.admin(overGRPC), s.tenant(overGRPC, home)
			requireDenied := func(limit *pb.LimitDefinition) {
				t.Helper()
				req := claimWith(home, "new", limit)
				req.Wait = durationpb.New(wait)
				detail := requireError(t, "refused denied", tenant.try("ClaimOccurrences", req))
				assert.Equal(t, limit.GetName(), detail.GetDenied().GetLimit())
				assert.Equal(t, whole, wire.DecodeScope(detail.GetDenied().GetScope()))
			}
			addKeyedJobs(t, db, home, "", "", "", "")
			requireDenied(provider(2))

			// The caller's scopes count, and not that of the request.
			addJob(t, db, neighbour, "1")
			require.Len(t, admin.claim(claimWith(neighbour, "admin", provider(2))), 1)
			require.Len(t, tenant.claim(claimWith(home, "same", provider(2))), 1)

			pass(2 * time.Minute) // nobody confirms the limit, so that of another worker would hold
			requireDenied(endpoint(9))
			for _, req := range []*pb.ClaimOccurrencesRequest{claimWith(home, "more", provider(9)), claimWith(home, "none"), claimOf(home, "older")} {
				req.Wait = durationpb.New(wait)
				assert.Empty(t, tenant.claim(req), req.GetWorker())
			}
			assert.Empty(t, admin.claim(claimOf(whole, "older")))
			assert.Len(t, admin.claim(claimWith(home, "removes")), 3)
			assert.Empty(t, s.journal.String())
		})
	}
}

func TestTenantDoesNotMakeAnotherWorkerLookNew(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		s := serve(t, db)
		admin := s.admin(overGRPC)
		admin.claim(claimWith(home, "old", provider(9)))
		admin.claim(claimWith(home, "new", provider(1)))
		s.tenant(overGRPC, home).claim(claimWith(home, "old", provider(5)))
		addKeyedJobs(t, db, home, "", "")
		assert.Len(t, admin.claim(claimWith(home, "old", provider(9))), 1)
	})
}

func TestTenantCanPauseAKeyButNoWholeLimit(t *testing.T) {
	inBubbles(t, func(t *testing.T, p protocol) {
		db := newStore(t)
		s := serve(t, db)
		admin, tenant := s.admin(p), s.tenant(p, home)
		defining := claimWith(whole, "admin", provider(9), endpoint(1))
		defining.Limits["fax"] = &pb.LimitList{Items: []*pb.LimitDefinition{{Name: "line", Concurrency: 1, PerKey: true}}}
		admin.claim(defining)
		addKeyedJobs(t, db, home, "a", "a")
		job := tenant.claim(claimOf(home, "w"))[0]

		for _, limit := range []string{"provider", "line"} {
			detail := requireError(t, "refused denied", tenant.try("ReleaseOccurrence", throttle(job, limit, time.Hour)))
			assert.Equal(t, limit, detail.GetDenied().GetLimit())
		}
		require.NoError(t, tenant.try("ReleaseOccurrence", throttle(job, "endpoint", 30*time.Second)))
		addKeyedJobs(t, db, neighbour, "b", "b")
		others := admin.claim(claimOf(whole, "w"))
		require.Equal(t, []string{"b"}, keysOf(others))

		require.NoError(t, admin.try("ReleaseOccurrence", throttle(others[0], "provider", 45*time.Second)))
		waiting := admin.await(claimOf(whole, "w"))
		pass(44 * time.Second)
		assert.Empty(t, jobsOf(waiting))
		pass(2 * time.Second)
		assert.ElementsMatch(t, []string{"a", "b"}, keysOf(jobsOf(waiting)))
	})
}

func TestWaitingClaimsGetOnePlaceAfterAnother(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		c := serve(t, db).admin(overGRPC)
		addKeyedJobs(t, db, home, "a", "a", "a", "a", "a", "a")
		held := c.claim(claimWith(home, "first", endpoint(1)))
		require.Len(t, held, 1)
		var line []*feed[pb.ClaimOccurrencesResponse]
		for i := range 2 {
			line = append(line, c.await(claimWith(home, fmt.Sprint("new", i), endpoint(1))), c.await(claimOf(home, fmt.Sprint("older", i))))
		}
		done := map[string]bool{}
		for n := range len(line) {
			require.Len(t, jobsOf(line...), n)
			for _, job := range append(held, jobsOf(line...)...) {
				if !done[job.GetId()] {
					done[job.GetId()] = true
					require.NoError(t, c.try("CompleteOccurrence", &pb.CompleteOccurrenceRequest{Lease: job.GetLease()}))
				}
			}
			pass(50 * time.Millisecond)
		}
		assert.Len(t, jobsOf(line...), len(line))
	})
}

func TestClaimBehindOthersStillDefinesOrIsDenied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		s := serve(t, db)
		admin, tenant := s.admin(overGRPC), s.tenant(overGRPC, home)
		addKeyedJobs(t, db, home, "", "", "", "")
		require.Len(t, admin.claim(claimWith(home, "first", provider(1))), 1)

		// These ask for the same as the claims that come next, so they could share their polls.
		raising, removing := tenant.await(claimWith(home, "t1", provider(2))), tenant.await(claimWith(home, "t2"))
		requireError(t, "refused denied", tenant.await(claimWith(home, "t3", endpoint(1))).failure())
		pass(time.Second)
		require.Empty(t, jobsOf(raising, removing))

		raised := admin.await(claimWith(home, "second", provider(2)))
		pass(time.Second)
		require.Len(t, jobsOf(raising, removing, raised), 1)
		removed := admin.await(claimWith(home, "third"))
		pass(time.Second)
		assert.Len(t, jobsOf(raising, removing, raised, removed), 3)
	})
}

func TestDisconnectFreesThePlaceAndVoidsItsLease(t *testing.T) {
	inBubbles(t, func(t *testing.T, p protocol) {
		db := newStore(t)
		s := serve(t, db)
		admin := s.admin(p)
		addJob(t, db, home, "1")
		addJob(t, db, neighbour, "1")
		stream := admin.attend(home, "w")
		held := admin.claim(claimWith(home, "w", provider(1)))
		require.Len(t, held, 1)
		waiting := serve(t, db).tenant(p, neighbour).await(claimOf(neighbour, "other"))

		stream.stop()
		pass(4 * time.Second)
		require.Empty(t, jobsOf(waiting))
		pass(2 * time.Second)
		require.Len(t, jobsOf(waiting), 1)
		requireError(t, "refused lease_lost", admin.try("RenewOccurrenceLease", &pb.RenewOccurrenceLeaseRequest{Lease: held[0].GetLease()}))
		assert.Empty(t, admin.claim(claimOf(home, "again")))
	})
}

func TestJobsThatDoNotFitTheResponseUseNoLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		c := serve(t, db).admin(overGRPC)
		addLargeJobs(t, db, home, 5)
		limit := provider(3)
		limit.RateLimit = &pb.RateLimit{Count: 3, Period: durationpb.New(time.Hour), Burst: 3}
		for _, want := range []int{2, 1, 0} {
			assert.Equal(t, want, len(c.claim(claimWith(home, "w", limit))))
		}
	})
}

func TestLimitKeysCountForTheSizeOfAResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		record := occurrence.Record{Trigger: "mail", Payload: []byte(jsonText(20_000)), LimitKey: strings.Repeat(`"`, 512)}
		for i := range 150 {
			record.IdempotencyID = fmt.Sprint(i)
			addRecord(t.Context(), t, db, home, record)
		}
		res, body := serve(t, db).admin(overJSON).post("ClaimOccurrences", `{"worker": "w", "max": 150, "definitions": {"mail": {"concurrency": 150}}}`)
		require.Equal(t, 200, res.StatusCode)
		assert.InDelta(t, jobhost.RemoteClaimBytes-100_000, len(body), 100_000)
	})
}

// Only a notice can end the wait this early. Package conformance has two servers that share nothing but the database.
func TestPlaceThatIsFreedAtOneServerWakesAClaimAtAnother(t *testing.T) {
	for name, settlement := range map[string]func(lease string) proto.Message{
		"CompleteOccurrence":  func(lease string) proto.Message { return &pb.CompleteOccurrenceRequest{Lease: lease} },
		"CompleteOccurrences": func(lease string) proto.Message { return &pb.CompleteOccurrencesRequest{Leases: []string{lease}} },
		"FailOccurrence":      func(lease string) proto.Message { return &pb.FailOccurrenceRequest{Lease: lease, Never: true} },
		"ReleaseOccurrence": func(lease string) proto.Message {
			return &pb.ReleaseOccurrenceRequest{Lease: lease, Delay: durationpb.New(time.Hour)}
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			medium := memory.NewMedium()
			connect := func() *client {
				db := memory.OpenWith(medium, nil)
				t.Cleanup(func() { db.Close() })
				return serve(t, db).admin(overGRPC)
			}
			first, second := connect(), connect()
			require.NoError(t, first.try("RegisterTriggers", samples(home)["RegisterTriggers"]))
			for _, scope := range []countersign.Scope{home, neighbour} {
				require.NoError(t, first.try("RecordOccurrence", samples(scope)["RecordOccurrence"]))
			}
			held := first.claim(claimWith(home, "first", provider(1)))
			waiting := second.await(claimOf(neighbour, "second"))
			pass(5*time.Second + 100*time.Millisecond)
			require.Empty(t, jobsOf(waiting))
			require.NoError(t, first.try(name, settlement(held[0].GetLease())))
			pass(50 * time.Millisecond)
			assert.Len(t, jobsOf(waiting), 1, name)
		})
	}
}
