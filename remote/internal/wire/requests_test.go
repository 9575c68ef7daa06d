package wire_test

import (
	"math"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/wire"
	"github.com/countersign/countersign/trigger"
)

var (
	tenant   = countersign.Namespace{EventStore: "shop", Name: "tenant-é"}
	queue    = tenant.Scope()
	jobID    = occurrence.ID(queue, "send", "order-42")
	lease    = occurrence.Lease{ID: jobID, Epoch: 3, Worker: "worker-1", Number: 1<<62 + 1}
	lastTime = time.Date(9999, time.December, 31, 23, 59, 59, 999_999_999, time.UTC)
)

// sendRequests checks that each example arrives unchanged in both formats, and notes which fields it has.
func sendRequests[R interface{ Check() error }, M proto.Message](t *testing.T, c coverage, encode func(R) (M, error), decode func(M) (R, error), examples ...R) {
	t.Helper()
	var empty R
	assert.Equal(t, empty.Check(), errorOf(encode(empty)), "%T", empty)
	for _, example := range examples {
		m, err := encode(example)
		require.NoError(t, err, "%T", example)
		c.addStruct(reflect.ValueOf(example))
		c.addMessage(m.ProtoReflect())
		for format, codec := range wire.ClientCodecs() {
			got, err := decode(transmit(t, codec, wire.ServerCodecs()[format], m))
			require.NoError(t, err)
			assert.Equal(t, example, got, codec.Name())
		}
	}
}

func encodeRecords(r occurrence.RecordOccurrences) (*pb.RecordOccurrencesRequest, error) {
	m, _, err := wire.EncodeRecordOccurrences(r)
	return m, err
}

