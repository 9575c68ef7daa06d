//go:build unix

package upgrade

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A manualClock stands still until the test moves it, so that the records are the same on each database and each day.
type manualClock struct{ micros atomic.Int64 }

func newClock(at time.Time) *manualClock {
	c := &manualClock{}
	c.micros.Store(at.UnixMicro())
	return c
}

func (c *manualClock) Now() time.Time      { return time.UnixMicro(c.micros.Load()).UTC() }
func (c *manualClock) add(d time.Duration) { c.micros.Add(d.Microseconds()) }

// tracing is a [countersign.Telemetry] that gives each record a trace.
type tracing struct{}

func (tracing) Begin(ctx context.Context, _ countersign.Operation) (context.Context, func(countersign.Result)) {
	return ctx, func(countersign.Result) {}
}

func (tracing) Trace(context.Context) string {
	return "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
}

var (
	namespace = countersign.Namespace{EventStore: "archive", Name: "eu"}
	log       = eventlog.Log(namespace)
	queue     = namespace.Scope()
	observer  = eventlog.ObserverKey{Sequence: log, Name: "mailer"}
	payload   = durable.Payload{SchemaVersion: 2, CodecVersion: 1, Bytes: []byte("\x00\xff {\"pieces\":3}")}
)

// A filling leaves records of all kinds in an empty store.
type filling struct {
	*testing.T
	db    processes.Database
	clock *manualClock
	ctx   context.Context
}

func newFilling(t *testing.T, db processes.Database, clock *manualClock) *filling {
	return &filling{t, db, clock, countersign.WithCause(t.Context(), countersign.NewSubject(countersign.MessageSubject, "orders", "message-1"))}
}

// fill leaves records of all kinds in an empty store. When there are new ones, add them here: TestEveryColumnHasAValue finds what is
// missing. Releases keep the records that their own fill has left.
func fill(t *testing.T, db processes.Database, clock *manualClock) {
	f := newFilling(t, db, clock)
	f.firstPart()
	f.secondPart()
}

// firstPart comes before the conversion of a store that gets the sharded layout.
func (f *filling) firstPart() {
	f.prune()
	f.owners()
	f.pages()
	f.effects()
	f.answer("refused", true)
	f.answer("answered", false)
	f.events()
	f.observer()
	f.jobs()
	f.typedJobs()
	f.messages()
}

// secondPart comes after it. So that store has converted keys and new ones.
func (f *filling) secondPart() {
	f.debouncedJobs()
	f.outbox()
	f.letters()
	f.flows()
	f.turns()
	f.namedLimits()
	f.dataSubjects()
	f.newJob()
}

func (f *filling) commit(c durable.Commit) {
	f.Helper()
	if c.State.ReplaceSnapshot == nil {
		c.State = durable.Append(payload, payload)
	}
	c.Create = true
	c.Inbox.Fingerprint, c.Inbox.PublishedAt = []byte{0, 1}, f.clock.Now()
	if c.Inbox.ID == "m2" {
		c.Inbox.Fingerprint = durable.FingerprintPayload(payload)
	}
	_, err := f.db.CommitOwner(f.ctx, c)
	require.NoError(f, err)
}

func (f *filling) answer(id string, refused bool) {
	f.recordAnswer(once.Key{ID: id, PublishedAt: f.clock.Now(), KindSum: 7}, refused)
}

func (f *filling) recordAnswer(key once.Key, refused bool) {
	f.Helper()
	key.Handler, key.BodySum = "reserve-stock", [32]byte{1, 2}
	require.NoError(f, store.Atomically(f.ctx, f.db, func(ctx context.Context, tx store.Backend) error {
		_, err := tx.(once.Tx).LockMessage(ctx, key)
		return errors.Join(err, tx.(once.Tx).RecordAnswer(ctx, once.Record{Key: key, Refused: refused, Answer: []byte(`"sold out"`)}))
	}))
}

