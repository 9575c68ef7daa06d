package console_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/internal/testing/harness/storedsteps"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	shownTenant  = "acme"
	hiddenTenant = "zork"

	// private is the class of the markers of records that have a tenant, or an owner that is named for one.
	private = "private"
)

// A market has two tenants with the same records of every kind. Its clock stands still.
//
// Each id, key, payload and error has a marker such as "zork-private-payload": its tenant, its class, and what it is.
type market struct {
	*countersigntest.Database[*memory.Store]
	db *memory.Store

	subjects map[string][]countersign.Subject // of the hidden tenant's records, by their class
	names    []string                         // the ids and keys of those records
}

// A stall is one tenant of a market, while its records are written.
type stall struct {
	*market
	t      *testing.T
	ctx    context.Context
	tenant string
}

func newMarket(t *testing.T) *market {
	t.Helper()
	m := &market{Database: countersigntest.Memory(t), subjects: map[string][]countersign.Subject{}}
	m.db = m.Open()
	// The hidden tenant is first, so that its records are the oldest, which the overview names.
	for _, tenant := range []string{hiddenTenant, shownTenant} {
		s := stall{market: m, t: t, tenant: tenant}
		s.ctx = countersign.WithDataSubject(t.Context(), s.name(private, "person"))
		s.addJobs()
		s.addFlows()
		s.addOutbox()
		s.addPartitions()
		s.addDeliveries()
		incident.RefuseRows(t, m.db.Store, incident.Row{"id": s.name(private, "refused"), "tenant": tenant})
		m.Advance(time.Second)
	}
	for _, tenant := range []string{hiddenTenant, shownTenant} { // not before, because RefuseRows takes pending rows
		incident.InsertRows(t, m.db.Store, time.Hour, incident.Row{"id": tenant + "-private-pending", "tenant": tenant})
	}
	for _, state := range []occurrence.State{"", "waiting"} {
		for _, row := range listAll(t, m.db, ops.Filter{Kind: countersign.DeliverySubject, Tenant: hiddenTenant, State: state}) {
			m.subjects[private] = append(m.subjects[private], row.Subject)
		}
	}
	m.Advance(15 * time.Minute) // what is due is late now
	return m
}

func listAll(t *testing.T, db store.Backend, f ops.Filter) []ops.Item {
	t.Helper()
	page, err := ops.List(t.Context(), db, f)
	require.NoError(t, err)
	require.Empty(t, page.Next)
	return page.Items
}

func queueOf(tenant string) countersign.Scope {
	return countersign.Namespace{EventStore: "default", Name: tenant}.Scope()
}

func (s stall) check(_ any, err error) {
	s.t.Helper()
	require.NoError(s.t, err)
}

// marker names the hidden tenant also in those records of the shown one that have no tenant, because nobody may see
// them.
func (s stall) marker(class, what string) string {
	if s.tenant == shownTenant && slices.Contains([]string{"consumer", "gate", "letter", "untenanted", "queueless"}, class) {
		return hiddenTenant + "-" + class + "-" + what + "-of-" + s.tenant
	}
	return s.tenant + "-" + class + "-" + what
}

// name returns the marker of an id or a key, which an operator can search for.
func (s stall) name(class, what string) string {
	name := s.marker(class, what)
	if s.tenant == hiddenTenant && !slices.Contains(s.names, name) {
		s.names = append(s.names, name)
	}
	return name
}

// note remembers a record of the hidden tenant, and returns its subject.
func (s stall) note(class, kind string, names ...string) countersign.Subject {
	subject := countersign.NewSubject(kind, names...)
	if s.tenant == hiddenTenant {
		s.subjects[class] = append(s.subjects[class], subject)
	}
	return subject
}

func (s stall) decide(action ops.Action, subject countersign.Subject) {
	s.t.Helper()
	s.check(ops.Do(s.ctx, s.db, ops.Decision{Action: action, Subject: subject, Operator: s.marker("audit", "operator"), Reason: s.marker("audit", "reason")}))
}

