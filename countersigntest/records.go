package countersigntest

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jsonvalue"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
)

// Work runs all jobs of the worker that are due, in this goroutine: see [occurrence.Worker.RunDue]. Handlers can
// use t. To see the retries, move the clock and call it again. If the process is killed, Work returns what was
// handled before. Any other error of the database fails the test: to get it, call RunDue yourself.
//
// A flow runs until it waits, and a held one does not fail the test. Its handler and its steps have goroutines of
// their own, so they must not call t.Fatal. To take flows further, use [Database.RunFlows]. The test fails if a flow
// continues more than 500 times in one call.
func Work(t testing.TB, w *occurrence.Worker) occurrence.Handled {
	t.Helper()
	handled, err := runDue(t, w)
	checkRunError(t, err)
	return handled
}

func runDue(t testing.TB, w *occurrence.Worker) (occurrence.Handled, error) {
	t.Helper()
	if run, isInScenario := t.(*crashRun); isInScenario {
		return run.work(w)
	}
	return guardOf(w).runDue(t, w)
}

// checkRunError fails the test after an error of [runDue], unless the test has killed the process.
func checkRunError(t testing.TB, err error) {
	t.Helper()
	if err != nil && !errors.Is(err, errKilled) {
		t.Fatalf("countersigntest: run the jobs that are due: %v", err)
	}
}

// A Job is a recorded job with its payload as a Go value.
type Job[P any] struct {
	occurrence.Occurrence
	Payload P
}

// Jobs returns the jobs that were recorded for a trigger, in this order, whatever has become of them. If there are
// not exactly so many, the test fails. They are in the queue [countersign.DefaultScope], unless you name another one.
// For flows, pass the flow's Trigger. The payload is then the input of its first round.
//
// If you name no queue and expect no job, the test also fails if another queue has one, or if a flow has this name. To expect none in
// the default queue alone, name it.
func Jobs[P any](t testing.TB, db occurrence.Operations, trigger string, want int, queue ...countersign.Scope) []Job[P] {
	t.Helper()
	hasNamedQueue := len(queue) > 0
	if !hasNamedQueue {
		queue = []countersign.Scope{countersign.DefaultScope()}
	}
	var all found[Job[P]]
	for _, scope := range queue {
		for _, o := range listJobs(t, db, scope) {
			name := describeJob(o)
			all.names = append(all.names, name)
			if o.Trigger == trigger {
				all.records = append(all.records, Job[P]{o, decode[P](t, name, o.Payload)})
			}
		}
	}
	isShort := len(all.records) < want
	expectsNone := want == 0 && len(all.records) == 0 && !hasNamedQueue
	if isShort || expectsNone {
		missed := findMissedJobs(t, db, trigger, queue)
		if expectsNone && len(missed) > 0 {
			t.Fatalf("countersigntest: want no jobs of trigger %q, but there are these; to look at only one queue, name it after the count:%s", trigger, indent(missed))
		}
		all.names = append(missed, all.names...)
	}
	return all.exactly(t, want, "jobs of trigger %q", trigger)
}

// findMissedJobs names the jobs that a test may have meant: those of the trigger in queues that it has not searched, and the flows that
// have the trigger as their name.
func findMissedJobs(t testing.TB, db occurrence.Operations, trigger string, searched []countersign.Scope) (names []string) {
	t.Helper()
	queues, err := db.ListQueues(t.Context())
	if err != nil {
		t.Fatalf("countersigntest: list the queues: %v", err)
	}
	for _, queue := range queues {
		for _, o := range listJobs(t, db, queue) {
			isElsewhere := o.Trigger == trigger && !slices.Contains(searched, queue)
			if isElsewhere || o.Trigger == jobstep.FlowTrigger(trigger) {
				names = append(names, describeJob(o)+", in "+describeQueue(queue))
			}
		}
	}
	return names
}

func listJobs(t testing.TB, db occurrence.Operations, queue countersign.Scope) (all []occurrence.Occurrence) {
	t.Helper()
	for req := (occurrence.ListOccurrences{Scope: queue}); ; {
		page, err := db.ListOccurrences(t.Context(), req)
		if err != nil {
			t.Fatalf("countersigntest: list the jobs: %v", err)
		}
		all = append(all, page.Occurrences...)
		req.After = page.Next
		if req.After == "" {
			return all
		}
	}
}