// prune deletes old records, and leaves notes of that.
func (f *filling) prune() {
	f.commit(durable.Commit{Owner: "pruned", Inbox: durable.Inbox{ID: "old"}})
	f.answer("old", false)
	f.recordAnswer(once.Key{ID: "undated", PublishedNow: true, KindSum: 7, KeepsID: true}, true)
	f.clock.add(2 * time.Hour)
	_, err := retention.PruneAll(f.ctx, f.db.(retention.Store), retention.Policy{Answers: time.Hour, Inbox: time.Hour}, nil)
	require.NoError(f, err)
}

func (f *filling) owners() {
	f.commit(durable.Commit{
		Owner: "order-1", Inbox: durable.Inbox{ID: "m1"}, Latest: []durable.Latest{{Name: "stock", Payload: payload}}, Tenant: "eu",
		Effects: []durable.Intent{{ID: "ship", Payload: payload, Kind: "parcel"}, {ID: "remind", Payload: payload, Kind: "mail", NotBefore: f.clock.Now().Add(time.Hour)}},
	})
	_, err := f.db.RecordReceipt(f.ctx, durable.RecordReceipt{Owner: "order-1", Receipt: durable.TerminalReceipt{ID: "parcel-7", EffectID: "ship", Outcome: durable.Applied, Payload: payload}})
	require.NoError(f, err)
	require.NoError(f, f.db.SaveCheckpoint(f.ctx, projection.SaveCheckpoint{
		Projection: "stock", Owner: "order-1", Checkpoint: proof.Checkpoint{Through: 2, ProjectionVersion: 2, Entries: []proof.Entry{{EntityID: "lamp", Value: "3"}}},
	}))
	f.commit(durable.Commit{Owner: "order-2", Inbox: durable.Inbox{ID: "m1"}, State: durable.Replace(payload)})
	for _, owner := range []string{"closed", "erased"} {
		f.commit(durable.Commit{Owner: owner, Inbox: durable.Inbox{ID: "m1"}})
		_, err := f.db.CloseOwner(f.ctx, durable.EndOwner{Owner: owner, Operator: "ann", Reason: "a customer has left"})
		require.NoError(f, err)
	}
	_, err = f.db.EraseOwner(f.ctx, durable.EndOwner{Owner: "erased", Operator: "ben", Reason: "they have asked for it"})
	require.NoError(f, err)
	for _, err := range projection.Moves(f.ctx, f.db, 0) {
		require.NoError(f, err)
	}
	_, err = f.db.AdvanceFence(f.ctx, durable.AdvanceFence{Owner: "order-1", Fence: 7})
	require.NoError(f, err)
	f.commit(durable.Commit{Owner: "order-1", ExpectedPosition: 2, Fence: 7, Inbox: durable.Inbox{ID: "m2"}})
}

// pages leaves a large checkpoint whose pages are ahead of the whole one, and a state checkpoint.
func (f *filling) pages() {
	f.commit(durable.Commit{Owner: "shelf", Inbox: durable.Inbox{ID: "m1"}})
	state, err := f.db.ClaimObserver(f.ctx, eventlog.ClaimObserver{Key: projection.Key("stock"), Holder: "process-1", Lease: time.Minute})
	require.NoError(f, err)
	large := proof.Checkpoint{Through: 1, ProjectionVersion: 1, Entries: []proof.Entry{{EntityID: "lamp", Value: strings.Repeat("3", 17<<10)}}}
	require.NoError(f, f.db.SaveCheckpoint(f.ctx, projection.SaveCheckpoint{Projection: "stock", Owner: "shelf", Checkpoint: large, Fence: state.Fence}))
	require.NoError(f, f.db.SaveCheckpoint(f.ctx, projection.SaveCheckpoint{
		Projection: "stock", Owner: "shelf", From: 1, Fence: state.Fence,
		Steps: []proof.Step{{Position: 2, Fact: &proof.Fact{Type: proof.Create, EntityID: "desk", Value: "1"}}},
	}))
	require.NoError(f, f.db.(durable.StateStore).SaveStateCheckpoint(f.ctx, durable.StateCheckpoint{Owner: "shelf", Position: 2, Data: payload.Bytes}))
}