func (s stall) newWorker() *occurrence.Worker {
	return occurrence.NewWorker(s.db, queueOf(s.tenant), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
}

func (s stall) addJobs() {
	limit := occurrence.NewLimit("provider", occurrence.LimitOptions{Concurrency: 5, PerKey: true})
	invoice := occurrence.Define[string]("invoice", occurrence.JobOptions{Limits: []*occurrence.Limit{limit}, Backoff: func(int) time.Duration { return time.Hour }})
	worker := s.newWorker()
	invoice.Handle(worker, func(ctx context.Context, payload string, job occurrence.Claimed) error {
		failure := errors.New(s.marker(private, "error"))
		switch strings.TrimPrefix(payload, s.marker(private, "payload-")) {
		case "quarantined":
			return occurrence.Never(failure)
		case "retrying":
			return failure
		case "calling": // unlike a flow's call, a stored call of a job can be given up
			s.note(private, countersign.DeliverySubject, jobstep.CallPrefix+job.ID+"/"+s.name(private, "call"))
			assert.NoError(s.t, storedsteps.WriteLostCall(ctx, s.db, job, s.name(private, "call"), "timeout"))
			return occurrence.NotYet(time.Hour, nil)
		default:
			return nil
		}
	})
	record := func(ctx context.Context, db occurrence.Recorder, job *occurrence.Job[string], class, what string, delay time.Duration) countersign.Subject {
		key := s.name(class, "key-"+what)
		recorded, err := job.Record(ctx, db, s.marker(private, "payload-"+what), &occurrence.RecordOptions{
			Scope: queueOf(s.tenant), ID: s.name(class, what), OrderKey: key, UniqueKey: key, LimitKey: key, Delay: delay,
		})
		require.NoError(s.t, err)
		return s.note(class, countersign.JobSubject, recorded.ID)
	}
	request := once.Message{Handler: "place-order", ID: s.name("answer", "request")}
	s.note("answer", countersign.MessageSubject, request.Handler, request.ID)
	s.check(once.Do(s.ctx, s.db, request, func(ctx context.Context, tx *memory.Tx) (string, error) {
		for _, what := range []string{"completed", "quarantined", "retrying", "calling"} {
			record(ctx, tx, invoice, private, what, 0)
		}
		return s.marker("answer", "text"), nil
	}))
	countersigntest.Work(s.t, worker)
	s.decide(ops.Cancel, record(s.ctx, s.db, invoice, private, "cancelled", time.Hour))
	record(s.ctx, s.db, occurrence.Define[string](s.name(private, "kind"), occurrence.JobOptions{}), private, "late", 0)
	record(s.ctx, s.db, occurrence.Define[string]("export", occurrence.JobOptions{}), private, "paused", 0)
	s.decide(ops.Pause, s.note(private, countersign.TriggerSubject, "default", s.tenant, "export"))
	s.note(private, countersign.TriggerSubject, "default", s.tenant, "invoice")

	shared := occurrence.RecordOptions{Scope: countersign.Application("default"), ID: s.name("untenanted", "job"), Delay: time.Hour}
	recorded, err := occurrence.Define[string]("report", occurrence.JobOptions{}).Record(s.ctx, s.db, s.marker("untenanted", "payload"), &shared)
	require.NoError(s.t, err)
	s.note("untenanted", countersign.JobSubject, recorded.ID)

	schedule := occurrence.ScheduleOptions{Scope: queueOf(s.tenant), ID: s.name(private, "schedule")}
	require.NoError(s.t, invoice.Schedule(s.ctx, s.db, "0 0 29 2 *", s.marker(private, "payload"), &schedule))
	s.note(private, countersign.ScheduleSubject, "default", s.tenant, schedule.ID)
}

func (s stall) addFlows() {
	checkout := flow.Define[string, string]("checkout", flow.Options{Strict: true})
	paid := flow.NewSignal[string]("paid")
	worker := s.newWorker()
	fail := func(context.Context, string) (string, error) { return "", errors.New(s.marker(private, "error")) }
	checkout.Handle(worker, func(f *flow.Run, input string) (string, error) {
		switch strings.TrimPrefix(input, s.marker(private, "input-")) {
		case "held":
			return flow.Step(f, s.name(private, "step"), fail, flow.Attempts(1))
		case "doubt":
			return flow.Call(f, s.marker(private, "call"), fail, nil)
		case "waiting":
			return paid.Await(f, "payment", 24*time.Hour)
		default:
			return flow.Call(f, s.marker(private, "call"), func(context.Context, string) (string, error) { return s.name(private, "result"), nil }, nil)
		}
	})
	for _, what := range []string{"held", "doubt", "waiting", "unread"} {
		id := s.name(private, what)
		ref, err := checkout.Start(s.ctx, s.db, s.marker(private, "input-"+what), &occurrence.RecordOptions{Scope: queueOf(s.tenant), ID: id})
		require.NoError(s.t, err)
		job := occurrence.ID(queueOf(s.tenant), checkout.Trigger(), id)
		s.note(private, countersign.JobSubject, job)
		if what == "unread" {
			require.NoError(s.t, paid.Send(s.ctx, s.db, ref, s.marker(private, "signal")))
		}
		if what == "doubt" || what == "unread" {
			s.note(private, countersign.DeliverySubject, jobstep.CallPrefix+job+"/"+s.marker(private, "call"))
		}
	}
	countersigntest.Work(s.t, worker)
}

// addOutbox leaves a parked and a retrying message of the tenant, a parked effect of an owner, and a parked message
// without a tenant.
func (s stall) addOutbox() {
	fail := func(class string, parks bool) {
		claimed, err := s.db.ClaimEffects(s.ctx, relay.ClaimEffects{Relay: "relay"})
		require.NoError(s.t, err)
		require.Len(s.t, claimed, 1)
		effect := claimed[0].Publications[0].Effect.ID
		settle := relay.SettleEffects{Lease: claimed[0].Lease, Failed: effect, Error: s.marker(class, "error"), Park: parks}
		if !parks {
			settle.RetryAfter = time.Hour
		}
		s.check(s.db.SettleEffects(s.ctx, settle))
		s.note(class, countersign.EffectSubject, claimed[0].Owner, effect)
	}
	send := func(class, tenant, what string) {
		m := relay.Message{Kind: "mail", Tenant: tenant, Key: s.name(class, "key-"+what), ID: s.name(class, what), Payload: []byte(s.marker(class, "payload"))}
		require.NoError(s.t, relay.Send(s.ctx, s.db, m))
		s.note(class, countersign.OwnerSubject, reserved.OwnerOfKey(m.Key))
		fail(class, what == "parked")
	}
	send(private, s.tenant, "retried")
	send(private, s.tenant, "parked")
	send("untenanted", "", "parked")

	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(`"` + s.marker(private, "payload") + `"`)}
	commit := durable.Commit{Owner: s.ownerID(private), Create: true, Inbox: durable.Inbox{ID: s.marker(private, "command")}, State: durable.Append(payload)}
	s.check(s.db.CommitOwner(s.ctx, commit))
	s.note(private, countersign.OwnerSubject, commit.Owner)
	commit.Owner = s.ownerID("row")
	commit.Effects = []durable.Intent{{ID: "confirm", Kind: "mail", Payload: payload}}
	s.check(s.db.CommitOwner(s.ctx, commit))
	fail("row", true)
}

