package main

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/internal/testing/harness/storedsteps"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	customer = "customer-7"
	cart     = "cart-7" // the customer's owner with a snapshot
	marker   = "ann@example.com"
)

// unmarkedTables are the tables in which the test plants no marker, and why.
var unmarkedTables = map[string]string{
	"owners": "ids", "occurrence_ids": "hashes", "timers": "ids", "unique_keys": "ids", "paged_checkpoints": "ids",
	"event_stores": "the program's", "definitions": "the program's", "sequences": "the program's", "observers": "the program's",
	"triggers": "the program's", "queues": "the program's", "queue_triggers": "the program's", "store": "the library's",
	"acts": "the operators'", "closed_owners": "the operators'",
	"events": "erased by destroying a key", "subject_keys": "those keys", "event_tags": "ids", "claims": "hashes",
	"limits": "the program's", "limited_triggers": "the program's", "limit_keys": "ids", "data_subjects": "ids and hashes",
	"message_ids": "ids and hashes",
}

// An operator erases what find prints, and then no table has the customer's data.
func TestWhatIsFoundAndErasedIsGone(t *testing.T) {
	s := newShell(t)
	s.plantJobs()
	s.plantSchedule()
	s.plantMessages()
	s.plantOwners()
	s.plantPartitions()
	incident.InsertRows(s, port.Of(s.db).Engine().(engine.Store), 0, incident.Row{"id": customer, "payload": `"` + marker + `"`})
	marked := s.markedTables()
	for _, table := range engine.Tables() {
		_, isUnmarked := unmarkedTables[table.Name]
		assert.NotEqual(s, isUnmarked, slices.Contains(marked, table.Name), "plant the marker in %s, or say why it has no data of users", table.Name)
	}
	s.run(0, "skip -reason erasure effect/"+customer+"/parked")

	// One by one, so that the erasure of a record must not hide the others.
	erased := map[countersign.Subject]bool{}
	for _, id := range []string{customer, cart} {
		for s.eraseNext(id, erased) {
			continue
		}
	}
	assert.Empty(s, s.markedTables())
	assert.NotContains(s, s.run(0, "export"), `"table":"unique_keys"`)
	s.run(0, "verify")
}

// eraseNext erases the first record with an id that is not erased yet, and reports whether there was one.
func (s *shell) eraseNext(id string, erased map[countersign.Subject]bool) bool {
	found, err := ops.Find(s.Context(), s.db, id)
	require.NoError(s, err)
	at := slices.IndexFunc(found, func(i ops.Item) bool { return !erased[i.Subject] })
	if at < 0 {
		return false
	}
	for _, dryRun := range []bool{true, false} {
		_, err := ops.Do(s.Context(), s.db, ops.Decision{Action: ops.Erase, Subject: found[at].Subject, Operator: "ann", Reason: "asked", DryRun: dryRun})
		require.NoError(s, err, "%s, dry run: %t", found[at].Subject, dryRun)
	}
	erased[found[at].Subject] = true
	return true
}

// No index leads to these records, so only a scan finds them.
func TestScanFindsPartsOfNames(t *testing.T) {
	s := newShell(t)
	s.plantSchedule()
	require.NoError(s, s.db.RemoveSchedule(s.Context(), occurrence.RemoveSchedule{Scope: tenant("eu"), ID: customer}))
	for _, r := range []occurrence.Record{{Trigger: "a", IdempotencyID: "invoice/" + customer}, {Trigger: "b", IdempotencyID: "1", OrderKey: customer}} {
		s.complete(s.recordMarked(s.Context(), r))
	}
	caused := countersign.WithCause(s.Context(), countersign.NewSubject(countersign.MessageSubject, "h", customer))
	s.recordMarked(caused, occurrence.Record{Trigger: "c", IdempotencyID: "2"})
	s.answer("POST", `"`+customer+`" key-1`, false)
	s.keepLetter(deadletter.Origin{Key: "orders:" + customer + "@17", MessageID: customer + "@17"})
	s.record(tenant("eu"), occurrence.Record{Trigger: "a", IdempotencyID: "invoice/" + customer + "0"})
	s.record(tenant("eu"), occurrence.Record{Trigger: "a", IdempotencyID: "old" + customer})

	found := s.found("find -json -scan " + customer)
	assert.Len(s, found, 6)
	for _, subject := range found {
		s.run(0, "erase -reason asked "+string(subject))
	}
	assert.Empty(s, s.markedTables())
}

