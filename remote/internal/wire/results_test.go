package wire_test

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/wire"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/trigger"
)

// sendResults checks that each example arrives unchanged in both formats, and notes which fields its message has.
func sendResults[R any, M proto.Message](t *testing.T, c coverage, encode func(R) M, decode func(M) (R, error), examples ...R) {
	t.Helper()
	for _, example := range examples {
		m := encode(example)
		c.addMessage(m.ProtoReflect())
		for format, codec := range wire.ServerCodecs() {
			got, err := decode(transmit(t, codec, wire.ClientCodecs()[format], m))
			require.NoError(t, err)
			assert.Equal(t, example, got, codec.Name())
		}
	}
}

// result fills all fields but those that belong to a transaction or to the caller's clock.
func result[T any]() T { return filled[T]("Settlement", "AskedAt") }

func TestEachFieldOfAResultArrives(t *testing.T) {
	c := coverage{}
	decodeRecorded := func(m *pb.RecordOccurrencesResponse) ([]occurrence.Recorded, error) {
		return wire.DecodeRecorded(m, make([]error, len(m.GetResults())))
	}
	sendResults(t, c, wire.EncodeRecorded, decodeRecorded, filled[[]occurrence.Recorded]("Settlement", "Err"))
	sendResults(t, c, wire.EncodeTriggersRegistered, wire.DecodeTriggersRegistered, result[trigger.Registered]())
	sendResults(t, c, wire.EncodeTriggerDefinitions, wire.DecodeTriggerDefinitions, result[[]trigger.Definition]())
	sendResults(t, c, wire.EncodeClaimed, wire.DecodeClaimed, result[[]occurrence.Claimed]())
	sendResults(t, c, wire.EncodeSettled, wire.DecodeSettled, result[occurrence.Settled]())
	sendResults(t, c, wire.EncodeOccurrence, wire.DecodeOccurrence, result[occurrence.Occurrence]())
	sendResults(t, c, wire.EncodeSnapshot, wire.DecodeSnapshot, result[occurrence.Snapshot]())
	sendResults(t, c, wire.EncodeEventTypesRegistered, wire.DecodeEventTypesRegistered, result[eventlog.Registered]())
	sendResults(t, c, wire.EncodeAppended, wire.DecodeAppended, result[eventlog.Appended]())
	sendResults(t, c, wire.EncodeAppendedWithReceipt, wire.DecodeAppendedWithReceipt, result[receipt.Result]())
	sendResults(t, c, wire.EncodePage, wire.DecodePage, result[eventlog.Page]())
	sendResults(t, c, wire.EncodeReceiptResult, wire.DecodeReceiptResult, result[receipt.Result]())
	sendResults(t, c, wire.EncodeReceipts, wire.DecodeReceipts, result[[]receipt.Receipt]())

	assert.ElementsMatch(t, []string{
		"ClaimOccurrencesResponse.waited", "ClaimOccurrencesResponse.backlogs", "Claimed.traceparent", "Claimed.tracestate", "Claimed.data_subject", "Claimed.tenant_hash", // the server adds them
		"ClaimOccurrencesResponse.unattended", "Claimed.attempt_limit", "AppendEventsResponse.error", // likewise
		"Claimed.meta", "Occurrence.meta", // see TestMetaCrossesTheServer in package client
		"Recorded.error", // see TestABadRecordDoesNotStopTheOthers
	}, c.unset(), "convert each new field")
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// The comparison tells nil from empty, and UTC from other locations.
func TestResultsAreExactlyThoseOfAnEmbeddedStore(t *testing.T) {
	ctx, c := t.Context(), coverage{}
	db := memory.New()
	defer db.Close()
	claim := occurrence.ClaimOccurrences{Scope: queue, Worker: "w"}
	log := eventlog.Log(tenant)
	readAll := func() {
		t.Helper()
		sendResults(t, c, wire.EncodeTriggerDefinitions, wire.DecodeTriggerDefinitions, must(db.ReadTriggers(ctx, trigger.ReadTriggers{EventStore: "shop"})))
		sendResults(t, c, wire.EncodePage, wire.DecodePage, must(db.ReadEvents(ctx, eventlog.ReadEvents{Sequence: log})))
		sendResults(t, c, wire.EncodeReceipts, wire.DecodeReceipts, must(db.ListReceipts(ctx, receipt.ListReceipts{Namespace: tenant, Occurrences: []string{jobID}})))
		for snapshot, err := range db.ObserveOccurrences(ctx, occurrence.ObserveOccurrences{Scope: queue}) {
			sendResults(t, c, wire.EncodeSnapshot, wire.DecodeSnapshot, must(snapshot, err))
			break
		}
	}
	readAll()
	sendResults(t, c, wire.EncodeClaimed, wire.DecodeClaimed, must(db.ClaimOccurrences(ctx, claim)))
	assert.Equal(t, must(db.RecordOccurrences(ctx, occurrence.RecordOccurrences{})), must(wire.DecodeRecorded(nil, nil)))

	must(db.RegisterTriggers(ctx, trigger.RegisterTriggers{EventStore: "shop", Triggers: []trigger.Trigger{{ID: "send", Schema: []byte("true")}}}))
	must(db.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "paid", Schema: []byte("true")}}}))
	must(db.RecordOccurrences(ctx, occurrence.RecordOccurrences{Scope: queue, Records: []occurrence.Record{{Trigger: "send", IdempotencyID: "order-42", Payload: []byte("1")}}}))
	jobs := must(db.ClaimOccurrences(ctx, claim))
	jobs[0].AskedAt = time.Time{}
	sendResults(t, c, wire.EncodeClaimed, wire.DecodeClaimed, jobs)
	event := eventlog.Event{Type: "paid", Source: "order-42", Content: []byte("1")}
	appended := must(db.AppendWithReceipt(ctx, receipt.AppendWithReceipt{
		AppendEvents: eventlog.AppendEvents{Sequence: log, Events: []eventlog.Event{event, event}}, Occurrence: jobID, Effect: "paid",
	}))
	sendResults(t, c, wire.EncodeAppendedWithReceipt, wire.DecodeAppendedWithReceipt, appended)
	assert.EqualValues(t, 2, wire.EncodeAppendedWithReceipt(appended).GetCount())
	withoutEvents := must(db.RecordEffect(ctx, receipt.RecordEffect{Effect: jobs[0].Effect(tenant, "nothing")}))
	sendResults(t, c, wire.EncodeReceiptResult, wire.DecodeReceiptResult, withoutEvents)
	assert.Zero(t, wire.EncodeAppendedWithReceipt(withoutEvents).GetCount())
	readAll()
	sendResults(t, c, wire.EncodeSettled, wire.DecodeSettled, must(db.CompleteOccurrence(ctx, occurrence.CompleteOccurrence{Scope: queue, Lease: jobs[0].Lease})))
	sendResults(t, c, wire.EncodeOccurrence, wire.DecodeOccurrence, must(db.ReadOccurrence(ctx, occurrence.ReadOccurrence{Scope: queue, ID: jobID})))
}