// ownerID returns an id that [tenantClient] shows only if it is of the shown tenant.
func (s stall) ownerID(class string) string {
	if s.tenant == shownTenant {
		return shownTenant + "/" + s.name(class, "owner")
	}
	return s.name(class, "owner")
}

// addPartitions leaves a failing partition of the tenant, of a projection, and of a tenant without a queue.
func (s stall) addPartitions() {
	fail := func(class string, key eventlog.ObserverKey, source string) {
		observer, err := s.db.ClaimObserver(s.ctx, eventlog.ClaimObserver{Key: key, Holder: "holder"})
		require.NoError(s.t, err)
		failed := eventlog.PartitionProgress{Source: source, Failed: true, Error: s.marker(class, "error")}
		for range eventlog.MaxRetries + 1 {
			s.check(s.db.SaveObserver(s.ctx, eventlog.SaveObserver{Key: key, Fence: observer.Fence, Next: 1, Partitions: []eventlog.PartitionProgress{failed}}))
		}
		namespace := key.Sequence.Namespace
		s.note(class, countersign.PartitionSubject, namespace.EventStore, namespace.Name, key.Sequence.Name, key.Name, source)
	}
	s.check(s.db.RegisterEventTypes(s.ctx, eventlog.RegisterEventTypes{EventStore: "default", Types: []eventlog.EventType{{ID: "paid", Schema: []byte("true")}}}))
	for class, tenant := range map[string]string{private: s.tenant, "queueless": s.marker("queueless", "tenant")} {
		log := eventlog.Log(countersign.Namespace{EventStore: "default", Name: tenant})
		event := eventlog.Event{Type: "paid", Source: s.name(class, "source"), Content: []byte(`"` + s.marker(class, "event") + `"`)}
		s.check(s.db.AppendEvents(s.ctx, eventlog.AppendEvents{Sequence: log, Events: []eventlog.Event{event}}))
		fail(class, eventlog.ObserverKey{Sequence: log, Name: "books"}, event.Source)
	}
	if s.tenant == hiddenTenant { // the projection is one for both, and its lease has not ended
		s.check(s.db.ReadEvents(s.ctx, eventlog.ReadEvents{Sequence: projection.Feed()})) // the read fills the feed
		fail(private, projection.Key("sales"), s.ownerID(private))
	}
}

// addDeliveries leaves a failing message of a consumer, two dead letters, and a call of a gate that was given up.
func (s stall) addDeliveries() {
	letters := port.Of(s.db).Letters()
	failing := deadletter.Message{Handler: "orders", ID: s.name("consumer", "message")}
	s.check(letters.CountFailure(s.ctx, failing, s.marker("consumer", "error")))
	s.note("consumer", countersign.MessageSubject, failing.Handler, failing.ID)
	for _, what := range []string{"kept", "replayed"} {
		id := s.name("letter", what)
		origin := deadletter.Origin{Key: "orders:" + id, MessageID: id, Delivery: "d", Handler: "orders", Reason: s.marker("letter", "error")}
		s.check(letters.KeepLetter(s.ctx, deadletter.Letter{Origin: origin, Content: deadletter.Content{Body: []byte(s.marker("letter", "body"))}}))
		if subject := s.note("letter", countersign.DeliverySubject, origin.Key); what == "replayed" {
			s.decide(ops.Replay, subject)
		}
	}
	key := "payments:" + s.name("gate", "call")
	incident.GiveUp(s.t, s.db, key, incident.Exhausted)
	s.note("gate", countersign.DeliverySubject, key)
}