// effects leaves each state of an effect.
func (f *filling) effects() {
	claim := func(owner string) relay.Lease {
		f.commit(durable.Commit{Owner: owner, Inbox: durable.Inbox{ID: "m"}, Effects: []durable.Intent{{ID: "a", Payload: payload}, {ID: "b", Payload: payload}}})
		claimed, err := f.db.ClaimEffects(f.ctx, relay.ClaimEffects{Relay: "relay-1", Lease: time.Minute})
		require.NoError(f, err)
		require.Len(f, claimed, 1)
		require.Equal(f, owner, claimed[0].Owner)
		return claimed[0].Lease
	}
	settle := func(s relay.SettleEffects) {
		_, err := f.db.SettleEffects(f.ctx, s)
		require.NoError(f, err)
	}
	settle(relay.SettleEffects{Lease: claim("published"), Results: []relay.Result{{EffectID: "a", Outcome: durable.Applied}}, Renew: time.Minute})
	settle(relay.SettleEffects{Lease: claim("failing"), Failed: "a", Error: "no route to host"})
	for _, owner := range []string{"parked", "skipped", "retried"} {
		settle(relay.SettleEffects{Lease: claim(owner), Results: []relay.Result{{EffectID: "a", Outcome: durable.Rejected}}, Failed: "b", Error: "unknown address", Park: true})
		var err error
		switch resolve := (relay.ResolveParked{Owner: owner, EffectID: "b", Operator: "ann", Reason: "the address is corrected"}); owner {
		case "skipped":
			_, err = f.db.SkipParked(f.ctx, resolve)
		case "retried":
			_, err = f.db.RetryParked(f.ctx, resolve)
		}
		require.NoError(f, err)
	}
	held := relay.Message{Kind: "invoices", Key: "held", ID: "a"}
	require.NoError(f, relay.Send(f.ctx, f.db, held, relay.Message{Kind: held.Kind, Key: held.Key, ID: "b"}))
	claimed, err := f.db.ClaimEffects(f.ctx, relay.ClaimEffects{Relay: "relay-1", Kinds: []string{held.Kind}})
	require.NoError(f, err)
	settle(relay.SettleEffects{Lease: claimed[0].Lease, Failed: held.ID, Error: "too large", Park: true})
}

func appendOf(occurrence string, events ...eventlog.Event) receipt.AppendWithReceipt {
	return receipt.AppendWithReceipt{
		AppendEvents: eventlog.AppendEvents{Sequence: log, Events: events}, Occurrence: occurrence, Effect: "place", Epoch: 3,
		Response: []byte(`{"total": 1.50}`), ResponseSubject: "customer-1",
	}
}

func placed(source, number, subject string) eventlog.Event {
	return eventlog.Event{
		Type: "order-placed", Source: source, SourceType: "order", StreamType: "shop", StreamID: "berlin", Subject: subject, Tags: []eventlog.Tag{{Value: "urgent"}, {Name: "country", Value: "de"}},
		Content: fmt.Appendf(nil, `{"number": %q}`, number), CorrelationID: "c", CausationID: "d", CausedBy: "ann",
	}
}