func describeJob(o occurrence.Occurrence) string {
	if flow, isFlow := jobstep.FlowName(o.Trigger); isFlow {
		id := strconv.Quote(o.IdempotencyID)
		if _, key, isChild := jobstep.ParseChildID(o.IdempotencyID); isChild {
			id = "of " + describeStep(flowstore.ParseStepKey(key))
		}
		return fmt.Sprintf("flow %s %s (%s), whose Trigger is %q", flow, id, stateOfFlow(o), o.Trigger)
	}
	return fmt.Sprintf("%s %q (%s)", o.Trigger, o.IdempotencyID, o.State)
}

// stateOfFlow says more than the state of a flow's job, which is completed also if the flow has failed.
func stateOfFlow(o occurrence.Occurrence) string {
	if o.LastError == "" && o.WaitsFor != "" {
		return "waits for " + o.WaitsFor
	}
	return cmp.Or(o.LastError, string(o.State))
}

// An Effect is a pending effect with its payload as a Go value.
type Effect[P any] struct {
	durable.Effect
	Payload P
}

// Effects returns the effects of a kind that wait in a durable owner's outbox. If there are not exactly so many, the test
// fails. The kind "" is that of effects without one. An owner that does not exist has no effects.
//
// For the messages of relay.Send, use [Outbox].
func Effects[P any](t testing.TB, db durable.Store, owner, kind string, want int) []Effect[P] {
	t.Helper()
	var all found[Effect[P]]
	for req := (durable.ReadPending{Owner: owner}); ; {
		page, err := db.ReadPending(t.Context(), req)
		if unknown := new(durable.UnknownOwnerError); errors.As(err, &unknown) {
			return all.exactly(t, want, "pending effects of kind %q of owner %q, which does not exist", kind, owner)
		}
		if err != nil {
			t.Fatalf("countersigntest: read the effects of owner %q: %v", owner, err)
		}
		if len(page) == 0 {
			return all.exactly(t, want, "pending effects of kind %q of owner %q", kind, owner)
		}
		for _, e := range page {
			name := fmt.Sprintf("%s %q", e.Kind, e.ID)
			all.names = append(all.names, name)
			if e.Kind == kind {
				all.records = append(all.records, Effect[P]{e, decode[P](t, name, e.Payload.Bytes)})
			}
			req.AfterAccepted, req.AfterID = e.AcceptedAt, e.ID
		}
	}
}

// An Event is a stored event with its content as a Go value.
type Event[C any] struct {
	eventlog.Recorded
	Content C
}

// Events returns the events of a type in a sequence, such as [eventlog.Log]. If there are not exactly so many, the
// test fails.
func Events[C any](t testing.TB, db eventlog.Reader, sequence eventlog.Sequence, eventType string, want int) []Event[C] {
	t.Helper()
	var all found[Event[C]]
	for e, err := range eventlog.Events(t.Context(), db, eventlog.ReadEvents{Sequence: sequence}) {
		if err != nil {
			t.Fatalf("countersigntest: read the events: %v", err)
		}
		name := fmt.Sprintf("%s of %q", e.Type, e.Source)
		all.names = append(all.names, name)
		if e.Type == eventType {
			all.records = append(all.records, Event[C]{e, decode[C](t, name, e.Content)})
		}
	}
	return all.exactly(t, want, "events of type %q", eventType)
}

// Answer returns the answer that a message got from [once.Do]. If it has none, or was refused, the test fails.
// For a message of [once.DoAll], A is struct{}.
// To expect none, use [NoAnswer].
func Answer[A any](t testing.TB, db once.Answers, handler, messageID string) A {
	t.Helper()
	name := fmt.Sprintf("message %q of handler %q", messageID, handler)
	answered, err := db.ReadAnswer(t.Context(), handler, messageID)
	switch {
	case err != nil:
		t.Fatalf("countersigntest: read the answer to %s: %v", name, err)
	case answered == nil:
		t.Fatalf("countersigntest: %s has no answer", name)
	case answered.Refused:
		t.Fatalf("countersigntest: %s was refused: %s", name, answered.Answer)
	}
	return decode[A](t, name, answered.Answer)
}