func TestQuarantinedJobIsFoundAfterItsSuccessorWasPruned(t *testing.T) {
	s := newShell(t)
	first := s.recordMarked(s.Context(), occurrence.Record{Trigger: "sync", IdempotencyID: "1", UniqueKey: customer})
	s.fail(s.claim(first.Scope, "sync"))
	s.complete(s.recordMarked(s.Context(), occurrence.Record{Trigger: "sync", IdempotencyID: "2", UniqueKey: customer}))
	assert.Contains(s, s.run(0, "show "+customer), "sync 2", "a key stands for its latest job")
	pruned, err := s.db.PruneOccurrences(s.Context(), occurrence.PruneOccurrences{Scope: first.Scope, State: occurrence.Completed, Age: time.Nanosecond})
	require.NoError(s, err)
	require.Equal(s, 1, pruned)
	assert.Equal(s, []countersign.Subject{"job/" + countersign.Subject(first.ID)}, s.found("find -json "+customer))
}

func TestDeadLettersNeedTheFlagForPayloads(t *testing.T) {
	s := newShell(t)
	s.keepLetter(deadletter.Origin{Key: "orders:1", MessageID: "1"})
	for _, line := range []string{"find 1", "list deliveries -state dead-letter", "show delivery/orders:1", "show -json delivery/orders:1"} {
		out := s.run(0, line)
		assert.Contains(s, out, "dead_letter", line)
		assert.False(s, hasMarker(out), line)
	}
	assert.Contains(s, s.run(exitFound, "status"), "1 dead letter is kept")
	assert.Equal(s, 2, strings.Count(s.run(0, "show -payload delivery/orders:1"), marker), "the body and the header")
	assert.False(s, hasMarker(s.run(exitError, "letters delivery/orders:1")))
	var letter ops.DeadLetter
	require.NoError(s, json.Unmarshal([]byte(s.run(0, "letters -payload delivery/orders:1")), &letter))
	assert.Equal(s, marker, string(letter.Body))
	assert.Equal(s, []ops.Header{{Name: "From", Value: []byte(marker)}}, letter.Headers)
	s.run(exitFound, "letters -payload delivery/orders:2")
}

// found returns the subjects that a command prints.
func (s *shell) found(line string) (subjects []countersign.Subject) {
	s.Helper()
	code, out, errs := runCommand(s.T, "", append([]string{"-tables", s.tables}, strings.Fields(line)...)...)
	require.Equal(s, 0, code, errs)
	for text := range strings.Lines(out) {
		var item ops.Item
		require.NoError(s, json.Unmarshal([]byte(text), &item))
		subjects = append(subjects, item.Subject)
	}
	return subjects
}

var base64Text = regexp.MustCompile(`[A-Za-z0-9+/]{16,}=*`)

// hasMarker also looks into base64, at any depth.
func hasMarker(text string) bool {
	return strings.Contains(text, marker) || slices.ContainsFunc(base64Text.FindAllString(text, -1), func(encoded string) bool {
		decoded, _ := base64.StdEncoding.DecodeString(encoded)
		return hasMarker(string(decoded))
	})
}

func (s *shell) markedTables() []string {
	s.Helper()
	marked := map[string]bool{}
	for line := range strings.Lines(string(s.stdout("export"))) {
		var row struct{ Table string }
		require.NoError(s, json.Unmarshal([]byte(line), &row))
		if hasMarker(line) {
			marked[row.Table] = true
		}
	}
	return slices.Sorted(maps.Keys(marked))
}

var markedJSON = []byte(`"` + marker + `"`)

func (s *shell) recordMarked(ctx context.Context, r occurrence.Record) occurrence.Occurrence {
	s.Helper()
	scope := tenant("eu")
	s.record(tenant("other"), occurrence.Record{Trigger: r.Trigger, IdempotencyID: "registers the trigger"})
	r.Payload = markedJSON
	recorded, err := occurrence.NewClient(s.db, scope).Record(ctx, r)
	require.NoError(s, err)
	return occurrence.Occurrence{Scope: scope, Trigger: r.Trigger, ID: recorded.ID}
}

func (s *shell) complete(o occurrence.Occurrence) {
	s.Helper()
	_, err := s.db.CompleteOccurrence(s.Context(), occurrence.CompleteOccurrence{Scope: o.Scope, Lease: s.claim(o.Scope, o.Trigger).Lease})
	require.NoError(s, err)
}

func (s *shell) fail(job occurrence.Claimed) {
	s.Helper()
	_, err := s.db.FailOccurrence(s.Context(), occurrence.FailOccurrence{Scope: job.Scope, Lease: job.Lease, Error: marker, Never: true})
	require.NoError(s, err)
}