func (f *filling) events() {
	_, err := f.db.RegisterEventTypes(f.ctx, eventlog.RegisterEventTypes{EventStore: namespace.EventStore, Types: []eventlog.EventType{{ID: "order-placed", Schema: []byte(`{"type":"object"}`)}}})
	require.NoError(f, err)
	_, err = f.db.RegisterConstraints(f.ctx, eventlog.RegisterConstraints{EventStore: namespace.EventStore, Constraints: []eventlog.Constraint{
		{Name: "order-number", Kind: eventlog.UniqueValue, Covers: []eventlog.Covered{{Type: "order-placed", Properties: []string{"number"}}}},
	}})
	require.NoError(f, err)
	_, err = receipt.Append(f.ctx, f.db, appendOf("o1", placed("order-1", "A1", "customer-1"), placed("order-2", "A2", "")))
	require.NoError(f, err)
	_, err = receipt.Append(f.ctx, f.db, appendOf("o2", placed("order-3", "A3", "customer-2")))
	require.NoError(f, err)
	_, err = receipt.Record(f.ctx, f.db, receipt.RecordEffect{Effect: receipt.Effect{Key: receipt.Key{Namespace: namespace, Occurrence: "o3", Effect: "place"}}, Reasons: []string{"sold out"}})
	require.NoError(f, err)
	require.NoError(f, f.db.(countersign.KeyStore).DestroySubjectKey(f.ctx, "customer-2"))
}

func (f *filling) observer() {
	state, err := f.db.ClaimObserver(f.ctx, eventlog.ClaimObserver{Key: observer, Holder: "process-1", Lease: time.Minute})
	require.NoError(f, err)
	tail, err := f.db.ReadTail(f.ctx, eventlog.ReadTail{Sequence: log})
	require.NoError(f, err)
	_, err = f.db.SaveObserver(f.ctx, eventlog.SaveObserver{Key: observer, Fence: state.Fence, Next: 3, Incarnation: tail.Incarnation, Lease: time.Minute, Partitions: []eventlog.PartitionProgress{
		{Source: "order-1", From: 0, Failed: true, Error: "no such customer"}, {Source: "order-2", From: 1, Failed: true, Error: "no such customer"},
	}})
	require.NoError(f, err)
	retry := eventlog.RetryPartition{Key: observer, Source: "order-1", Operator: "ann", Reason: "the customer was missing"}
	_, err = f.db.RetryPartition(f.ctx, retry)
	require.NoError(f, err)
	retry.Source, retry.Skip, retry.Event = "order-2", true, 1
	for range 2 { // the second one is an event that an operator has retried before
		_, err = f.db.RetryPartition(f.ctx, retry)
		var gone *eventlog.NotFailedError
		if !errors.As(err, &gone) {
			require.NoError(f, err)
		}
	}
}

func job(id, trigger string) occurrence.Record {
	return occurrence.Record{Trigger: trigger, IdempotencyID: id, Payload: []byte(`{"order": "1"}`)}
}

func (f *filling) record(all ...occurrence.Record) {
	f.Helper()
	recorded, err := f.db.RecordOccurrences(f.ctx, occurrence.RecordOccurrences{Scope: queue, Records: all})
	require.NoError(f, err)
	for _, r := range recorded {
		require.NoError(f, r.Err)
	}
}

