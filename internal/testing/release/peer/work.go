package peer

// This file is also compiled inside releases, so it uses only what those have.

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/countersign/countersign/trigger"
)

// A Verb is a kind of work.
type Verb string

// These verbs write one record for each id, unless it exists.
const (
	Handle Verb = "handle" // a message with a follow-up job
	Commit Verb = "commit" // to an owner, with an effect
	Append Verb = "append" // an event with its receipt
	Record Verb = "record" // a job
	Admit  Verb = "admit"  // a delivery, which it reserves
)

// Writes are the verbs above.
var Writes = []Verb{Handle, Commit, Append, Record, Admit}

// The other verbs.
const (
	Prepare Verb = "prepare" // registers what the others need
	Send    Verb = "send"    // an outbox message for each id, whose key is the id's namespace
	Finish  Verb = "finish"  // finishes the deliveries that Admit has reserved
	Work    Verb = "work"    // completes the jobs that are due
	Publish Verb = "publish" // publishes the effects that are due
	Prune   Verb = "prune"   // deletes the jobs that have ended, without writing a cursor
	Retain  Verb = "retain"  // a pass of retention that deletes all that it can
	Erase   Verb = "erase"   // erases the data subject that is its one id
	Listed  Verb = "listed"  // returns the names of the live processes that the store lists
	Verify  Verb = "verify"  // returns what is wrong with the store
)

// These verbs take the id of one flow, run it as far as it can go, and return "STEP ID" for each step that has run.
const (
	StartFlow  Verb = "flow-start"  // runs the step reserve, after which the flow waits
	SignalFlow Verb = "flow-signal" // runs the step ship
)

// EventStore has the events, and the jobs of Record. An id "a/b" is in the namespace "a".
const EventStore = "peers"

const triggerID = "job"

// A Worker does the same work in each version.
type Worker struct {
	DB   store.Backend
	Name string // unique among the workers of a store
}

// Do returns the ids of the records that this call has written or finished, also after an error.
func (w Worker) Do(ctx context.Context, verb Verb, ids ...string) (done []string, err error) {
	switch verb {
	case Prepare:
		return nil, w.prepare(ctx)
	case Work:
		return w.work(ctx)
	case StartFlow, SignalFlow:
		return w.runFlow(ctx, verb, ids[0])
	case Publish:
		return w.publish(ctx)
	case Prune:
		return w.prune(ctx, ids)
	case Retain:
		policy := retention.Policy{Answers: time.Nanosecond, Jobs: time.Nanosecond, Effects: time.Nanosecond}
		_, err := retention.PruneAll(ctx, w.engine(), policy, nil)
		return nil, err
	case Erase:
		_, err := ops.EraseDataSubject(ctx, w.DB, ops.Decision{Operator: w.Name, Reason: "asked"}, ids[0], nil)
		return nil, err
	case Listed:
		return w.listed(ctx)
	case Verify:
		return w.verify(ctx)
	}
	write := map[Verb]func(context.Context, string) (bool, error){
		Handle: w.handle, Commit: w.commit, Append: w.append, Record: w.record, Admit: w.admit, Send: w.send, Finish: w.finish,
	}[verb]
	if write == nil {
		return nil, fmt.Errorf("there is no verb %q", verb)
	}
	for _, id := range ids {
		isNew, err := write(ctx, id)
		if err != nil {
			return done, err
		}
		if isNew {
			done = append(done, id)
		}
	}
	return done, nil
}

func namespaceOf(id string) countersign.Namespace {
	name, _, _ := strings.Cut(id, "/")
	return countersign.Namespace{EventStore: EventStore, Name: name}
}

func (w Worker) prepare(ctx context.Context) error {
	anything := []byte("true")
	_, err := w.DB.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: EventStore, Types: []eventlog.EventType{{ID: "done", Schema: anything}}})
	if err != nil {
		return err
	}
	_, err = w.DB.RegisterTriggers(ctx, trigger.RegisterTriggers{EventStore: EventStore, Triggers: []trigger.Trigger{{ID: triggerID, Schema: anything}}})
	return err
}