func TestEachFieldOfARequestArrives(t *testing.T) {
	c := coverage{}
	application := countersign.Application("shop")
	schema := []byte(`{ "type" : "object" }`)
	sendRequests(t, c, wire.EncodeRegisterTriggers, wire.DecodeRegisterTriggers,
		trigger.RegisterTriggers{EventStore: "shop", Triggers: []trigger.Trigger{{ID: "send", Name: "Send", Schema: schema}}, KeepExisting: true})
	sendRequests(t, c, wire.EncodeReadTriggers, wire.DecodeReadTriggers, filled[trigger.ReadTriggers]())
	sendRequests(t, c, encodeRecords, wire.DecodeRecordOccurrences, occurrence.RecordOccurrences{Scope: queue, Records: []occurrence.Record{
		{Trigger: "send", IdempotencyID: "1", Payload: []byte(" 1.0\n"), Kind: occurrence.Startup, NotBefore: lastTime, Priority: -occurrence.MaxPriority, OrderKey: "o", LimitKey: "l", DataSubject: "s"},
		{Trigger: "send", IdempotencyID: "2", Payload: schema, Delay: math.MinInt64, UniqueKey: "u", Replace: true, MaxDelay: math.MaxInt64},
		{Trigger: "send", IdempotencyID: "3", Payload: schema, UniqueKey: "u", UntilEnded: true},
	}})
	definition := occurrence.Definition{AttemptLimit: 2, LiveLeases: 3, RateLimit: occurrence.RateLimit{Count: 5, Period: time.Hour, Burst: 4}, GivesUp: true}
	provider := occurrence.LimitDefinition{Name: "provider", LimitOptions: occurrence.LimitOptions{RateLimit: definition.RateLimit}}
	endpoint := occurrence.LimitDefinition{Name: "endpoint", LimitOptions: occurrence.LimitOptions{Concurrency: 6, PerKey: true}}
	sendRequests(t, c, wire.EncodeClaimOccurrences, wire.DecodeClaimOccurrences,
		occurrence.ClaimOccurrences{Scope: countersign.Scope{EventStore: "shop"}, Worker: "w"},
		occurrence.ClaimOccurrences{
			Scope: application, Worker: "w", Max: 7, Lease: time.Second + 1, Triggers: []string{"a", "b"}, Wait: math.MaxInt64,
			Definitions: map[string]occurrence.Definition{"a": definition, "b": {}},
			Limits:      map[string][]occurrence.LimitDefinition{"a": {provider, endpoint}, "b": {}},
		})
	sendRequests(t, c, wire.EncodeConfigureLimitKey, wire.DecodeConfigureLimitKey,
		occurrence.ConfigureLimitKey{EventStore: "shop", Limit: "endpoint", Key: "k", Concurrency: 6, RateLimit: definition.RateLimit})
	sendRequests(t, c, wire.EncodeRenewLease, wire.DecodeRenewLease, occurrence.RenewLease{Scope: queue, Lease: lease, Length: time.Minute, Overdue: true})
	sendRequests(t, c, wire.EncodeCompleteOccurrence, wire.DecodeCompleteOccurrence,
		occurrence.CompleteOccurrence{Scope: application, Lease: occurrence.Lease{ID: jobID}, ClosesGivenUp: true})
	sendRequests(t, c, wire.EncodeFailOccurrence, wire.DecodeFailOccurrence,
		occurrence.FailOccurrence{Scope: queue, Lease: lease, Error: "no", Never: true, Delay: 1, Discard: true},
		occurrence.FailOccurrence{Scope: queue, Lease: lease, Hold: true})
	sendRequests(t, c, wire.EncodeReleaseOccurrence, wire.DecodeReleaseOccurrence,
		occurrence.ReleaseOccurrence{Scope: queue, Lease: lease, Delay: time.Hour, Throttles: "provider", Uncounted: true},
		occurrence.ReleaseOccurrence{Scope: queue, Lease: lease, Until: time.Unix(0, 0).UTC()})
	sendRequests(t, c, wire.EncodeReadOccurrence, wire.DecodeReadOccurrence, occurrence.ReadOccurrence{Scope: queue, ID: jobID})
	sendRequests(t, c, wire.EncodeObserveOccurrences, wire.DecodeObserveOccurrences, occurrence.ObserveOccurrences{Scope: queue, Limit: 5, Period: 6})
	sendRequests(t, c, wire.EncodeRetryQuarantined, wire.DecodeRetryQuarantined, occurrence.RetryQuarantined{Scope: queue, ID: jobID, Reason: "fixed"})
	sendRequests(t, c, wire.EncodeCancelOccurrence, wire.DecodeCancelOccurrence, occurrence.CancelOccurrence{Scope: queue, ID: jobID, Reason: "late"})
	sendRequests(t, c, wire.EncodeRegisterEventTypes, wire.DecodeRegisterEventTypes,
		eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "paid", Generation: 2, Schema: schema}}})

	withReceipt := filled[receipt.AppendWithReceipt]("Generation")
	withReceipt.Events[0].Generation = eventlog.MaxGeneration
	for _, e := range []eventlog.Expected{eventlog.Seen(0), eventlog.NoneYet(), eventlog.Tail{Next: 4}.Expected()} {
		withReceipt.Scopes = append(withReceipt.Scopes, eventlog.Scope{Expected: e})
	}
	sendRequests(t, c, wire.EncodeAppendWithReceipt, wire.DecodeAppendWithReceipt, withReceipt)
	sendRequests(t, c, wire.EncodeAppendEvents, wire.DecodeAppendEvents, withReceipt.AppendEvents, eventlog.AppendEvents{Sequence: eventlog.Log(tenant)})
	sendRequests(t, c, wire.EncodeReadEvents, wire.DecodeReadEvents, filled[eventlog.ReadEvents]())
	sendRequests(t, c, wire.EncodeRecordEffect, wire.DecodeRecordEffect,
		filled[receipt.RecordEffect](), filled[receipt.RecordEffect]("Reasons", "Response", "Step"))
	sendRequests(t, c, wire.EncodeReadReceipt, wire.DecodeReadReceipt, filled[receipt.Key]())
	sendRequests(t, c, wire.EncodeListReceipts, wire.DecodeListReceipts, filled[receipt.ListReceipts]())

	assert.ElementsMatch(t, []string{
		"CancelOccurrence.Operator", "RetryQuarantined.Operator", // from the credentials
		"Record.id_is_random", "RecordOccurrencesRequest.cause", "RecordOccurrencesRequest.trace", // from the context
		"Record.meta",                                                         // see TestMetaCrossesTheServer in package client
		"GetOccurrenceRequest.trigger", "GetOccurrenceRequest.idempotency_id", // for other languages
		"RecordOccurrences.IsBulk",                   // a server takes no larger batches
		"AppendEventsRequest.violations_in_response", // from the protocol
		"ClaimOccurrencesRequest.report_backlogs",    // from the context
		"ClaimOccurrencesRequest.has_begun",          // from the context
		"ClaimOccurrencesRequest.no_isolation",       // from the context
		"ClaimOccurrencesRequest.process",            // from the context
		"ReleaseOccurrenceRequest.failure",           // from the context
		"ReleaseOccurrenceRequest.outage",            // from the context
		"ReleaseOccurrenceRequest.in_doubt",          // from the context
	}, c.unset(), "convert each new field, and set it in an example")
}