// jobs leaves jobs in each state, and a schedule whose last tick has failed.
func (f *filling) jobs() {
	register := func(schema string) {
		_, err := f.db.RegisterTriggers(f.ctx, trigger.RegisterTriggers{EventStore: namespace.EventStore, Triggers: []trigger.Trigger{
			{ID: "send-invoice", Name: "Send an invoice", Schema: []byte(`{"type":"object"}`)}, {ID: "report", Schema: []byte(schema)},
		}})
		require.NoError(f, err)
	}
	register("true")
	_, err := f.db.ConfigureTrigger(f.ctx, occurrence.ConfigureTrigger{Scope: queue, Trigger: "send-invoice", LiveLeases: 10, AttemptLimit: 5})
	require.NoError(f, err)
	for _, state := range []string{"completed", "failed", "quarantined", "retried", "cancelled", "in progress"} {
		f.record(job(state, "send-invoice"))
		claimed, err := f.db.ClaimOccurrences(f.ctx, occurrence.ClaimOccurrences{Scope: queue, Worker: "worker-1", Lease: time.Minute})
		require.NoError(f, err)
		require.Len(f, claimed, 1)
		id, lease := claimed[0].ID, claimed[0].Lease
		switch state {
		case "completed":
			_, err = f.db.CompleteOccurrence(f.ctx, occurrence.CompleteOccurrence{Scope: queue, Lease: lease})
		case "failed":
			_, err = f.db.FailOccurrence(f.ctx, occurrence.FailOccurrence{Scope: queue, Lease: lease, Error: "mail server is down"})
		case "quarantined", "retried", "cancelled":
			_, err = f.db.FailOccurrence(f.ctx, occurrence.FailOccurrence{Scope: queue, Lease: lease, Error: "no address", Never: true})
		}
		require.NoError(f, err)
		switch state {
		case "retried":
			_, err = f.db.RetryQuarantined(f.ctx, occurrence.RetryQuarantined{Scope: queue, ID: id, Operator: "ann", Reason: "there is an address now"})
			require.NoError(f, err)
			claimed, err = f.db.ClaimOccurrences(f.ctx, occurrence.ClaimOccurrences{Scope: queue, Worker: "worker-1"})
			require.NoError(f, err)
			_, err = f.db.ReleaseOccurrence(f.ctx, occurrence.ReleaseOccurrence{Scope: queue, Lease: claimed[0].Lease, Delay: time.Hour})
		case "cancelled":
			_, err = f.db.CancelOccurrence(f.ctx, occurrence.CancelOccurrence{Scope: queue, ID: id, Operator: "ben", Reason: "a duplicate"})
		}
		require.NoError(f, err)
	}
	first, second, later := job("first", "send-invoice"), job("second", "send-invoice"), job("later", "report")
	first.OrderKey, second.OrderKey, first.Priority, later.NotBefore = "order-1", "order-1", 5, f.clock.Now().Add(time.Hour)
	f.record(first, second, later)
	require.NoError(f, f.db.SetSchedule(f.ctx, occurrence.SetSchedule{Scope: queue, Schedule: occurrence.Schedule{
		ID: "monthly", Trigger: "report", Cron: "@hourly", TimeZone: "Europe/Berlin", Missed: occurrence.MissedAll, Payload: []byte(`{"kind":"sales"}`), SkipIfUnfinished: true,
	}}))
	register(`{"type":"string"}`)
	f.clock.add(time.Hour)
	_, err = f.db.TickSchedules(f.ctx, queue)
	require.NoError(f, err)
	_, err = f.db.ConfigureTrigger(f.ctx, occurrence.ConfigureTrigger{Scope: queue, Trigger: "report", Pause: true, Operator: "ann", Reason: "at night only"})
	require.NoError(f, err)
}

// typedJobs leaves a job with a unique key and a rate limit that was given up, and one without an id.
func (f *filling) typedJobs() {
	scope := countersign.Application("typed")
	checkout := occurrence.Define[int]("checkout", occurrence.JobOptions{})
	_, err := checkout.Record(f.ctx, f.db, 1, &occurrence.RecordOptions{Scope: scope, ID: "given up", UniqueKey: "order-1"})
	require.NoError(f, err)
	defined := occurrence.Definition{GivesUp: true, RateLimit: occurrence.RateLimit{Count: 10, Period: time.Hour, Burst: 2}}
	claimed, err := f.db.ClaimOccurrences(f.ctx, occurrence.ClaimOccurrences{Scope: scope, Worker: "worker-1", Definitions: map[string]occurrence.Definition{"checkout": defined}})
	require.NoError(f, err)
	_, err = f.db.FailOccurrence(f.ctx, occurrence.FailOccurrence{Scope: scope, Lease: claimed[0].Lease, Error: "sold out", Never: true})
	require.NoError(f, err)
	_, err = checkout.Record(f.ctx, f.db, 2, &occurrence.RecordOptions{Scope: scope})
	require.NoError(f, err)
}

