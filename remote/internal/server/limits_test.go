package server

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/wire"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/trigger"
)

func addLargeJobs(t *testing.T, db occurrence.Queue, scope countersign.Scope, n int) {
	payload := []byte(jsonText(occurrence.MaxPayloadBytes))
	for i := range n {
		addRecord(t.Context(), t, db, scope, occurrence.Record{Trigger: "mail", IdempotencyID: fmt.Sprint("large ", i), Payload: payload})
	}
}

func TestLargeRequestIsRefusedWithoutBeingReadToItsEnd(t *testing.T) {
	var packed bytes.Buffer
	packer, err := gzip.NewWriterLevel(&packed, gzip.BestSpeed)
	require.NoError(t, err)
	_, err = io.CopyN(packer, zeros{}, wire.MaxRequestBytes+1)
	require.NoError(t, err)
	require.NoError(t, packer.Close())
	envelope := binary.BigEndian.AppendUint32([]byte{0}, 1<<30)

	synctest.Test(t, func(t *testing.T) {
		s := serveNothing(t)
		s.admin(overJSON)
		for name, c := range map[string]struct {
			contentType, encoding string
			begin                 []byte
			rest                  int64
		}{
			"of unknown length": {"application/json", "", nil, 1 << 30},
			"in an envelope":    {"application/grpc-web", "", envelope, 1 << 30},
			"compressed":        {"application/json", "gzip", packed.Bytes(), 0},
		} {
			rest := &io.LimitedReader{R: zeros{}, N: c.rest}
			r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, Path+"AppendEvents", io.MultiReader(bytes.NewReader(c.begin), rest))
			r.Header = http.Header{"Authorization": {"admin"}, "Content-Type": {c.contentType}, "Content-Encoding": {c.encoding}}
			w := httptest.NewRecorder()
			s.ServeHTTP(w, r)
			assert.Equal(t, "limit", w.Header().Get("Countersign-Type"), "%s: %s", name, w.Body)
			assert.Less(t, c.rest-rest.N, int64(33<<20), name)
		}
	})
}

// escaped returns JSON text of about this size, which doubles when it is put into a JSON string.
func escaped(size int) string { return `"` + strings.Repeat(`\\`, size/2-1) + `"` }

func TestLargestRequestsFitAsJSON(t *testing.T) {
	name := strings.Repeat("n", countersign.MaxIdentityBytes)
	batch := &pb.RecordOccurrencesRequest{Cause: strings.Repeat("c", maxCauseBytes)}
	record := &pb.Record{Trigger: name, IdempotencyId: name, OrderKey: name, UniqueKey: name, Payload: escaped((12 << 20) / occurrence.MaxRecords)}
	batch.Records = slices.Repeat([]*pb.Record{record}, occurrence.MaxRecords)

	event := &pb.Event{Type: "t", Source: "s", Tags: slices.Repeat([]*pb.Tag{{Name: "n", Value: "v"}}, eventlog.MaxTags)}
	event.Content = escaped(eventlog.MaxBatchBytes/eventlog.MaxEvents - 2 - 2*eventlog.MaxTags)
	scope := &pb.ConcurrencyScope{Label: name, Source: name, SourceType: name, StreamType: name, StreamId: name, EventTypes: slices.Repeat([]string{name}, 100)}
	appended := &pb.AppendEventsRequest{
		Events:            slices.Repeat([]*pb.Event{event}, eventlog.MaxEvents),
		ConcurrencyScopes: slices.Repeat([]*pb.ConcurrencyScope{scope}, eventlog.MaxScopes),
		EffectReceipt:     &pb.EffectReceipt{Occurrence: name, Effect: name, Response: escaped(receipt.MaxResponseBytes)},
	}
	for _, m := range []proto.Message{batch, appended} {
		text, err := protojson.Marshal(m)
		require.NoError(t, err)
		assert.Greater(t, len(text), 24<<20)
		assert.Less(t, len(text), wire.MaxRequestBytes)
	}
}

func TestLargestAppendIsStoredAndReadInPages(t *testing.T) {
	inBubbles(t, func(t *testing.T, p protocol) {
		c := serve(t, newStore(t)).admin(p)
		require.NoError(t, c.try("RegisterEventTypes", samples(home)["RegisterEventTypes"]))
		req := &pb.AppendEventsRequest{}
		for _, mebibytes := range []int{1, 1, 1, 4, 4, 1} {
			req.Events = append(req.Events, &pb.Event{Type: "sent", Source: "a", Content: jsonText(mebibytes<<20 - len("senta"))})
		}
		require.NoError(t, c.try("AppendEvents", req))
		req.Events = append(req.Events, &pb.Event{Type: "sent", Source: "a", Content: "1"})
		requireError(t, "refused limit", c.try("AppendEvents", req))

		var pages [][]uint64
		for page := (&pb.ReadEventsResponse{}); !page.GetEnd(); {
			var err error
			page, err = c.ReadEvents(t.Context(), &pb.ReadEventsRequest{Start: page.GetNext()})
			require.NoError(t, err)
			var numbers []uint64
			for _, event := range page.GetEvents() {
				numbers = append(numbers, event.GetNumber())
			}
			pages = append(pages, numbers)
		}
		assert.Equal(t, [][]uint64{{0, 1}, {2}, {3}, {4}, {5}}, pages)
	})
}