func TestAResultCanAlwaysBeSent(t *testing.T) {
	damaged := occurrence.Occurrence{
		ID: jobID, Cause: "a\xff", Attempt: math.MaxInt, DueAt: lastTime.AddDate(1, 0, 0),
		Receipts: []receipt.Receipt{{Outcome: receipt.Refused, Reasons: []string{"b\xff"}}},
	}
	for format, codec := range wire.ServerCodecs() {
		got, err := wire.DecodeOccurrence(transmit(t, codec, wire.ClientCodecs()[format], wire.EncodeOccurrence(damaged)))
		require.NoError(t, err)
		assert.EqualValues(t, "a\uFFFD", got.Cause)
		assert.Equal(t, []string{"b\uFFFD"}, got.Receipts[0].Reasons)
		assert.Equal(t, math.MaxInt32, got.Attempt)
		assert.Equal(t, lastTime, got.DueAt)
	}
	assert.Equal(t, []string{"b\xff"}, damaged.Receipts[0].Reasons, "the store's memory stays as it is")
}

func TestABadResponseIsNeitherASuccessNorARefusal(t *testing.T) {
	for name, err := range map[string]error{
		"settled":  errorOf(wire.DecodeSettled(&pb.Settled{})),
		"key":      errorOf(wire.DecodeConfiguredKey(&pb.ConfigureLimitKeyResponse{})),
		"appended": errorOf(wire.DecodeAppended(&pb.AppendEventsResponse{})),
		"receipt":  errorOf(wire.DecodeAppendedWithReceipt(&pb.AppendEventsResponse{Sequence: "log"})),
		"recorded": errorOf(wire.DecodeRecorded(&pb.RecordOccurrencesResponse{Results: []*pb.Recorded{{}}}, make([]error, 1))),
		"claimed":  errorOf(wire.DecodeClaimed(&pb.ClaimOccurrencesResponse{Jobs: []*pb.Claimed{{Lease: "?"}}})),
	} {
		err = wire.DecodeError(t.Context(), occurrence.ClaimOccurrences{}, err)
		assert.Equal(t, countersign.ErrUnknownOutcome, countersign.KindOf(err), name)
		assert.NotErrorAs(t, err, new(*countersign.MalformedError), name)
	}
}