// NoAnswer fails the test if [once.Do] has stored an answer or a refusal for a message. A message without either is
// handled when it is delivered again.
func NoAnswer(t testing.TB, db once.Answers, handler, messageID string) {
	t.Helper()
	name := fmt.Sprintf("message %q of handler %q", messageID, handler)
	answered, err := db.ReadAnswer(t.Context(), handler, messageID)
	switch {
	case err != nil:
		t.Fatalf("countersigntest: read the answer to %s: %v", name, err)
	case answered != nil && answered.Refused:
		t.Fatalf("countersigntest: %s was refused, want no answer: %s", name, answered.Answer)
	case answered != nil:
		t.Fatalf("countersigntest: %s has an answer, want none: %s", name, answered.Answer)
	}
}

// decode decodes JSON. A []byte gets the bytes as they are, and no bytes are the zero value.
func decode[V any](t testing.TB, name string, text []byte) (v V) {
	t.Helper()
	if raw, ok := any(&v).(*[]byte); ok {
		*raw = text
	} else if len(text) > 0 {
		if err := jsonvalue.Unmarshal(text, &v); err != nil {
			t.Fatalf("countersigntest: %s does not fit %T: %v\n%s", name, v, err, text)
		}
	}
	return v
}

// found are the records that a test looks for, and the names of all that are there.
type found[R any] struct {
	records []R
	names   []string
}

func (f *found[R]) exactly(t testing.TB, want int, what string, args ...any) []R {
	t.Helper()
	if len(f.records) != want {
		const most = 20
		there := "there is nothing at all"
		if n := len(f.names); n > 0 {
			there = fmt.Sprintf("there are %d in all:\n\t%s", n, strings.Join(f.names[:min(n, most)], "\n\t"))
		}
		t.Fatalf("countersigntest: %d %s, want %d; %s", len(f.records), fmt.Sprintf(what, args...), want, there)
	}
	return f.records
}

// An OutboxMessage is a message of relay.Send or an effect of an owner, with its payload as a Go value.
type OutboxMessage[P any] struct {
	Kind    string
	Key     string    // empty if it was sent without one; for an effect, the id of its owner
	ID      string    // the ID that it was sent with, or else one that Send has made up
	SentAt  time.Time // by the test's clock
	Payload P
}

// Outbox returns the committed messages of a kind, whatever their keys: those of
// [github.com/countersign/countersign/relay.Send], and the effects that owners have requested. If there are not exactly
// so many, the test fails, so pass 0 to expect none. Messages that a relay has published or parked count too, until
// retention deletes them.
//
// The result is sorted by Key. Messages with the same key are in the order in which they were sent.
// So are those without a key, unless you gave them IDs: then they are sorted by ID. So are the effects of one commit.
//
// The payload is decoded as JSON. To get it as it is, use []byte for P.
func Outbox[P any](t testing.TB, db store.Backend, kind string, want int) []OutboxMessage[P] {
	t.Helper()
	sent, err := listSent(t.Context(), db)
	if err != nil {
		t.Fatalf("countersigntest: list the outbox messages: %v", err)
	}
	slices.SortFunc(sent, compareSent)
	var all found[OutboxMessage[P]]
	for _, s := range sent {
		m := OutboxMessage[P]{Kind: s.Effect.Kind, Key: reserved.KeyOf(s.Owner), ID: s.Effect.ID, SentAt: s.RequestedAt}
		name := fmt.Sprintf("%s with key %q", m.Kind, m.Key)
		all.names = append(all.names, name)
		if m.Kind == kind {
			m.Payload = decode[P](t, name, bytes.Clone(s.Effect.Payload.Bytes))
			all.records = append(all.records, m)
		}
	}
	return all.exactly(t, want, "outbox messages of kind %q", kind)
}

func listSent(ctx context.Context, db store.Backend) ([]inspect.Effect, error) {
	p, err := inspect.Of(db)
	if err != nil {
		return nil, err
	}
	return p.ListSent(ctx)
}

// compareSent is the order of [Outbox]. The store keeps no order between keys, and the test's clock often stands still.
// A message without a key has an owner of its own, so its position is always 1, and the ids of Send begin with the real time.
func compareSent(a, b inspect.Effect) int {
	return cmp.Or(
		cmp.Compare(reserved.KeyOf(a.Owner), reserved.KeyOf(b.Owner)),
		cmp.Compare(a.Owner, b.Owner), // an owner's id can equal a key
		cmp.Compare(a.Effect.AcceptedAt, b.Effect.AcceptedAt),
		cmp.Compare(a.Effect.ID, b.Effect.ID),
	)
}