func (w Worker) handle(ctx context.Context, id string) (bool, error) {
	switch db := w.DB.(type) {
	case *sqlite.Store:
		return handle(ctx, db, w.Name, id)
	case *postgres.Store:
		return handle(ctx, db, w.Name, id)
	default:
		return handle(ctx, db.(*mongo.Store), w.Name, id)
	}
}

type transaction interface {
	once.Tx
	store.Backend
}

// handle gives the job an id of this worker, so that a message that is handled twice has two jobs.
func handle[T transaction](ctx context.Context, db once.Database[T], worker, id string) (bool, error) {
	hasRun := false
	first, err := once.Do(ctx, db, once.Message{Handler: "peer", ID: id}, func(ctx context.Context, tx T) (string, error) {
		hasRun = true
		job := occurrence.Record{Trigger: triggerID, IdempotencyID: id + " by " + worker, Payload: fmt.Appendf(nil, "%q", "after-"+id)}
		_, err := recordJob(ctx, tx, namespaceOf(id), job)
		return worker, err
	})
	return hasRun && first == worker, err
}

func (w Worker) commit(ctx context.Context, id string) (bool, error) {
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(id)}
	commit := durable.Commit{
		Owner: "peer-" + namespaceOf(id).Name, Create: true, Inbox: durable.Inbox{ID: id, Fingerprint: durable.Fingerprint(payload.Bytes)},
		State: durable.Append(payload), Effects: []durable.Intent{{ID: id, Kind: EventStore, Payload: payload}},
	}
	for {
		head, err := w.DB.LoadOwner(ctx, durable.LoadOwner{Owner: commit.Owner, Parts: &durable.Parts{}})
		if err != nil && !errors.As(err, new(*durable.UnknownOwnerError)) {
			return false, err
		}
		commit.ExpectedPosition = head.Position
		committed, err := w.DB.CommitOwner(ctx, commit)
		if !errors.Is(err, countersign.ErrConflict) {
			return !committed.Duplicate, err
		}
	}
}

func (w Worker) append(ctx context.Context, id string) (bool, error) {
	events := eventlog.AppendEvents{Sequence: eventlog.Log(namespaceOf(id)), Events: []eventlog.Event{{Type: "done", Source: id, Content: []byte("1")}}}
	result, err := receipt.Append(ctx, w.DB, receipt.AppendWithReceipt{AppendEvents: events, Occurrence: id, Effect: "e"})
	return !result.AlreadyRecorded, err
}

func (w Worker) record(ctx context.Context, id string) (bool, error) {
	job := occurrence.Record{Trigger: triggerID, IdempotencyID: id, OrderKey: "k", Payload: fmt.Appendf(nil, "%q", id)}
	return recordJob(ctx, w.DB, namespaceOf(id), job)
}

func recordJob(ctx context.Context, db store.Backend, in countersign.Namespace, job occurrence.Record) (bool, error) {
	recorded, err := db.RecordOccurrences(ctx, occurrence.RecordOccurrences{Scope: in.Scope(), Records: []occurrence.Record{job}})
	if err != nil {
		return false, err
	}
	return !recorded[0].AlreadyRecorded, recorded[0].Err
}

func (w Worker) send(ctx context.Context, id string) (bool, error) {
	return true, relay.Send(ctx, w.DB, relay.Message{Kind: EventStore, Key: namespaceOf(id).Name, ID: id, Payload: []byte(id)})
}

func (w Worker) admit(ctx context.Context, id string) (bool, error) {
	owner := fmt.Sprint(w.Name, " at ", time.Now().UnixNano())
	admitted, err := w.DB.AdmitDelivery(ctx, ack.AdmitDelivery{
		Key: id, Delivery: owner, Owner: owner, Attempt: owner, Fingerprints: []ack.Fingerprint{ack.FingerprintOf(1, id)},
		Terms: ack.Terms{Version: 1, Effect: ack.ExternalWithoutLookup, Lease: time.Hour, KeepFor: 24 * time.Hour},
	})
	return admitted.Record.Owner == owner, err
}

func (w Worker) finish(ctx context.Context, id string) (bool, error) {
	record, err := w.DB.GetEvidence(ctx, id)
	if err != nil {
		return false, err
	}
	_, err = w.DB.RecordEvidence(ctx, ack.RecordEvidence{Key: id, Owner: record.Owner, FencingVersion: record.FencingVersion, Steps: []ack.Step{
		{Event: ack.Evidenced, Value: "e"}, {Event: ack.LocalCommitted, Value: "row"}, {Event: ack.Acknowledging}, {Event: ack.AcknowledgmentConfirmed},
	}})
	return true, err
}