// messages leaves the evidence of messages.
func (f *filling) messages() {
	admit := func(key string, change func(*ack.AdmitDelivery)) {
		req := ack.AdmitDelivery{
			Key: key, Delivery: "d1", ReceiveCount: 1, PublishedAt: f.clock.Now(), Fingerprints: []ack.Fingerprint{ack.FingerprintOf(1, "10 EUR")},
			Owner: "consumer-1", Attempt: "a1", Terms: ack.Terms{Version: 1, Effect: ack.ExternalWithoutLookup, Lease: time.Minute, KeepFor: 24 * time.Hour},
		}
		if change != nil {
			change(&req)
		}
		_, err := f.db.AdmitDelivery(f.ctx, req)
		require.NoError(f, err)
	}
	record := func(key string, steps ...ack.Step) {
		_, err := f.db.RecordEvidence(f.ctx, ack.RecordEvidence{Key: key, Owner: "consumer-1", FencingVersion: 1, Steps: steps})
		require.NoError(f, err)
	}
	admit("payment:1", nil)
	record("payment:1", ack.Step{Event: ack.Evidenced, Value: "charge-1"}, ack.Step{Event: ack.LocalCommitted, Value: "row-1"}, ack.Step{Event: ack.Acknowledging}, ack.Step{Event: ack.AcknowledgmentConfirmed})
	admit("payment:2", nil)
	record("payment:2", ack.Step{Event: ack.ResponseLost, Value: "timeout"})
	admit("payment:1", func(r *ack.AdmitDelivery) { r.Fingerprints = []ack.Fingerprint{ack.FingerprintOf(1, "20 EUR")} })
	admit("payment:3", func(r *ack.AdmitDelivery) { r.Malformed, r.KindSum = "no amount", 7 })
	admit("payment:4", nil)
}

// A content is what the methods of a store return, by the name of the record.
type content map[string]any

// read returns everything that fill has left, and what it doesn't know: numbers that a store chooses at random are left out.
func read(t *testing.T, db processes.Database) content {
	ctx, all := t.Context(), content{}
	keep := func(name string) func(any, error) {
		return func(value any, err error) {
			require.NoError(t, err, name)
			all[name] = value
		}
	}
	var moves []projection.Move
	for m, err := range projection.Moves(ctx, db, 0) {
		require.NoError(t, err)
		m.Number = 0 // owners of the same time have no order
		moves = append(moves, m)
		keep("owner " + m.Owner)(db.LoadOwner(ctx, durable.LoadOwner{Owner: m.Owner}))
		keep("pending effects of " + m.Owner)(db.ReadPending(ctx, durable.ReadPending{Owner: m.Owner}))
		keep("closing of " + m.Owner)(db.ReadClosing(ctx, m.Owner))
		keep("latest values of " + m.Owner)(db.ReadLatest(ctx, projection.ReadLatest{Owner: m.Owner}))
		keep("state of " + m.Owner)(db.(durable.StateStore).ReadStateCheckpoint(ctx, m.Owner))
		keep("projection of " + m.Owner)(db.ReadProgress(ctx, projection.ReadProgress{Projection: "stock", Owner: m.Owner}))
	}
	slices.SortFunc(moves, func(a, b projection.Move) int { return cmp.Compare(a.Owner, b.Owner) })
	keep("feed")(moves, nil)
	keep("backlog of effects")(db.ReadBacklog(ctx))
	keep("parked effects")(db.ListParked(ctx, relay.ListParked{}))
	for _, id := range []string{"old", "answered", "refused", "undated"} {
		keep("answer to " + id)(db.ReadAnswer(ctx, "reserve-stock", id))
	}
	keep("definitions")(db.ReadDefinitions(ctx, namespace.EventStore))
	events, err := db.ReadEvents(ctx, eventlog.ReadEvents{Sequence: log})
	keep("events")(events.Events, err)
	keep("receipts")(db.ListReceipts(ctx, receipt.ListReceipts{Namespace: namespace, Occurrences: []string{"o1", "o2", "o3"}}))
	state, err := db.ReadObserver(ctx, observer)
	state.Incarnation = 0
	keep("observer")(state, err)
	keep("observers")(db.ListObservers(ctx))
	keep("partitions")(db.ReadPartitions(ctx, eventlog.ReadPartitions{Key: observer}))
	keep("skipped events")(db.ReadPartitions(ctx, eventlog.ReadPartitions{Key: observer, Skipped: true}))
	keep("triggers")(db.ReadTriggers(ctx, trigger.ReadTriggers{EventStore: namespace.EventStore}))
	keep("jobs")(db.ListOccurrences(ctx, occurrence.ListOccurrences{Scope: queue}))
	keep("queue")(db.ReadQueue(ctx, queue))
	keep("queues")(db.ListQueues(ctx))
	keep("schedules")(db.ListSchedules(ctx, queue))
	keep("evidence")(db.ListEvidence(ctx, ack.ListEvidence{}))
	keep("count of evidence")(db.CountEvidence(ctx))
	keep("refused deliveries")(db.ListRefusedDeliveries(ctx, ack.ListRefusedDeliveries{}))
	acts, err := db.ListActs(ctx, audit.ListActs{})
	slices.SortFunc(acts.Acts, func(a, b audit.Act) int { // those of the same time have no order
		return cmp.Or(a.At.Compare(b.At), cmp.Compare(a.Subject, b.Subject), cmp.Compare(a.Action, b.Action))
	})
	keep("acts of operators")(acts.Acts, err)
	jobs, err := db.ListOccurrences(ctx, occurrence.ListOccurrences{Scope: shopQueue})
	require.NoError(t, err)
	for _, o := range jobs.Occurrences {
		keep("job " + o.Trigger + "/" + o.IdempotencyID)(db.ReadOccurrence(ctx, occurrence.ReadOccurrence{Scope: shopQueue, ID: o.ID}))
	}
	for _, key := range outboxKeys {
		pending, err := db.ReadPending(ctx, durable.ReadPending{Owner: relay.OwnerOfKey(key)})
		if !errors.As(err, new(*durable.UnknownOwnerError)) { // release 1c69713 has no outbox
			keep("outbox messages of "+key)(pending, err)
		}
	}
	readLetters(t, db, all)
	readFlows(t, db, all)
	return all
}