func (s *shell) plantJobs() {
	ctx := s.Context()
	scope := tenant("eu")
	for round := range 2 { // each has two jobs that are replaced, and one that runs
		var last occurrence.Occurrence
		for n := range 3 {
			last = s.recordMarked(ctx, occurrence.Record{Trigger: "sync", IdempotencyID: fmt.Sprint(round, n), UniqueKey: customer, Replace: true})
		}
		s.complete(last)
	}
	s.recordMarked(ctx, occurrence.Record{Trigger: "ordered", IdempotencyID: "1", OrderKey: customer})
	s.recordMarked(ctx, occurrence.Record{Trigger: "named", IdempotencyID: customer, OrderKey: marker})

	checkout := occurrence.Define[string]("checkout", occurrence.JobOptions{})
	_, err := checkout.Record(ctx, s.db, marker, &occurrence.RecordOptions{Scope: scope, UniqueKey: customer})
	require.NoError(s, err)
	claimed, err := s.db.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{
		Scope: scope, Worker: "w", Triggers: []string{"checkout"}, Definitions: map[string]occurrence.Definition{"checkout": {GivesUp: true}},
	})
	require.NoError(s, err)
	s.plantWorkOf(claimed[0])
	s.fail(claimed[0])
	job := s.claim(scope, occurrence.GiveUpTrigger("checkout"))
	s.plantWorkOf(job)
	require.NoError(s, storedsteps.WriteLostCall(ctx, s.db, job, "lost", marker))
	s.fail(job)
}

// plantWorkOf stores all that the handler of a job can, and the steps that a job has in an old database.
func (s *shell) plantWorkOf(job occurrence.Claimed) {
	ctx := s.Context()
	require.NoError(s, storedsteps.Write(ctx, s.db, job, jobstep.Result, "step", marker))
	require.NoError(s, storedsteps.WriteCall(ctx, s.db, job, "call", marker))
	key := receipt.Key{Namespace: countersign.Namespace{EventStore: "shop", Name: "eu"}, Occurrence: job.ID, Effect: "effect"}
	_, err := receipt.Record(ctx, s.db, receipt.RecordEffect{Effect: receipt.Effect{Key: key}, Response: markedJSON})
	require.NoError(s, err)
	s.answer("of-job", job.ID, false)
	s.giveUp("jobs:" + job.ID)
}

// plantSchedule sets a schedule, and waits for its first job.
func (s *shell) plantSchedule() {
	scope := tenant("eu")
	s.record(tenant("other"), occurrence.Record{Trigger: "remind", IdempotencyID: "registers the trigger"})
	schedule := occurrence.Schedule{ID: customer, Trigger: "remind", Cron: "* * * * * *", Payload: markedJSON, SkipIfUnfinished: true}
	require.NoError(s, s.db.SetSchedule(s.Context(), occurrence.SetSchedule{Scope: scope, Schedule: schedule}))
	require.Eventually(s, func() bool {
		_, tickErr := s.db.TickSchedules(s.Context(), scope)
		page, err := s.db.ListOccurrences(s.Context(), occurrence.ListOccurrences{Scope: scope, Trigger: "remind", State: occurrence.Waiting})
		return tickErr == nil && err == nil && len(page.Occurrences) > 0
	}, time.Minute, 50*time.Millisecond)
}

func (s *shell) answer(handler, id string, refused bool) {
	s.Helper()
	require.NoError(s, s.db.Atomically(s.Context(), func(ctx context.Context, tx store.Backend) error {
		return tx.(once.Tx).RecordAnswer(ctx, once.Record{Key: once.Key{Handler: handler, ID: id}, Answer: markedJSON, Refused: refused})
	}))
}

func (s *shell) giveUp(key string) {
	s.Helper()
	_, err := s.db.AdmitDelivery(s.Context(), ack.AdmitDelivery{
		Key: key, Delivery: "d", Owner: "w", Fingerprints: []ack.Fingerprint{{Version: 1}}, Terms: ack.Terms{Effect: ack.Reproducible, Lease: time.Minute},
		Steps: []ack.Step{{Event: ack.GiveUp, Value: marker}},
	})
	require.NoError(s, err)
}

func (s *shell) letters() deadletter.Store {
	s.Helper()
	return port.Of(s.db).Letters()
}

func (s *shell) keepLetter(origin deadletter.Origin) {
	s.Helper()
	origin.Delivery = "d"
	content := deadletter.Content{Headers: []deadletter.Header{{Name: "From", Value: []byte(marker)}}, Body: []byte(marker)}
	_, err := s.letters().KeepLetter(s.Context(), deadletter.Letter{Origin: origin, Content: content})
	require.NoError(s, err)
}