// work returns the payloads of the jobs.
func (w Worker) work(ctx context.Context) (done []string, err error) {
	claim := occurrence.ClaimOccurrences{Scope: countersign.Scope{EventStore: EventStore}, Worker: w.Name, Max: 8, Lease: occurrence.MaxLease}
	for {
		jobs, err := w.DB.ClaimOccurrences(ctx, claim)
		if len(jobs) == 0 {
			return done, err
		}
		for _, job := range jobs {
			_, err := w.DB.CompleteOccurrence(ctx, occurrence.CompleteOccurrence{Scope: job.Scope, Lease: job.Lease})
			if err != nil {
				return done, err
			}
			done = append(done, strings.Trim(string(job.Payload), `"`))
		}
	}
}

func (w Worker) runFlow(ctx context.Context, verb Verb, id string) (steps []string, err error) {
	checkout, paid := flow.Define[string, string]("peer", flow.Options{}), flow.NewSignal[string]("paid")
	if verb == StartFlow {
		_, err = checkout.Start(ctx, w.DB, id, &occurrence.RecordOptions{ID: id})
	} else {
		err = paid.Send(ctx, w.DB, checkout.Ref(id), id)
	}
	if err != nil {
		return nil, err
	}
	worker := occurrence.NewWorker(w.DB, countersign.DefaultScope(), occurrence.WorkerOptions{Concurrency: 1})
	checkout.Handle(worker, func(f *flow.Run, id string) (string, error) {
		step := func(name string) (string, error) {
			return flow.Step(f, name, func(context.Context, string) (string, error) {
				steps = append(steps, name+" "+id)
				return id, nil
			})
		}
		if _, err := step("reserve"); err != nil {
			return "", err
		}
		if _, err := paid.AwaitOnly(f, "payment", 24*time.Hour); err != nil {
			return "", err
		}
		return step("ship")
	})
	_, err = worker.RunDue(ctx)
	return steps, err
}

// prune returns the namespaces in which it has pruned something.
func (w Worker) prune(ctx context.Context, ids []string) (done []string, _ error) {
	for _, id := range ids {
		old := occurrence.PruneOccurrences{Scope: namespaceOf(id).Scope(), State: occurrence.Completed, Age: time.Nanosecond}
		count, err := w.DB.PruneOccurrences(ctx, old)
		if err != nil {
			return done, err
		}
		if count > 0 {
			done = append(done, namespaceOf(id).Name)
		}
	}
	return done, nil
}

func (w Worker) listed(ctx context.Context) (names []string, _ error) {
	list, err := ops.ReadProcesses(ctx, w.DB)
	for _, p := range list.Processes {
		names = append(names, p.Name)
	}
	return names, err
}

func (w Worker) engine() (s engine.Store) {
	switch db := w.DB.(type) {
	case *sqlite.Store:
		s = db.Store
	case *postgres.Store:
		s = db.Store
	case *mongo.Store:
		s = db.Store
	}
	return s
}

func (w Worker) verify(ctx context.Context) (found []string, _ error) {
	violations, err := storeadmin.Verify(ctx, w.engine(), nil)
	for _, v := range violations {
		found = append(found, fmt.Sprint(v))
	}
	return found, err
}

func (w Worker) publish(ctx context.Context) (done []string, err error) {
	for {
		owners, err := w.DB.ClaimEffects(ctx, relay.ClaimEffects{Relay: w.Name, Kinds: []string{EventStore}, Owners: 8, Lease: relay.MaxLease})
		if len(owners) == 0 {
			return done, err
		}
		for _, owner := range owners {
			published := relay.SettleEffects{Lease: owner.Lease}
			for _, p := range owner.Publications {
				published.Results = append(published.Results, relay.Result{EffectID: p.Effect.ID, Outcome: durable.Applied})
				done = append(done, string(p.Effect.Payload.Bytes))
			}
			if _, err := w.DB.SettleEffects(ctx, published); err != nil {
				return done, err
			}
		}
	}
}