// goOn makes requests whose answers depend on what fill has left. The store's time is the system's now.
func goOn(t *testing.T, db processes.Database) {
	ctx := t.Context()
	committed, err := db.CommitOwner(ctx, durable.Commit{Owner: "order-1", Fence: 7, Inbox: durable.Inbox{ID: "m1", Fingerprint: []byte{0, 1}}, State: durable.Append(payload)})
	require.NoError(t, err)
	assert.Equal(t, durable.Committed{Through: 2, Duplicate: true}, committed, "an old message comes again")
	committed, err = db.CommitOwner(ctx, durable.Commit{Owner: "order-1", ExpectedPosition: 4, Fence: 7, Inbox: durable.Inbox{ID: "m3"}, State: durable.Append(payload)})
	require.NoError(t, err)
	assert.Equal(t, durable.Committed{Through: 5}, committed)
	_, err = db.CommitOwner(ctx, durable.Commit{Owner: "closed", ExpectedPosition: 2, Inbox: durable.Inbox{ID: "m3"}, State: durable.Append(payload)})
	require.ErrorAs(t, err, new(*durable.ClosedError))

	require.NoError(t, store.Atomically(ctx, db, func(ctx context.Context, tx store.Backend) error {
		found, err := tx.(once.Tx).LockMessage(ctx, once.Key{Handler: "reserve-stock", ID: "answered"})
		if assert.NotNil(t, found, "an old message comes again") {
			assert.Equal(t, `"sold out"`, string(found.Answer))
		}
		return err
	}))
	_, err = db.AppendEvents(ctx, eventlog.AppendEvents{Sequence: log, Events: []eventlog.Event{placed("order-9", "A1", "")}})
	require.ErrorAs(t, err, new(*eventlog.ViolationsError), "an old event holds the number")
	_, err = db.AppendEvents(ctx, eventlog.AppendEvents{Sequence: log, Events: []eventlog.Event{placed("order-9", "A9", "customer-1")}})
	require.NoError(t, err)
	again, err := receipt.Append(ctx, db, appendOf("o1", placed("order-9", "A10", "")))
	require.NoError(t, err)
	assert.True(t, again.AlreadyRecorded)

	recorded, err := db.RecordOccurrences(ctx, occurrence.RecordOccurrences{Scope: queue, Records: []occurrence.Record{job("completed", "send-invoice")}})
	require.NoError(t, err)
	assert.True(t, recorded[0].AlreadyRecorded)
	var ids []string
	for range 10 { // the jobs with an order key come one after another
		claimed, err := db.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: queue, Worker: "worker-2", Max: 10})
		require.NoError(t, err)
		for _, c := range claimed {
			ids = append(ids, c.IdempotencyID)
			_, err = db.CompleteOccurrence(ctx, occurrence.CompleteOccurrence{Scope: queue, Lease: c.Lease})
			require.NoError(t, err)
		}
	}
	slices.Sort(ids)
	assert.Equal(t, []string{"failed", "first", "in progress", "retried", "second"}, ids, "jobs that were not finished")
	claimed, err := db.ClaimEffects(ctx, relay.ClaimEffects{Relay: "relay-2", Owners: 10})
	require.NoError(t, err)
	var owners []string
	for _, c := range claimed {
		owners = append(owners, c.Owner)
		_, err = db.SettleEffects(ctx, relay.SettleEffects{Lease: c.Lease, Results: []relay.Result{{EffectID: c.Publications[0].Effect.ID, Outcome: durable.Applied}}})
		require.NoError(t, err)
	}
	slices.Sort(owners)
	assert.Equal(t, []string{"failing", "order-1", "published", "retried"}, owners, "owners with effects that were not published")
	_, err = db.ClaimObserver(ctx, eventlog.ClaimObserver{Key: observer, Holder: "process-2"})
	require.NoError(t, err)
}