func TestLongListsAreRefused(t *testing.T) {
	many := make([]string, 1001)
	definitions := map[string]*pb.Definition{}
	for i := range many {
		many[i] = fmt.Sprint("t", i)
		definitions[many[i]] = &pb.Definition{}
	}
	inBubbles(t, func(t *testing.T, p protocol) {
		c := serveNothing(t).admin(p)
		for _, req := range []*pb.ClaimOccurrencesRequest{{Triggers: many}, {Definitions: definitions}, {Max: 1001}} {
			req.Worker = "w"
			requireError(t, "refused limit", c.try("ClaimOccurrences", req))
		}
		requireError(t, "refused limit", c.try("CompleteOccurrences", &pb.CompleteOccurrencesRequest{Leases: many}))
		requireError(t, "refused limit", c.try("ListReceipts", &pb.ListReceiptsRequest{Occurrences: many}))
		requireError(t, "refused limit", c.try("RecordOccurrences", &pb.RecordOccurrencesRequest{Records: slices.Repeat([]*pb.Record{{}}, 1001)}))
		requireError(t, "refused limit", c.try("Attend", &pb.AttendRequest{Worker: strings.Repeat("w", 513)}))
		requireError(t, "refused malformed", c.try("ObserveOccurrences", &pb.ObserveOccurrencesRequest{Limit: 10_001}))
	})
}

// A contextReplacingStore claims with a new context.
type contextReplacingStore struct{ store.Wrapper }

func (s contextReplacingStore) ClaimOccurrences(_ context.Context, req occurrence.ClaimOccurrences) ([]occurrence.Claimed, error) {
	return s.Wrapper.ClaimOccurrences(context.Background(), req)
}

func TestClaimKeepsItsLimitBehindAWrapperWithANewContext(t *testing.T) {
	for _, wait := range []time.Duration{0, time.Second} {
		synctest.Test(t, func(t *testing.T) {
			db := contextReplacingStore{store.Wrap(newStore(t))}
			addLargeJobs(t, db, home, 6)
			req := &pb.ClaimOccurrencesRequest{Worker: "w", Max: 10, Wait: durationpb.New(wait), Definitions: map[string]*pb.Definition{"mail": {}}}
			res, err := serve(t, db).admin(overGRPC).ClaimOccurrences(t.Context(), req)
			require.NoError(t, err)
			assert.Equal(t, 2, len(res.GetJobs()))
			assert.Zero(t, readJob(t, db, home, occurrence.ID(home, "mail", "large 2")).Epoch)
		})
	}
}

func TestLargeSnapshotStillShowsTheJobThatCanBeClaimed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		c := serve(t, db).admin(overGRPC)
		addLargeJobs(t, db, home, 5)
		_, err := db.RegisterTriggers(t.Context(), trigger.RegisterTriggers{Triggers: []trigger.Trigger{{ID: "fax", Schema: []byte("true")}}})
		require.NoError(t, err)
		c.claimOne(home, "w") // so the other mails only look as if they could be claimed
		pass(time.Second)
		claimable := addRecord(t.Context(), t, db, home, occurrence.Record{Trigger: "fax", IdempotencyID: "1", Payload: []byte("1")})
		pass(time.Second)
		addJob(t, db, home, "last")

		snapshot := c.observe(&pb.ObserveOccurrencesRequest{}).all()[0]
		assert.LessOrEqual(t, proto.Size(snapshot), maxPageBytes)
		assert.True(t, slices.ContainsFunc(snapshot.GetOccurrences(), func(o *pb.Occurrence) bool { return o.GetId() == claimable }))
	})
}