func (s *shell) plantMessages() {
	for _, handler := range []string{"failing", "healed"} {
		_, err := s.letters().CountFailure(s.Context(), deadletter.Message{Handler: handler, ID: customer}, marker)
		require.NoError(s, err)
		s.keepLetter(deadletter.Origin{Key: handler + ":" + customer, MessageID: customer, Provisional: true, Handler: handler})
	}
	s.answer("healed", customer, false)
	s.answer("refusing", customer, true)
	s.giveUp("gate:" + customer)
	s.keepLetter(deadletter.Origin{Key: "gate:" + customer, MessageID: customer, Reason: marker})
	s.keepLetter(deadletter.Origin{Key: "orders:v2:" + customer, MessageID: customer})
	_, err := s.db.AdmitDelivery(s.Context(), ack.AdmitDelivery{Key: "strict:" + customer, Delivery: "d", Malformed: marker})
	require.NoError(s, err)
}

func (s *shell) plantOwners() {
	ctx := s.Context()
	require.NoError(s, s.db.Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
		return relay.Send(ctx, tx, relay.Message{Kind: "mail", Key: customer, Payload: markedJSON}, relay.Message{Kind: "mail", ID: customer, Payload: markedJSON})
	}))
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: markedJSON}
	_, err := s.db.CommitOwner(ctx, durable.Commit{
		Owner: customer, Create: true, Inbox: durable.Inbox{ID: marker}, State: durable.Append(payload), Latest: []durable.Latest{{Name: "l", Payload: payload}},
		Effects: []durable.Intent{{ID: "first", Payload: payload}, {ID: "parked", Payload: payload}, {ID: "timer", Payload: payload, NotBefore: time.Now().Add(time.Hour)}},
	})
	require.NoError(s, err)
	_, err = s.db.CommitOwner(ctx, durable.Commit{Owner: cart, Create: true, Inbox: durable.Inbox{ID: "1"}, State: durable.Replace(payload)})
	require.NoError(s, err)
	_, err = s.db.RecordReceipt(ctx, durable.RecordReceipt{Owner: customer, Receipt: durable.TerminalReceipt{ID: "r", EffectID: "first", Outcome: durable.Applied, Payload: payload}})
	require.NoError(s, err)
	for {
		claims, err := s.db.ClaimEffects(ctx, relay.ClaimEffects{Relay: "r"})
		require.NoError(s, err)
		if len(claims) == 0 {
			break
		}
		for _, claim := range claims {
			id := claim.Publications[0].Effect.ID
			settle := relay.SettleEffects{Lease: claim.Lease, Results: []relay.Result{{EffectID: id, Outcome: durable.Rejected, Reason: marker}}}
			if id == "parked" {
				settle = relay.SettleEffects{Lease: claim.Lease, Failed: id, Error: marker, Park: true}
			}
			_, err := s.db.SettleEffects(ctx, settle)
			require.NoError(s, err)
		}
	}
	for name, size := range map[string]int{"small": 1, "large": 2000} {
		require.NoError(s, projection.New(s.db, name, func(string, durable.Record) (*proof.Fact, error) {
			return &proof.Fact{Type: proof.Create, EntityID: "e", Value: strings.Repeat(marker, size)}, nil
		}, projection.Options{}).CatchUp(ctx))
	}
}

func (s *shell) plantPartitions() {
	ctx := s.Context()
	log := eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "eu"})
	_, err := s.db.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "a", Schema: []byte(`{"type":"object"}`)}}})
	require.NoError(s, err)
	_, err = s.db.AppendEvents(ctx, eventlog.AppendEvents{Sequence: log, Events: []eventlog.Event{{Type: "a", Source: customer, Content: []byte("{}")}}})
	require.NoError(s, err)
	for _, name := range []string{"fails", "skips"} {
		state, err := s.db.ClaimObserver(ctx, eventlog.ClaimObserver{Key: eventlog.ObserverKey{Sequence: log, Name: name}, Holder: "h"})
		require.NoError(s, err)
		save := eventlog.SaveObserver{Key: state.Key, Fence: state.Fence, Next: 1, Partitions: []eventlog.PartitionProgress{{Source: customer, Error: marker, Failed: true}}}
		_, err = s.db.SaveObserver(ctx, save)
		require.NoError(s, err)
		if name == "fails" {
			continue
		}
		_, err = s.db.RetryPartition(ctx, eventlog.RetryPartition{Key: state.Key, Source: customer, Operator: "ann", Reason: "broken", Skip: true})
		require.NoError(s, err)
		save.Partitions = []eventlog.PartitionProgress{{Source: customer, From: 1, Done: true}}
		_, err = s.db.SaveObserver(ctx, save)
		require.NoError(s, err)
	}
}