// finishHeldKey retries the parked message of the key "held", which is then published before the one behind it.
func finishHeldKey(t *testing.T, db processes.Database) {
	ctx := t.Context()
	parked := listAll(t, db, ops.Filter{Kind: "effect", State: "parked", Name: "invoices"})
	require.Len(t, parked, 1)
	_, err := ops.Do(ctx, db, ops.Decision{Action: ops.Retry, Subject: parked[0].Subject, Operator: "ann", Reason: "fits now"})
	require.NoError(t, err)
	for _, id := range []string{"a", "b"} { // a retried message is claimed alone
		claimed, err := db.ClaimEffects(ctx, relay.ClaimEffects{Relay: "relay-2", Kinds: []string{"invoices"}, Owners: 10})
		require.NoError(t, err)
		require.Len(t, claimed, 1)
		require.Equal(t, id, claimed[0].Publications[0].Effect.ID)
		published := []relay.Result{{EffectID: id, Outcome: durable.Applied}}
		_, err = db.SettleEffects(ctx, relay.SettleEffects{Lease: claimed[0].Lease, Results: published})
		require.NoError(t, err)
	}
}

// repeatUndatedMessage checks that a message is known although retention has left only its id.
func repeatUndatedMessage(t *testing.T, db processes.Database) {
	key := once.Key{Handler: "reserve-stock", ID: "undated", BodySum: [32]byte{1, 2}, PublishedNow: true, KindSum: 7, KeepsID: true}
	require.NoError(t, store.Atomically(t.Context(), db, func(ctx context.Context, tx store.Backend) error {
		found, err := tx.(once.Tx).LockMessage(ctx, key)
		assert.NotNil(t, found)
		return err
	}))
}

// checkRecords looks at every record.
func checkRecords(t *testing.T, db processes.Database) {
	t.Helper()
	found, err := storeadmin.Verify(t.Context(), processes.EngineOf(db), nil)
	require.NoError(t, err)
	assert.Empty(t, found)
}