func TestTheSingleRecordKeepsEachFieldInItsBatch(t *testing.T) {
	second := durationpb.New(time.Second)
	single := &pb.RecordOccurrenceRequest{
		Trigger: "t", IdempotencyId: "i", Payload: "1", Kind: "k", NotBefore: timestamppb.New(lastTime), Delay: second, Priority: 2, OrderKey: "o",
		UniqueKey: "u", Replace: true, MaxDelay: durationpb.New(time.Hour), IdIsRandom: true, LimitKey: "l", DataSubject: "s", UntilEnded: true,
		Scope: &pb.Scope{EventStore: "e", Namespace: "n", Application: true}, Cause: "c", Meta: "k=v",
	}
	c := coverage{}
	c.addMessage(single.ProtoReflect())
	require.Empty(t, c.unset())

	batch := wire.BatchOf(single)
	require.Len(t, batch.GetRecords(), 1)
	data, err := proto.Marshal(batch.GetRecords()[0])
	require.NoError(t, err)
	rebuilt := &pb.RecordOccurrenceRequest{} // the two messages have the same numbers
	require.NoError(t, proto.Unmarshal(data, rebuilt))
	rebuilt.Scope, rebuilt.Cause = batch.GetScope(), batch.GetCause()
	assert.True(t, proto.Equal(single, rebuilt), "got %v", rebuilt)
	assert.False(t, batch.GetAllowPartial())
}

func TestTheServerFillsInDefaults(t *testing.T) {
	defaults := countersign.Namespace{EventStore: "default", Name: "default"}
	assert.Equal(t, countersign.DefaultScope(), wire.DecodeScope(nil))
	assert.Equal(t, countersign.DefaultScope(), wire.DecodeScope(&pb.Scope{}))
	appended, _ := wire.DecodeAppendEvents(&pb.AppendEventsRequest{})
	assert.Equal(t, eventlog.Log(defaults), appended.Sequence)
	key, _ := wire.DecodeReadReceipt(&pb.GetEffectReceiptRequest{})
	assert.Equal(t, defaults, key.Namespace)
	types, _ := wire.DecodeRegisterEventTypes(&pb.RegisterEventTypesRequest{})
	triggers, _ := wire.DecodeRegisterTriggers(&pb.RegisterTriggersRequest{})
	read, _ := wire.DecodeReadTriggers(&pb.ReadTriggersRequest{})
	assert.Equal(t, []string{"default", "default", "default"}, []string{types.EventStore, triggers.EventStore, read.EventStore})
	effect, _ := wire.DecodeRecordEffect(&pb.RecordEffectReceiptRequest{Reasons: []string{}})
	assert.Nil(t, effect.Reasons)
}

func TestAJobCanBeNamedByItsTriggerAndID(t *testing.T) {
	r, err := wire.DecodeReadOccurrence(&pb.GetOccurrenceRequest{Scope: wire.EncodeScope(queue), Trigger: "send", IdempotencyId: "order-42"})
	require.NoError(t, err)
	assert.Equal(t, occurrence.ReadOccurrence{Scope: queue, ID: jobID}, r)
}

func errorOf[T any](_ T, err error) error { return err }

// checked returns the error of decoding, or else that of Check.
func checked[R interface{ Check() error }](r R, err error) error {
	if err != nil {
		return err
	}
	return r.Check()
}

func TestTheServerGuessesNothing(t *testing.T) {
	token := wire.EncodeLease(queue, lease)
	renew := func(d *durationpb.Duration) error {
		return errorOf(wire.DecodeRenewLease(&pb.RenewOccurrenceLeaseRequest{Lease: token, Length: d}))
	}
	release := func(until *timestamppb.Timestamp) error {
		return errorOf(wire.DecodeReleaseOccurrence(&pb.ReleaseOccurrenceRequest{Lease: token, Until: until}))
	}
	expect := func(s *pb.ConcurrencyScope) error {
		return checked(wire.DecodeAppendEvents(&pb.AppendEventsRequest{ConcurrencyScopes: []*pb.ConcurrencyScope{s}}))
	}
	for name, err := range map[string]error{
		"293 years":             renew(&durationpb.Duration{Seconds: 293 * 366 * 86400}),
		"a nanosecond too long": renew(&durationpb.Duration{Seconds: 9223372036, Nanos: 854775808}),
		"two signs":             renew(&durationpb.Duration{Seconds: 1, Nanos: -1}),
		"a second in nanos":     renew(&durationpb.Duration{Nanos: 1e9}),
		"the year 10000":        release(timestamppb.New(lastTime.Add(1))),
		"negative nanos":        release(&timestamppb.Timestamp{Nanos: -1}),
		"an empty namespace":    checked(wire.DecodeListReceipts(&pb.ListReceiptsRequest{Namespace: &pb.Namespace{}})),
		"half a namespace":      checked(wire.DecodeListReceipts(&pb.ListReceiptsRequest{Namespace: &pb.Namespace{EventStore: "shop"}})),
		"no expectation":        expect(&pb.ConcurrencyScope{Tail: 3}),
		"none_yet is false":     expect(&pb.ConcurrencyScope{Expected: &pb.ConcurrencyScope_NoneYet{}}),
		"two names of a job":    errorOf(wire.DecodeReadOccurrence(&pb.GetOccurrenceRequest{Id: jobID, Trigger: "t", IdempotencyId: "i"})),
		"only a trigger":        errorOf(wire.DecodeReadOccurrence(&pb.GetOccurrenceRequest{Trigger: "t"})),
	} {
		assert.ErrorAs(t, err, new(*countersign.MalformedError), name)
	}
}