func TestJobWithTooManyReceiptsIsObservedWithoutThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		c := serve(t, db).admin(overGRPC)
		id := addJob(t, db, home, "1")
		for i := range 50 {
			effect := &pb.EffectReceipt{Occurrence: id, Effect: fmt.Sprint(i), Response: jsonText(receipt.MaxResponseBytes)}
			require.NoError(t, c.try("RecordEffectReceipt", &pb.RecordEffectReceiptRequest{EffectReceipt: effect}))
		}
		shown := c.observe(&pb.ObserveOccurrencesRequest{}).all()[0].GetOccurrences()
		require.Len(t, shown, 1)
		assert.Empty(t, shown[0].GetReceipts())
		found, err := c.GetOccurrence(t.Context(), &pb.GetOccurrenceRequest{Id: id})
		require.NoError(t, err)
		assert.Len(t, found.GetReceipts(), 50)
	})
}

// A bloatedStore has 33 MiB for each read.
type bloatedStore struct{ store.Wrapper }

func (bloatedStore) ListReceipts(context.Context, receipt.ListReceipts) ([]receipt.Receipt, error) {
	key := receipt.Key{Namespace: countersign.Namespace{EventStore: "default", Name: "default"}}
	return slices.Repeat([]receipt.Receipt{{Key: key, Response: []byte(jsonText(1 << 20))}}, 33), nil
}

func (s bloatedStore) ReadOccurrence(ctx context.Context, _ occurrence.ReadOccurrence) (occurrence.Occurrence, error) {
	receipts, err := s.ListReceipts(ctx, receipt.ListReceipts{})
	return occurrence.Occurrence{Receipts: receipts}, err
}

func (bloatedStore) ReadTriggers(context.Context, trigger.ReadTriggers) ([]trigger.Definition, error) {
	return slices.Repeat([]trigger.Definition{{Trigger: trigger.Trigger{Schema: []byte(jsonText(1 << 20))}}}, 33), nil
}

func TestReadsWithoutPagesAreRefusedRatherThanCut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := serve(t, bloatedStore{}).admin(overGRPC)
		for _, name := range []string{"ListReceipts", "GetOccurrence", "ReadTriggers"} {
			assert.Equal(t, "response", requireError(t, "refused limit", c.try(name, samples(home)[name])).GetLimit().GetField())
		}
	})
}

func TestEachCallerHasALimitOfLongCalls(t *testing.T) {
	inBubbles(t, func(t *testing.T, p protocol) {
		s := serve(t, newStore(t), func(s *site) { s.streams.limit = 2 })
		for _, open := range []func(*client) (failure func() error, stop func()){
			func(c *client) (func() error, func()) {
				f := c.poll("w", time.Minute)
				return f.failure, f.stop
			},
			func(c *client) (func() error, func()) {
				f := c.observe(&pb.ObserveOccurrencesRequest{})
				return f.failure, f.stop
			},
			func(c *client) (func() error, func()) {
				f := c.attend(home, "w")
				return f.failure, f.stop
			},
		} {
			c := s.admin(p)
			open(c)
			second, stopSecond := open(c)
			third, _ := open(c)
			require.NoError(t, second())
			requireError(t, "retryable unavailable", third())
			assert.Equal(t, connect.CodeResourceExhausted, connect.CodeOf(third()))
			ofAnother, _ := open(s.tenant(p, home))
			require.NoError(t, ofAnother())

			stopSecond()
			synctest.Wait()
			fourth, _ := open(c)
			require.NoError(t, fourth())
			require.ErrorIs(t, c.poll("w", 0).failure(), io.EOF, "a claim that does not wait is not counted")
		}
	})
}

func TestThousandIdleWorkersFitOneToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := serve(t, newStore(t))
		c := s.admin(overGRPC)
		for i := range 1000 {
			c.attend(home, fmt.Sprint("w", i))
			c.poll(fmt.Sprint("w", i), time.Minute)
		}
		assert.Equal(t, 2000, s.openCalls())
		for range maxObservers {
			require.NoError(t, c.observe(&pb.ObserveOccurrencesRequest{}).failure())
		}
		requireError(t, "retryable unavailable", c.observe(&pb.ObserveOccurrencesRequest{}).failure())
	})
}

func TestSnapshotsKeepTheirPeriodAndItsLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		c := serve(t, db).admin(overJSON)
		for period, want := range map[time.Duration]int{0: 10, time.Hour: 10, 500 * time.Millisecond: 20, time.Nanosecond: 100} {
			observing := c.observe(&pb.ObserveOccurrencesRequest{Period: durationpb.New(period)})
			pass(10*time.Second - time.Millisecond)
			assert.Len(t, observing.all(), want, period)
			observing.stop()
		}
		observing := c.observe(&pb.ObserveOccurrencesRequest{})
		for i := range 99 {
			addJob(t, db, home, fmt.Sprint(i))
			pass(10 * time.Millisecond)
		}
		assert.Len(t, observing.all(), 10, "changes are told at once, but no more often")
	})
}