func TestTheClientRefusesWhatAMessageWouldChange(t *testing.T) {
	const huge = math.MaxInt
	claim := func(d occurrence.Definition) error {
		return errorOf(wire.EncodeClaimOccurrences(occurrence.ClaimOccurrences{Worker: "w", Definitions: map[string]occurrence.Definition{"t": d}}))
	}
	effect := receipt.Effect{Key: filled[receipt.Key]()}
	for name, err := range map[string]error{
		"max":                errorOf(wire.EncodeClaimOccurrences(occurrence.ClaimOccurrences{Worker: "w", Max: huge})),
		"attempts":           claim(occurrence.Definition{AttemptLimit: huge}),
		"concurrency":        claim(occurrence.Definition{LiveLeases: huge}),
		"rate":               claim(occurrence.Definition{RateLimit: occurrence.RateLimit{Count: huge, Period: time.Second}}),
		"burst":              claim(occurrence.Definition{RateLimit: occurrence.RateLimit{Count: 1, Period: time.Second, Burst: huge}}),
		"snapshot's limit":   errorOf(wire.EncodeObserveOccurrences(occurrence.ObserveOccurrences{Limit: huge})),
		"page's limit":       errorOf(wire.EncodeReadEvents(eventlog.ReadEvents{Sequence: eventlog.Log(tenant), Limit: huge})),
		"the year 10000":     errorOf(wire.EncodeReleaseOccurrence(occurrence.ReleaseOccurrence{Lease: lease, Until: lastTime.Add(1)})),
		"invalid UTF-8":      errorOf(wire.EncodeClaimOccurrences(occurrence.ClaimOccurrences{Worker: "\xff"})),
		"no namespace":       errorOf(wire.EncodeAppendEvents(eventlog.AppendEvents{})),
		"no event store":     errorOf(wire.EncodeRegisterEventTypes(eventlog.RegisterEventTypes{Types: []eventlog.EventType{{ID: "t", Schema: []byte("true")}}})),
		"refusal, no reason": errorOf(wire.EncodeRecordEffect(receipt.RecordEffect{Effect: effect, Reasons: []string{}})),
	} {
		assert.ErrorIs(t, err, countersign.ErrMalformed, name)
	}
}

func TestABadRecordDoesNotStopTheOthers(t *testing.T) {
	good := occurrence.Record{Trigger: "t", IdempotencyID: "i", Payload: []byte("1")}
	badText, badNumber := good, good
	badText.Payload = []byte("\"\xff\"")
	badNumber.Priority = math.MaxInt
	m, refused, err := wire.EncodeRecordOccurrences(occurrence.RecordOccurrences{Records: []occurrence.Record{badText, good, badNumber, good}})
	require.NoError(t, err)
	require.Len(t, m.GetRecords(), 2)

	conflict := &occurrence.IDConflictError{Trigger: "t", IdempotencyID: "i"}
	response := wire.EncodeRecorded([]occurrence.Recorded{{ID: jobID}, {Err: conflict}})
	results, err := wire.DecodeRecorded(response, refused)
	require.NoError(t, err)
	assert.Equal(t, []occurrence.Recorded{{Err: badText.Check()}, {ID: jobID}, {Err: badNumber.Check()}, {Err: conflict}}, results)

	for _, sent := range []int{1, 3} {
		_, err = wire.DecodeRecorded(response, make([]error, sent))
		assert.ErrorContains(t, err, "has 2 results")
	}
}

func TestAHandlersErrorIsStoredAsIfEmbedded(t *testing.T) {
	for _, text := range []string{"a\xff\xfeb\x00c", strings.Repeat("€", 20<<10), strings.Repeat("x\xff", 5000)} {
		m, err := wire.EncodeFailOccurrence(occurrence.FailOccurrence{Lease: lease, Error: text})
		require.NoError(t, err)
		got := transmit(t, wire.ClientCodecs()[inBinary], wire.ServerCodecs()[inBinary], m).GetError()
		assert.Less(t, len(got), 2*occurrence.MaxErrorBytes)
		assert.Equal(t, repeat.ErrorText(text, occurrence.MaxErrorBytes), repeat.ErrorText(got, occurrence.MaxErrorBytes))
	}
}
